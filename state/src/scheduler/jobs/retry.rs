//! Retries of jobs that failed on their own: when a job may restart, and which nodes it avoids.
//!
//! A node is *suspect* if several users' jobs failed on it and then completed elsewhere, which suggests that the node
//! is at fault. Gangs use a suspect node only if no other node fits, until the node restarts, an operator clears it, or
//! the failures are a day old.

use std::collections::BTreeSet;

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    Cluster,
    model::{
        Earlier, JobId, NodeId, Outcome, Since,
        reasons::{RoleWhy, Why},
    },
    scheduler::jobs::Job,
};

/// A job waits this long after its first failure.
pub(crate) const PAUSE_MS: u64 = 2_000;
/// An attempt that has run for this long ends a streak of failures.
const STABLE_MS: u64 = 600_000;
/// The longest backoff of a job or a filler.
const LONGEST_PAUSE_MS: u64 = 300_000;
/// The most nodes that are remembered for a job.
const NODES: usize = 8;
/// The number of users whose failures make a node suspect.
const USERS: usize = 2;
/// A failure counts against a node for a day.
const BLAME_MS: u64 = 86_400_000;
/// The most failures that are remembered for all nodes together.
const BLAMES: usize = 256;

/// How a job is started again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retry {
    /// No earlier than this.
    pub from_ms: u64,
    /// The nodes on which its attempts failed, the last one at the end. Other nodes are tried first.
    pub failed_on: Vec<NodeId>,
    /// The attempts in a row whose prolog failed.
    pub prolog_failures: Since<4, u32>,
    /// The failures and hangs since the last attempt that was stable.
    pub streak: Since<7, u32>,
    /// The nodes that the latest failures of the streak have shared, in order.
    pub shared: Since<7, Vec<NodeId>>,
}

impl Retry {
    /// Whether the job has failed more than once in a row on the same nodes.
    pub fn is_repeated(&self) -> bool {
        *self.streak > 1 && !self.shared.is_empty()
    }

    /// The nodes that the next attempt leaves out if it can, the most suspicious first. From the third failure, the shared
    /// nodes come first, because the workers that fail may be only the victims of another node.
    pub fn avoided(&self) -> Vec<NodeId> {
        let named = self.failed_on.iter().rev().copied();
        if *self.streak < 3 || self.shared.is_empty() {
            return named
                .chain(self.shared.iter().copied().filter(|_| self.is_repeated()))
                .collect();
        }
        let (culprit, mut nodes) = (self.failed_on.last(), self.shared.to_vec());
        nodes.sort_by_key(|node| Some(node) != culprit);
        nodes.extend(culprit);
        nodes
    }

    /// Whether trying other nodes has not helped: the job is back on a node that it avoids, or can avoid no more nodes.
    pub(crate) fn is_last_resort(&self, node: NodeId) -> bool {
        self.failed_on.contains(&node) || self.failed_on.len() >= NODES
    }

    /// Records that an attempt failed on a node.
    pub(crate) fn avoid(&mut self, node: NodeId) {
        self.failed_on.retain(|known| *known != node);
        self.failed_on.push(node);
        self.failed_on.drain(..self.failed_on.len().saturating_sub(NODES));
    }
}

/// A job failed on a node, and then ran to its end elsewhere.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blame {
    /// The node.
    pub node: NodeId,
    /// The tenant of the job's user.
    pub tenant: String,
    /// The job's user.
    pub user: String,
    /// When the job had ended.
    pub at_ms: u64,
}

/// The backoff of a job or a filler, which doubles with each failure.
pub(crate) fn pause_ms(first_ms: u64, failures: u32) -> u64 {
    (first_ms << failures.saturating_sub(1).min(16)).min(LONGEST_PAUSE_MS)
}

impl Job {
    /// Updates the streak of failures after an attempt that began to stop at `stopped_ms`. `failed_on` has its nodes if
    /// it failed or hung.
    pub(crate) fn count_attempt(&mut self, stopped_ms: u64, failed_on: Option<BTreeSet<NodeId>>) {
        let is_stable = self.running_ms.is_some_and(|ms| ms + STABLE_MS <= stopped_ms);
        if let Some(retry) = self.retry.as_mut().filter(|_| is_stable) {
            (*retry.streak, *retry.shared) = (0, Vec::new());
        }
        let Some(nodes) = failed_on else { return };
        let retry = self.retry.get_or_insert_default();
        *retry.streak += 1;
        match retry.shared.is_empty() {
            true => retry.shared.extend(nodes),
            false => retry.shared.retain(|node| nodes.contains(node)),
        }
    }

