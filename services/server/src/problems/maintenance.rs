//! Detects conditions that need maintenance: a lagging cluster clock, expiring certificates, overdue backups and
//! suspect nodes. The metrics expose the figures, and `rowen status` recommends actions.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering::Relaxed},
};

use rowen_raft::Leadership;
use rowen_state::{
    Cluster,
    scheduler::{nodes::Node, sites::SiteRules},
};
use rowen_tls::{Certificate, Role};
use rowen_topology::hostlist;

use crate::{
    consensus::log::Log,
    convert,
    leader::{root_buyers, state::Leader},
    monitoring::Monitor,
    problem_kind::{Kind, Problem},
    releases,
    system_time::unix_s,
};

/// If the clock is less than this behind, that may be due to the machine's own clock.
const CLOCK_BEHIND_S: u64 = 60;
/// A backup is written every hour, so one of this age means that none can be written.
const BACKUP_OLD_H: u64 = 3;
/// The number of failed writes of a backup, a minute apart, that are reported.
const BACKUP_FAILURES: u64 = 3;
/// So many certificates are named at once.
const NAMED: usize = 3;

/// The figures, as this replica sees them.
#[derive(Debug, Default)]
pub(crate) struct Upkeep {
    replica: u64,
    now_s: u64,
    /// How far the cluster's clock is behind that of this machine.
    pub(crate) clock_behind_s: u64,
    /// Those of this replica, of its agents, and of the operators and gateways that use it. The leader has all agents.
    certificates: Vec<Arc<Certificate>>,
    /// When the newest hourly backup was written, in Unix time. `None`: no folder is set for them.
    pub(crate) backup_s: Option<u64>,
    backup_failures: u64,
    /// Nodes that may be at fault for failed jobs, each with a sentence about the evidence.
    pub(crate) suspects: Vec<(String, String)>,
    /// The problems of the wait after a restore.
    restore: Vec<Problem>,
    expiring_ca: Option<Problem>,
    /// Unreachable nodes whose tasks may still be running.
    awaited: Vec<String>,
    /// The same, for the nodes whose agents are too old to connect.
    refused: Vec<String>,
}

impl Upkeep {
    pub(crate) fn of(monitor: &Monitor, view: &Cluster) -> Upkeep {
        let now_s = unix_s();
        let mut certificates =
            monitor.leader.leading().map(|own| own.sessions.certificates()).unwrap_or_default();
        certificates.extend(monitor.log.peers.credentials().and_then(|own| own.certificate()));
        certificates.extend(crate::problems::certificates::in_use(&monitor.log, view));
        certificates.sort_by_key(|one| one.expires_s);
        let clock_behind_s = match view.now_ms() {
            0 => 0, // a new cluster has no time yet
            now_ms => now_s.saturating_sub(now_ms / 1_000),
        };
        let backup_s =
            Some(monitor.backups.newest_s.load(Relaxed)).filter(|written_s| *written_s > 0);
        let suspects = view.suspects().into_iter();
        let suspects = suspects.filter_map(|node| {
            let name = &view.nodes().get(node)?.name;
            let evidence = match view.launch_failures(node) {
                0 => format!(
                    "jobs of {} users failed on {name} and then ran elsewhere",
                    view.suspected_by(node)
                ),
                times => format!("{name} could not launch its last {times} task(s)"),
            };
            Some((name.clone(), evidence))
        });
        let unknown: BTreeSet<_> = view.unknown_nodes().map(|node| node.id).collect();
        let is_reported = SiteRules::in_unreachable_site(view);
        let (refused, awaited) = view
            .awaited_nodes()
            .filter(|node| !is_reported(node.id) && !unknown.contains(&node.id))
            .partition(|node| releases::is_refused(&node.version));
        let names = |nodes: Vec<&Node>| nodes.iter().map(|node| node.name.clone()).collect();
        Upkeep {
            replica: monitor.log.replica.id().0,
            now_s,
            clock_behind_s,
            certificates,
            backup_s,
            backup_failures: monitor.backups.failures.load(Relaxed),
            suspects: suspects.collect(),
            restore: super::restore::problems(view),
            expiring_ca: super::certificates::expiring_ca(&monitor.log),
            awaited: names(awaited),
            refused: names(refused),
        }
    }

