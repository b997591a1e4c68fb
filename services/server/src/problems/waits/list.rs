//! Lists everything that waits for something other than capacity or a user's own request.
//!
//! The matches have no wildcards, so a new state does not compile until it has a deadline or a reason to need none.

use std::collections::BTreeMap;

use rowen_state::commerce::hosting::TeamModels;
use rowen_state::{
    Cluster,
    commerce::{Commerce, hosting::KeyState},
    model::{
        LimitKind, TenureStage,
        reasons::{Note, Why},
    },
    scheduler::{
        care::RepairStage,
        fillers::FillerState,
        jobs::{Job, JobState},
        nodes::{Liveness, Node, Owner, TaskPhase},
    },
};

use crate::{hooks::repairs, hosting::batches::served_models, problem_kind::Kind};

macro_rules! waits {
    ($($wait:ident $seconds:literal $kind:ident $what:literal $advice:literal,)*) => {
        /// A wait that becomes a problem when it exceeds its deadline.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(super) enum Wait {
            $($wait,)*
        }

        impl Wait {
            #[cfg(test)]
            pub(super) const ALL: &[Wait] = &[$(Wait::$wait,)*];

            pub(super) fn rule(self) -> Rule {
                match self {
                    $(Wait::$wait => Rule { deadline_ms: $seconds * 1_000, kind: Kind::$kind, what: $what, advice: $advice },)*
                }
            }
        }
    };
}

pub(super) struct Rule {
    pub(super) deadline_ms: u64,
    pub(super) kind: Kind,
    /// Completes "waiting for".
    pub(super) what: &'static str,
    pub(super) advice: &'static str,
}

waits! {
    Plan 300 WaitOverdue "the scheduler to finish a cycle" "read the leader's log, and run `rowen cluster transfer-leader`",
    Pods 900 WaitOverdue "replacement pods" "check the pods' controller and `rowen-kube`",
    Budget 10 WaitOverdue "a budget that covers the rest of an interrupted job" "raise the budget that `rowen why` names, or shorten the job with `rowen job set --time-limit`",
    Launch 1_800 WaitOverdue "a task to start" "read the agent's log, and check the node's prolog, downloads and GPUs",
    Exit 300 WaitOverdue "a task to exit after its grace period" "read the agent's log, and check the node's disk",
    RepairStart 3_600 WaitOverdue "a repair to start" "see `rowen health status`",
    Provisioning 300 WaitOverdue "provisioning after its time limit" "see `rowen lease show`, and check the `partitions` and `hand_over` hooks",
    PartitionTable 30 PartitionWrong "an agent to report the ports and the partition table that the fabric manager has confirmed" "check the ports with `smpquery pkeys`, because a buyer with root access can falsify the report",
    DeclaredWatts 120 PowerMisdeclared "the measured draw of GPUs to fall to the declared watts" "compare them with `rowen power`, and correct them with `rowen power declare`",
    BatchLine 7_200 WaitOverdue "any line of a batch to finish" "read the gateways' logs, and check their store and the model's load",
    Join 120 MembershipPending "a new replica to catch up" "start it, check that it is reachable at that address, or run `rowen cluster remove`",
    Removal 60 MembershipPending "a replica to leave" "keep its data, and start or remove the replicas that are down",
    PodScheduler 45 NoPodScheduler "`rowen-kube`" "start it, or read its log",
    Gateway 30 NoGateway "a gateway" "start `rowen gateway`, or read its log",
    ModelInstance 30 ModelUnavailable "an instance on a reachable node" "see `rowen filler show`, and free or repair GPUs that the model can use",
    BatchRunner 120 NoGateway "a gateway with a working batch store" "start `rowen gateway` with the store, or read its log",
    BatchSite 120 NoGateway "a gateway in a site that the batch's key allows" "start `rowen gateway` there with --site and --batch-store, or change the key's sites",
}

/// One instance of a wait.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Waiting {
    pub(super) wait: Wait,
    /// The name for the operator, such as `job 7 on n1`.
    pub(super) subject: String,
    /// Distinguishes consecutive waits of the same subject.
    pub(super) round: u64,
    /// A configured time that passes before the deadline begins.
    pub(super) allowed_ms: u64,
}

impl Wait {
    pub(super) fn of(self, subject: impl Into<String>, round: u64) -> Waiting {
        Waiting { wait: self, subject: subject.into(), round, allowed_ms: 0 }
    }
}

