//! Tests the complete agent against a scripted server, with a real stream and real processes.

mod fillers;
mod gpus;
mod logs;
mod rig;

use std::{
    fs,
    time::{Duration, Instant},
};

use rowen_agent::{json_file, spec};
use rowen_api::v1::{
    self, DesiredTask, Owner, OwnerKind, ReadLog, TaskPhase, server_message::Kind,
};
use tempfile::TempDir;
use tokio::time::timeout;

use rig::{Agent, LIMIT, Server, alive, config, job, stopping};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_task_from_launch_to_exit() {
    let mut server = Server::start().await;
    let agent = Agent::start(&server);
    let (mut leader, hello) = server.welcomed().await;
    assert_eq!((hello.node.as_str(), hello.simulated, hello.gpus.len()), ("n1", true, 2));
    assert_eq!(hello.ports.len(), 2 + 8);
    leader.beat().await;
    let task = job(17, "echo $SLURM_JOB_ID $CUDA_VISIBLE_DEVICES; sleep 300");
    leader.want(1, vec![task.clone()]).await;
    let report = leader.phase(TaskPhase::Running).await;
    assert_eq!((report.allocation, report.rank), (17, 0));
    let pid = agent.status("j17-a1-r0").processes[0].pid;
    let shim = agent.status("j17-a1-r0").shim.pid;
    let stat = fs::read_to_string(format!("/proc/{shim}/stat")).unwrap();
    let session = stat.rsplit_once(") ").unwrap().1.split(' ').nth(3).unwrap();
    assert_eq!(session, shim.to_string(), "no terminal of the agent's can end it");
    let log = agent.task("j17-a1-r0").join("stdout.log");
    while fs::read_to_string(&log).unwrap().is_empty() {
        leader.turn().await; // The agent sends a heartbeat every 50 ms.
    }
    leader.want(2, vec![stopping(&task, 2000)]).await;
    let report = leader.phase(TaskPhase::Exited).await;
    assert_eq!((report.exit_code, report.message.as_str()), (143, "killed by SIGTERM: a test"));
    assert_eq!(report.cause(), v1::EndCause::Signal);
    assert!(!alive(pid));
    assert_eq!(fs::read_to_string(&log).unwrap(), "17 SIM-n1-0\n");
}

