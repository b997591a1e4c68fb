//! The elsewhere pass restarts a failed gang on different nodes, if they have room. It also steers all gangs away from
//! suspect nodes, and from nodes on which a lease begins before the gang's time limit expires. A large gang also
//! avoids the nodes that are most likely to fail.

use std::collections::BTreeSet;

use rowen_state::{model::GpuMask, scheduler::care::Risk};
use rowen_topology::NodePos;

use crate::{
    ask::{Ask, Candidate},
    capacity::draft::Draft,
    grant::{Placement, put_on},
    passes::{
        allocate,
        coming::{self, Waits},
    },
};

/// Places the gang without the nodes that it should avoid. Returns `None` if there are no such nodes or if the gang
/// needs them, so that the other passes can use all nodes.
pub(crate) fn elsewhere(
    draft: &mut Draft<'_>,
    candidate: &Candidate<'_>,
    ask: &Ask,
    leased: &[(u64, NodePos)],
) -> Option<Placement> {
    let failed_on = candidate.retry.iter().flat_map(|retry| retry.avoided());
    let failed_on = failed_on.filter_map(|node| draft.view.pos_of(node));
    let avoided: Vec<NodePos> = failed_on.chain(draft.suspects().iter().copied()).collect();
    if avoided.is_empty() && leased.is_empty() {
        return safest(draft, ask);
    }
    let before = draft.checkpoint();
    avoided.into_iter().for_each(|pos| draft.close(pos));
    // A replica that preempted an extra replica of its own job would gain nothing.
    let view = draft.view;
    let own = view.jobs().get(candidate.id).filter(|row| row.spec.is_replica());
    let extras =
        own.into_iter().flat_map(|row| view.tasks_of(row.turn())).filter(|row| row.spec.is_extra());
    for task in
        extras.filter_map(|row| view.allocations().get(row.allocation?)).flat_map(|one| &one.tasks)
    {
        view.pos_of(task.node).into_iter().for_each(|pos| draft.keep(pos, task.gpus));
    }
    for (_, pos) in leased {
        let all = GpuMask::first(draft.index().gpu_count(*pos).into());
        draft.book(*pos, all, 0, 0);
    }
    let found = safest(draft, ask).or_else(|| without_moving_gangs(draft, ask));
    draft.rollback(before);
    let Some(found) = found else { return safest(draft, ask) };
    put_on(draft, &ask.claim, &found.on, &found.victims);
    Some(found)
}

/// Places a large gang without the riskiest nodes, and accepts a higher risk only if the gang does not fit otherwise.
fn safest(draft: &mut Draft<'_>, ask: &Ask) -> Option<Placement> {
    let most = ask.claim.max_risk?;
    let risks = draft.view.risks().map(|(_, risk)| risk).filter(|risk| *risk <= most);
    let levels: BTreeSet<Risk> = risks.collect();
    levels.first()?;
    let up_to = |level| ask.inside(ask.required, ask.claim.up_to(level));
    without_moving_gangs(draft, &up_to(Risk::NONE))
        .or_else(|| levels.into_iter().find_map(|level| with_fewest(draft, &up_to(level), level)))
}

/// Places a gang that needs some nodes of a risk level, and bisects the list of these nodes to use few of them.
fn with_fewest(draft: &mut Draft<'_>, ask: &Ask, level: Risk) -> Option<Placement> {
    let view = draft.view;
    let mut without = |closed: &[NodePos]| {
        let before = draft.checkpoint();
        closed.iter().for_each(|pos| draft.close(*pos));
        let found = without_moving_gangs(draft, ask);
        draft.rollback(before);
        found
    };
    let mut best = without(&[])?;
    let risky = view.risks().filter(|(_, risk)| *risk == level);
    let risky: Vec<NodePos> = risky.filter_map(|(node, _)| view.pos_of(node)).collect();
    let (mut too_few, mut enough) = (0usize, risky.len());
    while too_few + 1 < enough {
        let open = too_few.midpoint(enough);
        match without(&risky[open..]) {
            Some(found) => (best, enough) = (found, open),
            None => too_few = open,
        }
    }
    put_on(draft, &ask.claim, &best.on, &best.victims);
    Some(best)
}

fn without_moving_gangs(draft: &mut Draft<'_>, ask: &Ask) -> Option<Placement> {
    allocate::allocate(draft, ask).or_else(|| coming::evicting(draft, ask, Waits::ForAll))
}
