//! Test fixture: a group of replicas, agents and gateways that a test can start, kill and inspect.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use nix::sys::signal::{SigHandler, Signal, kill, signal};
use nix::unistd::Pid;
use nix::unistd::{User, getuid};
use rowen_client::Options;
use serde_json::{Value, json};

pub(super) use crate::rig::show_logs;
use crate::rig::{Poll, ROWEN, error_code, free_addr, text, wait, wait_for};

/// The node lease. It is long enough for agents that share two busy cores.
pub(super) const NODE_LEASE_MS: u64 = 4_000;

/// Replicas are numbered from 1, as their ids are at first. Dropping it ends every process.
pub(crate) struct Group {
    pub(super) folder: PathBuf,
    pub(super) addrs: Vec<String>,
    /// The binary that is started from now on. A rolling upgrade changes it on the way.
    pub(super) exe: PathBuf,
    /// The node lease in configurations that are written from now on.
    pub(super) node_lease_ms: u64,
    /// Additional flags for agents that are started from now on.
    pub(super) agent_flags: Vec<&'static str>,
    /// The address that agents advertise from now on.
    pub(super) agent_addr: &'static str,
    /// Whether the group has certificates. Those of replica N are in `tls-N`. The authority's and an operator's are
    /// in `tls-1`.
    secure: bool,
    replicas: BTreeMap<usize, Child>,
    pub(super) agents: BTreeMap<String, Child>,
    gateways: BTreeMap<String, Child>,
    guard: Child,
}

impl Group {
    /// Starts this many replicas, and waits until each has a vote.
    pub(super) fn start(folder: &Path, count: usize) -> Group {
        Group::start_as(ROWEN.into(), NODE_LEASE_MS, folder, count)
    }

    /// Starts a group with TLS.
    pub(super) fn start_secure(folder: &Path, count: usize) -> Group {
        Group::start_with((ROWEN.into(), NODE_LEASE_MS, true), folder, count)
    }

    /// Starts a group of another build, with node leases of this length.
    pub(super) fn start_as(exe: PathBuf, node_lease_ms: u64, folder: &Path, count: usize) -> Group {
        Group::start_with((exe, node_lease_ms, false), folder, count)
    }

    fn start_with(
        (exe, node_lease_ms, secure): (PathBuf, u64, bool),
        folder: &Path,
        count: usize,
    ) -> Group {
        let folder = folder.canonicalize().unwrap();
        // The guard ends all that is left when this process is gone, however it ended.
        let guard = Command::new(ROWEN)
            .arg("cluster-guard")
            .arg(&folder)
            .stdin(Stdio::piped())
            .spawn()
            .unwrap();
        let addrs = (0..count).map(|_| free_addr()).collect();
        let (replicas, agents) = (BTreeMap::new(), BTreeMap::new());
        let agent_flags = Vec::new();
        let mut group = Group {
            folder,
            addrs,
            exe,
            node_lease_ms,
            agent_flags,
            agent_addr: "127.0.0.1",
            secure,
            replicas,
            agents,
            gateways: BTreeMap::new(),
            guard,
        };
        for number in 1..=count {
            let config = group.write_config(number, &format!("replica-{number}"));
            let joined = match number {
                1 => group.json(&["cluster", "init", "--config", &config]),
                _ => {
                    if secure {
                        group.issue("replica", &format!("r{number}"), &format!("tls-{number}"));
                    }
                    group.join(&config)
                }
            };
            assert_eq!(joined["replica"], number);
            group.serve(number);
        }
        group.wait_voters(&(1..=count as u64).collect::<Vec<_>>());
        group
    }

    /// Writes the configuration of a replica whose data is in `data`, and returns its path.
    pub(super) fn write_config(&self, number: usize, data: &str) -> String {
        let path = self.config(number);
        let tls = match self.secure {
            true => format!("tls = {:?}\n", self.folder.join(format!("tls-{number}"))),
            false => String::new(),
        };
        // Tests should not wait for a dead node. Only the first replica uses this key, and older releases reject it.
        let knows_key = number == 1 && self.exe == Path::new(ROWEN);
        let tolerance = if knows_key { "default_tolerance_ms = 0\n" } else { "" };
        let config = format!(
            "data = {:?}\nlisten = {:?}\n{tls}[timing]\n{tolerance}node_lease_ms = {}\nheartbeat_ms = 400\nkill_ms = 500\n",
            self.folder.join(data),
            self.addrs[number - 1],
            self.node_lease_ms,
        );
        fs::write(&path, config).unwrap();
        path
    }

