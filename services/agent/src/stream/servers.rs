//! The replicas that the agent tries in turn: the configured ones, followed by those that a leader has announced.

use std::path::PathBuf;

use rowen_tls::{Connector, KeyDir};

pub(super) struct Servers {
    configured: Vec<String>,
    announced: Vec<String>,
    /// The TLS directory, in which the announced addresses outlast a restart.
    dir: Option<PathBuf>,
}

impl Servers {
    pub(super) fn open(configured: Vec<String>, connector: &Connector) -> anyhow::Result<Servers> {
        let dir = connector.credentials().map(|own| own.dir().to_owned());
        let announced = dir.as_deref().map(|dir| KeyDir(dir).replicas()).unwrap_or_default();
        anyhow::ensure!(
            configured.len() + announced.len() > 0,
            "server: none given; pass --server HOST:PORT"
        );
        Ok(Servers { configured, announced, dir })
    }

    /// The address for the connection attempt with this number.
    pub(super) fn pick(&self, attempt: usize) -> String {
        let others = self.announced.iter().filter(|addr| !self.configured.contains(addr));
        let all: Vec<&String> = self.configured.iter().chain(others).collect();
        all[attempt % all.len()].clone()
    }

    /// Saves the addresses in the background, because a slow disk must not delay heartbeats.
    pub(super) fn announce(&mut self, addrs: &[String]) {
        if addrs.is_empty() || addrs == self.announced {
            return;
        }
        self.announced = addrs.to_vec();
        let (Some(dir), addrs) = (self.dir.clone(), addrs.to_vec()) else { return };
        tokio::task::spawn_blocking(move || {
            if let Err(error) = KeyDir(&dir).save_replicas(&addrs) {
                tracing::warn!("cannot save the addresses of the replicas: {error:#}");
            }
        });
    }
}