/// The waits that follow from the replicated state. This visits all jobs, tasks and nodes.
pub(super) fn of_state(view: &Cluster) -> Vec<Waiting> {
    let jobs = view.jobs().values().filter_map(of_job);
    let leases = Commerce::moving_nodes(view).filter_map(|node| of_lease(view, node));
    jobs.chain(of_tasks(view))
        .chain(of_repairs(view))
        .chain(leases)
        .chain(of_batches(view))
        .chain(of_models(view))
        .collect()
}

fn of_job(job: &Job) -> Option<Waiting> {
    let wait = match (job.state, &job.reason) {
        (JobState::Queued, Note::Waits(wait)) if *job.ran_ms > 0 && lacks_budget(&wait.why) => {
            Some(Wait::Budget)
        }
        (JobState::Queued, Note::Waits(wait)) => of_reason(&wait.why),
        // The job waits for the next scheduling cycle.
        (JobState::Queued, _) => None,
        // The state releases a pending placement soon after its victims' deadline.
        (JobState::Holding, _) => None,
        // These jobs wait for their tasks.
        (JobState::Starting | JobState::Stopping, _) => None,
        (JobState::Running | JobState::Completed | JobState::Failed | JobState::Cancelled, _) => {
            None
        }
    };
    Some(wait?.of(format!("job {}", job.id.0), job.attempt.into()))
}

fn lacks_budget(why: &Why) -> bool {
    matches!(why, Why::AtLimit { excess, reserved_for: None } if excess.kind == LimitKind::Budget && !excess.may_borrow)
}

#[rustfmt::skip]
fn of_reason(why: &Why) -> Option<Wait> {
    use Why::*;
    match why {
        AwaitsPods => Some(Wait::Pods),
        // `restore_unfinished` reports these at once.
        MayStillRun | UnknownAttempt(..) => None,
        // `planner_skips_work` reports this at once.
        PlannerFailed => None,
        // These are capacity, limits, users' requests and backoffs, or are no reasons to wait.
        Said(..) | OverLimit { .. } | OverUserLimit { .. } | NotLent { .. } | OwnShapesTaken(..) | NoNodes | NoShare
        | NoRoom { .. } | ComesFree(..) | TooLarge { .. } | NoSuchModel | NoSuchLabels | TooManyGpus { .. }
        | NoSuchHost | NotReplaced | Free { .. } | FreeShare { .. } | FillersLeave { .. } | AllLeave { .. }
        | Guaranteed { .. } | JobsEvicted { .. } | JobsMove { .. } | Clear { .. } | Replaced(..) | Fewer { .. }
        | WorkerFailed { .. } | WorkerLost { .. } | NodeLost(..) | NodeOut { .. } | GpuDown { .. }
        | TimeLimit { .. } | EvictedFor(..) | WindowBegins(..) | Grows { .. } | MovesFor(..) | Requeued(..)
        | Cancelled { .. } | Completed | StillThere | NodeUnfit(..) | NotGuaranteed | Drained | Pauses
        | OftenEvicted { .. } | NoNodeFree { .. } | Failed { .. } | OnHold(..) | Begins { .. } | Awaits(..)
        | NeverSatisfied(..) | ArrayTurn | NoCores(..) | FreeCores(..) | Changed | Tasks(..) | Skipped | MakesRoom
        | OtherFillers | TrialWaits | LeaseEnds(..) | NoCredit | BuyerSuspended | LeasesReturn { .. } | BorrowedCores(..)
        | LimitReserved(..) | AwaitsMinimumRun(..) | CoresReserved(..) | NoProgress { .. } | Restored(..)
        | Roles(..) | PodFailed { .. } | Idle { .. } | AwaitsQuota | PowerLimit(..) | Shed | SitesFull
        | TooFewForSites | KeepsGpus { .. } | KeptGpus | Provisional(..) | AtLimit { .. } | OverBudget => None,
    }
}

fn of_tasks(view: &Cluster) -> impl Iterator<Item = Waiting> {
    view.allocations().values().flat_map(move |allocation| {
        let is_overdue =
            allocation.stop.as_ref().is_some_and(|stop| stop.deadline_ms < view.now_ms());
        allocation.tasks.iter().filter_map(move |task| {
            let wait = match task.phase {
                TaskPhase::Bound | TaskPhase::Running | TaskPhase::Ready if is_overdue => {
                    Wait::Exit
                }
                TaskPhase::Bound => Wait::Launch,
                // An instance that does not become ready is replaced at its `start_limit`.
                TaskPhase::Running | TaskPhase::Ready => return None,
                TaskPhase::Exited { .. } | TaskPhase::Lost => return None,
            };
            let node = view.nodes().get(task.node)?;
            let owner = match (node.liveness, allocation.owner) {
                // `node_without_agent`, `node_down` and `jobs_await_nodes` report these at once.
                (Liveness::Unknown | Liveness::Silent | Liveness::Lost, _) => return None,
                (Liveness::Up, Owner::Gang { job, .. }) => format!("job {}", job.0),
                (Liveness::Up, Owner::Instance { filler, .. }) => {
                    format!("filler {}", view.fillers().get(filler)?.spec.name)
                }
            };
            Some(wait.of(format!("{owner} on {}", node.name), allocation.id.0))
        })
    })
}

