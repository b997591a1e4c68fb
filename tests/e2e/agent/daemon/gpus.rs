//! Tests GPU health reporting and the conditions under which a task starts on a GPU.

use std::{
    fs,
    path::Path,
    time::{Duration, Instant},
};

use rowen_agent::{Config, discover, json_file};
use rowen_api::v1::{
    self, DesiredTask, TaskPhase, agent_message::Kind as Said, server_message::Kind,
};
use tempfile::TempDir;

use super::{
    rig::{Agent, Server, alive, config, job},
    send,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_gpu_is_launched_on_only_when_it_is_clean() {
    let mut server = Server::start().await;
    let agent = Agent::start(&server);
    let (mut leader, _) = server.welcomed().await;
    leader.beat().await;
    let first = job(1, "trap '' TERM; echo up; while :; do sleep 0.05; done");
    leader.want(1, vec![first]).await;
    leader.phase(TaskPhase::Running).await;
    let log = agent.task("j1-a1-r0").join("stdout.log");
    while fs::read_to_string(&log).unwrap() != "up\n" {
        leader.turn().await;
    }
    let pid = agent.status("j1-a1-r0").processes[0].pid;
    let asked = Instant::now();
    leader.want(2, vec![job(2, "sleep 300")]).await;
    let report = leader.phase(TaskPhase::Running).await;
    assert_eq!(report.allocation, 2);
    assert!(!alive(pid));
    assert!(asked.elapsed() >= Duration::from_millis(280), "the first had its notice");
}

/// The agent, the shim and the guard die together, and leave behind a daemon in its own session.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_starts_on_clean_gpus() {
    let mut server = Server::start().await;
    let mut agent = Agent::start(&server);
    let (mut leader, _) = server.welcomed().await;
    leader.beat().await;
    let script = "(setsid sh -c 'echo $$ > daemon; exec sleep 300' &); exec sleep 300";
    leader.want(1, vec![job(1, script), DesiredTask { gpus: vec![1], ..job(2, script) }]).await;
    leader.phase(TaskPhase::Running).await;
    leader.phase(TaskPhase::Running).await;
    let pid = |task: &Path| fs::read_to_string(task.join("daemon")).unwrap_or_default();
    let tasks = [agent.task("j1-a1-r0"), agent.task("j2-a1-r0")];
    while tasks.iter().any(|task| pid(task).is_empty()) {
        leader.turn().await;
    }
    let daemons: Vec<i32> = tasks.iter().map(|task| pid(task).trim().parse().unwrap()).collect();
    agent.end().await;
    drop(leader);
    for name in ["j1-a1-r0", "j2-a1-r0"] {
        let status = agent.status(name);
        for process in [status.guard.unwrap(), status.shim] {
            send(process, nix::sys::signal::Signal::SIGSTOP);
        }
        for process in [status.guard.unwrap(), status.shim] {
            send(process, nix::sys::signal::Signal::SIGKILL);
            while alive(process.pid) {
                tokio::time::sleep(Duration::from_millis(1)).await; // The shim listens until it exits.
            }
        }
    }
    assert!(daemons.iter().all(|pid| alive(*pid)), "the kernel does not know them");
    // Without the task's directory, only the process's environment identifies its task.
    fs::remove_dir_all(&tasks[1]).unwrap();
    agent.resume(&server);
    let (_leader, hello) = server.attached().await;
    assert!(!daemons.iter().any(|pid| alive(*pid)), "found before anything was launched");
    assert_eq!(hello.running.len(), 1);
    assert_eq!(hello.running[0].message, "the task's shim died");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_a_gpu_fault_and_its_recovery() {
    let mut server = Server::start().await;
    let agent = Agent::start(&server);
    let (mut leader, hello) = server.welcomed().await;
    assert!(hello.gpus.iter().all(|gpu| gpu.healthy));
    let faults = agent.dir.path().join(discover::FAULTS_FILE);
    fs::write(&faults, "1 XID 79\n").unwrap();
    while leader.health.get(1).is_none_or(String::is_empty) {
        leader.turn().await;
    }
    assert_eq!(leader.health[..2], ["", "XID 79"]);
    // The hello reports the fault to the next leader.
    leader.say(Kind::Refused(v1::Refused { why: "no".into(), ..v1::Refused::default() })).await;
    let (mut leader, hello) = server.welcomed().await;
    assert_eq!((hello.gpus[1].healthy, hello.gpus[1].health.as_str()), (false, "XID 79"));
    fs::remove_file(&faults).unwrap();
    while leader.health.get(1).is_none_or(|said| !said.is_empty()) {
        leader.turn().await;
    }
}

/// A machine whose GPU probes print the contents of files that the test controls.
struct Machine(TempDir);

impl Machine {
    fn start(agent: &mut Agent, server: &Server) -> Machine {
        let machine = Machine(TempDir::new().unwrap());
        let (dir, shim) = (machine.0.path().display(), crate::rig::ROWEN);
        let script = format!(
            "#!/bin/sh\ncd {dir}\n[ $1 != probe-gpus ] || echo $CUDA_MPS_PIPE_DIRECTORY >>mps\ncase \"$1 $2\" in\n'probe-gpus ') cat found ;;\n\
             'probe-gpus usage') cat usage ;;\n\
             'probe-gpus watch') until cat seen; do sleep 0.1; done; while read -r _; do cat seen; done ;;\n\
             *) exec {shim} \"$@\" ;;\nesac\n"
        );
        let program = machine.0.path().join("program");
        crate::rig::write_script(&program, &script);
        machine.find(0);
        let config = config(agent.dir.path(), &server.addr);
        agent.run(Config { simulate: None, shim: program, ..config });
        machine
    }

    fn say(&self, what: &str, json: String) {
        let new = self.0.path().join("new");
        fs::write(&new, json).unwrap();
        fs::rename(new, self.0.path().join(what)).unwrap();
    }

    /// Sets the number of GPUs that discovery finds.
    fn find(&self, gpus: u32) {
        let gpu = |ordinal| {
            let uuid = format!("GPU-{ordinal}");
            let usage =
                discover::Usage { uuid: uuid.clone(), memory_mib: Some(4), ..Default::default() };
            discover::Gpu {
                ordinal,
                uuid,
                memory_mib: 80_000,
                usage: Some(usage),
                ..Default::default()
            }
        };
        let found =
            discover::Discovery { gpus: (0..gpus).map(gpu).collect(), ..Default::default() };
        self.say("found", serde_json::to_string(&found).unwrap());
    }

    /// Sets the memory usage and the processes of the first GPU.
    fn used(&self, memory_mib: u64, programs: &[&str]) {
        let program =
            |name: &&str| discover::Program { name: (*name).into(), pid: 7, ..Default::default() };
        let programs = programs.iter().map(program).collect();
        let usage = discover::Usage {
            uuid: "GPU-0".into(),
            memory_mib: Some(memory_mib),
            programs,
            has_mps: false,
        };
        self.say("usage", serde_json::to_string(&[usage]).unwrap());
    }
}

/// Also checks that no task starts on such a GPU while it has leftovers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gpus_are_discovered_when_the_driver_loads_late() {
    let mut server = Server::start().await;
    let mut agent = Agent { dir: TempDir::new().unwrap(), running: None };
    let machine = Machine::start(&mut agent, &server);
    let (_leader, hello) = server.welcomed().await;
    assert_eq!(hello.gpus, []);
    machine.used(4, &["python3"]);
    machine.find(1);
    machine.say("seen", "[{\"uuid\":\"GPU-0\",\"trouble\":\"\"}]\n".into());
    let (mut leader, hello) = server.welcomed().await;
    assert!(hello.gpus[0].healthy, "it has not been looked at");
    leader.want(1, vec![job(1, "exec sleep 300")]).await;
    while leader.health.first().is_none_or(String::is_empty) {
        leader.turn().await;
    }
    assert_eq!(leader.health, ["still used by python3 (process 7)"]);
    assert!(leader.reports.is_empty(), "it waits");

    machine.used(100, &[]);
    let report = leader.phase(TaskPhase::Running).await;
    assert_eq!((report.allocation, &report.message[..6]), (1, "clean:"));
    while !leader.health[0].is_empty() {
        leader.turn().await;
    }
    // The first task's leaked memory delays the second task.
    machine.used(2_000, &[]);
    leader.want(2, vec![job(2, "exec sleep 300")]).await;
    leader.phase(TaskPhase::Exited).await;
    for _ in 0..20 {
        leader.turn().await; // The agent sends a heartbeat every 50 ms.
    }
    assert!(leader.reports.is_empty(), "it waits");
    machine.used(4, &[]);
    assert_eq!(leader.phase(TaskPhase::Running).await.allocation, 2);
}

