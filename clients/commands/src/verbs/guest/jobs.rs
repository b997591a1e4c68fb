//! Decides which guest jobs to submit and to cancel. It performs no I/O, and never stops a running guest: a guest without
//! instances leaves by itself, also if this process has died.

use std::collections::{BTreeMap, BTreeSet};

use rowen_agent::core::Visit;
use rowen_api::v1::{GuestDemand, Guests};
use rowen_views::words;

use super::{partition::Partition, slurm::Job};

/// More pending jobs would only slow down Slurm's scheduler.
const MAX_PENDING: usize = 16;
/// The failures in a row that cause a backoff and a problem.
const FAILURES: u32 = 3;
/// The failures after which a node is excluded.
const NODE_FAILURES: u32 = 2;
const FIRST_BACKOFF_MS: u64 = 30_000;
/// The longest backoff, and the time for which a failing node is excluded.
const LONGEST_BACKOFF_MS: u64 = 600_000;
/// The time that is allowed for an agent to start and connect.
const ARRIVAL_MS: u64 = 20_000;
/// Parts of the reasons for which a pending job does not start even on an idle cluster.
const OBSTACLES: [&str; 8] =
    ["held", "partition", "invalid", "badconstraints", "perjob", "pernode", "notallowed", "never"];

/// The jobs of one feeder, and their recent failures.
#[derive(Default)]
pub(super) struct Jobs {
    /// The active jobs, each with whether its agent has connected.
    active: BTreeMap<String, bool>,
    /// The jobs that were submitted after the last failure.
    trials: BTreeSet<String>,
    failures: u32,
    failed_at_ms: u64,
    last_failure: String,
    /// The number of recent failures on each node, and the time of the last one.
    nodes: BTreeMap<String, (u32, u64)>,
    /// The request of the pending jobs.
    request: Option<Request>,
}

/// The options of a new job that depend on the demand.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Request {
    pub(super) gpus: u32,
    /// The cores and memory with which instances can use all GPUs of a guest. 0 if they claim none.
    pub(super) cpus: u64,
    pub(super) memory_mib: u64,
    pub(super) excluded: Vec<String>,
}

/// The decisions of one round.
#[derive(Debug)]
pub(super) struct Round {
    pub(super) submit: usize,
    pub(super) request: Request,
    pub(super) cancel: Vec<String>,
    /// Describes the pending jobs.
    pub(super) queue: String,
    pub(super) problems: Vec<String>,
}

impl Jobs {
    pub(super) fn is_empty(&self) -> bool {
        self.active.is_empty()
    }

    pub(super) fn contains(&self, id: &str) -> bool {
        self.active.contains_key(id)
    }

    pub(super) fn submitted(&mut self, id: &str) {
        self.active.insert(id.to_owned(), false);
        self.trials.insert(id.to_owned());
    }

