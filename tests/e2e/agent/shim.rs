//! Tests how the shim launches and terminates real processes, without an agent.

use std::{
    fs,
    io::{BufRead, BufReader},
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::PathBuf,
    time::{Duration, Instant},
};

use nix::sys::resource::{RLIM_INFINITY, Resource, getrlimit};
use rowen_agent::{
    json_file,
    spec::{NOTICE_FILE, Notice, ShimPhase, Spec, Status},
    user::{self, TaskUser},
};

use super::task::{LONG_MS, alive, start, start_limited};

#[test]
fn passes_on_output_and_exit_code() {
    let mut task = start("echo out; echo err >&2; exit 7", LONG_MS, |_| {});
    let (status, _) = task.end();
    assert_eq!((status.exit_code, status.message.as_str()), (7, ""));
    assert_eq!(
        (task.read("stdout.log").as_str(), task.read("stderr.log").as_str()),
        ("out\n", "err\n")
    );
}

#[test]
fn reports_its_status_on_the_socket_immediately() {
    let mut task = start("while [ ! -e go ]; do sleep 0.02; done", LONG_MS, |_| {});
    let mut lines = BufReader::new(task.connect()).lines();
    let mut next = || serde_json::from_str::<Status>(&lines.next().unwrap().unwrap()).unwrap();
    assert_eq!(next().phase, ShimPhase::Running);
    fs::write(task.dir().join("go"), "").unwrap();
    assert_eq!(next().phase, ShimPhase::Exited);
    assert_eq!(task.end().0.exit_code, 0);
}

#[test]
fn reports_why_it_cannot_launch() {
    let check = |change: fn(&mut Spec), expect: &str| {
        let (status, _) = start("", LONG_MS, change).end();
        assert_eq!(status.exit_code, 125);
        assert!(status.message.contains(expect), "{}", status.message);
    };
    check(|spec| spec.command = vec!["no-such-thing".to_string()], "no-such-thing not found");
    check(|spec| spec.command = vec!["/no/such".to_string()], "/no/such does not exist");
    check(|spec| spec.working_dir = "/no/dir".to_string(), "working_dir: /no/dir does not exist");
    check(|spec| spec.command = Vec::new(), "command: empty");
    let (status, _) = start("true", 0, |_| {}).end();
    assert_eq!(status.exit_code, 125);
    assert!(status.message.contains("node lease"), "{}", status.message);
}

/// A task that runs as another user can read neither the agent's key nor the environment of other tasks.
#[test]
fn runs_as_another_user() {
    if !nix::unistd::geteuid().is_root() {
        return crate::rig::skip("root", "only root can run a task as another user");
    }
    let script = "id -un; id -Gn; touch $HOME/mine && ls; cat ../spec.json || echo denied";
    let mut task = start(script, LONG_MS, |spec| {
        let dir = spec.lease_file.parent().unwrap();
        let nobody = user::find(&user::Name::of("nobody", "", "").unwrap()).unwrap();
        spec.user = Some(user::prepare(&nobody, dir, &mut spec.processes).unwrap());
    });
    assert_eq!(task.end().0.exit_code, 0);
    assert_eq!(task.read("stdout.log"), "nobody\nnogroup\nmine\ndenied\n");
}

/// A home directory may be on a file server that denies access to root. This test only sets restrictive permissions.
#[test]
fn a_person_keeps_their_groups_and_home_directory() {
    if !nix::unistd::geteuid().is_root() {
        return crate::rig::skip("root", "only root can run a task as another user");
    }
    let home = tempfile::tempdir().unwrap();
    let own = home.path().join("own");
    fs::create_dir(&own).unwrap();
    std::os::unix::fs::chown(&own, Some(12_345), Some(23_456)).unwrap();
    fs::set_permissions(home.path(), fs::Permissions::from_mode(0o711)).unwrap();
    fs::set_permissions(&own, fs::Permissions::from_mode(0o500)).unwrap();
    let mut task = start("id -u; id -G; pwd; touch new || echo kept", LONG_MS, |spec| {
        let person = user::find(&user::Name::of("{user}", "", "nobody").unwrap()).unwrap();
        let dir = spec.lease_file.parent().unwrap();
        user::prepare(&person, dir, &mut spec.processes).unwrap();
        assert_ne!(spec.processes[0]["HOME"], spec.processes[0]["ROWEN_TASK_DIR"]);
        spec.working_dir = own.display().to_string();
        spec.user = Some(TaskUser { uid: 12_345, gid: 23_456, groups: vec![23_456, 34_567] });
    });
    assert_eq!(task.end().0.exit_code, 0);
    let said = task.read("stdout.log");
    assert_eq!(said, format!("12345\n23456 34567\n{}\nkept\n", own.display()));
}

