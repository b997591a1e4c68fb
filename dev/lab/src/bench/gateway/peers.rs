//! Runs nginx, smg and vllm-router in front of the benchmark's engines. They listen only on loopback.

use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, bail};
use http::Method;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use rowen_local::free_address;
use rowen_terminal::note;
use serde_json::Value;

use super::stage::{Stage, answers};
use crate::load::{Client, Failure};

/// A proxy to compare with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Nginx,
    Smg,
    VllmRouter,
}

/// A running proxy. Dropping it kills its processes.
pub(super) struct Peer {
    pub(super) kind: Kind,
    pub(super) url: String,
    pub(super) child: Child,
}

impl Kind {
    pub(super) const ALL: [Kind; 3] = [Kind::Nginx, Kind::Smg, Kind::VllmRouter];

    /// The name of the program.
    pub(super) fn name(self) -> &'static str {
        match self {
            Kind::Nginx => "nginx",
            Kind::Smg => "smg",
            Kind::VllmRouter => "vllm-router",
        }
    }

    /// Searches `first`, `PATH` and the directory in which distributions install nginx. Prints a note if that fails.
    pub(super) fn find(self, first: Option<&Path>) -> Option<PathBuf> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let dirs = first.map(Path::to_owned).into_iter().chain(std::env::split_paths(&path));
        let mut programs = dirs.chain(["/usr/sbin".into()]).map(|dir| dir.join(self.name()));
        let program = programs.find(|program| program.is_file());
        if program.is_none() {
            note(&format!(
                "cannot compare with {}: the program was not found; install it, and add its directory to PATH or \
                 pass --peers",
                self.name()
            ));
        }
        std::path::absolute(program?).ok()
    }
}

impl Peer {
    /// Starts the proxy and waits until it answers. A router uses `engine_urls` and the additional `flags`.
    pub(super) async fn start(
        kind: Kind,
        program: &Path,
        stage: &Stage,
        engine_urls: &[String],
        flags: &str,
    ) -> Result<Peer> {
        let (dir, addr) = (stage.cluster.data().join(kind.name()), free_address()?);
        fs::create_dir_all(&dir)?;
        let mut command = Command::new(program);
        match kind {
            Kind::Nginx => {
                let engine = stage.engine_url.trim_start_matches("http://");
                fs::write(dir.join("nginx.conf"), nginx_config(&addr.to_string(), engine))?;
                command.arg("-p").arg(&dir).args(["-c", "nginx.conf", "-e", "stderr"])
            }
            Kind::Smg => {
                command.args(["launch", "--disable-tokenizer-autoload", "--log-level", "warn"])
            }
            Kind::VllmRouter => command.args(["--log-level", "warning"]),
        };
        if kind != Kind::Nginx {
            command.args(["--host", "127.0.0.1", "--port", &addr.port().to_string()]);
            let metrics_port = free_address()?.port().to_string();
            command.args(["--prometheus-host", "127.0.0.1", "--prometheus-port", &metrics_port]);
            command.arg("--worker-urls").args(engine_urls).args(["--policy", "cache_aware"]);
            command.args(["--api-key", &stage.engine_key]).args(flags.split_whitespace());
        }
        let log = File::create(dir.join("log"))?;
        // With this variable, the cluster's guard kills the proxy if the benchmark itself is killed.
        command.env("ROWEN_TASK_DIR", &dir).current_dir(&dir).process_group(0);
        let child = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn();
        let child = child.with_context(|| format!("cannot start {}", program.display()))?;
        let peer = Peer { kind, url: format!("http://{addr}"), child };
        if let Err(error) = answers(kind.name(), &peer.url, &stage.engine_key).await {
            let log = fs::read_to_string(dir.join("log")).unwrap_or_default();
            bail!("{error:#}; its last output was: {}", log.lines().last().unwrap_or("nothing"));
        }
        Ok(peer)
    }

    /// Lists a router's workers.
    pub(super) async fn workers(&self, key: &str) -> Result<Vec<Value>> {
        let text = Client::new(&self.url, key).call(Method::GET, "/workers", String::new()).await?;
        Ok(serde_json::from_value(serde_json::from_str::<Value>(&text)?["workers"].take())?)
    }

    /// Makes a router send no more requests to the workers that are not in `urls`.
    pub(super) async fn keep_workers(&self, key: &str, urls: &[String]) -> Result<()> {
        for worker in self.workers(key).await? {
            let url = worker["url"].as_str().context("a worker has no URL")?;
            if urls.iter().any(|kept| kept == url) || worker["status"] == "draining" {
                continue;
            }
            // smg names a worker by an ID, and vllm-router by its URL.
            let path =
                format!("/workers/{}", worker["id"].as_str().unwrap_or(url).replace('/', "%2F"));
            match Client::new(&self.url, key).call(Method::DELETE, &path, String::new()).await {
                Ok(_) | Err(Failure::Rejected { status: 202, .. }) => {}
                Err(error) => bail!("{} cannot remove the worker {url}: {error}", self.kind.name()),
            }
        }
        Ok(())
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        let _ = killpg(Pid::from_raw(self.child.id().cast_signed()), Signal::SIGKILL);
        let _ = self.child.wait();
    }
}

/// One process that forwards without buffering or logging, and keeps its connections to the engine alive.
fn nginx_config(listen: &str, engine: &str) -> String {
    format!(
        r#"daemon off; master_process off; pid nginx.pid; error_log stderr;
events {{ worker_connections 32768; }}
http {{
  access_log off;
  client_body_temp_path t; proxy_temp_path t; fastcgi_temp_path t; uwsgi_temp_path t; scgi_temp_path t;
  upstream engine {{ server {engine}; keepalive 64; }}
  server {{
    listen {listen};
    keepalive_requests 1000000;
    location / {{ proxy_pass http://engine; proxy_http_version 1.1; proxy_set_header Connection ""; proxy_buffering off; }}
  }}
}}
"#
    )
}
