//! Predicts the effect of hypothetical changes.
//!
//! The changes are applied to a copy of the state. Plans are then made and applied until no decisions remain, using the
//! same planner and apply code as the real state. Every evicted allocation is assumed to use its whole grace period.

use std::collections::BTreeMap;

use rowen_state::{
    Cluster,
    command::{Command, Entry},
    commerce::{market::Trade, partitions::PartitionCommand},
    messages::{Reader, Told, Words},
    model::{AllocationId, FillerId, JobId, Reply, Step, reasons::Refusal},
    scheduler::{
        fillers::Filler,
        jobs::{Job, JobState},
        nodes::{Owner, TaskPhase, TaskReport},
        plans::{Decision, Plan},
        roles::ReplicasPhase,
    },
};

use super::leases::{LeaseChange, lease_changes};
use crate::{basis::Basis, capacity::draft::Draft, reason::name as name_of};

/// The most rounds of planning and stopping that are simulated.
const MAX_ROUNDS: usize = 16;

/// The predicted effects of the changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WhatIf {
    /// The affected jobs, ordered by ID.
    pub jobs: Vec<JobChange>,
    /// The affected fillers, ordered by ID.
    pub fillers: Vec<FillerChange>,
    /// The leases that lose GPUs.
    pub leases: Vec<LeaseChange>,
    /// The number of idle GPUs before and after the changes.
    pub idle_gpus: [u32; 2],
    /// Whether decisions remained when the simulation reached its limit.
    pub open: bool,
}

/// The effect on a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Becomes {
    /// The job starts.
    Starts,
    /// The job stops and starts again, possibly on the same nodes.
    Moves,
    /// The job stops and returns to the queue.
    Requeues,
    /// The job is new and waits, or it waits for a different reason.
    Waits,
    /// The job reaches a final state.
    Ends,
}

/// An affected job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobChange {
    /// The job's ID, or the ID that a new job would receive.
    pub id: JobId,
    /// The job's name.
    pub name: String,
    /// Whether one of the changes submits the job.
    pub new: bool,
    /// The effect on the job.
    pub becomes: Becomes,
    /// Why the job was stopped, if it was.
    pub stopped: Option<Told>,
    /// The job's reason at the end of the simulation.
    pub reason: Told,
    /// The names of the job's nodes, ordered by rank and without repetitions.
    pub nodes: Vec<String>,
    /// The smallest domain that contains the job, such as `block b1-leaf`. Empty if the job waits.
    pub span: String,
    /// The longest time from now until the job receives its GPUs.
    pub after_ms: u64,
    /// The number of GPUs that the job requests.
    pub gpus: u64,
}

/// A filler that gains or loses instances.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FillerChange {
    /// The filler's name.
    pub name: String,
    /// The number of instances before and after the changes.
    pub instances: [u32; 2],
    /// The number of current instances that are preempted.
    pub evicted: u32,
}

/// Applies `changes` in order to a copy of the state, and plans. Fails with the error of the first rejected change.
pub fn what_if<'a>(basis: impl Into<Basis<'a>>, changes: Vec<Command>) -> Result<WhatIf, Refusal> {
    what_if_on(basis.into(), changes)
}

fn what_if_on(mut basis: Basis<'_>, changes: Vec<Command>) -> Result<WhatIf, Refusal> {
    let view = basis.view();
    let mut simulation = Simulation {
        cluster: view.clone(),
        began_ms: view.now_ms(),
        new: Vec::new(),
        stopped: BTreeMap::new(),
    };
    for change in changes {
        if let Reply::Job(id) = simulation.apply(change)? {
            simulation.new.push(id);
        }
    }
    let open = !simulation.settle(&mut basis)?;
    let after = &simulation.cluster;
    Ok(WhatIf {
        jobs: simulation.job_changes(view),
        fillers: filler_changes(view, after),
        leases: lease_changes(view, after),
        idle_gpus: [view, after].map(idle_gpus),
        open,
    })
}

struct Simulation {
    cluster: Cluster,
    began_ms: u64,
    /// Jobs that the changes submitted.
    new: Vec<JobId>,
    /// Why jobs were stopped.
    stopped: BTreeMap<JobId, Told>,
}