    /// The end of the job's backoff, or `None` if it can start.
    pub fn pauses_until_ms(&self, now_ms: u64) -> Option<u64> {
        self.retry.as_ref().map(|retry| retry.from_ms).filter(|from_ms| now_ms < *from_ms)
    }
}

impl Cluster {
    /// How many users had jobs that failed on a node and then ran to their end elsewhere. 0 if there are so few that it may have been
    /// the jobs.
    pub fn suspected_by(&self, node: NodeId) -> usize {
        let since_ms = self.meta.now_ms.saturating_sub(BLAME_MS);
        let blames = self.meta.blames.iter();
        let blames = blames.filter(|blame| blame.node == node && blame.at_ms >= since_ms);
        let users: BTreeSet<_> = blames.map(|blame| (&blame.tenant, &blame.user)).collect();
        if users.len() < USERS { 0 } else { users.len() }
    }

    /// The suspect nodes, which gangs use last.
    pub fn suspects(&self) -> BTreeSet<NodeId> {
        let blamed: BTreeSet<NodeId> = self.meta.blames.iter().map(|blame| blame.node).collect();
        let failing = self.meta.launch_failures.iter().map(|one| one.node);
        let failing = failing.filter(|node| self.launch_failures(*node) > 0);
        blamed.into_iter().filter(|node| self.suspected_by(*node) > 0).chain(failing).collect()
    }

    /// A job has failed by itself at `failed_ms`, and may be started again. Its pending placement is given up, because
    /// that would start it during its backoff.
    pub(crate) fn pause(&mut self, id: JobId, failed_ms: u64, why: &Why, outcome: &mut Outcome) {
        if !self.has(Earlier::RetryBackoff) {
            return;
        }
        self.release_hold(id, why, outcome);
        let (now_ms, has_streaks) = (self.meta.now_ms, self.has(Earlier::Recovery));
        let job = self.jobs.get_mut(id).expect("its attempt has just ended");
        let is_stable =
            job.spec.is_replica() && job.running_ms.is_some_and(|ms| ms + STABLE_MS <= now_ms);
        let retry = job.retry.get_or_insert_default();
        retry.from_ms = match has_streaks {
            true => failed_ms + pause_ms(PAUSE_MS, *retry.streak),
            false => now_ms + pause_ms(PAUSE_MS, if is_stable { 1 } else { job.failures }),
        };
        let why = match why {
            Why::Roles(RoleWhy::Member { why, .. }) if has_streaks => why,
            _ => why,
        };
        // A script fails on its own node, wherever its steps have failed.
        let mut nodes = job.last_tasks.iter().map(|task| task.node);
        if let Why::WorkerFailed { node, .. } = why
            && !(has_streaks && job.spec.runs_once() && nodes.any(|other| other != *node))
        {
            retry.avoid(*node);
        }
    }

    /// A job has run to its end. So where it failed before, the node may have been at fault.
    pub(crate) fn blame(&mut self, id: JobId) {
        let job = self.jobs.get(id).expect("its attempt has just ended");
        let Some(retry) = &job.retry else { return };
        let ran_on = |node: &NodeId| job.last_tasks.iter().any(|task| task.node == *node);
        let blame = |node: &NodeId| Blame {
            node: *node,
            tenant: job.spec.tenant.clone(),
            user: job.spec.counted_user().into_owned(),
            at_ms: self.meta.now_ms,
        };
        let new = retry.failed_on.iter().filter(|node| !ran_on(node)).map(blame);
        let new: Vec<Blame> = new.collect();
        let blames = &mut self.meta.blames;
        blames.extend(new);
        let surplus = blames.len().saturating_sub(BLAMES);
        blames.drain(..surplus);
    }

    /// Clears a node's failures, because it has restarted or an operator has declared it healthy.
    pub(crate) fn clear_of_blame(&mut self, node: NodeId) {
        self.meta.blames.retain(|blame| blame.node != node);
        self.meta.launch_failures.retain(|one| one.node != node);
    }
}