#[test]
fn rotates_logs_by_size_and_keeps_lines_whole() {
    let script = "i=0; while [ $i -lt 4000 ]; do echo line-$i; i=$((i+1)); done";
    let mut task = start(script, LONG_MS, |spec| spec.log_max_bytes = 8000);
    task.end();
    let mut logs: Vec<(u64, PathBuf)> = Vec::new();
    for entry in fs::read_dir(task.dir()).unwrap().map(Result::unwrap) {
        let name = entry.file_name().into_string().unwrap();
        let number = name.strip_prefix("stdout.log.").and_then(|number| number.parse().ok());
        logs.extend(number.map(|number| (number, entry.path())));
    }
    logs.sort();
    assert_eq!(logs.len(), 3, "the first segment is kept, and two older ones");
    assert!(fs::read_to_string(&logs.remove(0).1).unwrap().starts_with("line-0\nline-1\n"));
    logs.push((u64::MAX, task.dir().join("stdout.log")));
    let texts: Vec<String> =
        logs.iter().map(|(_, path)| fs::read_to_string(path).unwrap()).collect();
    let lines: Vec<&str> = texts.iter().flat_map(|text| text.lines()).collect();
    let first: usize = lines[0].strip_prefix("line-").unwrap().parse().unwrap();
    let expect: Vec<String> = (first..4000).map(|number| format!("line-{number}")).collect();
    assert_eq!(lines, expect, "whole lines, none missing since the oldest kept");
}

/// As in Slurm, both streams are written to one file in order, and a later attempt appends to it.
#[test]
fn writes_into_the_file_that_the_job_names() {
    let work = tempfile::tempdir().unwrap();
    let run = |part, streams: &[(&str, &str)]| {
        let script = "i=0; while [ $i -lt 50 ]; do echo o$i; echo e$i >&2; i=$((i+1)); done";
        let mut task = start(script, LONG_MS, |spec| {
            spec.working_dir = work.path().display().to_string();
            spec.owner.part = part;
            let file = |(stream, file): &(&str, &str)| (stream.to_string(), PathBuf::from(file));
            spec.outputs = streams.iter().map(file).collect();
        });
        assert_eq!(task.end().0.exit_code, 0);
        task
    };
    let read = |name| fs::read_to_string(work.path().join(name)).unwrap();
    let both: String = (0..50).map(|i| format!("o{i}\ne{i}\n")).collect();
    let one = [("stdout", "deep/er/log"), ("stderr", "deep/er/log")];
    for (part, times) in [(1, 1), (1, 1), (2, 2)] {
        let task = run(part, &one);
        assert_eq!(read("deep/er/log"), both.repeat(times), "attempt {part}");
        assert_eq!(task.read("stdout.log"), both);
    }
    let task = run(1, &[("stderr", "err")]);
    let errors: String = (0..50).map(|i| format!("e{i}\n")).collect();
    assert_eq!((read("err"), task.read("stderr.log")), (errors.clone(), errors));
    assert!(task.read("stdout.log").starts_with("o0\no1\n"));
}