/// Workers 0 and 1 of job 1 have GPUs 2 and 0, and job 2 has GPU 1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_workers_of_a_job_get_each_others_gpus() {
    let mut server = Server::start().await;
    let mut agent = Agent { dir: TempDir::new().unwrap(), running: None };
    let machine = Machine::start(&mut agent, &server);
    let _first = server.welcomed().await;
    let gpu = |ordinal| discover::Gpu {
        ordinal,
        uuid: format!("GPU-{ordinal}"),
        minor: Some(ordinal),
        ..Default::default()
    };
    let found = discover::Discovery { gpus: (0..3).map(gpu).collect(), ..Default::default() };
    machine.say("found", serde_json::to_string(&found).unwrap());
    machine.say("seen", "[{\"uuid\":\"GPU-0\",\"trouble\":\"\"}]\n".into());
    let (mut leader, hello) = server.welcomed().await;
    let task = |id, rank, gpu| DesiredTask {
        rank,
        gpus: vec![gpu],
        container: "image".to_owned(),
        ..job(id, "echo $GPUS $CUDA_VISIBLE_DEVICES")
    };
    leader.want(1, vec![task(1, 0, 2), task(1, 1, 0), task(2, 0, 1)]).await;
    for _ in 0..3 {
        assert_eq!(leader.phase(TaskPhase::Exited).await.exit_code, 0);
    }
    let printed = ["j1-a1-r0", "j1-a1-r1", "j2-a1-r0"]
        .map(|task| fs::read_to_string(agent.task(task).join("stdout.log")).unwrap());
    let expect = match hello.unenforced.as_ref().is_some_and(|why| !why.gpus.is_empty()) {
        // The agent cannot mount here, so tasks get UUIDs instead of indexes.
        true => ["GPU-0,GPU-2 GPU-2\n", "GPU-0,GPU-2 GPU-0\n", "GPU-1 GPU-1\n"],
        false => ["GPU-0,GPU-2 1\n", "GPU-0,GPU-2 0\n", "GPU-1 0\n"],
    };
    assert_eq!(printed, expect);
}

