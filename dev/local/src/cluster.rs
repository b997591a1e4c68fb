//! A local cluster on loopback, with one control plane replica and one agent per node.
//!
//! The cluster owns the data directory of these processes, and starts, stops and kills them.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rowen_api::v1;

use crate::config::{ServeFile, Timing};
use crate::gateway::Gateway;
use crate::ports::free_address;
use crate::process::Process;
use crate::rpc::Rpc;
use crate::{fabric, guard, sweep};

/// How a cluster is to be.
pub struct Options {
    /// The folder of all its data. It is made where it is missing; where it is not, the cluster goes on from it.
    /// If it has a subdirectory `tmp`, tasks keep their temporary files there instead of in the machine's directory.
    pub data: PathBuf,
    /// Its nodes, each of which gets an agent with as many simulated GPUs. `None`: the nodes that the folder has, or
    /// those of the example in a new one.
    pub fabric: Option<v1::Fabric>,
    /// The address that the control plane listens on. Port 0 selects a free port.
    pub listen: SocketAddr,
    /// The times that bound failures.
    pub timing: Timing,
}

/// A running cluster. Dropping it ends all its processes.
pub struct Cluster {
    data: PathBuf,
    listen: SocketAddr,
    timing: Timing,
    fabric: v1::Fabric,
    exe: PathBuf,
    // Dropped in this order: the processes before the guard that would end them.
    server: Option<Process>,
    agents: BTreeMap<String, Process>,
    _guard: guard::Guard,
    _lock: File,
}

impl Cluster {
    /// Starts the control plane, gives it the fabric, starts the agents and waits until every
    /// node is up.
    pub async fn start(options: Options) -> Result<Cluster> {
        let fabric = options.fabric.clone();
        let mut cluster = Cluster::prepare(options)?;
        cluster.start_server().await?;
        cluster.settle_fabric(fabric).await?;
        let nodes: Vec<String> = cluster.node_names();
        for node in &nodes {
            cluster.start_agent(node)?;
        }
        cluster.wait_nodes_up(&nodes, Duration::from_secs(60)).await?;
        Ok(cluster)
    }

    fn prepare(options: Options) -> Result<Cluster> {
        let Options { data, mut listen, timing, .. } = options;
        // Agents and gateways need the port, and it must stay the same when the control plane restarts.
        if listen.port() == 0 {
            listen.set_port(free_address()?.port());
        }
        rowen_tls::private::create(&data)
            .and_then(|()| fs::create_dir_all(data.join("logs")))
            .with_context(|| format!("cannot create {}", data.display()))?;
        // Processes are found again by this path in their arguments, so it must not have two forms.
        let data = data.canonicalize()?;
        let lock = File::create(data.join("lock"))?;
        ensure!(
            lock.try_lock().is_ok(),
            "{} is in use by another `rowen dev`; stop it or choose another directory with --data",
            data.display()
        );
        // Some are left only where both the last owner and its guard were killed.
        sweep::kill_all_under(&data)?;
        let exe = std::env::current_exe().context("cannot find the rowen executable")?;
        let guard = guard::Guard::start(&exe, &data)?;
        let state = data.join("state");
        let config = ServeFile {
            data: state,
            listen,
            tls: None,
            bootstrap: true,
            secret_key: data.join("secret.key"),
            timing,
        };
        config.write(data.join("serve.toml"))?;
        Ok(Cluster {
            data,
            listen,
            timing,
            fabric: v1::Fabric::default(),
            exe,
            server: None,
            agents: BTreeMap::new(),
            _guard: guard,
            _lock: lock,
        })
    }

    /// Where clients reach it.
    pub fn addr(&self) -> String {
        self.listen.to_string()
    }

    /// The folder of all its data.
    pub fn data(&self) -> &Path {
        &self.data
    }

    /// The names of its nodes, in the fabric's order.
    pub fn node_names(&self) -> Vec<String> {
        self.fabric.nodes.iter().map(|node| node.name.clone()).collect()
    }

    /// How many GPUs all nodes have together.
    pub fn gpu_count(&self) -> u64 {
        self.fabric.nodes.iter().map(|node| u64::from(node.gpu_count)).sum()
    }

    /// The times it was started with.
    pub fn timing(&self) -> Timing {
        self.timing
    }

    /// A new client of it.
    pub fn rpc(&self) -> Rpc {
        Rpc::connect(&self.addr())
    }

    /// Prepares a gateway for the cluster. Call [`Gateway::start`] to run it.
    pub fn gateway(&self, name: &str) -> Result<Gateway> {
        Gateway::new(&self.exe, &self.data, &self.addr(), name)
    }