    /// Has the group's authority issue a certificate into the folder of that name, and returns the folder's path.
    pub(super) fn issue(&self, role: &str, name: &str, folder: &str) -> String {
        let path = |folder: &str| self.folder.join(folder).to_str().unwrap().to_owned();
        let (ca, out) = (path("tls-1"), path(folder));
        self.ok(&["cert", "issue", "--role", role, "--name", name, "--ca", &ca, "--out", &out]);
        out
    }

    pub(super) fn config(&self, number: usize) -> String {
        self.folder.join(format!("replica-{number}.toml")).to_str().unwrap().to_owned()
    }

    /// Runs `cluster join`, which may ask any replica.
    pub(super) fn join(&self, config: &str) -> Value {
        let peers = self.addrs.join(",");
        self.json(&["cluster", "join", "--config", config, "--peer", &peers])
    }

    pub(super) fn serve(&mut self, number: usize) {
        let config = self.config(number);
        let child = self.spawn(&["serve", "--config", &config], &format!("replica-{number}"));
        self.replicas.insert(number, child);
    }

    /// Sends a signal to a replica.
    pub(super) fn signal(&self, number: usize, signal: Signal) {
        kill(Pid::from_raw(self.replicas[&number].id() as i32), signal).unwrap();
    }

    /// Sends a signal to a replica and waits for its end.
    pub(super) fn end(&mut self, number: usize, signal: Signal) {
        let mut child = self.replicas.remove(&number).unwrap();
        kill(Pid::from_raw(child.id() as i32), signal).unwrap();
        child.wait().unwrap();
    }

    /// Starts agents of nodes with 8 GPUs each, which know every replica, and waits until all
    /// are up.
    pub(super) fn start_agents(&mut self, count: u32) {
        let servers = self.addrs.join(",");
        self.start_agents_at(count, |_| servers.clone());
    }

    /// Starts agents that know the replicas which `servers` names for the number of their node.
    pub(super) fn start_agents_at(&mut self, count: u32, servers: impl Fn(u32) -> String) {
        let fabric = json!({
            "leafs": [{"names": "leaf[1-8]"}],
            "nodes": [{
                "names": format!("n[1-{count}]"), "rack": "r1", "leafs": "leaf[1-8]",
                "gpu": {"model": "H100", "count": 8, "memory_mib": 81920},
                "cpus": 192, "memory_mib": 2_097_152,
            }],
        });
        let file = self.folder.join("fabric.json");
        fs::write(&file, fabric.to_string()).unwrap();
        self.ok(&["fabric", "set", file.to_str().unwrap()]);
        for node in 1..=count {
            self.start_agent_with(&format!("n{node}"), &servers(node));
        }
        self.wait_up(count);
    }

    /// Starts the agent of a node, for the first time or after the last one has ended.
    pub(super) fn start_agent(&mut self, name: &str) {
        let servers = self.addrs.join(",");
        self.start_agent_with(name, &servers);
    }

    fn start_agent_with(&mut self, name: &str, servers: &str) {
        let dir = self.node_dir(name);
        fs::create_dir_all(&dir).unwrap();
        let (dir, addr) = (dir.to_str().unwrap(), self.agent_addr);
        let args = ["agent", "--server", servers, "--node", name, "--dir", dir];
        let args =
            [&args[..], &["--addr", addr, "--simulate-gpus", "8"], &self.agent_flags].concat();
        // A restarted agent keeps its certificate. Issuing another would use up part of its node lease.
        let tls = self.folder.join(format!("agent-{name}"));
        if self.secure && !tls.exists() {
            self.issue("agent", name, &format!("agent-{name}"));
        }
        let tls: &[&str] = if self.secure { &["--tls", tls.to_str().unwrap()] } else { &[] };
        let mut command = self.daemon(&[&args[..], tls].concat(), name);
        // This is the state after `nohup rowen agent &` in a script. Tasks must not inherit it.
        set_signals(&mut command, SigHandler::SigIgn);
        let child = command.spawn().unwrap();
        self.agents.insert(name.to_owned(), child);
    }

