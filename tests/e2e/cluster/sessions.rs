//! Tests `exec`, `run`, `cp` and `port-forward`, and who may use them. `tests/frameworks/test_sessions.py` runs real
//! terminal programs, ssh and Jupyter.

use std::{
    fs,
    io::{self, Read as _, Write as _},
    net::{TcpListener, TcpStream},
    os::unix::fs::{PermissionsExt as _, symlink},
};

use nix::{
    sys::{signal::Signal, stat::Mode},
    unistd::mkfifo,
};
use serde_json::Value;

use super::{client::Client, group::Group, users::Asker};
use crate::rig::{lives, shared, text, wait};

fn running_job(group: &Group, flags: &[&str]) -> String {
    let job = group.submit(&[flags, &["--", "sleep", "600"]].concat());
    group.wait_state(&job, "running");
    job
}

fn wait_gone(pid: &str) {
    wait("the process to end", 20, || (!lives(pid.parse().unwrap())).then_some(()));
}

/// Checks that a command inherits neither the signals that the agent ignores nor those that the shim blocks.
fn check_default_signals(group: &Group, launcher: &[&str]) {
    let status = group.ok(&[launcher, &["--", "cat", "/proc/self/status"]].concat());
    for field in ["SigBlk:\t", "SigIgn:\t"] {
        let mask = status.lines().find_map(|line| line.strip_prefix(field)).unwrap();
        // The C library reserves the signals that follow the 31 standard ones.
        assert_eq!(
            u64::from_str_radix(mask, 16).unwrap() & 0x7fff_ffff,
            0,
            "{launcher:?}: {field}{mask}"
        );
    }
}

#[test]
fn a_command_runs_inside_the_job_and_ends_with_it() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start(folder.path(), 1);
    group.start_agents(2);
    check_default_signals(&group, &["submit", "--follow"]);
    let job = running_job(&group, &["-n", "2", "-g", "8", "--env", "COLOR=blue"]);
    let exec = |args: &[&str]| group.rowen(&[&["exec", &job], args].concat());

    let output = exec(&[
        "--rank",
        "1",
        "--env",
        "N=1",
        "--",
        "sh",
        "-c",
        "echo $COLOR $N $ROWEN_NODE; echo oh >&2; exit 7",
    ]);
    assert_eq!(
        (output.status.code(), text(&output.stdout), text(&output.stderr)),
        (Some(7), "blue 1 n2".into(), "oh".into())
    );
    let output = text(&exec(&["--all", "--", "sh", "-c", "echo $ROWEN_GPUS"]).stdout);
    let mut lines: Vec<&str> = output.lines().collect();
    lines.sort_unstable();
    assert_eq!(lines, ["0: 0,1,2,3,4,5,6,7", "1: 0,1,2,3,4,5,6,7"]);
    check_default_signals(&group, &["exec", &job]);
    assert_eq!(exec(&["--", "no-such-program"]).status.code(), Some(127));
    assert_eq!(exec(&["--rank", "2", "--", "true"]).status.code(), Some(2));

    let script = [
        "exec",
        &job,
        "--",
        "sh",
        "-c",
        "trap 'exit 42' INT; echo $$; while :; do sleep 0.1; done",
    ];
    let mut interrupted = Client::start(&group, &script);
    interrupted.line();
    interrupted.signal(Signal::SIGINT);
    assert_eq!(interrupted.code(), 42);

    let mut waiting = Client::start(
        &group,
        &["exec", &job, "--", "sh", "-c", "setsid sleep 600 & echo $!; exit 7"],
    );
    let pid = waiting.line();
    wait("the client to give up its background process", 20, || {
        waiting.signal(Signal::SIGTERM);
        waiting.child.try_wait().unwrap()
    });
    wait_gone(&pid);

    let mut piped = Client::start(&group, &["exec", &job, "--pty", "--", "bash", "--norc"]);
    piped.send("stty -a | grep -q ' iutf8' && sh -c 'exit 6'\n");
    piped.child.stdin = None;
    assert_eq!(piped.code(), 6);

    let mut unreadable = group.command(&group.addrs[0], &["exec", &job, "--", "cat"]);
    let output = unreadable.stdin(fs::File::open("/").unwrap()).output().unwrap();
    assert!(!output.status.success() && text(&output.stderr).contains("standard input"));

    let mut hung_up = Client::start(&group, &script);
    let pid = hung_up.line();
    hung_up.signal(Signal::SIGHUP);
    wait_gone(&pid);

    let mut last = Client::start(&group, &script);
    let pid = last.line();
    group.ok(&["cancel", &job]);
    assert_eq!(last.code(), 143);
    group.wait_state(&job, "cancelled");
    assert!(!lives(pid.parse().unwrap()));
    assert_eq!(exec(&["--", "true"]).status.code(), Some(5));
}

