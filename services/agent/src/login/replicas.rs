//! Tracks which replica a login node takes for the leader.

use std::{
    path::PathBuf,
    sync::{Mutex, MutexGuard, PoisonError},
};

use anyhow::{Result, ensure};
use rowen_tls::{Connector, KeyDir};

/// The replicas of the cluster.
pub(super) struct Replicas {
    pub(super) connector: Connector,
    dir: PathBuf,
    /// The presumed leader is first. The list is never empty.
    addrs: Mutex<Vec<String>>,
}

impl Replicas {
    pub(super) fn open(dir: PathBuf) -> Result<Replicas> {
        let addrs = KeyDir(&dir).replicas();
        ensure!(!addrs.is_empty(), "{} lists no replica; join with a token", dir.display());
        Ok(Replicas { connector: Connector::open(Some(&dir))?, dir, addrs: Mutex::new(addrs) })
    }

    pub(super) fn leader(&self) -> String {
        self.addrs()[0].clone()
    }

    /// Moves on from a replica that has turned a request away: to the leader that it has named, or else to the next one.
    pub(super) fn leave(&self, addr: &str, named: Option<&str>) {
        let mut addrs = self.addrs();
        if addrs[0] != addr {
            return; // Another request has moved on already.
        }
        addrs.rotate_left(1);
        // A replica that is cut off names an outdated leader, so a leader that has just failed does not jump the line.
        let has_just_failed = |leader: &str| addrs.len() > 2 && addrs[addrs.len() - 2] == leader;
        if let Some(leader) = named.filter(|leader| !leader.is_empty() && !has_just_failed(leader))
        {
            addrs.retain(|other| other != leader);
            addrs.insert(0, leader.to_owned());
        }
    }

    /// Adopts the cluster's own list, also for the next start.
    pub(super) fn update(&self, new: &[String]) {
        let (keys, mut addrs) = (KeyDir(&self.dir), self.addrs());
        if new.is_empty()
            || (addrs.len() == new.len() && new.iter().all(|addr| addrs.contains(addr)))
        {
            return;
        }
        addrs.retain(|addr| new.contains(addr));
        let added = Vec::from_iter(new.iter().filter(|addr| !addrs.contains(addr)).cloned());
        addrs.extend(added);
        if let Err(error) = keys.save_replicas(new) {
            tracing::warn!("cannot save the addresses of the replicas: {error:#}");
        }
    }

    fn addrs(&self) -> MutexGuard<'_, Vec<String>> {
        self.addrs.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outdated_leader_does_not_trap_the_login_node() {
        // `a` and `b` name each other, or `a` names a replica that is down.
        for named_by_a in ["b", "down"] {
            let addrs = Mutex::new(["a", "b", "leader"].map(str::to_owned).into());
            let replicas = Replicas { connector: Connector::default(), dir: PathBuf::new(), addrs };
            let is_reached = (0..6).any(|_| {
                let addr = replicas.leader();
                let named = [("a", named_by_a), ("b", "a")].into_iter().find(|(by, _)| *by == addr);
                replicas.leave(&addr, named.map(|(_, leader)| leader));
                addr == "leader"
            });
            assert!(is_reached, "{named_by_a}");
        }
    }
}
