//! Tests Slurm's commands. `tests/slurm/` compares them with Slurm's own, and runs real clients.

use std::{env, fs, path::Path, process::Command};

use super::group::Group;
use crate::rig::{shared, text};

/// Shell functions for the scripts. `until_is VALUE COMMAND...` waits until the command prints the value.
const PRELUDE: &str = r#"
    until_is() { for _ in $(seq 300); do [ "$("${@:2}" 2>&1)" = "$1" ] && return; sleep 0.1; done; echo "never $1: $("${@:2}")"; exit 1; }
    state() { sacct -nXP -o State -j "$1"; }
    script() { printf '%s\n' '#!/bin/bash' "${@:2}" >"$1"; }
"#;

/// Starts two nodes with 8 GPUs, and installs the commands.
pub(super) fn start(folder: &Path) -> Group {
    let mut group = Group::start_secure(folder, 1);
    group.start_agents(2);
    group.ok(&["slurm", "install", &folder.join("bin").display().to_string()]);
    fs::create_dir(folder.join("work")).unwrap();
    group
}

/// Runs a shell script as the operator, and compares its output line by line without indentation.
pub(super) fn check(group: &Group, script: &str, expect: &str) {
    let rowen = group.command(&group.addrs.join(","), &[]);
    let dirs = [group.folder.join("bin"), Path::new(rowen.get_program()).parent().unwrap().into()];
    let path =
        env::join_paths(dirs.into_iter().chain(env::split_paths(&env::var_os("PATH").unwrap())));
    let output = Command::new("bash")
        .args(["-c", &format!("{PRELUDE}{script}")])
        .envs(rowen.get_envs().filter_map(|(name, value)| Some((name, value?))))
        .env("PATH", path.unwrap())
        .current_dir(group.folder.join("work"))
        .stdin(std::process::Stdio::null())
        .output()
        .unwrap();
    let lines = |text: &str| text.trim().lines().map(str::trim).collect::<Vec<_>>().join("\n");
    assert_eq!(lines(&text(&output.stdout)), lines(expect), "{}", text(&output.stderr));
}

#[test]
fn a_script_runs_once_and_srun_starts_its_tasks() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let group = start(folder.path());
    let script = r#"
        script job.sh '#SBATCH -N 2 --ntasks-per-node=2 --gpus-per-task=1 -J "second try" -A Lab@H100 -t 9' \
          'echo "$SLURM_JOB_NAME $SLURM_JOB_ACCOUNT $SLURM_NTASKS $SLURM_TASKS_PER_NODE $1"' \
          'srun -l sh -c "echo \$ROWEN_NODE \$ROWEN_GPUS \$SLURM_NTASKS \${RANK-unset}" | sort' \
          'srun -n 1 -w "$(scontrol show hostnames | tail -1)" printenv ROWEN_NODE' \
          'srun -n 2 -o task-%t.out printenv SLURM_PROCID' \
          'srun -n 2 sh -c "[ \$SLURM_PROCID = 0 ] && exit 4; sleep 1; echo survives" 2>/dev/null; echo $?' \
          'squeue -h -o "%i|%j|%T|%l|%D|%N"' 'exit 3'
        SBATCH_TIMELIMIT=20 SBATCH_COMMENT=x sbatch --wait job.sh word; echo $?
        cat slurm-1.out task-1.out
        sacct -nP -j 1 -o JobID,JobName,State,ExitCode | head -3
        squeue -j 99 2>&1
        srun -N 2 -l printenv ROWEN_NODE | sort
        salloc -Q -N 2 -G 2 sh -c 'srun printenv SLURM_NNODES; exit 5'; echo $?
        until_is FAILED state 3
        srun -l -G 1 echo first : -n 2 --gpus-per-task=1 printenv SLURM_NTASKS 2>/dev/null | sort
        sacct -nXP -j 4 -o JobID
        sbatch -N 3 --wrap true 2>&1 | cut -d: -f1-3
        rowen submit --wait job.sh >/dev/null 2>&1; grep -c unset slurm-7.out"#;
    let expect = "
        Submitted batch job 1
        3
        second try Lab@H100 4 2(x2) word
        0: n1 0 4 unset
        1: n1 1 4 unset
        2: n2 0 4 unset
        3: n2 1 4 unset
        n2
        survives
        4
        1|second try|RUNNING|20:00|2|n[1-2]
        1
        1|second try|FAILED|3:0
        1.batch|batch|FAILED|3:0
        1.0|sh|COMPLETED|0:0
        slurm_load_jobs error: Invalid job id specified
        0: n1
        1: n2
        2
        2
        5
        0: first
        1: 3
        2: 3
        4+0
        4+1
        sbatch: error: Requested node configuration is not available
        4";
    check(&group, script, expect);
}