#[test]
fn an_interactive_job_ends_when_its_user_leaves() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start(folder.path(), 1);
    group.start_agents(1);
    let mut first = Client::start(
        &group,
        &["run", "-g", "8", "--", "sh", "-c", "read word; echo $word; read code; exit $code"],
    );
    first.send("hello\n");
    assert_eq!(first.line(), "hello");

    let mut waiting = Client::start(&group, &["run", "--", "true"]);
    wait("the second job", 10, || group.rowen(&["why", "2"]).status.success().then_some(()));
    waiting.signal(Signal::SIGINT);
    assert_eq!(waiting.code(), 130);
    group.wait_state("2", "cancelled");

    assert_eq!(group.refusal_code(&["job", "requeue", "1"]), "job_interactive");
    first.send("3\n");
    assert_eq!(first.code(), 3);
    assert_eq!(group.wait_state("1", "failed")["exit_code"], 3);
    assert_eq!(group.refusal_code(&["job", "requeue", "1"]), "job_interactive");

    let mut leaving = Client::start(&group, &["run", "--pty", "--", "sh", "-c", "tty; sleep 600"]);
    assert!(leaving.line().starts_with("/dev/pts/"));
    leaving.signal(Signal::SIGHUP);
    assert_eq!(leaving.code(), 129);
    wait("the job to end", 10, || group.poll().job("3")["ended_unix_ms"].as_u64());
}

#[test]
fn a_terminal_loses_and_repeats_nothing_through_five_leader_kills() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start_secure(folder.path(), 3);
    group.start_agents(2);
    group.wait_witnessed(2);
    let job = running_job(&group, &["--exclude", "n2"]);
    // The counter runs by itself, and each typed line is echoed with a prefix.
    let script = "stty -echo; (n=0; while :; do n=$((n + 1)); echo $n; sleep 0.05; done) & while read w; do echo got $w; done";
    // This client knows only one replica, which is the leader in some rounds and a follower in the others.
    let mut client = Client::of(
        group.command(&group.addrs[0], &["exec", &job, "--pty", "--", "sh", "-c", script]),
    );
    assert_eq!(client.line(), "1");
    let mut counted = 1;
    for round in 0..6 {
        let leader = group.leader();
        if round < 5 {
            group.end(leader, Signal::SIGKILL);
        } else {
            group.end_agent("n1", Signal::SIGKILL);
        }
        client.send(&format!("{round}\n"));
        if round < 5 {
            group.serve(leader)
        } else {
            group.start_agent("n1")
        }
        let mut line = client.line();
        while line != format!("got {round}") {
            counted += 1;
            assert_eq!(line, counted.to_string());
            line = client.line();
        }
        group.wait_voters(&[1, 2, 3]);
    }
    assert_eq!(group.json(&["job", "show", &job])["attempt"], 1);
}

