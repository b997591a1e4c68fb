//! A baseline without a planner. Jobs and fillers take the first free GPU, and a job preempts a filler if no GPU is
//! free.

use std::collections::VecDeque;

use super::demand::Demand;
use super::served::{PACE, Served, Waited};

#[derive(Clone, Copy, PartialEq)]
enum Gpu {
    Free,
    Job,
    Filler { since_ms: u64 },
}

/// Plays the same demand with fillers that have at most `quota` GPUs. A job waits until the filler on its GPU has left.
pub(super) fn play(demand: &Demand, warm_up_ms: u64, quota: usize) -> (Served, Waited) {
    let mut gpus = vec![Gpu::Free; demand.gpus as usize];
    let (mut running, mut fillers) = (VecDeque::new(), 0);
    let (mut served, mut waited) = (Served::default(), Waited::default());
    let served_ms = |since_ms: u64, now_ms: u64| (now_ms - since_ms).saturating_sub(warm_up_ms);
    for (now_ms, busy) in demand.minutes() {
        while running.len() > busy {
            let at: usize = running.pop_front().expect("the value is positive");
            gpus[at] = Gpu::Free;
        }
        while running.len() < busy {
            let free = gpus.iter().position(|gpu| *gpu == Gpu::Free);
            let at = free.or_else(|| gpus.iter().position(|gpu| *gpu != Gpu::Job));
            let at = at.expect("usage does not exceed capacity");
            if let Gpu::Filler { since_ms } = gpus[at] {
                served.gpu_ms += served_ms(since_ms, now_ms);
                fillers -= 1;
                served.evictions += 1;
                waited.ms += PACE.stop_ms;
            }
            waited.jobs += 1;
            gpus[at] = Gpu::Job;
            running.push_back(at);
        }
        for gpu in gpus.iter_mut().filter(|gpu| **gpu == Gpu::Free).take(quota - fillers) {
            *gpu = Gpu::Filler { since_ms: now_ms };
            fillers += 1;
        }
    }
    for gpu in gpus {
        if let Gpu::Filler { since_ms } = gpu {
            served.gpu_ms += served_ms(since_ms, demand.end_ms());
        }
    }
    (served, waited)
}
