//! A local cluster with several control plane replicas, which benchmarks can kill.
//!
//! The cluster is set up with `rowen cluster init` and `join`, as an operator would do it.

mod harm;

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rowen_api::v1;
use rowen_tls::{Authority, Connector, Identity, Role};

use crate::config::{ServeFile, Timing};
use crate::gateway::Gateway;
use crate::ports::free_addresses;
use crate::process::Process;
use crate::rpc::Rpc;
use crate::{guard, sweep};

/// How long a group may take to form.
const FORM: Duration = Duration::from_secs(30);

/// A running cluster of several replicas. Dropping it ends all its processes.
pub struct Group {
    data: PathBuf,
    exe: PathBuf,
    timing: Timing,
    /// The folder of the authority and of the certificate that all replicas have. `None`: no TLS.
    tls: Option<PathBuf>,
    /// Connects with the certificate of an operator.
    connector: Connector,
    replicas: Vec<Replica>,
    /// Those of the fabric that have an agent.
    nodes: Vec<v1::FabricNode>,
    agents: BTreeMap<String, Process>,
    _guard: guard::Guard,
}

struct Replica {
    addr: SocketAddr,
    /// None while it is dead.
    process: Option<Process>,
}

impl Group {
    /// Starts `count` replicas and waits until each has its vote.
    pub async fn start(data: &Path, count: usize, timing: Timing) -> Result<Group> {
        Group::start_with(data, count, timing, false).await
    }

    /// The same; with `tls` they have an authority, certificates and TLS.
    pub async fn start_with(data: &Path, count: usize, timing: Timing, tls: bool) -> Result<Group> {
        let exe = std::env::current_exe().context("cannot find the rowen executable")?;
        Group::start_of(exe, data, count, timing, tls).await
    }

    /// Like [`Group::start_with`], but all processes run the given executable.
    pub async fn start_of(
        exe: PathBuf,
        data: &Path,
        count: usize,
        timing: Timing,
        tls: bool,
    ) -> Result<Group> {
        fs::create_dir_all(data.join("logs"))?;
        let data = data.canonicalize()?;
        let guard = guard::Guard::start(&exe, &data)?;
        let addresses = free_addresses(count)?.into_iter();
        let replicas = addresses.map(|addr| Replica { addr, process: None }).collect();
        let tls = tls.then(|| data.join("tls"));
        let mut group = Group {
            data,
            exe,
            timing,
            tls,
            connector: Connector::default(),
            replicas,
            nodes: Vec::new(),
            agents: BTreeMap::new(),
            _guard: guard,
        };
        for at in 0..count {
            group.write_config(at)?;
            let config = group.config(at);
            match at {
                0 => {
                    group.run(&["cluster", "init", "--config", &config])?;
                    let own = group.tls.as_ref().map(|tls| tls.join("operator"));
                    group.connector = Connector::open(own.as_deref())?;
                }
                _ => group.join(&config).await?,
            }
            group.revive(at)?;
        }
        group.wait_formed().await?;
        Ok(group)
    }

    /// Every replica's address.
    pub fn addrs(&self) -> Vec<String> {
        self.replicas.iter().map(|replica| replica.addr.to_string()).collect()
    }

    /// The process ids of those that live, by replica.
    pub fn pids(&self) -> Vec<(usize, u32)> {
        (0..self.replicas.len()).filter_map(|at| Some((at, self.pid(at)?))).collect()
    }

    /// A plain client of one replica.
    pub fn rpc(&self, at: usize) -> Rpc {
        Rpc::over(&self.connector, &self.replicas[at].addr.to_string())
    }

    /// How an operator reaches the replicas.
    pub fn connector(&self) -> &Connector {
        &self.connector
    }

    /// How the agent of a node reaches them: with a new certificate of its own.
    pub fn agent_connector(&self, node: &str) -> Result<Connector> {
        self.connector_of(Role::Agent, node)
    }

    /// How somebody else reaches them, with a new certificate.
    pub fn connector_of(&self, role: Role, name: &str) -> Result<Connector> {
        Connector::open(self.issue(role, name)?.as_deref())
    }