    #[cfg(test)]
    pub(crate) fn sample() -> Upkeep {
        let identity = "replica/c1".parse().unwrap();
        let certificate = Certificate { identity, issued_s: 0, expires_s: 1 };
        Upkeep { certificates: vec![Arc::new(certificate)], backup_s: Some(1), ..Upkeep::default() }
    }

    /// How far the cluster's clock is ahead of this machine's.
    pub(crate) fn clock_ahead_s(&self, view: &Cluster) -> u64 {
        (view.now_ms() / 1_000).saturating_sub(self.now_s)
    }

    /// The Unix time at which the first certificate of each role expires.
    pub(crate) fn first_ends(&self) -> BTreeMap<Role, u64> {
        let ends = self.certificates.iter().map(|one| (one.identity.role, one.expires_s));
        ends.rev().collect() // they are in the order of their ends, and the last one that is put in stays
    }

    /// How many certificates of each role should be renewed now.
    pub(crate) fn ending(&self) -> BTreeMap<Role, u32> {
        let mut counts = BTreeMap::new();
        for one in &self.certificates {
            *counts.entry(one.identity.role).or_insert(0) += u32::from(one.is_ending(self.now_s));
        }
        counts
    }

    /// What there is to do about the clock, as a sentence.
    pub(crate) fn clock(&self) -> Option<Problem> {
        let is_late = self.clock_behind_s > CLOCK_BEHIND_S;
        is_late.then(|| {
            Kind::ClockBehind.advising(
                format!(
                    "the cluster clock is {} s behind, so reservations start late",
                    self.clock_behind_s
                ),
                &format!(
                    "if replica {}'s system clock is right, run `rowen cluster set-clock`",
                    self.replica
                ),
            )
        })
    }

    /// What there is to do, in sentences.
    pub(crate) fn tasks(&self) -> Vec<Problem> {
        [Vec::from_iter(self.clock()), self.of_cluster(), self.of_replica()].concat()
    }

    /// The tasks that only this replica can detect.
    pub(crate) fn of_replica(&self) -> Vec<Problem> {
        let ending = self.certificates.iter().filter(|one| one.is_ending(self.now_s));
        let ending: Vec<Problem> = ending
            .map(|one| match one.expires_s <= self.now_s {
                true => Kind::CertificateExpired.problem(one.end(self.now_s)),
                false => Kind::CertificateExpiring.problem(one.end(self.now_s)),
            })
            .collect();
        let mut tasks: Vec<Problem> = ending.iter().take(NAMED).cloned().collect();
        if ending.len() > NAMED {
            tasks.push(
                Kind::CertificateExpiring
                    .problem(format!("{} more certificates expire soon", ending.len() - NAMED)),
            );
        }
        tasks.extend(self.expiring_ca.clone());
        let backup_h =
            self.backup_s.map_or(0, |written_s| self.now_s.saturating_sub(written_s) / 3_600);
        if backup_h >= BACKUP_OLD_H {
            tasks.push(Kind::BackupOverdue.problem(format!(
                "replica {} has not written a backup for {backup_h} hours; check its log for \
                 the cause",
                self.replica
            )));
        } else if self.backup_failures >= BACKUP_FAILURES {
            tasks.push(Kind::BackupOverdue.problem(format!(
                "replica {} cannot write its hourly backup; check its log for the cause",
                self.replica
            )));
        }
        tasks
    }

    /// The tasks that follow from the replicated state.
    pub(crate) fn of_cluster(&self) -> Vec<Problem> {
        let mut tasks = Vec::new();
        let upgrade = concat!(
            "restart their agents, which are older than 0.6.0, with Rowen ",
            env!("CARGO_PKG_VERSION")
        );
        for (nodes, remedy) in [(&self.awaited, "restore the connection"), (&self.refused, upgrade)]
        {
            if nodes.is_empty() {
                continue;
            }
            let nodes = hostlist::compress(nodes);
            let fact = format!("jobs are waiting for {nodes}, whose tasks may still be running");
            let advice = format!(
                "{remedy}, or power off the machines and run `rowen node forget '{nodes}' --i-checked`"
            );
            tasks.push(Kind::JobsAwaitNodes.advising(fact, &advice).on_nodes(nodes));
        }
        tasks.extend(self.suspects.iter().take(NAMED).map(|(node, evidence)| {
            Kind::NodeSuspect.problem(format!(
                "{evidence}; investigate the node, and run `rowen node undrain {node}` when it \
                 is fixed"
            ))
        }));
        tasks.extend(self.restore.iter().cloned());
        tasks
    }
}

