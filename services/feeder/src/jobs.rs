//! Decides which guest jobs to submit, and which to cancel because nothing needs them. It performs no I/O. A guest
//! without instances leaves by itself, also if this process has died.

use std::collections::{BTreeMap, BTreeSet};

use rowen_api::v1::{GuestDemand, Guests};
use rowen_views::words;

use crate::{
    config::Config,
    offers::{Offers, Request, model_key, per_job},
    partition::Partition,
    snapshot::{Job, Size, Snapshot},
    way::Way,
};

/// More pending jobs would only slow down Slurm's scheduler.
const MAX_PENDING: usize = 16;
/// The failures in a row that cause a backoff and a problem.
const FAILURES: u32 = 3;
const FIRST_BACKOFF_MS: u64 = 30_000;
/// The longest backoff, and the time for which a node is avoided.
const LONGEST_BACKOFF_MS: u64 = 600_000;
/// Parts of the reasons for which a pending job does not start even on an idle cluster.
const OBSTACLES: [&str; 12] = [
    "held",
    "partition",
    "invalid",
    "badconstraints",
    "perjob",
    "pernode",
    "notallowed",
    "never",
    "minutes",
    "grpwall",
    "qosmin",
    "maxmemperlimit",
];

/// The jobs of one feeder, and their recent failures.
#[derive(Default)]
pub(crate) struct Jobs {
    /// The active jobs, each with whether its agent has connected.
    active: BTreeMap<String, bool>,
    /// The jobs that were submitted after the last failure.
    trials: BTreeSet<String>,
    failures: u32,
    failed_at_ms: u64,
    last_failure: String,
    /// The time of the last failure on each node. Such nodes are used last.
    failed_nodes: BTreeMap<String, u64>,
    /// The nodes that are not used, each with the time at which that began, and the reason.
    avoided: BTreeMap<String, (u64, String)>,
    /// The GPU models that guests have found, by [`model_key`].
    models: BTreeMap<String, String>,
}

/// The decisions of one round.
#[derive(Debug, Default)]
pub(crate) struct Round {
    pub(crate) submit: Vec<Request>,
    pub(crate) cancel: Vec<String>,
    /// Describes the pending jobs.
    pub(crate) queue: String,
    pub(crate) problems: Vec<String>,
}

/// A guest that has no instance yet.
struct Coming<'a> {
    /// `None` if this round submits it.
    job: Option<&'a Job>,
    node: String,
    gpu_type: String,
    gpus: u64,
    /// The GPUs that no filler is expected to use, in thousandths.
    left_milli: u64,
}

impl Jobs {
    pub(crate) fn is_empty(&self) -> bool {
        self.active.is_empty()
    }

    pub(crate) fn contains(&self, id: &str) -> bool {
        self.active.contains_key(id)
    }

    pub(crate) fn has_connected(&self, id: &str) -> bool {
        self.active.get(id) == Some(&true)
    }

    pub(crate) fn ids(&self) -> BTreeSet<String> {
        self.active.keys().cloned().collect()
    }

    /// Follows a job whose end is not a failure, because it is from an earlier run or is being canceled.
    pub(crate) fn excuse(&mut self, id: &str) {
        self.active.insert(id.to_owned(), true);
    }

    /// Keeps new guests off a node for some minutes.
    fn avoid(&mut self, node: &str, why: String, now_ms: u64) {
        self.avoided.insert(node.to_owned(), (now_ms, why));
    }

    pub(crate) fn submitted(&mut self, id: &str) {
        self.active.insert(id.to_owned(), false);
        self.trials.insert(id.to_owned());
    }

    /// Notes the guests that are connected. A guest that serves ends a series of failures.
    pub(crate) fn see(&mut self, guests: &Guests, now_ms: u64) {
        for node in &guests.nodes {
            self.active.entry(node.job.clone()).and_modify(|has_connected| *has_connected = true);
            if node.ready > 0
                && self.trials.contains(&node.job)
                && now_ms >= self.retry_at_ms() + FIRST_BACKOFF_MS
            {
                self.failures = 0;
            }
        }
    }

