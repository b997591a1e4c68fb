//! A gateway process of a local cluster.
//!
//! The caller owns the handle, so a cluster can have any number of gateways. A gateway keeps its address and its data
//! directory across restarts.

use std::fs;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;

use crate::ports::free_address;
use crate::process::Process;

/// How long a gateway may take to start serving.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// A gateway that can be started, killed and started again. Dropping it kills the process.
pub struct Gateway {
    name: String,
    program: PathBuf,
    /// Not set if the program is a gateway rather than `rowen`.
    subcommand: Option<&'static str>,
    args: Vec<String>,
    env: Vec<(String, String)>,
    listen: SocketAddr,
    data_dir: PathBuf,
    log: PathBuf,
    url: String,
    process: Option<Process>,
}

impl Gateway {
    /// Prepares a gateway for the cluster whose directory is `data` and whose replicas listen on `servers`.
    pub(crate) fn new(exe: &Path, data: &Path, servers: &str, name: &str) -> Result<Gateway> {
        Ok(Gateway {
            name: format!("gateway {name}"),
            program: exe.to_owned(),
            subcommand: Some("gateway"),
            args: Vec::new(),
            env: vec![("ROWEN_ADDR".to_owned(), servers.to_owned())],
            listen: free_address()?,
            data_dir: data.join("gateways").join(name),
            log: data.join(format!("logs/gateway-{name}.log")),
            url: String::new(),
            process: None,
        })
    }

    /// Runs this program instead of `rowen gateway`. It gets the same flags and environment.
    #[must_use]
    pub fn program(mut self, path: &Path) -> Gateway {
        (self.program, self.subcommand) = (path.to_owned(), None);
        self
    }

    /// Adds command-line arguments.
    #[must_use]
    pub fn args(mut self, args: &[&str]) -> Gateway {
        self.args.extend(args.iter().map(|arg| (*arg).to_owned()));
        self
    }

    /// Serves batches from the directory `batches`, next to the data directories of the cluster's gateways.
    #[must_use]
    pub fn with_batches(self) -> Gateway {
        let store = self.data_dir.with_file_name("batches");
        self.args(&["--batch-store", &store.to_string_lossy()])
    }

    /// Sets an environment variable.
    #[must_use]
    pub fn env(mut self, name: &str, value: &str) -> Gateway {
        self.env.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Listens on this address instead of a free loopback port.
    #[must_use]
    pub fn listen(mut self, addr: SocketAddr) -> Gateway {
        self.listen = addr;
        self
    }

    /// Starts or restarts the process, and waits until it serves.
    pub async fn start(&mut self) -> Result<()> {
        self.kill();
        let address_file = self.data_dir.join("address");
        match fs::remove_file(&address_file) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(error).context(format!("cannot delete {}", address_file.display()));
            }
            _ => {}
        }
        let mut command = Command::new(&self.program);
        command.args(self.subcommand).args(["--listen", &self.listen.to_string()]);
        command.arg("--data-dir").arg(&self.data_dir).args(&self.args);
        command.envs(self.env.iter().cloned());
        self.process = Some(Process::start(&self.name, &mut command, &self.log)?);
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            let url = fs::read_to_string(&address_file).unwrap_or_default();
            if !url.trim().is_empty() {
                url.trim().clone_into(&mut self.url);
                return Ok(());
            }
            self.ensure_alive()?;
            ensure!(
                Instant::now() < deadline,
                "the {} is not ready after {} s; see {}",
                self.name,
                START_TIMEOUT.as_secs(),
                self.log.display()
            );
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// The base URL, without `/v1`. It is empty until the first start.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// The process ID, unless the gateway is stopped.
    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Process::pid)
    }

    /// The directory that contains the gateway's ID and its unsent usage reports.
    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// Sends a signal to the process, unless the gateway is stopped.
    pub fn signal(&self, signal: Signal) {
        if let Some(process) = &self.process {
            process.signal(signal);
        }
    }

    /// Sends SIGKILL and waits for the exit.
    pub fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill();
        }
    }

    /// Sends SIGTERM, and SIGKILL if the process is still running after `limit`.
    pub fn stop(&mut self, limit: Duration) {
        if let Some(mut process) = self.process.take() {
            process.terminate(limit);
        }
    }

    /// Fails if the process has exited by itself.
    pub fn ensure_alive(&mut self) -> Result<()> {
        self.process.as_mut().map_or(Ok(()), Process::ensure_alive)
    }

    /// Restarts the process if it has exited by itself, and returns whether it did. Fails if the process exited right
    /// after its start.
    pub async fn revive(&mut self) -> Result<bool> {
        let has_exited =
            self.process.as_mut().map_or(Ok(false), Process::ensure_alive_or_stable)?;
        if has_exited {
            self.start().await?;
        }
        Ok(has_exited)
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        self.kill();
    }
}
