//! Tests that programs act on the causes of stops, ends and waits. `.ci/long reworded` also runs these tests with every
//! message changed, so they compare only states, codes and the words of Slurm.

use std::{fs, path::Path};

use super::{group::Group, slurm::check};
use crate::rig::shared;

/// Shell functions for the scripts. `verdicts COMMAND...` runs a command that stops the buyer's running job, and prints
/// what the dry run, `sacct`, the error file and goodput call the stop.
pub(super) const PRELUDE: &str = r#"
    rowen price set H100 --kind on-demand --per-gpu-hour 3 >/dev/null
    rowen buyer set acme --credit 5000 >/dev/null
    token=$(rowen token create acme --role buyer --tenant acme 2>/dev/null)
    buyer() { ROWEN_TOKEN=$token "$@"; }
    verdicts() {
        until_is RUNNING state 1
        "$@" --dry-run | grep -oi '[a-z]* running job' | tr A-Z a-z
        "$@" >/dev/null
        until_is PREEMPTED state 1
        grep -o 'DUE TO [A-Z]*' slurm-1.out
        rowen job show 1 -o json | grep -o '"cause": "[a-z]*"'
    }
"#;
const PREEMPTED: &str = "preempt running job\nDUE TO PREEMPTION\n\"cause\": \"preemption\"";

pub(super) fn start(folder: &Path) -> Group {
    let mut group = Group::start(folder, 1);
    group.start_agents(1);
    group.ok(&["slurm", "install", &folder.join("bin").display().to_string()]);
    fs::create_dir(folder.join("work")).unwrap();
    group
}

#[test]
fn a_stop_for_a_power_limit_is_a_preemption_everywhere() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let script = r#"
        { rowen queue set hourly; rowen market set --queue hourly; } >/dev/null
        rowen power declare H100 --host 1kW --idle-gpu 10W --busy-gpu 1000W >/dev/null
        buyer sbatch -Q -G 2 --no-requeue -p hourly -t 10 --wrap 'sleep 600'
        verdicts rowen power set site=default 1.5kW"#;
    check(&start(folder.path()), &format!("{PRELUDE}{script}"), PREEMPTED);
}

#[test]
fn a_stop_for_a_lease_is_a_preemption_everywhere() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let script = r#"
        buyer rowen lease buy "$(buyer rowen quote --shape 1xnode --for 1h -o json | sed -n 's/.*"quote": "\(.*\)".*/\1/p')" >/dev/null
        buyer sbatch -Q -G 2 --no-requeue -p @leased -t 10 --wrap 'sleep 600'
        verdicts rowen lease end 1"#;
    check(&start(folder.path()), &format!("{PRELUDE}{script}"), PREEMPTED);
}

#[test]
fn signals_missing_commands_and_impossible_jobs_are_recognized() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let script = r#"
        sbatch -Q --wait --wrap 'kill -9 $$'; sbatch -Q --wait --wrap 'echo killed by SIGKILL; exit 137'
        sbatch -Q --wait --wrap 'kill -35 $$'
        sacct -nXP -o State,ExitCode
        srun sh -c 'kill -64 $$' 2>/dev/null; echo $?
        srun no-such-program 2>/dev/null; echo $?
        rowen submit -g 64 -- true >/dev/null 2>&1; echo $?
        rowen submit -g 64 --hold -- true >/dev/null 2>&1; echo $?
        scontrol update JobId=99 Priority=1 2>&1 | grep -ci 'invalid job id'"#;
    check(
        &start(folder.path()),
        script,
        "FAILED|0:9\nFAILED|137:0\nFAILED|0:35\n192\n127\n3\n3\n1",
    );
}

#[test]
fn a_gpu_fault_that_follows_the_exit_is_the_cause_everywhere() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let script = r#"
        script train.sh '[ $ROWEN_ATTEMPT = 1 ] || exec sleep 600' 'trap "" TERM; touch "up.$ROWEN_RANK"' \
          'until [ -e "end.$ROWEN_RANK" ]; do sleep 0.1; done; exit 1'
        rowen submit --workers 2 -g 1 --failure-notice 1m -- bash "$PWD/train.sh" >/dev/null
        until_is "up.0 up.1" sh -c 'echo up.*'
        touch end.1; until_is COMPLETING squeue -h -o %T
        rowen fabric health set down gpu:n1/0 >/dev/null
        touch end.0
        until_is RUNNING squeue -h -o %T # sacct also shows the stopping attempt as RUNNING.
        sacct -nXP --duplicates -o State
        rowen job show 1 -o json | grep -o '"cause": "[a-z]*"\|"failures": [0-9]*,' | sort -u"#;
    check(
        &start(folder.path()),
        script,
        "NODE_FAIL\nRUNNING\n\"cause\": \"node\"\n\"failures\": 0,",
    );
}
