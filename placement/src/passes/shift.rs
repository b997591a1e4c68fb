//! The shift pass relocates a gang that starts in the current plan, so that the next gang can also start.
//!
//! The best fit for one gang may be the only fit for the next. The first gang is not running yet, so relocating it is
//! free. It still starts, and its workers are no farther apart than before. Shifting stops once any waiting gang has an
//! expected start time, because that time depends on which gangs finish on which nodes.

use rowen_topology::{Level, NodePos};

use crate::{
    ask::{Ask, Candidate, MinBandwidth},
    capacity::{counts::Pool, domains::domains, draft::Draft},
    grant::{Given, Grant, Placement},
    ledger::Ledger,
    passes::{allocate, request},
    trial::{Proposal, Shifted, Trial},
};

/// The most attempts in one cycle. More attempts rarely start another gang (`dev/benches/optimality/run.sh`).
const TRIES: u32 = 16;
/// Gangs on more nodes than this are not shifted, because a try should cost no more than a decision.
const NODES: usize = 64;

/// Starts of this cycle that can still be shifted.
#[derive(Default)]
pub(crate) struct Starts {
    /// The request of each gang, and its index in [`Ledger::given`].
    started: Vec<(Ask, usize)>,
    tries: u32,
}

impl Starts {
    /// Records a gang that starts on free GPUs. `at` will be its index in [`Ledger::given`].
    pub(crate) fn note(&mut self, ask: &Ask, placement: &Placement, at: usize) {
        if ask.is_plain() && placement.on.len() <= NODES {
            self.started.push((ask.with(placement.places.len() as u32), at));
        }
    }
}

/// Places the gang on the GPUs of an earlier start in this cycle, and relocates that start. The latest start is tried
/// first.
pub(crate) fn shift<'a>(
    ledger: &Ledger<'a>,
    trial: &mut Trial<'a>,
    starts: &mut Starts,
    job: &Candidate<'_>,
) -> Option<Proposal<'a>> {
    let draft = &mut trial.draft;
    // An exchange frees nothing, so there must be enough free GPUs.
    let sites = domains(draft.index(), Level::Site);
    let free: u64 = sites.map(|site| u64::from(draft.free_in(site))).sum();
    if ledger.bookings.planned > 0 || free < job.least_gpus() {
        return None;
    }
    for (other, at) in starts.started.iter().rev() {
        if starts.tries == TRIES {
            return None;
        }
        starts.tries += 1;
        let before = draft.checkpoint();
        if let Some((placement, elsewhere)) =
            exchange(ledger, draft, job, other, &ledger.given[*at])
        {
            let shifted = Some(Shifted { at: *at, elsewhere });
            return Some(Proposal { shifted, ..placement.into() });
        }
        draft.rollback(before);
    }
    None
}

/// The place of the gang, and another place for the earlier start. The draft may have changed even if there are none.
fn exchange(
    ledger: &Ledger<'_>,
    draft: &mut Draft<'_>,
    job: &Candidate<'_>,
    other: &Ask,
    given: &Given,
) -> Option<(Placement, Placement)> {
    for Grant { pos, gpus, workers } in &given.on {
        draft.give_back(*pos, *gpus, &other.claim, *workers);
    }
    let placement = request::place(ledger, draft, job, Pool::Free)?;
    let elsewhere = allocate::allocate(draft, other)?;
    // A tighter placement than the job prefers has no value.
    let near = |on: &[Grant]| {
        let level = draft.span(on.iter().map(|grant| grant.pos)).map(|domain| domain.level);
        level.min(other.preferred.or(Some(Level::Node)))
    };
    let at_full_speed = other.claim.by(MinBandwidth::whole(Level::Nvlink));
    let reaches = |pos: NodePos| draft.reaches(&at_full_speed, pos);
    let reach = |on: &[Grant]| on.len() == 1 || on.iter().all(|grant| reaches(grant.pos));
    let loses = near(&elsewhere.on) < near(&given.on) || !reach(&elsewhere.on);
    (!loses).then_some((placement, elsewhere))
}