    /// The directory of the CA, unless the cluster has no TLS.
    pub fn authority(&self) -> Option<&Path> {
        self.tls.as_deref()
    }

    /// Prepares a gateway that knows every replica. Call [`Gateway::start`] to run it.
    pub fn gateway(&self, name: &str) -> Result<Gateway> {
        let gateway = Gateway::new(&self.exe, &self.data, &self.addrs().join(","), name)?;
        Ok(match self.issue(Role::Gateway, name)? {
            Some(dir) => gateway.env("ROWEN_TLS", &dir.to_string_lossy()),
            None => gateway,
        })
    }

    /// Issues a certificate and returns its directory, unless the cluster has no TLS.
    fn issue(&self, role: Role, name: &str) -> Result<Option<PathBuf>> {
        let Some(tls) = &self.tls else { return Ok(None) };
        let identity = Identity::new(role, name)?;
        let dir = self.data.join("certificates").join(identity.to_string());
        Authority::open(tls)?.issue(&identity, 1, &dir)?;
        Ok(Some(dir))
    }

    /// Process id and data folder of each replica that lives.
    pub fn processes(&self) -> Vec<(u32, PathBuf)> {
        self.pids().into_iter().map(|(at, pid)| (pid, self.folder(at))).collect()
    }

    /// The replica that leads, once one does.
    pub async fn leader(&mut self) -> Result<usize> {
        Ok(self.leading().await?.0)
    }