/// The driver is reloaded during a pause of the monitor, and the next task arrives before the monitor has reported.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_task_starts_with_the_device_files_from_before_a_driver_reload() {
    let mut server = Server::start().await;
    let mut agent = Agent { dir: TempDir::new().unwrap(), running: None };
    let machine = Machine::start(&mut agent, &server);
    let _first = server.welcomed().await;
    let load = |minor| {
        let gpu = discover::Gpu { uuid: "GPU-0".into(), minor: Some(minor), ..Default::default() };
        let found = discover::Discovery { gpus: vec![gpu], ..Default::default() };
        machine.say("found", serde_json::to_string(&found).unwrap());
        machine.say("seen", format!("{}\n", serde_json::to_string(&found.gpus).unwrap()));
    };
    load(0);
    let (mut leader, _) = server.welcomed().await;
    let mut pause = async |pauses_gpu_monitor: bool| {
        leader.say(Kind::Checks(v1::NodeChecks { pauses_gpu_monitor, ..Default::default() })).await;
        while !matches!(leader.hear().await, Said::Heartbeat(beat) if beat.monitors_gpus != pauses_gpu_monitor)
        {
        }
    };
    pause(true).await;
    fs::remove_file(machine.0.path().join("seen")).unwrap();
    pause(false).await;
    leader.want(1, vec![job(1, "true")]).await;
    for _ in 0..4 {
        leader.beat().await;
    }
    assert!(!agent.task("j1-a1-r0").exists(), "the task waits for the monitor");
    load(5);
    let (mut leader, hello) = server.welcomed().await;
    assert_eq!(hello.running, []);
    let saved: Vec<discover::Gpu> = json_file::read(&agent.dir.path().join("gpus")).unwrap();
    assert_eq!(saved[0].minor, Some(5));
    leader.want(1, vec![job(1, "true")]).await;
    assert_eq!(leader.phase(TaskPhase::Exited).await.exit_code, 0);
}

async fn look(program: &Path) -> discover::Discovery {
    discover::discover(program).await
}

