//! Injects machine faults: replicas and agents that freeze, lose power or lose their disk.

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::Group;
use crate::process::Process;
use crate::sweep;

impl Group {
    /// Sends a signal to the process of a replica that lives.
    pub fn signal(&self, at: usize, signal: Signal) {
        send(self.pid(at), signal);
    }

    /// Ends a replica as a service manager does.
    pub fn stop(&mut self, at: usize) {
        if let Some(mut process) = self.replicas[at].process.take() {
            process.terminate(super::FORM);
        }
    }

    /// The machine of a replica comes back without its disk: the replica is taken out, and a new one joins in its place.
    pub async fn replace(&mut self, at: usize) -> Result<()> {
        self.kill(at);
        fs::remove_dir_all(self.folder(at))?;
        let leader = self.leader().await?;
        let status = self.rpc(leader).brief_status().await?;
        let addr = self.replicas[at].addr.to_string();
        let lost = status.replicas.iter().find(|replica| replica.addr == addr);
        let id = lost.context("the replica is not a member of the Raft group")?.id.to_string();
        self.run(&["cluster", "remove", &id])?;
        self.join(&self.config(at)).await?;
        self.revive(at)
    }

    /// A replica loses power while it writes: the last record of its log is there in part.
    pub fn tear_log(&mut self, at: usize) -> Result<()> {
        self.kill(at);
        let files = fs::read_dir(self.folder(at).join("log"))?.collect::<Result<Vec<_>, _>>()?;
        let segments = files.iter().map(fs::DirEntry::path);
        let segments = segments.filter(|path| path.extension().is_some_and(|is| is == "wal"));
        let newest = segments.max().context("the replica has no log file")?;
        OpenOptions::new().append(true).open(newest)?.write_all(&[0x5a; 100])?;
        Ok(())
    }

    /// The names of the nodes that have an agent.
    pub fn nodes(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.name.clone()).collect()
    }

    /// The folder of a node's agent.
    pub fn node_folder(&self, node: &str) -> PathBuf {
        self.data.join("nodes").join(node)
    }

    /// Sends a signal to the agent of a node.
    pub fn signal_agent(&self, node: &str, signal: Signal) {
        send(self.agents.get(node).map(Process::pid), signal);
    }

    /// Kills the agent of a node, and nothing else there.
    pub fn kill_agent(&mut self, node: &str) {
        self.agents.remove(node).iter_mut().for_each(Process::kill);
    }

    /// A node loses power: its agent and all of its tasks are gone at once.
    pub fn power_off(&mut self, node: &str) -> Result<()> {
        self.kill_agent(node);
        sweep::kill_all_under(&self.node_folder(node))
    }

    /// Starts the agent of a node, for the first time or again.
    pub fn revive_agent(&mut self, node: &str) -> Result<()> {
        let found = self.nodes.iter().find(|known| known.name == node);
        let found = found.with_context(|| format!("node {node} does not exist"))?;
        let agent = Process::agent(&self.exe, &self.data, &self.addrs().join(","), found)?;
        self.agents.insert(node.to_owned(), agent);
        Ok(())
    }

    /// The logs of all processes, with their sizes in bytes.
    pub fn logs(&self) -> Result<Vec<(String, u64)>> {
        let size = |entry: std::io::Result<fs::DirEntry>| {
            let entry = entry?;
            Ok((entry.file_name().to_string_lossy().into_owned(), entry.metadata()?.len()))
        };
        fs::read_dir(self.data.join("logs"))?.map(size).collect()
    }
}

fn send(pid: Option<u32>, signal: Signal) {
    if let Some(pid) = pid {
        let _ = kill(Pid::from_raw(pid.cast_signed()), signal); // it may have ended just now
    }
}