fn of_repairs(view: &Cluster) -> impl Iterator<Item = Waiting> {
    let all = || {
        view.node_care()
            .iter()
            .filter_map(|(id, care)| Some((view.nodes().get(id)?, care.repair.as_ref()?)))
    };
    // Repairs take turns, and `breaker_tripped` reports the breaker.
    let may_start = repairs::is_configured(view)
        && view.breaker_tripped_ms().is_none()
        && all().all(|(_, repair)| {
            !matches!(repair.stage, RepairStage::Repairing | RepairStage::Testing)
        });
    all().filter_map(move |(node, repair)| match repair.stage {
        RepairStage::Drained => (may_start && node.owners().is_empty() && node.sold.is_none())
            .then(|| Wait::RepairStart.of(format!("node {}", node.name), repair.index)),
        // The health policy limits these stages, and `node_needs_operator` reports their failure.
        RepairStage::Repairing | RepairStage::Testing | RepairStage::Manual => None,
    })
}

/// A batch without instances waits for capacity, and the state ends a stopped batch by itself.
fn of_batches(view: &Cluster) -> impl Iterator<Item = Waiting> {
    let served = served_models(view);
    let mut remaining = BTreeMap::<&String, u64>::new();
    for batch in
        Commerce::runnable_batches(view).filter(|batch| served.contains(&*batch.input.model))
    {
        *remaining.entry(&batch.input.model).or_default() += u64::from(batch.remaining());
    }
    remaining.into_iter().map(|(model, lines)| Wait::BatchLine.of(format!("model {model}"), lines))
}

/// An instance that is still loading counts, because its `start_limit` applies. A model that has scaled to zero needs none.
fn of_models(view: &Cluster) -> impl Iterator<Item = Waiting> {
    let mut is_served = BTreeMap::<&str, bool>::new();
    let wanted = view
        .fillers()
        .values()
        .filter(|one| one.state == FillerState::Active && one.max_instances() > 0);
    for (filler, serve) in wanted.filter_map(|filler| Some((filler, filler.serve()?))) {
        let is_up = |id| view.nodes().get(id).is_some_and(|node| node.liveness == Liveness::Up);
        *is_served.entry(&serve.model).or_default() |=
            view.instances_of(filler).any(|one| one.nodes().all(is_up));
    }
    let unserved = is_served.into_iter().filter(|(_, is_served)| !is_served);
    unserved.map(|(model, _)| Wait::ModelInstance.of(format!("model {model}"), 0))
}

fn of_lease(view: &Cluster, node: &Node) -> Option<Waiting> {
    let tenure = node.sold.as_ref()?;
    match tenure.stage {
        TenureStage::Isolating | TenureStage::HandingOver => {
            let waiting =
                Wait::Provisioning.of(format!("lease {} on {}", tenure.lease.0, node.name), 0);
            (!Commerce::holds_lease_hooks(view)).then_some(Waiting {
                allowed_ms: view.commerce().market().rules.hand_over_ms,
                ..waiting
            })
        }
        // These nodes wait for tasks to exit.
        TenureStage::Clearing | TenureStage::Leaving => None,
        // `lease_lacks_gpus` and `deprovisioning_overdue` report these.
        TenureStage::Held | TenureStage::HandingBack | TenureStage::Rejoining => None,
    }
}

/// Whether any job or filler depends on the pod scheduler.
pub(super) fn has_pods(view: &Cluster) -> bool {
    view.pod_jobs().next().is_some()
        || view.fillers().values().any(|filler| filler.spec.serving.pods.is_some())
}

/// Whether anybody could send a request.
pub(super) fn needs_gateway(view: &Cluster) -> bool {
    (!view.commerce().market().token_prices.is_empty() || TeamModels::exist(view))
        && view.commerce().keys().values().any(|key| key.state(view.now_ms()) == KeyState::Active)
}