    /// Starts the control plane, for the first time or after [`Cluster::kill_server`], and waits
    /// until it answers.
    pub async fn start_server(&mut self) -> Result<()> {
        let config = self.data.join("serve.toml");
        let args = [Path::new("serve"), Path::new("--config"), &config].map(|a| a.as_os_str());
        let log = self.data.join("logs/serve.log");
        self.server = Some(Process::spawn("control plane", &self.exe, &args, &log)?);
        let rpc = self.rpc();
        let deadline = Instant::now() + Duration::from_secs(30);
        loop {
            let answer = rpc.brief_status().await;
            let leads = |s: &v1::ClusterStatus| s.replicas.iter().any(|r| r.leader);
            match &answer {
                Ok(status) if leads(status) => return Ok(()),
                _ => {}
            }
            self.server.as_mut().expect("started above").ensure_alive()?;
            if Instant::now() > deadline {
                let why = answer.map_or_else(|e| e.to_string(), |_| "it has no leader".into());
                bail!("the control plane is not ready after 30 s: {why}; see {}", log.display());
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// SIGKILL to the control plane; everything else goes on.
    pub fn kill_server(&mut self) {
        if let Some(mut server) = self.server.take() {
            server.kill();
        }
    }

    /// Starts the agent of a node, for the first time or after its end.
    pub fn start_agent(&mut self, node: &str) -> Result<()> {
        let found = self.fabric.nodes.iter().find(|n| n.name == node);
        let found = found.with_context(|| format!("node {node:?} is not in the fabric"))?;
        let agent = Process::agent(&self.exe, &self.data, &self.addr(), found)?;
        self.agents.insert(node.to_string(), agent);
        Ok(())
    }

    /// The machine loses power: SIGKILL to the agent, its shims and every task, at once.
    pub fn kill_node(&mut self, node: &str) -> Result<()> {
        if let Some(mut agent) = self.agents.remove(node) {
            agent.kill();
        }
        sweep::kill_all_under(&self.data.join("nodes").join(node))
    }

    /// Waits until the control plane says `up` of each of these nodes.
    pub async fn wait_nodes_up(&mut self, nodes: &[String], limit: Duration) -> Result<()> {
        let (rpc, deadline) = (self.rpc(), Instant::now() + limit);
        loop {
            let up: Vec<String> = match rpc.nodes().await {
                Ok(list) => list.into_iter().filter(|n| n.state == "up").map(|n| n.name).collect(),
                Err(_) => Vec::new(),
            };
            let missing: Vec<&String> = nodes.iter().filter(|node| !up.contains(node)).collect();
            if missing.is_empty() {
                return Ok(());
            }
            self.ensure_alive()?;
            if Instant::now() > deadline {
                let logs = self.data.join("logs");
                bail!(
                    "these nodes are not up after {} s: {missing:?}; see {}",
                    limit.as_secs(),
                    logs.display()
                );
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Ends every process; what it leaves on disk can be resumed from.
    ///
    /// The control plane goes first: it must not take the end of the rest for failures of jobs.
    pub fn stop(&mut self) -> Result<()> {
        if let Some(mut server) = self.server.take() {
            server.terminate(Duration::from_secs(3));
        }
        for agent in self.agents.values() {
            agent.signal_term();
        }
        let deadline = Instant::now() + Duration::from_secs(2);
        for mut agent in std::mem::take(&mut self.agents).into_values() {
            agent.wait_or_kill(deadline.saturating_duration_since(Instant::now()));
        }
        sweep::kill_all_under(&self.data)
    }

    /// Fails when one of the processes has ended by itself.
    pub fn ensure_alive(&mut self) -> Result<()> {
        self.agents.values_mut().chain(&mut self.server).try_for_each(Process::ensure_alive)
    }

    /// Starts the processes again that have ended by themselves, as systemd would, and returns their names. An error
    /// where one ended right after its start.
    pub async fn revive(&mut self) -> Result<Vec<String>> {
        let mut revived = Vec::new();
        if let Some(server) = &mut self.server
            && server.ensure_alive_or_stable()?
        {
            self.start_server().await?;
            revived.push("control plane".to_string());
        }
        let mut ended = Vec::new();
        for (node, agent) in &mut self.agents {
            if agent.ensure_alive_or_stable()? {
                ended.push(node.clone());
            }
        }
        for node in ended {
            self.start_agent(&node)?;
            revived.push(format!("agent of {node}"));
        }
        Ok(revived)
    }

    /// Process ids: of the control plane, and of the agents by node.
    pub fn pids(&self) -> (Option<u32>, BTreeMap<&str, u32>) {
        let agents = self.agents.iter().map(|(node, agent)| (node.as_str(), agent.pid())).collect();
        (self.server.as_ref().map(Process::pid), agents)
    }

    // A cluster that goes on from its folder keeps its fabric unless another one was asked for. Setting the same one
    // again would only add an entry to the log.
    async fn settle_fabric(&mut self, wanted: Option<v1::Fabric>) -> Result<()> {
        let rpc = self.rpc();
        let present = rpc.fabric().await?.filter(|fabric| !fabric.nodes.is_empty());
        self.fabric = match (wanted, &present) {
            (Some(wanted), _) => wanted,
            (None, Some(present)) => present.clone(),
            (None, None) => fabric::example()?,
        };
        if present.as_ref() != Some(&self.fabric) {
            rpc.set_fabric(self.fabric.clone())
                .await
                .context("the control plane rejected the fabric")?;
        }
        Ok(())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if let Err(error) = self.stop() {
            tracing::error!("cannot stop the local cluster: {error:#}");
        }
    }
}