#[tokio::test]
async fn discovery_explains_why_it_found_no_gpus() {
    let found = look(Path::new(crate::rig::ROWEN)).await;
    // Discovery either describes the GPUs, or explains why there are none.
    assert_eq!(
        found.gpus.is_empty(),
        found.note.as_deref().is_some_and(|note| note.starts_with("no GPU: "))
    );
    assert!(found.gpus.iter().all(|gpu| gpu.uuid.starts_with("GPU-") && gpu.memory_mib > 0));
}

#[tokio::test]
async fn a_crashed_gpu_probe_is_reported_in_one_line() {
    let dir = TempDir::new().unwrap();
    let program = dir.path().join("probe");
    let check = async |script: &str, expect: &str| {
        crate::rig::write_script(&program, &format!("#!/bin/sh\n{script}\n"));
        let found = look(&program).await;
        assert_eq!((found.gpus.len(), found.note.as_deref()), (0, Some(expect)));
    };
    check(
        "echo a panic >&2; echo in libcuda >&2; kill -SEGV $$",
        "no GPU: GPU discovery failed with signal: 11 (SIGSEGV): in libcuda",
    )
    .await;
    check("echo not JSON", "no GPU: GPU discovery failed with exit status: 0: no error output")
        .await;
    let missing = look(&dir.path().join("none")).await.note.unwrap();
    assert!(missing.contains("could not be run") && missing.lines().count() == 1, "{missing}");
}

/// Starts an agent whose only GPU is healthy and empty.
async fn with_one_gpu(server: &mut Server, agent: &mut Agent) -> (Machine, super::rig::Leader) {
    let machine = Machine::start(agent, server);
    let _first = server.welcomed().await;
    machine.used(4, &[]);
    machine.find(1);
    machine.say("seen", "[{\"uuid\":\"GPU-0\",\"trouble\":\"\"}]\n".into());
    (machine, server.welcomed().await.0)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_task_makes_the_monitor_poll_and_no_process_reaches_an_mps_daemon() {
    let mut server = Server::start().await;
    let mut agent = Agent { dir: TempDir::new().unwrap(), running: None };
    let (machine, mut leader) = with_one_gpu(&mut server, &mut agent).await;
    let script = r#"until [ -e go ]; do sleep 0.05; done; [ "$CUDA_MPS_PIPE_DIRECTORY" = "$TMPDIR" ] && exit 3"#;
    leader.want(1, vec![job(1, script)]).await;
    leader.phase(TaskPhase::Running).await;
    machine.say("seen", "[{\"uuid\":\"GPU-0\",\"trouble\":\"needs a reset\"}]\n".into());
    fs::write(agent.task("j1-a1-r0").join("go"), "").unwrap();
    assert_eq!(leader.phase(TaskPhase::Exited).await.exit_code, 3);
    while leader.health != ["needs a reset"] {
        leader.turn().await;
    }
    assert!(fs::read_to_string(machine.0.path().join("mps")).unwrap().starts_with("/nonexistent"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_task_that_exceeds_its_share_is_stopped_and_its_neighbor_continues() {
    let mut server = Server::start().await;
    let mut agent = Agent { dir: TempDir::new().unwrap(), running: None };
    let (machine, mut leader) = with_one_gpu(&mut server, &mut agent).await;
    let share =
        |id| DesiredTask { gpu_milli: 250, ..job(id, "trap 'exit 0' TERM; sleep 300 & wait") };
    leader.want(1, vec![share(1), share(2)]).await;
    leader.phase(TaskPhase::Running).await;
    leader.phase(TaskPhase::Running).await;
    let pids = ["j1-a1-r0", "j2-a1-r0"].map(|task| agent.status(task).processes[0].pid);
    let program =
        |(pid, mib)| serde_json::json!({"name": "python", "pid": pid, "uid": 0, "memory_mib": mib});
    let programs = [(pids[0], 21_024), (pids[1], 21_025)].map(program);
    machine.say("usage", serde_json::json!([{"uuid": "GPU-0", "programs": programs}]).to_string());
    while alive(pids[1]) {
        assert!(alive(pids[0]));
        leader.turn().await;
    }
    let end = leader.phase(TaskPhase::Exited).await;
    let message = "out of memory: used 21025 MiB of a shared GPU, but its share of 20000 MiB allows 21024 MiB";
    assert_eq!((end.allocation, end.exit_code, &*end.message), (2, 137, message));
    assert!(end.cause() == v1::EndCause::OutOfMemory && alive(pids[0]));
}