    /// Returns the jobs that have ended since the last call, each with whether it has failed.
    pub(crate) fn take_ended(&mut self, queue: &[Job]) -> Vec<(Job, bool)> {
        let mut before = std::mem::take(&mut self.active);
        let mut ended = Vec::new();
        for job in queue {
            let known = before.remove(&job.id);
            let has_failed = match &*job.state {
                "COMPLETED" | "PREEMPTED" | "TIMEOUT" => false,
                "CANCELLED" => known == Some(false),
                // A guest can fail to start because its preemption has begun.
                "FAILED" if job.preempt_s.is_some() => false,
                "FAILED" | "NODE_FAIL" | "BOOT_FAIL" | "OUT_OF_MEMORY" | "DEADLINE" => true,
                _ => {
                    self.active.insert(job.id.clone(), known == Some(true));
                    continue;
                }
            };
            ended.extend(known.map(|_| (job.clone(), has_failed)));
        }
        // Slurm has already forgotten these jobs.
        let unknown = |id| Job { id, state: "UNKNOWN".into(), ..Job::default() };
        ended.extend(before.into_iter().map(|(id, has_connected)| (unknown(id), !has_connected)));
        self.trials.retain(|id| self.active.contains_key(id));
        ended
    }

    /// Records a job that has failed on `node`, or a failed submission. Simultaneous failures count once.
    pub(crate) fn fail(&mut self, node: &str, why: String, now_ms: u64) {
        if now_ms > self.retry_at_ms() + LONGEST_BACKOFF_MS {
            self.failures = 0;
        }
        self.failures += u32::from(self.failures == 0 || now_ms > self.failed_at_ms);
        (self.failed_at_ms, self.last_failure) = (now_ms, why);
        self.trials.clear();
        self.failed_nodes.insert(node.to_owned(), now_ms);
    }

    pub(crate) fn plan(
        &mut self,
        (site, way): (&Snapshot, &mut Way),
        guests: &Guests,
        (partition, args): (&Partition, &Config),
        now_ms: u64,
    ) -> Round {
        self.learn(site, guests, partition, now_ms);
        let offers = Offers::new(site, partition, args, &self.models);
        let mut round = Round::default();
        let mut demand = Vec::new();
        for one in &guests.demand {
            match offers.misfit(one) {
                Some(problem) => round.problems.push(problem),
                None => demand.push(one),
            }
        }
        // The filler with the fewest suitable nodes chooses first.
        demand.sort_by_key(|one| (one.gpu_model.is_empty(), std::cmp::Reverse(one.gpu_milli)));
        let mut coming = self.coming(site, way, guests, &offers);
        let mut free = self.free_nodes(site, way, &offers, partition);
        let pending = coming.iter().filter(|one| one.job.is_some_and(Job::is_pending)).count();
        let room = (args.max_jobs as usize).saturating_sub(self.active.len());
        let mut most = room.min(MAX_PENDING.saturating_sub(pending));
        if self.failures >= FAILURES && !demand.is_empty() {
            most = most.min(
                (now_ms >= self.retry_at_ms() && self.trials.iter().all(|id| !self.contains(id)))
                    .into(),
            );
            round.problems.push(format!(
                "guest jobs have failed {} times in a row, and are submitted less often: {}",
                self.failures, self.last_failure
            ));
        }
        let mut is_short = false;
        for one in &demand {
            let mut missing = u64::from(one.workers);
            for guest in coming
                .iter_mut()
                .filter(|guest| offers.suits(&guest.node, &guest.gpu_type, guest.gpus, one))
            {
                guest.take(one, &mut missing);
            }
            let mut requests = self.ranked(&offers, &free, one, &demand).into_iter().peekable();
            while missing > 0
                && round.submit.len() < most
                && let Some(request) = requests.peek().cloned()
            {
                let left = free.get_mut(&*request.node).expect("only free nodes are ranked");
                if !left.covers(request.size)
                    || !way.admit(&request.tres(partition), &partition.limits)
                {
                    requests.next();
                    continue;
                }
                *left = left.minus(request.size);
                let mut guest =
                    Coming::new(None, &request.node, &request.gpu_type, request.size.gpus);
                guest.take(one, &mut missing);
                coming.push(guest);
                round.submit.push(request);
            }
            is_short |= missing > 0;
        }
        let kept = round.cancel_unused(site, &coming, &demand, &offers);
        round.problems.extend(kept.iter().find(|job| is_blocked(job)).map(
            |Job { id, reason, .. }| {
                format!("guest job {id} cannot start: {reason}; see `scontrol show job {id}`")
            },
        ));
        let count = (kept.len() + round.submit.len()) as u64;
        round.queue = words::count(count, "pending job") + " at the last poll";
        round.queue.extend(kept.first().map(|job| format!(" ({})", job.reason)));
        if is_short && round.submit.len() == room {
            round.queue += "; --max-jobs is reached";
        } else if is_short && round.submit.len() < most {
            round.queue += &format!("; {}", self.shortage(way));
        }
        round
    }

