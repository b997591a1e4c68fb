//! The inputs and outputs of a planning pass.
//!
//! A pass receives a read-only [`Ledger`] and a [`Trial`] for tentative changes. If the pass finds a placement, it
//! leaves the gang on the draft and returns a [`Proposal`]. Otherwise it leaves the draft unchanged. The cycle records
//! the consequences of a proposal, so a pass changes nothing else, except that it may cache its own failed searches.

use rowen_state::{Decision, Job, JobId};

use crate::{
    ask::Ask,
    capacity::draft::Draft,
    grant::{Given, Placement},
    ledger::Ledger,
    lifted::LiftedDrafts,
    timeline::Timeline,
};

/// Where passes try things out.
pub(crate) struct Trial<'a> {
    /// With everything that the cycle gave, and all bookings.
    pub(crate) draft: Draft<'a>,
    pub(crate) timeline: Timeline<'a>,
    pub(crate) lifted: LiftedDrafts<'a>,
}

impl<'a> Trial<'a> {
    pub(crate) fn new(ledger: &Ledger<'a>) -> Self {
        let view = ledger.view;
        Trial {
            draft: Draft::new(view),
            timeline: Timeline::new(view),
            lifted: LiftedDrafts::default(),
        }
    }

    /// Brings the timeline up to date with what the cycle gave.
    pub(crate) fn update_timeline(&mut self, ledger: &Ledger<'_>) {
        self.timeline.periods.write(&self.draft, &ledger.given);
    }
}

/// A place for a gang, and what else must happen so that the gang gets it.
pub(crate) struct Proposal<'a> {
    pub(crate) placement: Placement,
    /// Gangs that move elsewhere for it.
    pub(crate) moves: Vec<Move<'a>>,
    /// Jobs that give up GPUs which are held for them.
    pub(crate) yields: Vec<JobId>,
    /// An earlier start of the same plan that now stands elsewhere.
    pub(crate) shifted: Option<Shifted>,
    /// The gang stands in a shape that its queue is guaranteed. No later gang may shift it.
    pub(crate) in_own_shape: bool,
}

impl From<Placement> for Proposal<'_> {
    fn from(placement: Placement) -> Self {
        let (moves, yields) = (Vec::new(), Vec::new());
        Proposal { placement, moves, yields, shifted: None, in_own_shape: false }
    }
}

/// A running gang that gets another place.
pub(crate) struct Move<'a> {
    pub(crate) job: &'a Job,
    pub(crate) ask: Ask,
    pub(crate) placement: Placement,
}

/// A start of the same plan that stands elsewhere.
pub(crate) struct Shifted {
    /// Its place in [`Ledger::given`].
    pub(crate) at: usize,
    pub(crate) elsewhere: Placement,
}

/// A decision on a gang that already has GPUs, or had some until a node was lost.
pub(crate) struct NextAttempt {
    pub(crate) decision: Decision,
    /// What it gets, and how many more GPUs than now its queue is charged for.
    pub(crate) given: Option<(Given, u64)>,
}