#[test]
fn files_and_connections_pass_unchanged() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start(folder.path(), 1);
    group.start_agents(1);
    let (here, there) = (group.folder.join("here"), group.folder.join("there"));
    fs::create_dir_all(here.join("tree/sub dir")).unwrap();
    fs::create_dir(&there).unwrap();
    let job =
        running_job(&group, &["--name", "j", "--set", &format!("working_dir={}", there.display())]);
    let data: Vec<u8> =
        (0..5_000_000_u32).map(|at| (at.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    let odd = "-$(odd) 'name'";
    fs::write(here.join(odd), &data).unwrap();
    fs::write(here.join("tree/sub dir/run"), "x").unwrap();
    fs::set_permissions(here.join("tree/sub dir/run"), fs::Permissions::from_mode(0o755)).unwrap();
    symlink("/etc/passwd", here.join("tree/link")).unwrap();
    let copy = |source: &str, target: &str| {
        group
            .command(&group.addrs[0], &["cp", "--", source, target])
            .current_dir(&here)
            .output()
            .unwrap()
            .status
            .code()
    };
    for (source, target) in
        [(odd, "j:"), (&format!("j:{odd}"), "back"), ("tree", "j:."), ("j:tree", "copy")]
    {
        assert_eq!(copy(source, target), Some(0), "{source} {target}");
    }
    assert!(
        fs::read(there.join(odd)).unwrap() == data && fs::read(here.join("back")).unwrap() == data
    );
    assert_ne!(here.join("copy/sub dir/run").metadata().unwrap().permissions().mode() & 0o100, 0);
    assert_eq!(fs::read_link(here.join("copy/link")).unwrap().to_str(), Some("/etc/passwd"));
    for (source, target) in
        [("j:missing", "back"), ("missing", "j:"), ("back", "j:missing/"), ("j:tree", "back")]
    {
        assert_eq!(copy(source, target), Some(1), "{source} {target}");
    }
    assert!(fs::read(here.join("back")).unwrap() == data);

    // Existing targets keep their modes, special files are skipped, and a copy can be repeated.
    let mode = |name: &str| there.join(name).metadata().unwrap().permissions().mode() & 0o777;
    fs::set_permissions(there.join(odd), fs::Permissions::from_mode(0o600)).unwrap();
    fs::set_permissions(there.join("tree"), fs::Permissions::from_mode(0o700)).unwrap();
    fs::hard_link(there.join(odd), there.join("tree/one")).unwrap();
    fs::hard_link(there.join(odd), there.join("tree/two")).unwrap();
    for side in [&here, &there] {
        mkfifo(&side.join("tree/pipe"), Mode::S_IRWXU).unwrap();
    }
    for (source, target) in
        [(odd, "j:"), ("tree/.", "j:tree"), ("j:tree/.", "copy"), ("j:tree/.", "copy")]
    {
        assert_eq!(copy(source, target), Some(0), "{source} {target}");
    }
    assert_eq!((mode(odd), mode("tree")), (0o600, 0o700));
    assert!(!here.join("copy/pipe").exists());

    let mut endless =
        Client::start(&group, &["cp", "j:/dev/zero", &here.join("back").display().to_string()]);
    let is_partial = |file: io::Result<fs::DirEntry>| {
        file.unwrap().file_name().to_string_lossy().starts_with(".rowen-cp.")
    };
    wait("the copy to start", 20, || fs::read_dir(&here).unwrap().any(is_partial).then_some(()));
    endless.signal(Signal::SIGINT);
    assert_eq!(endless.code(), 130);
    assert!(
        !fs::read_dir(&here).unwrap().any(is_partial)
            && fs::read(here.join("back")).unwrap() == data
    );

    let stranger = TcpListener::bind("127.0.0.1:0").unwrap();
    stranger.set_nonblocking(true).unwrap();
    let port = format!(":{}", stranger.local_addr().unwrap().port());
    let mut forwarder = Client::start(&group, &["port-forward", "j", &port]);
    let mut socket = TcpStream::connect(forwarder.line().split(' ').nth(1).unwrap()).unwrap();
    assert_eq!(socket.read(&mut [0]).unwrap(), 0);
    stranger.accept().expect_err("a program outside the job was reached");
    assert!(group.refused(1, &["port-forward", "j"]).contains("submit with --port"));
    group.ok(&["cancel", &job]);
    assert_eq!(forwarder.code(), 0);

    // The server answers only after the client has closed its half of the connection. The second time, it closes first.
    let server = "import os, socket
server = socket.create_server(('127.0.0.1', int(os.environ['ROWEN_PORT'])))
print('listening', flush=True)
with server.accept()[0] as one: one.sendall(one.makefile('rb').read())
one = server.accept()[0]
one.shutdown(socket.SHUT_WR)
print(len(one.makefile('rb').read()))";
    let job = group.submit(&["--port", "--", "python3", "-c", server]);
    group.wait_state(&job, "running");
    wait("the server", 20, || group.ok(&["logs", &job]).contains("listening").then_some(()));
    let mut forwarder = Client::start(&group, &["port-forward", &job]);
    let addr = forwarder.line().split('/').nth(2).unwrap().to_owned();
    let mut socket = TcpStream::connect(&addr).unwrap();
    socket.write_all(&data).unwrap();
    socket.shutdown(std::net::Shutdown::Write).unwrap();
    let mut echoed = Vec::new();
    socket.read_to_end(&mut echoed).unwrap();
    assert!(echoed == data);
    let mut socket = TcpStream::connect(&addr).unwrap();
    assert_eq!(socket.read(&mut [0]).unwrap(), 0);
    socket.write_all(&data).unwrap();
    drop(socket);
    assert_eq!(forwarder.code(), 0);
    assert!(group.ok(&["logs", &job]).contains(&data.len().to_string()));
}

#[test]
fn only_the_jobs_user_and_operators_enter_it() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start_secure(folder.path(), 1);
    group.start_agents(1);
    let person = |name, tenant| {
        Asker::new(&group, name, &["--role", "submitter", "--user", name, "--tenant", tenant])
    };
    let (ann, ben, stranger) = (person("ann", "lab"), person("ben", "lab"), person("cy", "acme"));
    let viewer = Asker::new(&group, "wall", &["--role", "viewer"]);
    let program = Asker::new(&group, "ci", &["--role", "submitter"]);
    let job = ann.submits("train");
    group.wait_state(&job, "running");
    let (marker, source) = (group.folder.join("marker").display().to_string(), group.config(1));
    let (remote_marker, remote_source) = (format!("{job}:{marker}"), format!("{job}:{source}"));
    let routes: [&[&str]; 8] = [
        &["exec", &job, "--", "touch", &marker],
        &["exec", &job, "--pty", "--", "touch", &marker],
        &["step", "--job", &job, "--", "touch", &marker],
        &["cp", &source, &remote_marker],
        &["cp", &remote_source, &marker],
        &["port-forward", &job, ":80"],
        &["ssh-proxy", &job],
        &["job", "signal", &job, "--step", "0", "KILL"],
    ];
    for route in routes {
        for who in [&ben, &viewer] {
            assert_eq!(who.asks(route).0, 4, "{route:?}");
        }
        let (code, said) = stranger.asks(route);
        assert!(
            code != 0 && said.contains("there is no job") && !said.contains("train"),
            "{route:?}: {said}"
        );
    }
    assert!(routes[..7].iter().all(|route| program.asks(route).0 == 4));
    assert!(!fs::exists(&marker).unwrap());
    assert_eq!(group.ok(&["exec", &job, "--", "echo", "operator"]), "operator");

    let mut session =
        Client::of(ann.command(&["exec", &job, "--", "sh", "-c", "echo $$; sleep 600 # secret"]));
    let pid = session.line();
    let mut step =
        Client::of(ann.command(&["step", "--job", &job, "--", "sh", "-c", "echo $$; sleep 600"]));
    let step_pid = step.line();
    group.ok(&["token", "remove", "ann"]);
    assert_eq!((session.code(), step.code()), (4, 4));
    wait_gone(&pid);
    wait_gone(&step_pid);

    wait("the entry and the denials to be audited", 20, || {
        let audit = group.ok(&["audit", "export"]);
        assert!(!audit.contains("# secret"));
        let lines: Vec<Value> = audit.lines().map(|line| line.parse().unwrap()).collect();
        let has = |who: &str, outcome: &str| {
            let is_entry =
                |line: &&Value| line["what"].as_str().unwrap().to_lowercase().contains("enter");
            let field =
                |line: &Value, name: &str, part: &str| line[name].as_str().unwrap().contains(part);
            lines
                .iter()
                .filter(is_entry)
                .any(|line| field(line, "who", who) && field(line, "outcome", outcome))
        };
        (has("/ann", "done")
            && ["/ben", "/cy", "/wall", "/ci"].iter().all(|who| has(who, "denied")))
        .then_some(())
    });
}