impl Simulation {
    /// Only callers that may view the whole cluster can request a preview.
    fn words(&self) -> Words<'_> {
        Words::new(&self.cluster, Reader::Everything)
    }

    fn apply(&mut self, command: Command) -> Result<Reply, Refusal> {
        self.apply_at(self.cluster.now_ms(), command)
    }

    fn apply_at(&mut self, at_ms: u64, command: Command) -> Result<Reply, Refusal> {
        let entry = Entry { at_ms, principal: "what-if".into(), request: None, command };
        let outcome = self.cluster.apply(self.cluster.applied() + 1, &entry);
        outcome.answer.expect("apply returns a reply")
    }

    /// Alternates between planning and stopping tasks. Returns whether the state became stable.
    fn settle(&mut self, basis: &mut Basis<'_>) -> Result<bool, Refusal> {
        for _ in 0..MAX_ROUNDS {
            // Like the leader, plan without waiting for the tasks that are stopping.
            let Plan { based_on, decisions } = basis.plan(&self.cluster);
            let moves = decisions.iter().any(|decision| {
                !matches!(decision, Decision::Wait { .. } | Decision::Unfilled { .. })
            });
            if !decisions.is_empty() {
                self.apply(Command::CommitPlan(Plan { based_on, decisions }))?;
            }
            let ended = self.stop_tasks()?;
            if !moves && !ended && !self.return_leased_nodes()? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Simulates the next step in reclaiming the leased nodes of pending placements, at the step's deadline. Returns
    /// whether there was a step.
    fn return_leased_nodes(&mut self) -> Result<bool, Refusal> {
        let cluster = &self.cluster;
        let held = cluster
            .jobs()
            .values()
            .filter(|job| !job.spec.is_leased())
            .filter_map(|job| job.hold.as_ref());
        let nodes =
            held.flat_map(|hold| &hold.places).filter_map(|place| cluster.nodes().get(place.node));
        let steps = nodes.filter_map(|node| {
            let (tenure, lease) = node.sold.as_deref().zip(cluster.commerce().lease_on(node))?;
            let at_ms = if tenure.returns() {
                tenure.left_ms + lease.hand_back_ms - 1
            } else {
                lease.end_ms()
            };
            Some((at_ms, lease.id, node.id))
        });
        let mut steps: Vec<_> = steps.collect();
        steps.sort_unstable();
        let Some(&(at_ms, lease, _)) = steps.first() else { return Ok(false) };
        let done =
            steps.iter().filter(|step| (step.0, step.1) == (at_ms, lease)).map(|step| step.2);
        let has_left =
            cluster.commerce().leases().get(lease).is_some_and(|lease| !lease.phase.serves());
        let done: Vec<_> = done.collect();
        let handed = Trade::Handed { lease, step: Step::HandBack, done: done.clone(), error: None };
        self.apply_at(at_ms, Command::Tick)?;
        if has_left {
            self.apply(Command::Trade(Box::new(handed)))?;
        }
        if self.cluster.commerce().partitions().is_enabled() {
            let index = self.cluster.applied();
            self.apply(Command::Partitions(PartitionCommand::Applied {
                index,
                done,
                error: None,
            }))?;
        }
        Ok(true)
    }

    /// Reports all stopping tasks as exited at the end of the longest grace period. Returns whether there were any.
    fn stop_tasks(&mut self) -> Result<bool, Refusal> {
        let stopping: Vec<_> = self.cluster.stopping().cloned().collect();
        let mut at_ms = self.cluster.now_ms();
        let mut reports = Vec::new();
        for allocation in &stopping {
            at_ms = at_ms.max(allocation.stop.map_or(0, |stop| stop.deadline_ms));
            if let Owner::Gang { job, .. } = allocation.owner
                && let Some(job) = self.cluster.jobs().get(job)
            {
                let why = self.words().stopped(job);
                self.stopped.entry(job.id).or_insert(why);
            }
            for (rank, task) in (0..).zip(&allocation.tasks).filter(|(_, task)| task.phase.live()) {
                reports.push(TaskReport {
                    node: task.node,
                    allocation: allocation.id,
                    rank,
                    epoch: allocation.epoch,
                    phase: TaskPhase::Exited { code: 143 },
                    port: 0,
                    message: String::new(),
                    usage: None,
                    instance: None,
                    ended_ms: Default::default(),
                    steps: Default::default(),
                    cause: None.into(),
                });
            }
        }
        if reports.is_empty() {
            return Ok(false);
        }
        self.apply_at(at_ms, Command::Report(reports))?;
        Ok(true)
    }

    fn job_changes(&self, view: &Cluster) -> Vec<JobChange> {
        let draft = Draft::new(&self.cluster);
        let changed = self.cluster.jobs().changed_since(view.jobs()).into_iter();
        let jobs = changed.filter_map(|id| self.cluster.jobs().get(id));
        jobs.filter_map(|job| self.job_change(view.jobs().get(job.id), job, &draft)).collect()
    }

    fn job_change(&self, was: Option<&Job>, is: &Job, draft: &Draft<'_>) -> Option<JobChange> {
        let new = self.new.contains(&is.id);
        let attempt = |job: &Job| {
            let has_replicas =
                matches!(job.phase(), Some(ReplicasPhase::Active | ReplicasPhase::Stopping));
            (has_replicas || job.allocation.is_some()).then_some(job.attempt)
        };
        let becomes = match (was.and_then(attempt), attempt(is)) {
            // The row of its job has the nodes of a new replica.
            _ if was.is_none() && is.spec.is_replica() => return None,
            _ if was.is_some_and(|was| was.state.ended()) => return None,
            _ if is.state.ended() => Becomes::Ends,
            (None, Some(_)) => Becomes::Starts,
            (Some(had), Some(has)) if had == has => return None,
            (Some(_), Some(_)) => Becomes::Moves,
            (Some(_), None) => Becomes::Requeues,
            (None, None) if new || was.is_none_or(|was| was.reason != is.reason) => Becomes::Waits,
            (None, None) => return None,
        };
        let rows = self.cluster.tasks_of(is.id).filter(|row| row.spec.is_replica()).chain([is]);
        let places = rows.filter_map(|row| self.cluster.allocations().get(row.allocation?));
        let nodes = places.flat_map(|allocation| &allocation.tasks).map(|task| task.node);
        let mut nodes: Vec<_> = nodes.collect();
        let mut seen = std::collections::BTreeSet::new();
        nodes.retain(|node| seen.insert(*node));
        let span = draft.span(nodes.iter().filter_map(|node| self.cluster.pos_of(*node)));
        let name = |id| self.cluster.nodes().get(id).map(|node| node.name.clone());
        let was_stopped = is.state == JobState::Queued || becomes == Becomes::Moves;
        let stopped = self.stopped.get(&is.id).filter(|_| was_stopped).cloned();
        let starts = attempt(is).is_some();
        Some(JobChange {
            id: is.id,
            name: is.spec.name.clone(),
            new,
            becomes,
            stopped,
            reason: self.words().reason(is),
            span: span.map_or_else(String::new, |domain| name_of(draft.index(), domain)),
            nodes: nodes.into_iter().filter_map(name).collect(),
            after_ms: is
                .bound_ms
                .filter(|_| starts)
                .map_or(0, |ms| ms.saturating_sub(self.began_ms)),
            gpus: is.spec.gpus(),
        })
    }
}

fn filler_changes(view: &Cluster, after: &Cluster) -> Vec<FillerChange> {
    let stays = |cluster: &Cluster, id: AllocationId| {
        cluster.allocations().get(id).is_some_and(|allocation| allocation.stop.is_none())
    };
    let mut evicted: BTreeMap<FillerId, u32> = BTreeMap::new();
    let changed = after.allocations().changed_since(view.allocations()).into_iter();
    let stopped = changed.filter(|id| stays(view, *id) && !stays(after, *id));
    for filler in stopped.filter_map(|id| view.allocations().get(id)?.owner.filler()) {
        *evicted.entry(filler).or_default() += 1;
    }
    let change = |(id, was): (FillerId, &Filler)| {
        let is = after.fillers().get(id).map_or(0, |filler| filler.instances.len());
        let evicted = evicted.get(&id).copied().unwrap_or(0);
        let instances = [was.instances.len() as u32, is as u32];
        let changed = evicted > 0 || instances[0] != instances[1];
        changed.then(|| FillerChange { name: was.spec.name.clone(), instances, evicted })
    };
    view.fillers().iter().filter_map(change).collect()
}

/// The number of GPUs that could be allocated immediately.
fn idle_gpus(cluster: &Cluster) -> u32 {
    cluster.nodes().values().map(|node| node.free().count()).sum()
}