#[test]
fn arrays_and_dependencies_follow_slurm() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let group = start(folder.path());
    let script = r#"
        gate='until [ -e open ]; do sleep 0.1; done'
        sbatch -Q -J same --wrap "$gate"
        sbatch -Q -J same -d singleton --wrap true
        sbatch -Q -J other -d singleton --wrap false
        sbatch -Q -d afterok:3 --wrap true
        sbatch -Q -d 'afterok:3?afterok:1' --wrap true
        until_is '2 Dependency,4 DependencyNeverSatisfied,5 Dependency' sh -c 'squeue -h -t PD -o "%i %r" | paste -sd,'
        touch open
        until_is COMPLETED state 2; until_is COMPLETED state 5
        echo earlier >all.out
        sbatch -Q -H -a 1-5%2 -o all.out --open-mode=append --wrap 'echo $SLURM_ARRAY_TASK_ID'
        rejects() { "$@" 2>&1 | grep -qi empty || echo "accepted: $*"; }
        rejects scancel --me ''; rejects scancel -t PD ,; rejects scancel 6 ''; rejects scancel --me -n ''
        rejects scontrol release 6,; rejects scontrol show job=; rejects srun --jobid= true
        rejects squeue -j ,6; rejects squeue --steps=; rejects squeue -u ''; rejects sacct -j ' '
        squeue -h -j '' || echo failed; squeue -h -s; squeue -h -j 6, -o %t
        scancel 6_2 4 99; echo $?
        squeue -h -o '%i %r'
        scontrol release 6
        until_is '' squeue -h
        sort all.out | paste -sd,
        sacct -nXP -j 6_[1-2] -o JobID,State
        id=$(sbatch --parsable -H -a 1-3 --wrap true); scancel --me -t PENDING
        sacct -nXP -j $id -o State | sort -u"#;
    let expect = "
        PD
        0
        6_[1,3-5%2] JobHeldUser
        1,3,4,5,earlier
        6_1|COMPLETED
        6_2|CANCELLED
        CANCELLED";
    check(&group, script, expect);
}

#[test]
fn signals_requeues_and_endings_follow_slurm() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let group = start(folder.path());
    let script = r#"
        script task.sh 'trap "echo task >>got" USR1' 'touch up.${SLURM_RESTART_COUNT-0}' 'while :; do sleep 0.1 & wait; done 2>/dev/null'
        script job.sh '#SBATCH -G 8 --no-requeue --signal=USR1@1 -t 9' 'trap "echo script >>got" USR1' 'srun bash task.sh &' 'while :; do wait; done'
        sbatch -Q job.sh; until_is up.0 ls up.0
        scancel -s USR1 1; until_is task cat got
        scancel -b -s USR1 1; until_is task,script paste -sd, got
        scontrol requeue 1; until_is up.1 ls up.1
        paste -sd, got
        node=$(squeue -h -o %N)
        scontrol update NodeName=$node State=drain Reason=fans
        sinfo -h -n $node -o '%t %E' | cut -c1-4
        scontrol update NodeName=$node State=down Reason=fans
        until_is NODE_FAIL state 1
        grep -c 'DUE TO JOB REQUEUE' slurm-1.out
        sbatch -Q -G 1 --wrap 'sleep 600'; until_is R squeue -h -o %t
        rowen job set 2 --time-limit 1s >/dev/null
        until_is TIMEOUT state 2
        grep -c 'JOB 2 ON .* DUE TO TIME LIMIT' slurm-2.out"#;
    check(&group, script, "task,script\ndrng\n1\n1");
}