    /// The replica that leads, and what it says.
    async fn leading(&mut self) -> Result<(usize, v1::ClusterStatus)> {
        let deadline = Instant::now() + FORM;
        while Instant::now() < deadline {
            for at in 0..self.replicas.len() {
                if self.replicas[at].process.is_none() {
                    continue;
                }
                // Every replica answers, so an answer alone does not say that it leads.
                let status = self.status(at).await;
                let leads = |status: &v1::ClusterStatus| {
                    status.replicas.iter().any(|one| one.id == status.replica && one.leader)
                };
                if let Some(status) = status.filter(leads) {
                    return Ok((at, status));
                }
            }
            self.ensure_alive()?;
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        bail!("no replica is the leader; see {}", self.data.join("logs").display())
    }

    /// The replica's process id, while it lives.
    pub fn pid(&self, at: usize) -> Option<u32> {
        self.replicas[at].process.as_ref().map(Process::pid)
    }

    /// Kills a replica with SIGKILL.
    pub fn kill(&mut self, at: usize) {
        if let Some(mut process) = self.replicas[at].process.take() {
            process.kill();
        }
    }

    /// SIGKILL to all at once: the first is waited for when the last has its signal.
    pub fn kill_all(&mut self) {
        for process in self.replicas.iter().filter_map(|replica| replica.process.as_ref()) {
            process.signal_kill();
        }
        (0..self.replicas.len()).for_each(|at| self.kill(at));
    }

    /// Starts a replica that is dead.
    pub fn revive(&mut self, at: usize) -> Result<()> {
        let log = self.data.join(format!("logs/replica-{}.log", at + 1));
        let args = ["serve", "--config", &self.config(at)];
        let name = format!("replica {}", at + 1);
        self.replicas[at].process = Some(Process::spawn(&name, &self.exe, &args, &log)?);
        Ok(())
    }

    /// Waits until the group has exactly these replicas, and each votes and has nearly all of the log.
    pub async fn wait_formed(&mut self) -> Result<()> {
        let deadline = Instant::now() + FORM;
        loop {
            let replicas = self.leading().await?.1.replicas;
            let newest = replicas.iter().filter_map(|one| one.matched).max().unwrap_or(0);
            // A replaced replica stays a voter, and looks up to date, until its successor has a vote.
            let mut running = Vec::new();
            for at in 0..self.replicas.len() {
                running.extend(self.status(at).await.map(|status| status.replica));
            }
            let ready = |one: &v1::ReplicaStatus| {
                running.contains(&one.id)
                    && one.voter
                    && one.matched.is_some_and(|matched| matched + 200 >= newest)
            };
            if replicas.len() == self.replicas.len() && replicas.iter().all(ready) {
                return Ok(());
            }
            self.ensure_alive()?;
            ensure!(
                Instant::now() < deadline,
                "not all replicas are voters after 30 s: {replicas:?}"
            );
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Gives the group a fabric and starts the agent of each node, which knows every replica.
    pub async fn start_agents(&mut self, fabric: v1::Fabric) -> Result<()> {
        let leader = self.leader().await?;
        self.rpc(leader).set_fabric(fabric.clone()).await?;
        self.nodes = fabric.nodes;
        self.nodes().iter().try_for_each(|node| self.revive_agent(node))?;
        self.wait_nodes_up(FORM).await.map(drop)
    }

    /// Waits until the leader says `up` of every node with an agent, and each has renewed its node lease; how long that
    /// took. A new leader says `up` before it has heard of a node, and two outages without a renewal between them add up.
    pub async fn wait_nodes_up(&mut self, limit: Duration) -> Result<Duration> {
        let begun = Instant::now();
        let folder = self.data.join("nodes");
        let lease = |node: &str| fs::read(folder.join(node).join("lease")).ok();
        let before: BTreeMap<_, _> =
            self.agents.keys().map(|node| (node.clone(), lease(node))).collect();
        loop {
            let leader = self.leader().await?;
            let nodes = self.rpc(leader).nodes().await.unwrap_or_default();
            let has_renewed = |node: &str| before.get(node).is_some_and(|was| *was != lease(node));
            let up =
                nodes.iter().filter(|node| node.state == "up" && has_renewed(&node.name)).count();
            if up >= self.agents.len() {
                return Ok(begun.elapsed());
            }
            self.ensure_alive()?;
            ensure!(begun.elapsed() < limit, "only {up} nodes are up after {limit:?}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Fails if a replica or an agent has exited without being killed.
    pub fn ensure_alive(&mut self) -> Result<()> {
        let replicas = self.replicas.iter_mut().filter_map(|replica| replica.process.as_mut());
        replicas.chain(self.agents.values_mut()).try_for_each(Process::ensure_alive)
    }

    /// What the replica says, if it answers soon.
    async fn status(&self, at: usize) -> Option<v1::ClusterStatus> {
        let rpc = self.rpc(at);
        let answer = tokio::time::timeout(Duration::from_millis(500), rpc.brief_status()).await;
        answer.ok()?.ok()
    }

    /// A replica can only join when the others have a leader.
    async fn join(&mut self, config: &str) -> Result<()> {
        self.leader().await?;
        let peers = self.addrs().join(",");
        self.run(&["cluster", "join", "--config", config, "--peer", &peers])
    }

    /// Runs a command of `rowen` as an operator would. It must succeed.
    pub fn run(&self, args: &[&str]) -> Result<()> {
        let mut command = Command::new(&self.exe);
        command.args(args).env("ROWEN_ADDR", self.addrs().join(",")).stdin(Stdio::null());
        match &self.tls {
            Some(tls) => command.env("ROWEN_TLS", tls.join("operator")),
            None => command.env_remove("ROWEN_TLS"),
        };
        let output = command.output().context("cannot start rowen")?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "rowen {}: {}", args.join(" "), said.trim());
        Ok(())
    }

    fn folder(&self, at: usize) -> PathBuf {
        self.data.join(format!("replica-{}", at + 1))
    }

    fn config(&self, at: usize) -> String {
        self.data.join(format!("replica-{}.toml", at + 1)).to_string_lossy().into_owned()
    }

    fn write_config(&self, at: usize) -> Result<()> {
        let config = ServeFile {
            data: self.folder(at),
            listen: self.replicas[at].addr,
            tls: self.tls.as_deref(),
            bootstrap: false,
            secret_key: self.folder(at).with_file_name("secret.key"),
            timing: self.timing,
        };
        config.write(self.config(at))
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        self.kill_all();
        self.agents.values_mut().for_each(Process::kill);
        if let Err(error) = sweep::kill_all_under(&self.data) {
            tracing::error!("cannot stop the replicas: {error:#}");
        }
    }
}