    /// Ends an agent; its tasks go on.
    pub(super) fn end_agent(&mut self, name: &str, signal: Signal) {
        let mut child = self.agents.remove(name).unwrap();
        kill(Pid::from_raw(child.id() as i32), signal).unwrap();
        child.wait().unwrap();
    }

    /// Starts a gateway on a free port, and returns its base URL. A gateway keeps its data across restarts.
    pub(super) fn start_gateway(&mut self, name: &str, flags: &[&str]) -> String {
        let (dir, servers) = (self.folder.join("gateways").join(name), self.addrs.join(","));
        let address = dir.join("address");
        let _ = fs::remove_file(&address);
        let mut args = vec!["gateway", "--addr", &servers, "--listen", "127.0.0.1:0"];
        args.extend(["--data-dir", dir.to_str().unwrap()]);
        let tls = self.secure.then(|| self.issue("gateway", name, &format!("gateway-{name}")));
        args.extend(tls.iter().flat_map(|tls| ["--tls", tls]));
        let child = self.spawn(&[&args, flags].concat(), name);
        self.gateways.insert(name.to_owned(), child);
        wait("the gateway's address", 10, || {
            Some(text(&fs::read(&address).ok()?)).filter(|url| !url.is_empty())
        })
    }

    /// Sends a signal to a gateway and waits for its exit.
    pub(super) fn end_gateway(&mut self, name: &str, signal: Signal) {
        let mut child = self.gateways.remove(name).unwrap();
        kill(Pid::from_raw(child.id() as i32), signal).unwrap();
        child.wait().unwrap();
    }

    pub(super) fn wait_up(&self, count: u32) {
        wait("every node to be up", 30, || {
            // A replica that was just started may not listen yet.
            let nodes = self.poll().nodes().ok()?;
            let nodes = nodes["nodes"].as_array().unwrap();
            (nodes.iter().filter(|node| node["state"] == "up").count() == count as usize)
                .then_some(())
        });
    }

    /// Waits until each of the nodes has confirmed all the others as its witnesses.
    pub(super) fn wait_witnessed(&self, count: usize) {
        for node in (1..=count).map(|number| format!("n{number}")) {
            wait("the witnesses", 30, || {
                let shown = self.poll().node(&node);
                (shown["witnesses"].as_array()?.len() == count - 1).then_some(())
            });
        }
    }

    pub(super) fn node_dir(&self, node: &str) -> PathBuf {
        self.folder.join("nodes").join(node)
    }

    /// Waits until exactly these replicas are in the group, all with a vote.
    pub(super) fn wait_voters(&self, ids: &[u64]) {
        let mut last = Value::Null;
        let settled = wait_for(30, || {
            // A lone replica that was just started may not listen yet.
            last = self.poll().replicas().unwrap_or_default();
            let replicas = last["replicas"].as_array()?;
            let voters = replicas.iter().filter(|replica| replica["role"] != "learner");
            let found: Vec<u64> = voters.map(|replica| replica["id"].as_u64().unwrap()).collect();
            (found == ids && replicas.len() == ids.len()).then_some(())
        });
        assert!(settled.is_some(), "the voters are never {ids:?}: {last:#}");
    }

    /// The answer to `cluster status`.
    pub(super) fn status(&self) -> Value {
        self.json(&["cluster", "status"])
    }

    /// The number of the leading replica, which is its place in `addrs`. Its id may be another.
    pub(super) fn leader(&self) -> usize {
        // A status that is read during an election lists no leader.
        let leader = wait("a leader", 20, || {
            let status = self.poll().replicas().unwrap();
            let replicas = status["replicas"].as_array().unwrap();
            replicas.iter().find(|replica| replica["role"] == "leader").cloned()
        });
        1 + self.addrs.iter().position(|addr| leader["addr"] == **addr).unwrap()
    }

    pub(super) fn poll(&self) -> Poll {
        let tls = self.secure.then(|| self.folder.join("tls-1/operator"));
        Poll(Options { addrs: self.addrs.clone(), tls, ..Options::default() })
    }

    pub(super) fn rowen(&self, args: &[&str]) -> Output {
        self.command(&self.addrs.join(","), args).output().unwrap()
    }

