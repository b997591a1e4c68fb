//! The inputs to the search for the domain with the cheapest evictions.

use crate::{
    ask::Ask,
    capacity::{
        cost_bounds::CostBounds,
        counts::{Counts, Pool},
        draft::Draft,
    },
};

/// The search for the domain in which evictions for a gang cost least.
pub(super) struct Search<'d, 'a> {
    pub(super) draft: &'d Draft<'a>,
    pub(super) ask: &'d Ask,
    /// Workers that fit now.
    pub(super) free: &'d Counts,
    /// The workers that fit after all fillers are evicted.
    pub(super) all: &'d Counts,
    pub(super) bounds: &'d CostBounds,
}

impl<'d, 'a> Search<'d, 'a> {
    /// The draft must have current counts for both pools.
    pub(super) fn new(draft: &'d Draft<'a>, ask: &'d Ask) -> Self {
        let all = draft.counted(&ask.claim, Pool::Evicted);
        let free = draft.counted(&ask.claim, Pool::Free);
        Search { draft, ask, free, all, bounds: draft.cost_bounds() }
    }
}
