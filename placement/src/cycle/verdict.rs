//! The results of considering jobs, before they become decisions.

use std::collections::{BTreeMap, BTreeSet};

use rowen_state::{
    model::{
        JobId, NodeId,
        reasons::{Start, Wait, Why},
    },
    scheduler::{jobs::Job, plans::Decision},
};

use crate::{book::Book, grant::Placement, passes::provisional, trial::Proposal};

/// The result for one job.
pub(crate) enum Verdict {
    /// The job starts, or receives a pending placement until its victims have stopped.
    Placed(Placed),
    Wait(Wait),
}

/// A job that receives resources.
pub(crate) struct Placed {
    pub(crate) placement: Placement,
    pub(crate) spares: Vec<NodeId>,
    /// Decisions that must precede this job's decision in the plan.
    pub(crate) before: Vec<Decision>,
}

impl Verdict {
    /// Whether the job waits only because too few GPUs are available to it.
    pub(crate) fn lacks_room(&self) -> bool {
        matches!(self, Verdict::Wait(Wait { why: Why::NoRoom { .. }, .. }))
    }

    /// Whether the job would exceed a budget, and may run over it.
    pub(crate) fn lacks_budget(&self) -> bool {
        matches!(self, Verdict::Wait(wait) if wait.why.may_borrow())
    }

    pub(super) fn wait(why: Why) -> Verdict {
        Verdict::Wait(Wait { why, start: Start::Unknown })
    }
}

/// The progress and results of the guarantee phase.
#[derive(Default)]
pub(super) struct GuaranteePhase {
    /// The phase is running. The gangs that it places cannot be shifted by later gangs.
    pub(super) is_active: bool,
    pub(super) verdicts: BTreeMap<JobId, Verdict>,
    /// The order of the verdicts. A later gang may use GPUs that a job yielded to an earlier one.
    pub(super) order: Vec<JobId>,
    /// The jobs whose verdicts are in the plan.
    pub(super) decided: BTreeSet<JobId>,
}

/// The progress of the phases for provisional attempts.
#[derive(Default)]
pub(super) struct ProvisionalPhases<'a> {
    /// The jobs that found no room, and may start provisionally, in scheduling order.
    pub(super) waiting: Vec<&'a Job>,
    /// The jobs that would exceed a budget, in scheduling order.
    pub(super) over_budget: Vec<&'a Job>,
    /// The jobs that have been considered, and wait without a reservation.
    pub(super) unreserved: BTreeSet<JobId>,
    pub(super) reservations: provisional::Reservations,
    pub(super) starts: Option<provisional::Starts<'a>>,
    /// The usage of the queues if all jobs with a reservation had started.
    pub(super) book: Option<Book<'a>>,
}

/// The result of a successful pass.
pub(super) enum Step<'a> {
    /// The job is on the draft, but is not recorded yet.
    Start(Proposal<'a>),
    Decided(Verdict),
}