#[test]
fn a_file_that_cannot_be_written_ends_the_task_at_its_start() {
    let check = |output: &str, working_dir: &str, expect: &str| {
        let (status, _) = start("touch ran", LONG_MS, |spec| {
            spec.working_dir = working_dir.to_owned();
            spec.outputs = [("stdout".to_owned(), PathBuf::from(output))].into();
        })
        .end();
        assert_eq!((status.exit_code, status.lost), (125, false));
        assert!(status.message.contains(expect), "{}", status.message);
    };
    check("/dev/null/log", "", "output: /dev/null/log cannot be written: ");
    check("log", "/no/dir", "output: working_dir: /no/dir does not exist on this node");
    check("~/log", "", "output: cannot expand ~ because HOME is not set");
    // A full disk does not stop the task.
    let (status, _) = start("echo text", LONG_MS, |spec| {
        spec.outputs = [("stdout".to_owned(), PathBuf::from("/dev/full"))].into();
    })
    .end();
    assert_eq!(status.exit_code, 0);
}

/// The directory may be accessible only to the user, and the user must own the file.
#[test]
fn an_output_file_belongs_to_the_user_of_the_task() {
    if !nix::unistd::geteuid().is_root() {
        return crate::rig::skip("root", "only root can run a task as another user");
    }
    let work = tempfile::tempdir().unwrap();
    let own = work.path().join("own");
    fs::create_dir(&own).unwrap();
    std::os::unix::fs::chown(&own, Some(12_345), Some(23_456)).unwrap();
    fs::set_permissions(work.path(), fs::Permissions::from_mode(0o755)).unwrap();
    fs::set_permissions(&own, fs::Permissions::from_mode(0o700)).unwrap();
    let run = |output: PathBuf| {
        let mut task = start("echo up", LONG_MS, |spec| {
            spec.working_dir = own.display().to_string();
            spec.user = Some(TaskUser { uid: 12_345, gid: 23_456, groups: vec![23_456] });
            spec.outputs = [("stdout".to_owned(), output)].into();
        });
        task.end().0
    };
    assert_eq!(run(PathBuf::from("new/log")).exit_code, 0);
    for path in ["new", "new/log"] {
        assert_eq!(fs::metadata(own.join(path)).unwrap().uid(), 12_345);
    }
    let status = run(work.path().join("log"));
    assert_eq!(status.exit_code, 125);
    assert!(status.message.contains("cannot be written: Permission denied"), "{}", status.message);
}

#[test]
fn kills_a_task_that_ignores_sigterm_after_the_grace_period() {
    let mut task = start("trap '' TERM; echo up; while :; do sleep 0.1; done", LONG_MS, |_| {});
    task.says("stdout.log", "up");
    let stopped = Instant::now();
    task.stop(0, 400);
    let (status, _) = task.end();
    let took = stopped.elapsed();
    assert_eq!((status.exit_code, status.message.as_str()), (137, "killed by SIGKILL: a test"));
    assert!((380..5000).contains(&took.as_millis()), "{took:?}");
}

#[test]
fn sigterm_can_be_limited_to_the_main_process() {
    // After SIGTERM, the main process asks its child to exit with 5. A child that gets SIGTERM exits with 4 instead.
    let child = "trap 'exit 4' TERM; echo up; until [ -e go ]; do sleep 0.02; done; exit 5";
    let script = format!(
        "trap 'sleep 0.2; touch go; wait $!; exit $?' TERM; sh -c \"{child}\" & while :; do sleep 0.02; done"
    );
    for (signals_main_only, exit_code) in [(false, 4), (true, 5)] {
        let mut task = start(&script, LONG_MS, |spec| spec.signals_main_only = signals_main_only);
        task.says("stdout.log", "up");
        task.stop(0, LONG_MS);
        assert_eq!(task.end().0.exit_code, exit_code);
    }
}

#[test]
fn the_notice_is_written_before_sigterm() {
    let script =
        "trap 'cat notice.json; date +%s%3N; exit 0' TERM; echo up; while :; do sleep 0.02; done";
    let mut task = start(script, LONG_MS, |_| {});
    task.says("stdout.log", "up");
    task.stop(300, 2000);
    task.says(NOTICE_FILE, "a test");
    let notice: Notice = json_file::read(&task.dir().join(NOTICE_FILE)).unwrap();
    assert_eq!((notice.action.as_str(), notice.reason.as_str()), ("stop", "a test"));
    assert_eq!(notice.deadline_unix_ms - notice.not_before_unix_ms, 2000);
    assert_eq!(task.read("stdout.log"), "up\n", "no signal while it withdraws");
    let (status, _) = task.end();
    assert_eq!((status.exit_code, status.message.as_str()), (0, "a test"));
    let out = task.read("stdout.log");
    let lines: Vec<&str> = out.lines().collect();
    assert_eq!(serde_json::from_str::<Notice>(lines[1]).unwrap(), notice);
    let signalled: u64 = lines[2].parse().unwrap();
    assert!(signalled + 5 >= notice.not_before_unix_ms, "{signalled} {notice:?}");
}

