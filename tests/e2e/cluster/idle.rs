//! Tests that idle GPUs are counted, and that a job's user hears of the queue's limit.

use std::{fs, os::unix::fs::PermissionsExt as _};

use nix::sys::signal::Signal;

use super::group::Group;
use crate::rig::{shared, text, wait};

#[test]
fn a_partly_idle_job_is_warned_everywhere_and_its_waste_is_reported() {
    let (_slot, folder) = (shared(), tempfile::tempdir().unwrap());
    let mut group = Group::start(folder.path(), 1);
    let [mailer, mailbox, output] =
        ["mailer", "mailbox", "output"].map(|name| folder.path().join(name));
    fs::write(&mailer, format!("#!/bin/sh\necho \"$@\" >>{mailbox:?}\n")).unwrap();
    fs::set_permissions(&mailer, fs::Permissions::from_mode(0o755)).unwrap();
    let config = fs::read_to_string(group.config(1)).unwrap();
    fs::write(group.config(1), format!("mail_program = {mailer:?}\n{config}")).unwrap();
    group.end(1, Signal::SIGTERM);
    group.serve(1);
    group.wait_voters(&[1]);
    group.start_agents(1);
    let set = |flags: &str| {
        group.ok(&["queue", "set", "default"]
            .into_iter()
            .chain(flags.split(' '))
            .collect::<Vec<_>>())
    };
    let loads: String =
        (0..8).map(|gpu| format!("{gpu} {}\n", if gpu % 4 == 0 { 90 } else { 3 })).collect();
    fs::write(group.node_dir("n1").join("gpu-loads"), loads).unwrap();
    set("--idle-stop 1d --max-idle-start 1h --idle-threshold 5%");
    let script = folder.path().join("job.sh");
    fs::write(
        &script,
        format!(
            "#!/bin/sh\n#SBATCH --gpus=4 --mail-type=END --mail-user=ann --output={}\nsleep 600\n",
            output.display()
        ),
    )
    .unwrap();
    let job = group.submit(&[script.to_str().unwrap()]);
    group.refused(2, &["submit", "--gpus", "4", "--idle-start", "2h", "--", "true"]);
    let loading = group.submit(&["--gpus", "4", "--idle-start", "1h", "--", "sleep", "600"]);
    group.wait_state(&job, "running");
    let terminal = folder.path().join("terminal");
    let mut exec = group
        .command(&group.addrs[0], &["exec", &job, "--", "sh", "-c", "echo entered >&2; sleep 600"]);
    let mut exec = exec.stderr(fs::File::create(&terminal).unwrap()).spawn().unwrap();
    let has =
        |file: &_, words| text(&fs::read(file).unwrap_or_default()).contains(words).then_some(());
    wait("the session", 10, || has(&terminal, "entered"));

    set("--idle-warn 1s --idle-stop 4s --idle-share 75%");
    let ended = group.wait_state(&job, "cancelled");
    exec.wait().unwrap();
    for file in [&terminal, &output, &mailbox] {
        wait(&format!("the warning in {file:?}"), 10, || has(file, "3 of 4 GPUs"));
    }
    assert_eq!(
        group.ok(&["logs", &job, "-o", "json"]).matches("rowen: warning: 3 of 4 GPUs").count(),
        1
    );
    assert_eq!(group.json(&["job", "show", &loading])["state"], "running");

    let wasted_ms = group.json(&["job", "show", &job])["usage"]["wasted_gpu_ms"].as_u64().unwrap();
    let share = wasted_ms as f64 / ended["gpu_ms"].as_f64().unwrap();
    assert!((0.3..=0.75).contains(&share), "{share}");
    let report = group.json(&["report", "--since", "2d"]);
    assert_eq!(
        [&report["total"], &report["wasted_by_user"][0]]
            .map(|it| it["wasted_gpu_ms"].as_u64().unwrap()),
        [wasted_ms; 2]
    );
}
