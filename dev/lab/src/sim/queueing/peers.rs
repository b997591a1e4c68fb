//! Other schedulers' policies, each implemented from its paper. They run on an idealized cluster, where a running gang
//! can be paused or moved at any time. Gangs run with all their workers, and GPUs are not shared.
//!
//! At every event, the gangs are sorted by the policy and placed again using first fit. A gang that does not fit waits,
//! and the next gang is tried. Moves are free, and a pause incurs the preemption cost configured in `Stage`.

use super::{
    live::{DEMOTED_AT_GPU_MS, Live},
    outcome::{Ended, Outcome, Stage},
    themis,
};
use crate::sim::TraceJob;

/// How long Themis gives GPUs to a gang before it looks at fairness again.
const LEASE_MS: u64 = 20 * 60_000;

/// A policy of another scheduler. Of equal gangs the one that was submitted first goes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Peer {
    /// First come, first served. No gang is paused, and later ones start where earlier ones do not fit.
    Fifo,
    /// Shortest remaining time first.
    Srtf,
    /// Shortest remaining service first: time × GPUs.
    Srsf,
    /// Tiresias-L (NSDI 2019): the gang with the least service so far, time × GPUs, in three queues. In each queue
    /// running gangs go on, and of the others the one that has waited there longest goes first.
    TiresiasL,
    /// Themis (NSDI 2020), with shares of time in the place of its auction: see [`themis`].
    Themis,
}

impl Peer {
    /// Plays jobs in the order of their submission until the last has ended.
    pub(super) fn play(self, jobs: &[TraceJob], stage: Stage) -> Outcome {
        let mut live: Vec<Live<'_>> = Vec::new();
        let mut outcome = Outcome::default();
        let mut to_come = jobs.iter().peekable();
        let mut now_ms = 0;
        while let Some(wait_ms) = self.next_ms(&live, now_ms, to_come.peek().copied()) {
            now_ms += wait_ms;
            for one in live.iter_mut().filter(|one| one.runs) {
                one.left_ms -= wait_ms;
                one.ran_ms += wait_ms;
            }
            let done = live.extract_if(.., |one| one.runs && one.left_ms == 0);
            outcome.ended.extend(
                done.map(|one| Ended { submitted_ms: one.job.submitted_ms, ended_ms: now_ms }),
            );
            while let Some(job) = to_come.next_if(|job| job.submitted_ms <= now_ms) {
                live.push(Live::new(job));
            }
            outcome.preemptions += self.place(&mut live, now_ms, stage);
        }
        outcome
    }

    /// The time until the next event, or until the order of the gangs changes. `None`: all is done.
    fn next_ms(self, live: &[Live<'_>], now_ms: u64, next: Option<&TraceJob>) -> Option<u64> {
        let running = live.iter().filter(|one| one.runs);
        let turns = running.flat_map(|one| [Some(one.left_ms), self.turn_ms(one)]).flatten();
        turns.chain(next.map(|job| job.submitted_ms - now_ms)).min()
    }

    /// Gives the GPUs to gangs anew. Returns how many gangs were paused.
    fn place(self, live: &mut [Live<'_>], now_ms: u64, stage: Stage) -> u64 {
        let order = self.order(live, now_ms, u64::from(stage.nodes * stage.gpus));
        let mut free = vec![stage.gpus; stage.nodes as usize];
        let mut paused = 0;
        for at in order {
            let one = &mut live[at];
            let ran = std::mem::replace(&mut one.runs, take(&mut free, stage.gpus, one.job.gpus));
            if one.runs {
                one.since_ms = 0;
            } else if ran {
                one.since_ms = now_ms;
                one.left_ms += stage.preemption_ms;
                paused += 1;
            }
        }
        paused
    }

    /// The gangs by their positions in `live`; the first one goes first.
    fn order(self, live: &mut [Live<'_>], now_ms: u64, gpus: u64) -> Vec<usize> {
        let ranks: Vec<(u64, u64)> = match self {
            Peer::Fifo => live.iter().map(|one| (u64::from(!one.runs), 0)).collect(),
            Peer::Srtf => live.iter().map(|one| (one.left_ms, 0)).collect(),
            Peer::Srsf => live.iter().map(|one| (one.service(one.left_ms), 0)).collect(),
            Peer::TiresiasL => live.iter_mut().map(|one| one.queue_at(now_ms)).collect(),
            Peer::Themis => {
                let shares = themis::shares(live, now_ms, gpus);
                live.iter().zip(shares).map(|(one, share)| one.had_of(share)).collect()
            }
        };
        let mut order: Vec<usize> = (0..live.len()).collect();
        order.sort_by_key(|at| ranks[*at]); // stable: ties stay in the order of submission
        order
    }

    /// When the order changes because a gang has run for a while.
    fn turn_ms(self, one: &Live<'_>) -> Option<u64> {
        match self {
            Peer::Fifo | Peer::Srtf | Peer::Srsf => None,
            Peer::Themis => Some(LEASE_MS),
            Peer::TiresiasL => {
                let ends = DEMOTED_AT_GPU_MS.iter().map(|end| end.div_ceil(one.job.gpus.into()));
                ends.filter_map(|end_ms| end_ms.checked_sub(one.ran_ms)).find(|ms| *ms > 0)
            }
        }
    }
}

/// Takes GPUs for a gang on the first node that has them. A gang larger than a node gets whole nodes, and the rest on
/// one more. False: it does not fit.
fn take(free: &mut [u32], of_each: u32, gpus: u32) -> bool {
    let (whole, rest) = if gpus > of_each { (gpus / of_each, gpus % of_each) } else { (0, gpus) };
    let empty = (0..free.len()).filter(|at| free[*at] == of_each);
    let nodes: Vec<usize> = empty.take(whole as usize).collect();
    let other = (0..free.len()).find(|at| free[*at] >= rest && !nodes.contains(at));
    if nodes.len() < whole as usize || (rest > 0 && other.is_none()) {
        return false;
    }
    nodes.into_iter().for_each(|at| free[at] = 0);
    if let Some(at) = other {
        free[at] -= rest;
    }
    true
}