    /// Why no further guest can start.
    fn shortage(&self, way: &Way) -> String {
        match (&way.reached, self.avoided.first_key_value()) {
            (Some(limit), _) if !limit.is_empty() => format!("the limit {limit} is reached"),
            (_, Some((node, (_, why)))) => {
                format!("no suitable node is idle, and {node} is avoided: {why}")
            }
            _ => "no suitable node is idle".to_owned(),
        }
    }

    /// Notes the GPU models that guests have found, and the nodes that are of no use.
    fn learn(&mut self, site: &Snapshot, guests: &Guests, partition: &Partition, now_ms: u64) {
        self.failed_nodes.retain(|_, at_ms| now_ms < *at_ms + LONGEST_BACKOFF_MS);
        self.avoided.retain(|_, (at_ms, _)| now_ms < *at_ms + LONGEST_BACKOFF_MS);
        for job in &site.own {
            if let Some(guest) = guests.nodes.iter().find(|guest| guest.job == job.id) {
                if !guest.gpu_model.is_empty() {
                    self.models.insert(
                        model_key(job.node(), gpu_type(site, job)),
                        guest.gpu_model.clone(),
                    );
                }
                if guest.stage == "cordoned" {
                    self.avoid(job.node(), "its guest is cordoned".into(), now_ms);
                }
            }
            let is_overdue =
                job.eligible_s.is_some_and(|s| site.now_s > s + 2 * partition.interval_s + 60);
            let waits_for_node = ["Resources", "Priority", "ReqNode", "Nodes"]
                .iter()
                .any(|start| job.reason.starts_with(start));
            if job.is_pending() && is_overdue && waits_for_node {
                self.avoid(
                    job.node(),
                    format!("job {} did not start ({})", job.id, job.reason),
                    now_ms,
                );
            }
        }
    }

    /// The guests that can receive instances soon. A pending job that can no longer start on its node is left out.
    fn coming<'a>(
        &self,
        site: &'a Snapshot,
        way: &Way,
        guests: &Guests,
        offers: &Offers<'_>,
    ) -> Vec<Coming<'a>> {
        let is_coming = |job: &&Job| match guests.nodes.iter().find(|guest| guest.job == job.id) {
            _ if way.withdraw.contains_key(&job.id) || job.preempt_s.is_some() => false,
            Some(guest) => ["arriving", "open"].contains(&&*guest.stage) && guest.instances == 0,
            None if job.is_pending() => {
                let is_idle = site
                    .nodes
                    .get(job.node())
                    .is_some_and(|node| offers.is_open(node) && node.free.covers(job.size));
                is_idle
                    && offers.has_time_for(job)
                    && !way.closed.contains(job.node())
                    && !self.avoided.contains_key(job.node())
            }
            None => job.is_running() && self.active.get(&job.id) == Some(&false),
        };
        let mut jobs: Vec<&Job> = site.own.iter().filter(is_coming).collect();
        jobs.sort_by_key(|job| (job.is_pending(), job.id.len(), &job.id));
        jobs.into_iter()
            .map(|job| Coming::new(Some(job), job.node(), gpu_type(site, job), job.size.gpus))
            .collect()
    }

    /// The resources that a new guest could have on each node.
    fn free_nodes<'a>(
        &self,
        site: &Snapshot,
        way: &Way,
        offers: &Offers<'a>,
        partition: &Partition,
    ) -> BTreeMap<&'a str, Size> {
        let nodes = offers.nodes.iter().filter(|(name, node)| {
            offers.is_open(node) && !way.closed.contains(*name) && !self.avoided.contains_key(*name)
        });
        let mut free: BTreeMap<&str, Size> = nodes.map(|(name, node)| (*name, node.free)).collect();
        for job in site.own.iter().chain(&site.others).filter(|job| job.is_guest) {
            // The job that has preempted a guest may still be waiting for its other nodes.
            let is_recent =
                |s: &u64| site.now_s <= s + partition.grace_ms / 1_000 + 2 * partition.interval_s;
            let has_started = |since_s: &u64| {
                let mut others = site
                    .others
                    .iter()
                    .filter(|other| !other.is_pending() && other.start_s >= Some(*since_s));
                others.any(|other| other.nodes.iter().any(|node| node == job.node()))
            };
            if job.preempt_s.filter(is_recent).is_some_and(|since_s| !has_started(&since_s)) {
                free.remove(job.node());
            } else if let Some(left) = free.get_mut(job.node()).filter(|_| job.is_pending()) {
                *left = left.minus(job.size);
            }
        }
        free
    }

    /// The requests for a filler, best first.
    fn ranked(
        &self,
        offers: &Offers<'_>,
        free: &BTreeMap<&str, Size>,
        one: &GuestDemand,
        all: &[&GuestDemand],
    ) -> Vec<Request> {
        let nodes = offers
            .nodes
            .iter()
            .filter(|(name, _)| free.get(name).is_some_and(|left| left.gpus > 0));
        let mut requests: Vec<_> = nodes
            .filter_map(|(name, node)| Some((offers.request(name, one, all)?, *node)))
            .collect();
        requests.retain(|(request, _)| request.minutes * 60_000 >= offers.needed_ms(one));
        requests.sort_by_cached_key(|(request, node)| {
            let is_unknown = offers.has_model(&request.node, &request.gpu_type, one).is_none();
            let doubts =
                (node.is_asleep(), self.failed_nodes.get(&request.node).copied(), is_unknown);
            (doubts, node.total, free[&*request.node].gpus, std::cmp::Reverse(request.minutes))
        });
        requests.into_iter().map(|(request, _)| request).collect()
    }

    fn retry_at_ms(&self) -> u64 {
        let backoff_ms =
            self.failures.checked_sub(FAILURES).map_or(0, |more| FIRST_BACKOFF_MS << more.min(8));
        self.failed_at_ms + backoff_ms.min(LONGEST_BACKOFF_MS)
    }
}