#[test]
fn kills_a_daemon_that_the_task_left() {
    // The daemon has its own session and its parent exits, so neither the process group nor the parent identifies it.
    let script = "setsid sh -c 'trap \"\" TERM; echo $$ > daemon; exec sleep 300' & \
                  while [ ! -s daemon ]; do sleep 0.01; done; echo up; sleep 0.2; exit 3";
    let mut task = start(script, LONG_MS, |_| {});
    task.says("stdout.log", "up");
    let daemon = task.read("daemon");
    assert!(alive(&daemon));
    let (status, _) = task.end();
    assert_eq!(status.exit_code, 3);
    assert!(!alive(&daemon), "gone when the exit is reported");
}

#[test]
fn a_wrapper_that_dies_of_sigterm_does_not_cut_the_grace_short() {
    // The child's checkpoint takes longer than the grace period that applies when a process fails by itself.
    let script = "sh -c 'trap \"sleep 0.6; echo saved; exit 0\" TERM; echo up; \
                  while :; do sleep 0.02; done' & wait";
    let mut task = start(script, LONG_MS, |spec| spec.notice_ms = 100);
    task.says("stdout.log", "up");
    task.stop(0, 60_000);
    let (status, _) = task.end();
    assert_eq!(status.exit_code, 143);
    assert_eq!(task.read("stdout.log"), "up\nsaved\n");
}

/// A debugger or a user may have stopped a process, and a launcher may have started it in another session.
#[test]
fn sigterm_reaches_every_process() {
    let script = "one() { trap \"echo $1 ends; exit 0\" TERM; echo $$ > $1; \
                  while :; do sleep 0.02; done; }; export -f one; \
                  setsid bash -c 'one away' & bash -c 'one stopped' & \
                  while [ ! -s away ] || [ ! -s stopped ]; do sleep 0.01; done; \
                  kill -STOP $(cat stopped); echo up; wait; wait";
    let mut task = start(script, LONG_MS, |spec| spec.command[0] = "bash".to_owned());
    task.says("stdout.log", "up");
    task.stop(0, 60_000);
    task.end();
    let out = task.read("stdout.log");
    let mut lines: Vec<&str> = out.lines().skip(1).collect();
    lines.sort_unstable();
    assert_eq!(lines, ["away ends", "stopped ends"]);
}

/// A systemd service may lock only 8 MiB by default, but RDMA must lock as much memory as the program registers.
#[test]
fn a_task_may_lock_as_much_memory_as_the_agent_can_allow() {
    let (_, most) = getrlimit(Resource::RLIMIT_MEMLOCK).unwrap();
    let lift = std::process::Command::new("sh").args(["-c", "ulimit -l unlimited"]).output();
    let may_lift = lift.unwrap().status.success();
    let mut task = start_limited("-S -l 64", "ulimit -l");
    task.end();
    let expect = match may_lift || most == RLIM_INFINITY {
        true => "unlimited".to_owned(),
        false => (most / 1_024).to_string(),
    };
    assert_eq!(task.read("stdout.log").trim(), expect);
}

/// With an unlimited soft limit, glibc gives threads a stack of only 2 MiB.
#[test]
fn a_task_never_starts_with_an_unlimited_stack() {
    for (inherited, expect_kib) in [("12288", 12_288), ("unlimited", 8_192)] {
        let limits = format!("-H -s unlimited && ulimit -S -s {inherited}");
        let mut task = start_limited(&limits, "ulimit -S -s; ulimit -H -s");
        task.end();
        assert_eq!(task.read("stdout.log"), format!("{expect_kib}\nunlimited\n"));
    }
}

