//! Answers the questions that programs ask about a reason, such as "was this a preemption?".
//!
//! Every match here is exhaustive, so that a new reason does not compile until it is classified. Goodput depends on
//! these answers, so changing one needs a [`crate::model::Feature`].

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::model::reasons::{Lack, Loss, Out, RoleWhy, Why, old_causes as end_cause};

/// The class of a stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopKind {
    /// Rowen took the resources for other work, a lease, a reservation, a restore or a power limit.
    Preemption,
    /// A node or a GPU failed or was taken out of service.
    NodeFailure,
    /// The time limit was reached.
    TimeLimit,
    /// The job was requeued.
    Requeue,
    /// The job was canceled.
    Cancellation,
    /// A worker or an instance failed or hung.
    JobFailure,
    /// None of the other kinds applies. For example, the work has finished, or is being replaced.
    Other,
}

/// Why a job cannot start, however long it waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The job would not fit even if nothing else ran.
    Size,
    /// The job alone exceeds a limit of its queue or user.
    Limit,
    /// A dependency can no longer be satisfied.
    Dependency,
}

/// Why a task ended, as far as its phase and its exit code do not show it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EndCause {
    /// None of the other causes applies.
    Other,
    /// A signal killed the first process that failed.
    Signal,
    /// The kernel killed a process for lack of memory.
    OutOfMemory,
    /// The node could not launch the task, for a reason other than the next two.
    NotLaunched,
    /// The node has no Unix account for the task, or only a system account.
    NoAccount,
    /// The name service did not respond, or the account's directory could not be created.
    AccountFailed,
}

impl EndCause {
    /// Whether the task was never launched.
    pub fn is_failed_launch(self) -> bool {
        match self {
            EndCause::NotLaunched | EndCause::NoAccount | EndCause::AccountFailed => true,
            EndCause::Other | EndCause::Signal | EndCause::OutOfMemory => false,
        }
    }
}

/// What a reason means for its job.
enum Implication {
    Stops(StopKind),
    Never(Obstacle),
    Neither,
}

impl Why {
    /// The class of the stop, if this is a reason for which an attempt stops.
    pub fn stop_kind(&self) -> Option<StopKind> {
        match self.implication() {
            Implication::Stops(kind) => Some(kind),
            Implication::Never(_) | Implication::Neither => None,
        }
    }

    /// Why the job can never start, or `None` if waiting may help.
    pub fn obstacle(&self) -> Option<Obstacle> {
        match self.implication() {
            Implication::Never(obstacle) => Some(obstacle),
            Implication::Stops(_) | Implication::Neither => None,
        }
    }

    /// Why the task ended, if the reason is that a worker failed.
    pub fn end_cause(&self) -> Option<EndCause> {
        match self {
            Why::WorkerFailed { cause, message, .. } => {
                Some(cause.unwrap_or_else(|| end_cause::of_exit(message)))
            }
            Why::Said(text) => Some(end_cause::of_exit(text)),
            Why::Roles(RoleWhy::Member { why, .. }) => why.end_cause(),
            _ => None,
        }
    }

    #[rustfmt::skip]
    fn implication(&self) -> Implication {
        use {Implication::*, Why::*};
        match self {
            EvictedFor(..) | MovesFor(..) | WindowBegins(..) | LeaseEnds(..) | Restored(..) | Shed
            | NodeOut { how: Out::Leased, .. } | WorkerLost { how: Loss::Restored, .. } => Stops(StopKind::Preemption),
            NodeLost(..) | GpuDown { .. }
            | NodeOut { how: Out::Silent | Out::Cordoned | Out::Drained | Out::SetAside, .. }
            | WorkerLost { how: Loss::NodeLost | Loss::NodeRestarted | Loss::Forgotten | Loss::Reported(..), .. } => {
                Stops(StopKind::NodeFailure)
            }
            TimeLimit { .. } => Stops(StopKind::TimeLimit),
            Requeued(..) => Stops(StopKind::Requeue),
            Cancelled { .. } | Idle { .. } => Stops(StopKind::Cancellation),
            WorkerFailed { .. } | PodFailed { .. } | NoProgress { .. } => Stops(StopKind::JobFailure),
            Completed | Grows { .. } | NoCredit | BuyerSuspended => Stops(StopKind::Other),

            TooLarge { .. } | NoSuchModel | NoSuchLabels | TooManyGpus { .. } | NoSuchHost | NoCores(Lack::Never) => {
                Never(Obstacle::Size)
            }
            OverLimit { limit_gpus, more_gpus, .. } | OverUserLimit { limit_gpus, more_gpus, .. } => {
                if more_gpus > limit_gpus { Never(Obstacle::Limit) } else { Neither }
            }
            NeverSatisfied(..) => Never(Obstacle::Dependency),
            AtLimit { excess, .. } => if excess.is_final() { Never(Obstacle::Limit) } else { Neither },
            Roles(why) => why.implication(),

            Said(..) | MayStillRun | NotLent { .. } | OwnShapesTaken(..) | NoNodes | NoShare | NoRoom { .. }
            | ComesFree(..) | NotReplaced | Free { .. } | FreeShare { .. } | FillersLeave { .. } | AllLeave { .. }
            | Guaranteed { .. } | JobsEvicted { .. } | JobsMove { .. } | Clear { .. } | Replaced(..) | Fewer { .. }
            | StillThere | NodeUnfit(..) | UnknownAttempt(..) | NotGuaranteed | Drained | Pauses | OftenEvicted { .. }
            | NoNodeFree { .. } | Failed { .. } | OnHold(..) | Begins { .. } | Awaits(..) | ArrayTurn
            | NoCores(Lack::Taken | Lack::KeptForGpus | Lack::Ports) | FreeCores(..) | Changed | Tasks(..) | Skipped
            | MakesRoom | OtherFillers | TrialWaits | LeasesReturn { .. } | BorrowedCores(..) | LimitReserved(..)
            | AwaitsMinimumRun(..) | CoresReserved(..) | AwaitsPods | AwaitsQuota | PowerLimit(..) | SitesFull
            | TooFewForSites | PlannerFailed | KeepsGpus { .. } | KeptGpus | Provisional(..) | OverBudget => Neither,
        }
    }
}

impl RoleWhy {
    #[rustfmt::skip]
    fn implication(&self) -> Implication {
        use {Implication::*, RoleWhy::*};
        match self {
            Member { why, .. } | Extra(why) => why.implication(),
            OverLimit | Outbid(..) => Stops(StopKind::Preemption),
            NotReady { .. } => Stops(StopKind::JobFailure),
            BelowMinimum { .. } | NotNeeded | OthersFinished => Stops(StopKind::Other),
            NotTogether { is_never: true, .. } => Never(Obstacle::Size),
            NotTogether { is_never: false, .. } | Placed { .. } | AwaitsJob | AwaitsIdleGpus | AtLimit(..)
            | DomainFull(..) => Neither,
        }
    }
}