#[test]
fn finished_array_tasks_stay_visible_and_mpirun_finds_its_slots() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let group = start(folder.path());
    let script = r#"
        sbatch --parsable -W -a 0-1 -o 'x_%a.out' --wrap 'exit $SLURM_ARRAY_TASK_ID' 2>&1 >/dev/null
        squeue -h -t all -o '%i %T' -S i
        scontrol show job 1_1 | grep -o 'JobState=[A-Z]*'
        held=$(sbatch --parsable -H --wrap true); scancel "$held"
        scontrol show job "$held" | grep -c StartTime=Unknown
        scancel -s USR1 999 2>/dev/null; echo $?
        sbatch -W -Q -N 2 -t 5 --gpus-per-node=2 --cpus-per-gpu=2 -o slots.out >/dev/null --wrap \
          'echo $SLURM_TASKS_PER_NODE $OMPI_MCA_plm_slurm_args $((SLURM_JOB_END_TIME - SLURM_JOB_START_TIME))'
        cat slots.out
        script tmp.sh 'same() { "$@" sh -c "[ -w \$TMPDIR ] && echo \$TMPDIR" | grep -cx "$TMPDIR"; }' \
          '[ -n "$TMPDIR" ] && [ "$TMPDIR" = "$ROWEN_TMPDIR" ] && [ -n "$HOME" ] && [ -n "$USER" ] && echo set' \
          'same srun; same srun --export=NONE' 'export TMPDIR=$PWD/own; same srun'
        sbatch -W -Q -N 2 --gpus-per-node=1 -o tmp.out tmp.sh >/dev/null
        paste -sd, tmp.out"#;
    let expect = "
        1_0 COMPLETED
        1_1 FAILED
        JobState=FAILED
        0
        1
        4(x2) --external-launcher 300
        set,2,2,2";
    check(&group, script, expect);
}

#[test]
fn the_id_of_a_component_never_stands_for_its_whole_job() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    check(
        &start(folder.path()),
        r#"
        script job.sh '#SBATCH -w n1 --gpus=1' '#SBATCH hetjob' '#SBATCH -w n2 --gpus=1' \
            'srun sh -c "echo $SLURM_JOB_ID_HET_GROUP_1 >id; sleep 300" & wait'
        states() { squeue -h -j $job -o '%i %T %l' | sed "s/^$job//" | sort | xargs; }
        begin() { rm -f id; job=$(sbatch --parsable -t 10 job.sh); until_is yes sh -c 'test -s id && echo yes'; id=$(cat id); }

        begin
        srun --jobid=$id printenv ROWEN_NODE
        scontrol write batch_script $id - | head -n1
        sbatch --parsable -d afterok:$id --wrap true >/dev/null; echo dependency $?
        SLURM_JOB_ID_HET_GROUP_1=$id sbatch -H -d after:$id --wrap true >/dev/null; echo started $?
        sbatch -d after:$id --wrap true >/dev/null; echo delay $?
        scontrol update JobId=$id TimeLimit=5; echo update $?
        scontrol requeue $id; echo requeue $?
        scancel $id.0; echo step of another component $?
        scontrol update JobId=$job+0,$id TimeLimit=20; states
        squeue -h -w n2 -o %A | xargs scancel; until_is '+0 RUNNING 20:00' states
        scancel $job; until_is '' squeue -h -t running,completing

        begin
        scancel -w n2; until_is '+0 RUNNING 10:00' states
        scancel --me; echo all $?; until_is '' squeue -h
        "#,
        "
        n2
        #!/bin/bash
        dependency 0
        started 0
        delay 1
        update 1
        requeue 1
        step of another component 1
        +0 RUNNING 20:00 +1 RUNNING 20:00
        all 0
        ",
    );
}