    /// Notes the guests that are connected. A guest that serves ends a series of failures.
    pub(super) fn see(&mut self, guests: &Guests, now_ms: u64) {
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
    pub(super) fn take_ended(&mut self, queue: &[Job]) -> Vec<(Job, bool)> {
        let mut before = std::mem::take(&mut self.active);
        let mut ended = Vec::new();
        for job in queue {
            let known = before.remove(&job.id);
            let has_failed = match &*job.state {
                "COMPLETED" | "PREEMPTED" | "TIMEOUT" => false,
                "CANCELLED" => known == Some(false),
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
    pub(super) fn fail(&mut self, node: &str, why: String, now_ms: u64) {
        if now_ms > self.retry_at_ms() + LONGEST_BACKOFF_MS {
            self.failures = 0;
        }
        self.failures += u32::from(self.failures == 0 || now_ms > self.failed_at_ms);
        (self.failed_at_ms, self.last_failure) = (now_ms, why);
        self.trials.clear();
        if !node.is_empty() {
            let (count, at_ms) = self.nodes.entry(node.to_owned()).or_default();
            (*count, *at_ms) = (*count + 1, now_ms);
        }
    }

    pub(super) fn plan(
        &mut self,
        queue: &[Job],
        guests: &Guests,
        (partition, max_jobs): (Partition, usize),
        now_ms: u64,
    ) -> Round {
        let mut problems: Vec<String> =
            guests.demand.iter().filter_map(|one| misfit(one, partition)).collect();
        let demand = || guests.demand.iter().filter(|one| misfit(one, partition).is_none());
        let connected: BTreeMap<&str, _> =
            guests.nodes.iter().map(|node| (&*node.job, node)).collect();
        let cordoned = queue
            .iter()
            .filter(|job| connected.get(&*job.id).is_some_and(|node| node.stage == "cordoned"));
        self.nodes.extend(cordoned.map(|job| (job.node.clone(), (NODE_FAILURES, now_ms))));
        self.nodes.retain(|_, (_, at_ms)| now_ms < *at_ms + LONGEST_BACKOFF_MS);
        // Slurm offers a broken node again and again. If most nodes fail, the cause is elsewhere.
        let failing = self
            .nodes
            .iter()
            .filter(|(_, (count, _))| *count >= NODE_FAILURES)
            .map(|(name, _)| name.clone());
        let request = Request {
            gpus: demand().map(|one| one.gpu_milli.div_ceil(1_000)).fold(1, u32::max),
            cpus: demand()
                .map(|one| u64::from(one.cpus) * per_job(one, partition.gpus))
                .fold(0, u64::max),
            memory_mib: demand()
                .map(|one| one.memory_mib * per_job(one, partition.gpus))
                .fold(0, u64::max),
            excluded: failing.take(partition.nodes / 2).collect(),
        };
        let is_outdated = self.request.replace(request.clone()).as_ref() != Some(&request);

        let is_coming = |job: &&Job| match connected.get(&*job.id) {
            Some(node) => node.stage == "open" && node.instances == 0,
            None => {
                ["RUNNING", "CONFIGURING"].contains(&&*job.state)
                    && self.active.get(&job.id) == Some(&false)
            }
        };
        let needed = demand().map(|one| job_milli(one, partition.gpus)).sum::<u64>().div_ceil(1_000)
            as usize;
        let wanted = needed.saturating_sub(queue.iter().filter(is_coming).count()).min(MAX_PENDING);

        let (mut kept, mut cancel) = (0, Vec::new());
        let mut pending: Vec<&Job> = queue.iter().filter(|job| job.state == "PENDING").collect();
        pending.sort_by_key(|job| (job.id.len(), &job.id));
        let blocked = pending.iter().find(|job| is_blocked(job) && wanted > 0);
        problems.extend(blocked.map(|Job { id, reason, .. }| {
            format!("guest job {id} cannot start: {reason}; see `scontrol show job {id}`")
        }));
        let reason = pending.first().map(|job| format!(" ({})", job.reason)).filter(|_| wanted > 0);
        for job in pending {
            if kept < wanted && !is_outdated {
                kept += 1;
            } else {
                self.active.remove(&job.id);
                cancel.push(job.id.clone());
            }
        }
        let mut submit = (wanted - kept).min(max_jobs.saturating_sub(self.active.len()));
        if self.failures >= FAILURES && needed > 0 {
            submit = submit.min(
                (now_ms >= self.retry_at_ms() && self.trials.iter().all(|id| !self.contains(id)))
                    .into(),
            );
            problems.push(format!(
                "guest jobs have failed {} times in a row, and are submitted less often: {}",
                self.failures, self.last_failure
            ));
        }
        let mut queue =
            words::count((kept + submit) as u64, "pending job") + &reason.unwrap_or_default();
        if wanted > kept && self.active.len() >= max_jobs {
            queue += "; --max-jobs is reached";
        }
        Round { submit, request, cancel, queue, problems }
    }

    fn retry_at_ms(&self) -> u64 {
        let backoff_ms =
            self.failures.checked_sub(FAILURES).map_or(0, |more| FIRST_BACKOFF_MS << more.min(8));
        self.failed_at_ms + backoff_ms.min(LONGEST_BACKOFF_MS)
    }
}

fn is_blocked(job: &Job) -> bool {
    // Slurm describes busy nodes with a sentence that mentions partitions.
    let reason = job.reason.to_lowercase();
    !reason.starts_with("nodes")
        && !reason.starts_with("reqnode")
        && OBSTACLES.iter().any(|part| reason.contains(part))
}

/// The number of jobs that the missing instances fill, in thousandths.
fn job_milli(demand: &GuestDemand, gpus: u32) -> u64 {
    (u64::from(demand.workers) * 1_000 / per_job(demand, gpus)).max(1)
}

/// The number of a filler's workers that fit into one job.
fn per_job(demand: &GuestDemand, gpus: u32) -> u64 {
    if demand.spans_nodes {
        1
    } else {
        u64::from(gpus) * 1_000 / u64::from(demand.gpu_milli.max(1))
    }
}

/// Why no guest can run a filler.
fn misfit(demand: &GuestDemand, partition: Partition) -> Option<String> {
    let (name, gpus, needed_ms) = (
        &demand.filler,
        demand.gpu_milli.div_ceil(1_000),
        Visit::length_ms(demand.stay_ms, partition.grace_ms) + ARRIVAL_MS,
    );
    if gpus > partition.gpus {
        return Some(format!(
            "filler {name} needs {gpus} GPUs on one node, but a guest has at most {}",
            partition.gpus
        ));
    }
    (needed_ms > partition.time_limit_ms).then(|| {
        format!("filler {name} needs guest jobs of {} for its warm-up and grace period; raise --time or the partition's MaxTime", words::span(needed_ms))
    })
}