/// Without limits, a job could use the memory of other jobs on the node, and the kernel could kill any of them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_task_gets_the_cores_and_the_memory_that_it_asked_for() {
    let mut server = Server::start().await;
    let agent = Agent::start(&server);
    let (mut leader, hello) = server.welcomed().await;
    if !hello.unlimited.is_empty() {
        return crate::rig::skip("cgroups", &hello.unlimited);
    }
    leader.beat().await;
    let greedy = "head -c 300000000 /dev/zero | tail; exit $?";
    let hungry = DesiredTask { memory_mib: 64, ..job(1, greedy) };
    let throttled = "t=$(cat /proc/self/cgroup | sed -n 's/.*:cpu[^:]*:\\|^0::/\\//p'); echo $t";
    leader.want(1, vec![hungry, DesiredTask { cpus: 1, gpus: vec![1], ..job(2, throttled) }]).await;
    let mut said = [leader.phase(TaskPhase::Exited).await, leader.phase(TaskPhase::Exited).await];
    said.sort_by_key(|report| report.allocation);
    let expect = (137, "out of memory: the job requested 64 MiB per worker");
    assert_eq!((said[0].exit_code, said[0].message.as_str()), expect);
    assert_eq!(said[0].cause(), v1::EndCause::OutOfMemory);
    assert_eq!((said[1].exit_code, said[1].cause()), (0, v1::EndCause::Other));
    let own = fs::read_to_string(agent.task("j2-a1-r0").join("stdout.log")).unwrap();
    assert!(own.contains("rowen-tasks-") && own.contains("j2-a1-r0"), "{own}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_that_forks_without_end_fails_alone() {
    let mut server = Server::start().await;
    let agent = Agent::start(&server);
    let (mut leader, hello) = server.welcomed().await;
    if !hello.unlimited.is_empty() {
        return crate::rig::skip("cgroups", &hello.unlimited);
    }
    leader.beat().await;
    // A missing limit must not harm the machine. The first shell exits when it cannot fork, and leaves its children.
    let forks = r"own=$(sed -n 's/.*:pids:/pids/p; s/^0:://p' /proc/self/cgroup | head -n 1)
        read -r limit </sys/fs/cgroup/$own/pids.max; [ $limit -le 16384 ] || exit 9
        (while :; do sleep 300 & done); : >full; until [ -e go ]; do sleep 0.1; done; exit 3";
    let forker = v1::DesiredTask { gpus: vec![], ..job(1, forks) };
    leader.want(1, vec![forker.clone()]).await;
    while !agent.task("j1-a1-r0").join("full").exists() {
        leader.turn().await;
        assert!(leader.reports.iter().all(|report| report.phase() != TaskPhase::Exited));
    }
    leader.want(2, vec![forker, job(2, "for _ in $(seq 50); do sleep 0.1 & done; wait")]).await;
    let other = leader.phase(TaskPhase::Exited).await;
    assert_eq!((other.allocation, other.exit_code), (2, 0));
    fs::write(agent.task("j1-a1-r0").join("go"), "").unwrap();
    let end = leader.phase(TaskPhase::Exited).await;
    assert!(end.exit_code == 3 && end.message.contains("processes and threads"), "{end:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_task_runs_in_the_image_that_its_job_names() {
    let mut server = Server::start().await;
    let agent = Agent::start(&server);
    let (mut leader, _) = server.welcomed().await;
    leader.beat().await;
    let task = job(1, "echo $IMAGE $GPUS $CUDA_VISIBLE_DEVICES");
    leader.want(1, vec![DesiredTask { container: "ubuntu:24.04".to_owned(), ..task }]).await;
    assert_eq!(leader.phase(TaskPhase::Exited).await.exit_code, 0);
    let said = fs::read_to_string(agent.task("j1-a1-r0").join("stdout.log")).unwrap();
    assert_eq!(said, "ubuntu:24.04 void SIM-n1-0\n");
}

/// Starts two processes in their own sessions, and moves one of them into new siblings of the task's cgroups.
const ESCAPES: &str = r#"
own=$(find /sys/fs/cgroup -path '*rowen-tasks-*' -name cgroup.procs -exec grep -lx $$ {} + | xargs -r dirname)
one() { trap "echo $1" TERM; echo $$ > $1; until [ -e done ]; do sleep 0.02; done; }
export -f one
setsid bash -c 'one inside' & setsid bash -c 'one away' &
until [ -s inside ] && [ -s away ]; do sleep 0.01; done
for cgroup in $own; do mkdir $cgroup-away && cat away > $cgroup-away/cgroup.procs; done
trap : TERM
sleep 0.02
echo up
until wait; do :; done
for cgroup in $own; do rmdir $cgroup-away; done
"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_process_that_has_left_the_cgroups_receives_sigterm_once() {
    let mut server = Server::start().await;
    let agent = Agent::start(&server);
    let (mut leader, _) = server.welcomed().await;
    leader.beat().await;
    let command = ["bash", "-c", ESCAPES].map(Into::into).into();
    let task = DesiredTask { command, ..job(1, "") };
    leader.want(1, vec![task.clone()]).await;
    leader.phase(TaskPhase::Running).await;
    let dir = agent.task("j1-a1-r0");
    let said = || fs::read_to_string(dir.join("stdout.log")).unwrap();
    while said().is_empty() {
        leader.turn().await;
    }
    leader.want(2, vec![stopping(&task, 600_000)]).await;
    let begun = Instant::now();
    while !(said().contains("away") && said().contains("inside")) {
        assert!(begun.elapsed() < LIMIT, "{}", said());
        leader.turn().await;
    }
    fs::write(dir.join("done"), "").unwrap();
    assert_eq!(leader.phase(TaskPhase::Exited).await.exit_code, 0);
    assert_eq!(said().lines().count(), 3, "{}", said());
}