/// Warnings about the agents that are connected to this replica.
pub(crate) fn agent_warnings(leader: &Leader, view: &Cluster) -> Vec<Problem> {
    let nodes = leader.leading().into_iter().flat_map(|own| own.sessions.lacking_witnesses());
    let nodes: Vec<String> = nodes.map(|node| convert::node_name(view, node)).collect();
    let lacking = (!nodes.is_empty()).then(|| {
        Kind::WitnessesBlocked.problem(format!(
            "{} cannot reach enough witnesses, so a control plane outage would stop their tasks; allow UDP between the \
             agents (see `rowen agent --witness-port`)",
            hostlist::compress(&nodes)
        ))
    });
    let root = root_buyers::warnings(leader, view).into_iter();
    let root = root.map(|message| Kind::RootBuyers.problem(message));
    root.chain(super::accounts::root_jobs(leader, view)).chain(lacking).collect()
}

/// Agents connect to the leader, so a follower asks it for its [`agent_warnings`]. Empty if the leader does not answer.
pub(crate) async fn agent_warnings_of_leader(log: &Log) -> Vec<String> {
    let Leadership { leader, is_leader, .. } = log.replica.leadership().borrow().clone();
    match leader.filter(|_| !is_leader) {
        Some(leader) => log.peers.about(&leader, 0).await.unwrap_or_default().agent_warnings,
        None => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_S: u64 = 86_400;

    fn certificate(identity: &str, ends_in_days: u64) -> Arc<Certificate> {
        let expires_s = 1_000 * DAY_S + ends_in_days * DAY_S;
        let identity = identity.parse().unwrap();
        Arc::new(Certificate { identity, issued_s: expires_s - 365 * DAY_S, expires_s })
    }

    #[test]
    fn a_refused_agent_must_be_upgraded_and_not_reconnected() {
        let (awaited, refused) = (vec!["n1".into()], vec!["n2".into()]);
        let tasks = Upkeep { awaited, refused, ..Upkeep::default() }.of_cluster();
        let tasks = crate::problem_kind::messages(&tasks);
        assert!(
            tasks[0].contains("n1") && tasks[0].contains("restore the connection"),
            "{tasks:?}"
        );
        assert!(tasks[1].contains("n2") && tasks[1].contains("older than 0.6.0"), "{tasks:?}");
    }

    #[test]
    fn what_there_is_to_do_is_said_and_the_rest_is_not() {
        let mut certificates: Vec<_> =
            (1..=4).map(|n| certificate(&format!("agent/n{n}"), n)).collect();
        certificates.push(certificate("replica/c1", 100));
        let backup_s = Some(1_000 * DAY_S - BACKUP_OLD_H * 3_600 + 1);
        let mut upkeep = Upkeep {
            now_s: 1_000 * DAY_S,
            clock_behind_s: 59,
            certificates,
            backup_s,
            suspects: vec![],
            ..Upkeep::default()
        };
        let ends = upkeep.first_ends();
        assert_eq!((ends[&Role::Agent], ends[&Role::Replica]), (1_001 * DAY_S, 1_100 * DAY_S));
        assert_eq!(upkeep.ending(), BTreeMap::from([(Role::Agent, 4), (Role::Replica, 0)]));
        let tasks = crate::problem_kind::messages(&upkeep.tasks());
        assert_eq!(tasks[0], "the certificate of agent/n1 expires in 24 hours");
        assert_eq!(tasks[3..], ["1 more certificates expire soon"]);
        upkeep.certificates.drain(..4);
        assert_eq!(upkeep.tasks(), []);
        upkeep.clock_behind_s = 8 * 3_600;
        assert!(upkeep.tasks()[0].message().contains("28800 s behind"));
        upkeep.backup_failures = BACKUP_FAILURES;
        assert!(upkeep.tasks()[1].message().contains("cannot write its hourly backup"));
        upkeep.backup_s = Some(999 * DAY_S);
        assert!(upkeep.tasks()[1].message().contains("backup for 24 hours"));
    }
}