#[test]
fn one_failing_process_ends_the_others() {
    let script = "if [ $LOCAL_RANK = 1 ]; then sleep 0.1; exit 9; fi; sleep 300";
    let mut task = start(script, LONG_MS, |spec| {
        spec.processes = vec![spec.processes[0].clone(); 3];
    });
    let (status, took) = task.end();
    assert_eq!((status.exit_code, status.message.as_str()), (9, "process 1 exited with 9"));
    assert!(took < Duration::from_secs(200), "they would sleep for 300 s: {took:?}");
    assert!(task.dir().join("stdout.2.log").exists());
}

#[test]
fn ends_the_task_when_the_node_lease_runs_out() {
    let mut task = start("trap '' TERM; echo up; while :; do sleep 0.05; done", 3000, |_| {});
    task.says("stdout.log", "up");
    let (status, took) = task.end();
    assert_eq!(status.exit_code, 137);
    // The lease lasts 3000 ms, and the grace period 300 ms.
    assert!(took.as_millis() >= 3280, "{took:?}");
    let notice: Notice = json_file::read(&task.dir().join(NOTICE_FILE)).unwrap();
    assert_eq!(notice.reason, "the node lease ran out");
    assert!(status.lost);
}

#[test]
fn a_tolerance_delays_sigterm() {
    let (status, took) = start("sleep 60", 2000, |spec| spec.tolerance_ms = 1000).end();
    assert!(status.lost && took.as_millis() >= 2980, "{status:?} after {took:?}");
}

/// The shim is stopped, so that the task has exited before the shim handles its own signal.
#[test]
fn a_task_that_exits_during_a_shutdown_is_lost() {
    use nix::sys::signal::Signal;
    let mut task =
        start("trap 'exit 0' TERM; echo up; while :; do sleep 0.02; done", LONG_MS, |_| {});
    task.says("stdout.log", "up");
    let status = task.status();
    let (shim, main) = (status.shim, status.processes[0]);
    for (process, signal) in
        [(shim, Signal::SIGSTOP), (shim, Signal::SIGTERM), (main, Signal::SIGTERM)]
    {
        super::task::send(process, signal);
    }
    while super::task::alive(&main.pid.to_string()) {
        std::thread::sleep(Duration::from_millis(2));
    }
    super::task::send(shim, Signal::SIGCONT);
    let (status, _) = task.end();
    assert_eq!((status.exit_code, status.lost), (0, true));
}

/// A program that writes a checkpoint on SIGTERM and exits with 0 has not completed its work.
#[test]
fn a_task_stopped_by_lease_expiry_is_lost_even_with_exit_code_0() {
    let mut task = start("trap 'exit 0' TERM; echo up; while :; do sleep 0.05; done", 3000, |_| {});
    task.says("stdout.log", "up");
    let (status, _) = task.end();
    assert_eq!((status.exit_code, status.lost), (0, true));
}

#[test]
fn a_task_that_exits_by_itself_or_on_request_is_not_lost() {
    let (status, _) = start("exit 7", 60_000, |_| {}).end();
    assert_eq!((status.exit_code, status.lost), (7, false));
    let mut task = start("echo up; sleep 60", 60_000, |_| {});
    task.says("stdout.log", "up");
    task.stop(0, 300);
    let (status, _) = task.end();
    assert!(!status.lost);
}

#[test]
fn keeps_running_while_the_node_lease_is_renewed() {
    let mut task = start("sleep 3; exit 4", 2000, |_| {});
    for _ in 0..19 {
        std::thread::sleep(Duration::from_millis(150));
        task.renew(2000);
    }
    assert_eq!(task.end().0.exit_code, 4);
}

#[test]
fn a_task_has_an_empty_signal_mask_and_its_own_group() {
    let script = "grep SigBlk /proc/self/status; cut -d' ' -f5 /proc/$$/stat; echo $$";
    let mut task = start(script, LONG_MS, |_| {});
    task.end();
    let out = task.read("stdout.log");
    let lines: Vec<&str> = out.lines().collect();
    assert_eq!(lines[0].split_whitespace().last(), Some("0000000000000000"));
    assert_eq!(lines[1], lines[2]);
}