impl Round {
    /// Cancels the jobs that no filler can use, and returns the pending jobs that remain.
    fn cancel_unused<'a>(
        &mut self,
        site: &'a Snapshot,
        coming: &[Coming<'_>],
        demand: &[&GuestDemand],
        offers: &Offers<'_>,
    ) -> Vec<&'a Job> {
        let is_kept = |job: &&Job| {
            coming.iter().any(|one| one.job.is_some_and(|own| own.id == job.id) && one.is_used())
        };
        let (kept, unused): (Vec<&Job>, Vec<&Job>) =
            site.own.iter().filter(|job| job.is_pending()).partition(is_kept);
        // Such a guest has only shown which GPU model its node has.
        let is_misplaced = |one: &&Coming<'_>| {
            !demand.is_empty()
                && model_key(&one.node, &one.gpu_type) == one.node
                && demand
                    .iter()
                    .all(|own| offers.has_model(&one.node, &one.gpu_type, own) == Some(false))
        };
        let misplaced = coming
            .iter()
            .filter(is_misplaced)
            .filter_map(|one| one.job)
            .filter(|job| job.is_running());
        self.cancel = unused.into_iter().chain(misplaced).map(|job| job.id.clone()).collect();
        kept
    }
}

impl<'a> Coming<'a> {
    fn new(job: Option<&'a Job>, node: &str, gpu_type: &str, gpus: u64) -> Self {
        Coming {
            job,
            node: node.to_owned(),
            gpu_type: gpu_type.to_owned(),
            gpus,
            left_milli: gpus * 1_000,
        }
    }

    /// Expects as many of a filler's missing workers as fit.
    fn take(&mut self, demand: &GuestDemand, missing: &mut u64) {
        let each_milli = u64::from(demand.gpu_milli.max(1));
        let workers = per_job(demand, self.gpus).min(self.left_milli / each_milli).min(*missing);
        self.left_milli -= workers * each_milli;
        *missing -= workers;
    }

    fn is_used(&self) -> bool {
        self.left_milli < self.gpus * 1_000
    }
}

fn is_blocked(job: &Job) -> bool {
    // Slurm describes busy nodes with a sentence that mentions partitions.
    let reason = job.reason.to_lowercase();
    !reason.starts_with("nodes")
        && !reason.starts_with("reqnode")
        && !reason.contains("runminutes")
        && OBSTACLES.iter().any(|part| reason.contains(part))
}

/// A job without a type has that of its node.
fn gpu_type<'a>(site: &'a Snapshot, job: &'a Job) -> &'a str {
    match site.nodes.get(job.node()).map(|node| &node.gpus[..]) {
        Some([(only, _)]) => only,
        _ => &job.gpu_type,
    }
}
