//! Predicts guest mode, in which Rowen's agents run as preemptible whole-node jobs of a site's own Slurm.
//!
//! The site's jobs keep their recorded times, so this model never runs the planner. A preempted guest's drain is
//! deducted from the idle time before the job, because moving the job would change the rest of the schedule.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

/// The default time limit of a guest job.
pub(super) const LIMIT_MS: u64 = 4 * 3_600_000;
/// The time until Slurm starts a pending guest on a free node. This is Slurm's default `bf_interval`.
pub(super) const START_DELAY_MS: u64 = 30_000;
/// The default for the `GraceTime` of the guests' partition.
pub(super) const GRACE_S: u64 = 10;

/// A cluster with a pending guest for every node.
pub(super) struct Site {
    pub(super) node_gpus: Vec<u32>,
    /// The time in which guests run.
    pub(super) period_ms: Range<u64>,
    pub(super) packing: Packing,
    pub(super) warm_up_ms: u64,
    pub(super) grace_ms: u64,
}

/// The choice of nodes for a job without recorded nodes. Ties go to the first node. A job that fits on no node fills
/// the nodes with the most free GPUs until the remainder fits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Packing {
    /// The node with the fewest free GPUs that are enough.
    BestFit,
    /// The node with the most free GPUs.
    Spread,
}

/// One of the site's own jobs.
#[derive(Clone, Debug)]
pub(super) struct Job {
    pub(super) run_ms: Range<u64>,
    pub(super) gpus: u32,
    /// The indexes of the recorded nodes, if there are any.
    pub(super) nodes: Vec<usize>,
}

/// The totals within the period.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Guests {
    pub(super) idle_gpu_ms: u64,
    /// The part of the idle time on nodes without any job.
    pub(super) whole_node_gpu_ms: u64,
    pub(super) held_gpu_ms: u64,
    pub(super) served_gpu_ms: u64,
    pub(super) preemptions: u64,
    /// The wait of each job that a guest delayed.
    pub(super) waits_ms: Vec<u64>,
    /// The jobs that found too few free GPUs, and used only those GPUs.
    pub(super) truncated_jobs: usize,
}

impl Site {
    /// Runs guests between the jobs. The cost is logarithmic for each node of each job, however long the period is.
    pub(super) fn predict(&self, mut jobs: Vec<Job>) -> Guests {
        jobs.retain(|job| !job.run_ms.is_empty() && job.run_ms.start < self.period_ms.end);
        jobs.sort_by_key(|job| job.run_ms.start);
        let node = |&gpus| Node { gpus, used: 0, since_ms: self.period_ms.start, drained_ms: 0 };
        let mut sweep = Sweep {
            site: self,
            nodes: self.node_gpus.iter().map(node).collect(),
            by_free: self.node_gpus.iter().copied().zip(0..).collect(),
            releases: BTreeMap::new(),
            guests: Guests::default(),
        };
        for job in &jobs {
            sweep.release_until(job.run_ms.start);
            sweep.start(job);
        }
        sweep.release_until(self.period_ms.end);
        for node in 0..self.node_gpus.len() {
            sweep.set_used(node, 0, self.period_ms.end);
        }
        sweep.guests
    }

    /// The time in which a guest serves, if it stops serving at the given age.
    fn served_ms(&self, age_ms: u64) -> u64 {
        match 2 * self.warm_up_ms <= LIMIT_MS {
            true => age_ms.min(LIMIT_MS - self.grace_ms).saturating_sub(self.warm_up_ms),
            false => 0,
        }
    }
}

struct Sweep<'a> {
    site: &'a Site,
    nodes: Vec<Node>,
    /// The free GPUs and the index of each node.
    by_free: BTreeSet<(u32, usize)>,
    /// The nodes and GPU counts of running jobs, by end time.
    releases: BTreeMap<u64, Vec<(usize, u32)>>,
    guests: Guests,
}

struct Node {
    gpus: u32,
    /// Recorded jobs can use more GPUs than the simulated node has.
    used: u32,
    since_ms: u64,
    /// The time by which the last preempted guest has exited.
    drained_ms: u64,
}

impl Sweep<'_> {
    fn release_until(&mut self, now_ms: u64) {
        while let Some(entry) = self.releases.first_entry().filter(|entry| *entry.key() <= now_ms) {
            let (end_ms, parts) = entry.remove_entry();
            for (node, gpus) in parts {
                self.set_used(node, self.nodes[node].used - gpus, end_ms);
            }
        }
    }

    fn start(&mut self, job: &Job) {
        let (mut wanted, mut recorded, mut wait_ms) = (job.gpus, job.nodes.iter(), 0);
        while let Some((node, gpus)) = match recorded.next() {
            Some(node) => Some((*node, (wanted / (recorded.len() as u32 + 1)).max(1))),
            None => self.choose(wanted),
        } {
            wanted = wanted.saturating_sub(gpus);
            let gpus = gpus.min(self.nodes[node].gpus);
            self.set_used(node, self.nodes[node].used + gpus, job.run_ms.start);
            self.releases.entry(job.run_ms.end).or_default().push((node, gpus));
            wait_ms = wait_ms.max(self.nodes[node].drained_ms.saturating_sub(job.run_ms.start));
        }
        self.guests.truncated_jobs += usize::from(wanted > 0);
        self.guests.waits_ms.extend((wait_ms > 0).then_some(wait_ms));
    }

    /// The next node for a job, and the GPUs that the job takes there.
    fn choose(&self, wanted: u32) -> Option<(usize, u32)> {
        let most = self.by_free.last()?.0;
        let gpus = wanted.min(most);
        let least = if self.site.packing == Packing::BestFit { gpus } else { most };
        let (_, node) = self.by_free.range((least, 0)..).next()?;
        (gpus > 0).then_some((*node, gpus))
    }

    /// Changes a node's usage, and accounts for the time since its previous change.
    fn set_used(&mut self, index: usize, used: u32, now_ms: u64) {
        let (site, node, guests) = (self.site, &mut self.nodes[index], &mut self.guests);
        let free = node.gpus.saturating_sub(node.used);
        self.by_free.remove(&(free, index));
        self.by_free.insert((node.gpus.saturating_sub(used), index));
        let (gpus, elapsed_ms) = (u64::from(free), now_ms.saturating_sub(node.since_ms));
        guests.idle_gpu_ms += gpus * elapsed_ms;
        if node.used == 0 {
            let cycle_ms = START_DELAY_MS + LIMIT_MS;
            let timed_out = elapsed_ms / cycle_ms;
            let mut age_ms = (elapsed_ms % cycle_ms).saturating_sub(START_DELAY_MS);
            guests.whole_node_gpu_ms += gpus * elapsed_ms;
            guests.held_gpu_ms += gpus * (timed_out * LIMIT_MS + age_ms);
            if used > 0 && age_ms > 0 {
                guests.preemptions += 1;
                node.drained_ms = now_ms + site.grace_ms;
                age_ms = age_ms.saturating_sub(site.grace_ms);
            }
            guests.served_gpu_ms +=
                gpus * (timed_out * site.served_ms(LIMIT_MS) + site.served_ms(age_ms));
        }
        node.used = used;
        node.since_ms += elapsed_ms;
    }
}