    pub(super) fn command(&self, addrs: &str, args: &[&str]) -> Command {
        let mut command = Command::new(&self.exe);
        command.args(args).env("ROWEN_ADDR", addrs);
        if self.secure {
            command.env("ROWEN_TLS", self.folder.join("tls-1/operator"));
        }
        command
    }

    /// Runs a command with the credentials in a folder.
    pub(super) fn with(&self, tls: &str, args: &[&str]) -> Output {
        self.command(&self.addrs.join(","), args).env("ROWEN_TLS", tls).output().unwrap()
    }

    /// Asks one replica and no other.
    pub(super) fn at(&self, number: usize, args: &[&str]) -> Output {
        self.command(&self.addrs[number - 1], args).output().unwrap()
    }

    /// Runs a command that must succeed, and returns what it printed.
    pub(super) fn ok(&self, args: &[&str]) -> String {
        let output = self.rowen(args);
        assert!(output.status.success(), "{args:?}: {}", text(&output.stderr));
        text(&output.stdout)
    }

    /// Runs a command that must succeed, and returns its answer as JSON.
    pub(super) fn json(&self, args: &[&str]) -> Value {
        serde_json::from_str(&self.ok(&[args, &["-o", "json"]].concat())).unwrap()
    }

    /// Runs a command that must fail with this exit code, and returns its one line on standard error. Do not pass
    /// `-o json`, which adds a line; use [`Group::refusal_code`] instead.
    pub(super) fn refused(&self, code: i32, args: &[&str]) -> String {
        let output = self.rowen(args);
        let said = text(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{args:?}: {said}");
        assert_eq!(said.lines().count(), 1, "{args:?}: {said}");
        said
    }

    /// Runs a command that the cluster must reject, and returns the error code.
    pub(super) fn refusal_code(&self, args: &[&str]) -> String {
        let output = self.rowen(&[&["-o", "json"], args].concat());
        let stderr = text(&output.stderr);
        assert!(!output.status.success(), "{args:?} was accepted");
        assert_eq!(stderr.lines().count(), 2, "{args:?}: {stderr}");
        error_code(&stderr)
    }

    pub(super) fn submit(&self, args: &[&str]) -> String {
        let output = self.rowen(&[&["submit", "--parsable"], args].concat());
        let code = output.status.code();
        assert!(matches!(code, Some(0 | 3)), "{args:?}: {}", text(&output.stderr));
        text(&output.stdout)
    }

    pub(super) fn wait_state(&self, job: &str, state: &str) -> Value {
        let mut last = Value::Null;
        let found = wait_for(30, || {
            last = self.poll().job(job);
            (last["state"] == state).then(|| last.clone())
        });
        found.unwrap_or_else(|| panic!("job {job} is never {state}: {last:#}"))
    }

    fn spawn(&self, args: &[&str], name: &str) -> Child {
        self.daemon(args, name).spawn().unwrap()
    }

    fn daemon(&self, args: &[&str], name: &str) -> Command {
        let log = self.folder.join(format!("{name}.log"));
        let log = File::options().create(true).append(true).open(log).unwrap();
        let mut command = Command::new(&self.exe);
        command
            .args(args)
            .env("RUST_LOG", "info,openraft=warn")
            // The users of these tests have no accounts, and their tasks write to the test's directory.
            .env("ROWEN_TASK_USER", User::from_uid(getuid()).unwrap().unwrap().name)
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log);
        command
    }
}

/// Sets the signals that `nohup` and `&` ignore, so that `command` does not depend on how the tests were started.
pub(super) fn set_signals(command: &mut Command, handler: SigHandler) {
    #[expect(unsafe_code, reason = "only system calls, between fork and exec")]
    unsafe {
        command.pre_exec(move || {
            for number in [Signal::SIGHUP, Signal::SIGINT, Signal::SIGQUIT] {
                signal(number, handler)?;
            }
            Ok(())
        });
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        if std::thread::panicking() {
            show_logs(&self.folder);
        }
        let others = self.agents.values_mut().chain(self.gateways.values_mut());
        for child in self.replicas.values_mut().chain(others) {
            let _ = child.kill();
            let _ = child.wait();
        }
        drop(self.guard.stdin.take());
        let _ = self.guard.wait();
    }
}
