//! Finds the earliest start time for a gang with group or spread constraints.
//!
//! Resources that are available by a given time are counted as if they were free now. Availability never decreases over
//! time, so a binary search finds the first time at which the gang fits.

use std::cmp::Reverse;

use rowen_topology::NodePos;

use super::{
    Timeline, kept,
    periods::{Booking, UNKNOWN},
};
use crate::{
    ask::{Ask, Form},
    capacity::{counts::Counts, domains::fewest, groups::Units, overlay::Overlay},
};

impl Timeline<'_> {
    /// [`Timeline::earliest`] for a gang with layout constraints. The times of its claim must be up to date.
    pub(super) fn first_formed(
        &self,
        draft: &Overlay<'_>,
        ask: &Ask,
        from_ms: u64,
    ) -> Option<Booking> {
        let (ready, form) = (&self.ready[&ask.claim], draft.catalog().form_of(ask).loosest());
        lay_out(draft, ask, &form, &ready.ever)?; // Otherwise, the gang never fits.
        let lay_out =
            |by_ms| lay_out(draft, ask, &form, &ready.counts_by(draft, &ask.claim, by_ms));
        let moments = ready.moments();
        let first = moments.partition_point(|at_ms| lay_out(*at_ms).is_none());
        let start_ms = from_ms.max(*moments.get(first)?);
        if start_ms <= self.view.now_ms() {
            return None; // other passes place it
        }
        let (mut on, mut after) = (Vec::new(), None);
        for (pos, workers) in lay_out(start_ms)? {
            let prospect = self.prospect(draft, pos);
            let grant = kept(&ask.claim, pos, prospect.gpus_at(start_ms), workers)?;
            after = after.or_else(|| prospect.ends_at(start_ms, grant.gpus));
            on.push(grant);
        }
        self.keep_near(draft, &ask.claim, start_ms, &mut on);
        Some(Booking { start_ms, after, on: on.into(), claims: Vec::new() })
    }

    /// [`Timeline::nearest`] for a gang with layout constraints: the fewest of these nodes that hold it when empty.
    /// Nodes that release more are preferred.
    pub(super) fn nearest_formed(
        &self,
        draft: &Overlay<'_>,
        ask: &Ask,
        mut nodes: Vec<NodePos>,
    ) -> Option<Booking> {
        let (ready, form) = (&self.ready[&ask.claim], draft.catalog().form_of(ask).loosest());
        nodes.retain(|pos| !ready.at(*pos).is_empty());
        nodes.sort_by_key(|pos| Reverse(ready.by(*pos, UNKNOWN - 1))); // stable
        let lay_out = |count: usize| {
            let mut at = vec![0; draft.index().node_count() as usize];
            nodes[..count].iter().for_each(|pos| at[pos.0 as usize] = ready.at(*pos).len() as u16);
            lay_out(draft, ask, &form, &Counts::summed(draft, &ask.claim, at))
        };
        let enough = fewest(nodes.len(), |count| lay_out(count).is_some())?;
        let on = lay_out(enough)?.into_iter().filter_map(|(pos, workers)| {
            kept(&ask.claim, pos, self.prospect(draft, pos).gpus_at(UNKNOWN - 1), workers)
        });
        let mut on: Vec<_> = on.collect();
        self.keep_near(draft, &ask.claim, UNKNOWN - 1, &mut on);
        Some(Booking { start_ms: UNKNOWN, after: None, on: on.into(), claims: Vec::new() })
    }
}

/// The gang's workers on each node, in the first domain that holds it.
fn lay_out(
    draft: &Overlay<'_>,
    ask: &Ask,
    form: &Form,
    counts: &Counts,
) -> Option<Vec<(NodePos, u32)>> {
    let units = Units::of(draft.index(), form, counts);
    let domain = ask.levels().find_map(|level| units.holding(level, ask.workers).next())?;
    Some(units.lay_out_first(draft, domain, ask.workers))
}