/// Polls the agent's notice URL using only bash, and ignores SIGTERM.
const ASKS: &str = r#"
trap '' TERM
rest=${ROWEN_NOTICE_URL#http://} host=${rest%%/*}
ask() {
  exec 3<>"/dev/tcp/${host%:*}/${host#*:}" || return
  printf '%s /%s HTTP/1.1\r\nHost: %s\r\nConnection: close\r\n\r\n' "$1" "${rest#*/}$2" "$host" >&3
  cat <&3
}
echo up
until ask GET '?wait_ms=60000' | grep -q '"stop"'; do sleep 0.1; done
echo saved
ask POST '' >/dev/null
sleep 300
"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_task_that_is_ready_to_stop_ends_before_its_grace_period() {
    let mut server = Server::start().await;
    let mut agent = Agent::start(&server);
    let (mut leader, _) = server.welcomed().await;
    leader.beat().await;
    let task = DesiredTask { command: ["bash", "-c", ASKS].map(Into::into).into(), ..job(1, "") };
    leader.want(1, vec![task.clone()]).await;
    leader.phase(TaskPhase::Running).await;
    let log = agent.task("j1-a1-r0").join("stdout.log");
    while fs::read_to_string(&log).unwrap().is_empty() {
        leader.turn().await;
    }
    // The task's requests are answered by an agent that did not launch it.
    agent.end().await;
    agent.resume(&server);
    let (mut leader, _) = server.welcomed().await;
    leader.beat().await;
    leader.want(2, vec![stopping(&task, 600_000)]).await;
    let report = leader.phase(TaskPhase::Exited).await;
    assert_eq!((report.exit_code, report.message.as_str()), (137, "killed by SIGKILL: a test"));
    assert_eq!(fs::read_to_string(&log).unwrap(), "up\nsaved\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_agent_adopts_running_tasks() {
    let mut server = Server::start().await;
    let mut agent = Agent::start(&server);
    let (mut leader, _) = server.welcomed().await;
    leader.beat().await;
    let (kept, ended) =
        (job(1, "sleep 300"), DesiredTask { gpus: vec![1], ..job(2, "sleep 0.4; exit 6") });
    leader.want(1, vec![kept.clone(), ended.clone()]).await;
    leader.phase(TaskPhase::Running).await;
    leader.phase(TaskPhase::Running).await;
    let before = agent.status("j1-a1-r0");
    agent.end().await;
    drop(leader);
    while agent.status("j2-a1-r0").phase != spec::ShimPhase::Exited {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    agent.resume(&server);
    let (mut leader, hello) = server.welcomed().await;
    let found: Vec<_> =
        hello.running.iter().map(|task| (task.allocation, task.phase(), task.exit_code)).collect();
    assert_eq!(found, [(1, TaskPhase::Running, 0), (2, TaskPhase::Exited, 6)]);
    assert_eq!(leader.phase(TaskPhase::Exited).await.exit_code, 6);
    leader.want(1, vec![kept.clone(), ended]).await;
    assert_eq!(leader.phase(TaskPhase::Exited).await.exit_code, 6, "told again, not run again");
    let after = agent.status("j1-a1-r0");
    assert_eq!(after.shim, before.shim, "the same shim and processes");
    assert!(alive(after.processes[0].pid));
    leader.want(2, vec![stopping(&kept, 1000)]).await;
    assert_eq!(leader.phase(TaskPhase::Exited).await.allocation, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tasks_from_an_earlier_boot_are_lost() {
    let mut server = Server::start().await;
    let mut agent = Agent::start(&server);
    let (mut leader, _) = server.welcomed().await;
    leader.beat().await;
    leader.want(1, vec![job(1, "sleep 300")]).await;
    leader.phase(TaskPhase::Running).await;
    agent.end().await;
    drop(leader);
    // Simulate a power failure, which leaves no process and no recorded exit.
    let status = fs::read(agent.task("j1-a1-r0").join(spec::STATUS_FILE)).unwrap();
    assert!(rowen_agent::power_off(agent.dir.path()) >= 2, "shim and task");
    let file = agent.task("j1-a1-r0").join(spec::SPEC_FILE);
    let mut spec: spec::Spec = json_file::read(&file).unwrap();
    spec.boot_id = "an earlier one".to_string();
    json_file::write(&file, &spec).unwrap();
    fs::write(agent.task("j1-a1-r0").join(spec::STATUS_FILE), status).unwrap();
    agent.resume(&server);
    let (_leader, hello) = server.attached().await;
    let found = &hello.running[0];
    assert_eq!((found.phase(), found.exit_code), (TaskPhase::Lost, 0));
    assert_eq!(found.message, "the machine restarted");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_task_is_killed_when_its_shim_dies() {
    let mut server = Server::start().await;
    let agent = Agent::start(&server);
    let (mut leader, _) = server.welcomed().await;
    leader.beat().await;
    leader.want(1, vec![job(1, "setsid sleep 300 & sleep 300")]).await;
    leader.phase(TaskPhase::Running).await;
    let status = agent.status("j1-a1-r0");
    let shim = nix::unistd::Pid::from_raw(status.shim.pid);
    nix::sys::signal::kill(shim, nix::sys::signal::Signal::SIGKILL).unwrap();
    let report = leader.phase(TaskPhase::Lost).await;
    assert_eq!((report.exit_code, report.message.as_str()), (0, "the task's shim died"));
    assert!(!alive(status.processes[0].pid));
    assert_eq!(rowen_agent::power_off(agent.dir.path()), 0, "nothing is left");
}

fn send(process: spec::ProcessId, signal: nix::sys::signal::Signal) {
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(process.pid), signal).unwrap();
}

/// While the shim and the guard are stopped, neither can terminate the task.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_agent_kills_a_task_whose_shim_and_guard_are_stopped() {
    let mut server = Server::start().await;
    let agent = Agent::start(&server);
    let (mut leader, _) = server.welcomed().await;
    leader.beat().await;
    let task = job(1, "sleep 300");
    leader.want(1, vec![task.clone()]).await;
    leader.phase(TaskPhase::Running).await;
    let status = agent.status("j1-a1-r0");
    send(status.guard.unwrap(), nix::sys::signal::Signal::SIGSTOP);
    send(status.shim, nix::sys::signal::Signal::SIGSTOP);
    leader.want(2, vec![stopping(&task, 100)]).await;
    let report = leader.phase(TaskPhase::Lost).await;
    assert_eq!(
        report.message,
        "the agent killed the task because its shim did not stop it in time"
    );
    assert!(!alive(status.processes[0].pid) && !alive(status.shim.pid));
    assert_eq!(rowen_agent::power_off(agent.dir.path()), 0, "nothing is left");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_launch_failure_names_a_binary_that_was_moved() {
    let mut server = Server::start().await;
    let mut agent = Agent { dir: TempDir::new().unwrap(), running: None };
    let shim = agent.dir.path().join("rowen");
    std::os::unix::fs::symlink(crate::rig::ROWEN, &shim).unwrap();
    agent.run(rowen_agent::Config { shim: shim.clone(), ..config(agent.dir.path(), &server.addr) });
    let (mut leader, _) = server.welcomed().await;
    leader.beat().await;
    fs::remove_file(&shim).unwrap();
    leader.want(1, vec![job(1, "sleep 300")]).await;
    let report = leader.phase(TaskPhase::Lost).await;
    assert_eq!(report.cause(), v1::EndCause::NotLaunched);
    assert!(report.message.contains(shim.to_str().unwrap()), "{}", report.message);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_launch_failure_caused_by_the_node_does_not_fail_the_job() {
    let mut server = Server::start().await;
    let agent = Agent::start(&server);
    let (mut leader, _) = server.welcomed().await;
    leader.beat().await;
    let (tasks, aside) = (agent.dir.path().join("tasks"), agent.dir.path().join("aside"));
    fs::rename(&tasks, &aside).unwrap();
    fs::write(&tasks, "").unwrap();
    let begun = Instant::now();
    for id in 1..=4 {
        leader.want(id, vec![job(id, "sleep 300")]).await;
        let report = leader.phase(TaskPhase::Lost).await;
        assert_eq!(report.cause(), v1::EndCause::NotLaunched);
        // Up to cluster version 6, replicas recognize a failed launch by this prefix, so it must not be reworded.
        let expect = "it could not be launched: cannot create the task directory: Not a directory";
        assert!(report.message.starts_with(expect), "{}", report.message);
    }
    // The backoff grows with each failure: 0, 200, 400 and 800 ms.
    assert!(begun.elapsed() > Duration::from_millis(1300), "{:?}", begun.elapsed());
    fs::remove_file(&tasks).unwrap();
    fs::rename(&aside, &tasks).unwrap();
    leader.want(5, vec![job(5, "sleep 300")]).await;
    leader.phase(TaskPhase::Running).await;
}

#[tokio::test]
async fn a_directory_from_another_machine_is_rejected() {
    let server = Server::start().await;
    let dir = TempDir::new().unwrap();
    fs::write(dir.path().join("machine"), "0123456789abcdef0123456789abcdef\n").unwrap();
    let run = rowen_agent::run(config(dir.path(), &server.addr), Box::pin(std::future::pending()));
    let end = timeout(LIMIT, run).await.unwrap().unwrap_err().to_string();
    assert!(end.contains("belongs to machine 0123456789abcdef0123456789abcdef, but"), "{end}");
    assert!(end.contains("pass an empty --dir"), "{end}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tasks_stop_when_heartbeats_are_not_acknowledged() {
    let mut server = Server::start().await;
    let agent = Agent::start(&server);
    let (mut leader, _) = server.welcomed_for(2000).await;
    leader.beat().await;
    leader.want(1, vec![job(1, "sleep 300")]).await;
    leader.phase(TaskPhase::Running).await;
    leader.lease = false;
    let asked = Instant::now();
    let report = leader.phase(TaskPhase::Lost).await;
    assert_eq!(report.message, "killed by SIGTERM: the node lease ran out");
    // The lease lasts 2000 ms from the last acknowledged heartbeat, which is up to 100 ms old.
    assert!(asked.elapsed() >= Duration::from_millis(1800), "{:?}", asked.elapsed());
    leader.want(2, vec![job(2, "sleep 300")]).await;
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert!(!agent.task("j2-a1-r0").exists(), "nothing is launched without a lease");
    leader.lease = true;
    leader.phase(TaskPhase::Running).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follows_redirects_and_rejects_older_terms() {
    let (mut follower, mut server) = (Server::start().await, Server::start().await);
    let agent = Agent::start(&follower);
    let (leader, _) = follower.attached().await;
    let refused = |leader: &str, r#final| {
        let leader = leader.to_string();
        let why = "no".to_string();
        Kind::Refused(v1::Refused { why, leader, r#final, ..Default::default() })
    };
    leader.say(refused(&server.addr, false)).await;
    let (leader, _) = server.attached().await;
    leader
        .say(Kind::Welcome(v1::Welcome {
            term: 5,
            node_lease_ms: 1,
            heartbeat_ms: 50,
            kill_ms: 1,
            ..Default::default()
        }))
        .await;
    leader.say(Kind::Desired(v1::Desired { generation: 1, term: 4, ..Default::default() })).await;
    let (leader, hello) = follower.attached().await;
    assert_eq!(hello.highest_term, 5, "left for the next on its list");
    let fence = fs::read_to_string(agent.dir.path().join("fence")).unwrap();
    assert!(fence.contains("\"term\":5"), "{fence}");
    leader.say(refused("", true)).await;
    let mut agent = agent;
    let (_stop, run) = agent.running.take().unwrap();
    let end = timeout(LIMIT, run).await.unwrap().unwrap().unwrap_err();
    assert!(end.to_string().contains("refused this node: no"), "{end}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for twenty reconnections"]
async fn reconnects_after_the_delay_that_a_busy_leader_requests() {
    let mut server = Server::start().await;
    let _agent = Agent::start(&server);
    let (leader, first) = server.attached().await;
    let asked = Instant::now();
    leader.say(Kind::Refused(v1::Refused { retry_after_ms: 800, ..Default::default() })).await;
    let (leader, again) = server.welcomed().await;
    let waited = asked.elapsed().as_millis();
    assert!(waited >= 800, "it came after {waited} ms: that moment was not its own yet");
    assert!(again.said_ms > first.said_ms, "what it says is of now");
    drop(leader);
    // A stream that ends is reopened without such a pause. Messages that were pending on the old stream must not close
    // the next one.
    for _ in 0..20 {
        let (mut leader, _) = server.welcomed().await;
        leader.beat().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_instance_is_ready_when_its_probe_passes() {
    let mut server = Server::start().await;
    let _agent = Agent::start(&server);
    let (mut leader, hello) = server.welcomed().await;
    leader.beat().await;
    let script = "mkdir w; cd w; exec python3 -m http.server $ROWEN_PORT --bind 127.0.0.1";
    let owner = Owner { kind: OwnerKind::Filler.into(), id: 3, name: "f".to_string(), part: 12 };
    let task = DesiredTask {
        owner: Some(owner),
        has_probe: true,
        probe_path: "/".to_string(),
        probe_period_ms: 20,
        ..job(9, script)
    };
    leader.want(1, vec![task.clone()]).await;
    let running = leader.phase(TaskPhase::Running).await;
    assert!(running.port > 0 && !hello.ports.contains(&running.port));
    let ready = leader.phase(TaskPhase::Ready).await;
    assert_eq!((ready.allocation, ready.port), (9, running.port));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logs_are_read_from_the_end_and_followed() {
    let mut server = Server::start().await;
    let agent = Agent::start(&server);
    let (mut leader, _) = server.welcomed().await;
    leader.beat().await;
    let (log, go) = (agent.task("j4-a1-r0").join("stdout.log"), agent.dir.path().join("go"));
    let script = format!(
        "for i in 1 2 3 4 5; do echo l$i; done; while [ ! -e {} ]; do sleep 0.02; done; echo l6; printf l7",
        go.display()
    );
    let task = job(4, &script);
    leader.want(1, vec![task.clone()]).await;
    leader.phase(TaskPhase::Running).await;
    while !fs::read_to_string(&log).unwrap_or_default().ends_with("l5\n") {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let read = |read, tail_lines, follow| {
        let stream = "stdout".to_string();
        Kind::ReadLog(ReadLog {
            gpu_span_ms: Default::default(),
            repository: None,
            session: String::new(),
            read,
            owner: task.owner.clone(),
            rank: 0,
            stream,
            follow,
            tail_lines,
            since_unix_ms: 0,
            pieces: false,
            gaps: false,
            tenant: String::new(),
        })
    };
    let mut open = async |request| {
        leader.say(request).await;
        timeout(LIMIT, server.logs.recv()).await.unwrap().unwrap()
    };
    let mut followed = open(read(1, 2, true)).await;
    let mut text = String::new();
    loop {
        let chunk = logs::next(&mut followed).await;
        assert_eq!((chunk.read, chunk.error.as_str()), (1, ""));
        text.push_str(std::str::from_utf8(&chunk.data).unwrap());
        if text.ends_with("l5\n") {
            fs::write(&go, "").unwrap();
        }
        if chunk.end {
            break;
        }
        assert_eq!(chunk.stream, "stdout");
    }
    assert_eq!(text, "l4\nl5\nl6\nl7");
    let mut whole = open(read(2, 0, false)).await;
    assert_eq!(logs::next(&mut whole).await.data, b"l1\nl2\nl3\nl4\nl5\nl6\n");
    let missing = Some(Owner { id: 99, ..task.owner.clone().unwrap() });
    let request = Kind::ReadLog(ReadLog { read: 3, owner: missing, ..ReadLog::default() });
    let chunk = logs::next(&mut open(request).await).await;
    assert!(chunk.end && chunk.error.contains("no such task"), "{chunk:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_one_agent_can_use_a_directory() {
    let mut server = Server::start().await;
    let agent = Agent::start(&server);
    let _ = server.attached().await;
    let second =
        rowen_agent::run(config(agent.dir.path(), &server.addr), Box::pin(std::future::pending()));
    let end = second.await.unwrap_err().to_string();
    assert!(end.contains("another agent is using"), "{end}");
}
