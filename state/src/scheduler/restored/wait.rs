//! Stores the progress of the wait after a restore, so that it survives a leader change. Only the leader measures the time
//! and decides that the wait is over.

use std::{collections::BTreeSet, sync::Arc};

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    Cluster,
    model::{Earlier, JobId, NodeId, reasons::Refusal},
    scheduler::{jobs::Job, timing::Timing},
};

/// How far the jobs of a restored backup have waited for their earlier attempts to end.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreWait {
    /// The time that leaders have logged since the restore, or since the timing last changed.
    pub waited_ms: u64,
    /// The part of that time since the operator's confirmation. `None` without a confirmation.
    pub confirmed_ms: Option<u64>,
    /// The longest times of the timings that were replaced during the wait.
    pub replaced: Option<Timing>,
    /// Whether the operator has also confirmed that no job has left its site since the backup.
    pub is_by_site: bool,
    /// The sites whose jobs no longer wait.
    pub released_sites: BTreeSet<String>,
    /// The jobs that were bound to their site only after the restore, and may have run in any other.
    rebound: BTreeSet<JobId>,
}

/// A change of the [`RestoreWait`]. It has no effect unless jobs are waiting.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestoreCommand {
    /// The operator confirms that the old replicas, and the nodes that the backup lacks, are stopped.
    Confirm {
        /// See [`RestoreWait::is_by_site`].
        is_by_site: bool,
    },
    /// The leader logs the fields of the same name.
    Waited {
        /// [`crate::scheduler::timing::InForce::since`] of the timing in force. The command is rejected if another timing was set since.
        since: u64,
        /// See [`RestoreWait::waited_ms`].
        waited_ms: u64,
        /// See [`RestoreWait::confirmed_ms`].
        confirmed_ms: u64,
    },
    /// The wait is over for the jobs that are bound to these sites.
    Release(Vec<String>),
}

impl RestoreWait {
    /// The progress in this state. It is the default unless jobs are waiting.
    pub fn of(view: &Cluster) -> &RestoreWait {
        &view.meta.restores.wait
    }

    /// Whether the jobs of a restored backup are still waiting.
    pub fn is_pending(view: &Cluster) -> bool {
        view.meta.unsure_jobs > 0
    }

    /// The only site in which a job may have run since the backup. Some roles of a job can run in any site.
    pub fn site_of<'a>(&self, job: &'a Job) -> Option<&'a str> {
        job.spec
            .site()
            .filter(|_| self.is_by_site && job.members.is_none() && !self.rebound.contains(&job.id))
    }

    pub(crate) fn has_released(&self, job: &Job) -> bool {
        self.site_of(job).is_some_and(|site| self.released_sites.contains(site))
    }

    /// Changes whenever the set of waiting jobs does.
    pub(crate) fn digest(&self) -> u128 {
        u128::from(self.is_by_site) << 63
            | (self.released_sites.len() as u128) << 64
            | (self.rebound.len() as u128) << 96
    }

    pub(crate) fn reset(cluster: &mut Cluster) {
        if *Self::of(cluster) != RestoreWait::default() {
            *Arc::make_mut(&mut cluster.meta.restores).wait = RestoreWait::default();
        }
    }

    /// Starts the count again, because nodes may still have timeouts of the timing `replaced`.
    pub(crate) fn restart(cluster: &mut Cluster, replaced: Timing) {
        let Some(wait) = Self::pending(cluster) else { return };
        wait.waited_ms = 0;
        wait.confirmed_ms = wait.confirmed_ms.and(Some(0));
        wait.replaced = Some(wait.replaced.map_or(replaced, |one| one.widest(replaced)));
    }

    /// Call this when a job is bound to a site to which it was not bound before.
    pub(crate) fn rebind(cluster: &mut Cluster, job: JobId) {
        if cluster.is_unsure_of(job) {
            Self::pending(cluster).map(|wait| wait.rebound.insert(job));
        }
    }

    /// Marks the nodes that have not reported, if the cluster is upgraded during the wait.
    pub(crate) fn adopt(cluster: &mut Cluster) {
        let nodes = cluster.nodes.values().filter(|node| {
            let of = &node.witnessing;
            let is_unproven = of.is_unknown || !cluster.uses_witnesses() && of.saved.index == 0;
            Self::is_pending(cluster) && !node.is_guest() && is_unproven
        });
        for id in nodes.map(|node| node.id).collect::<Vec<NodeId>>() {
            *cluster.witnessing_mut(id).is_unreported = true;
        }
    }

    fn pending(cluster: &mut Cluster) -> Option<&mut RestoreWait> {
        (Self::is_pending(cluster) && cluster.has(Earlier::RestoreWaits))
            .then(|| &mut *Arc::make_mut(&mut cluster.meta.restores).wait)
    }
}

impl RestoreCommand {
    pub(crate) fn apply(&self, cluster: &mut Cluster) -> Result<(), Refusal> {
        if let &RestoreCommand::Waited { since, .. } = self
            && cluster.meta.timing.is_none_or(|in_force| in_force.since != since)
        {
            return Err(Refusal::OtherTiming { since });
        }
        let Some(wait) = RestoreWait::pending(cluster) else { return Ok(()) };
        match self {
            RestoreCommand::Confirm { is_by_site } => {
                wait.confirmed_ms = wait.confirmed_ms.or(Some(0));
                wait.is_by_site = *is_by_site;
            }
            RestoreCommand::Waited { waited_ms, confirmed_ms, .. } => {
                wait.waited_ms = wait.waited_ms.max(*waited_ms);
                wait.confirmed_ms = wait.confirmed_ms.map(|ms| ms.max(*confirmed_ms));
            }
            RestoreCommand::Release(sites) => wait.released_sites.extend(sites.iter().cloned()),
        }
        Ok(())
    }

    /// The text for the audit log.
    pub(crate) fn summary(&self) -> &'static str {
        match self {
            RestoreCommand::Confirm { .. } => {
                "confirm that the cluster from before the restore is stopped"
            }
            RestoreCommand::Waited { .. } => "record the wait after the restore",
            RestoreCommand::Release(_) => "end the wait after the restore for some sites",
        }
    }
}
