//! Replays a request trace against the fillers' GPUs. The gateway's routing code assigns the requests to instances, and
//! the production autoscaler sets the instance count of an autoscaled filler.
//!
//! A month of single requests on hundreds of GPUs would take hours to simulate. Therefore the fleet is scaled to a fixed
//! mean size, and each simulated request stands for the tokens that occupy one slot of an instance for one minute. The
//! results are independent of GPU speed, because load is a fraction of the mean capacity.

use std::collections::{BTreeMap, VecDeque};

use rowen_gateway::routing::choice::{Candidate, Choice, Pass, PrefixCache, Request, choose};
use rowen_state::{
    commerce::hosting::{Autoscaler, Hosting},
    scheduler::{
        fillers::{Autoscale, Engine, Serve},
        jobs::{FillerSpec, Probe, Resources},
    },
};

use super::demand::Demand;
use super::requests::Requests;
use super::served::{PACE, share};
use crate::sim::World;
use crate::sim::jobs::{plain, uniform_fabric, waits_ms};

const MINUTE_MS: u64 = 60_000;
/// The mean number of serving instances in the scaled fleet, and the number of requests that each serves at once.
const INSTANCES: u64 = 16;
const SLOTS: u32 = 4;
/// A load is sustainable if this percentage of the requests waits at most one minute.
const SOON_PERCENT: f64 = 99.0;
/// The scaled cluster has at most this many GPUs, however rarely they serve.
const MOST_GPUS: u64 = 1_024;
const MODEL: &str = "model";

/// Returns the highest sustainable load, in percent of the mean of `served_gpu_ms`, which has the GPU time that serves
/// in each minute.
pub(super) fn sustainable_percent(requests: &Requests, served_gpu_ms: &[u64]) -> u64 {
    let counts = scaled(served_gpu_ms, served_gpu_ms);
    let is_sustainable = |load_percent: &u64| {
        let mut traffic = Traffic::default();
        for (arrivals, count) in arrivals(requests, counts.len(), *load_percent).zip(&counts) {
            traffic.minute(arrivals, (0..*count).map(|id| (id, None)));
        }
        traffic.soon_percent() >= SOON_PERCENT
    };
    Vec::from_iter(1..=100).partition_point(is_sustainable) as u64
}

/// How a filler's instances follow the requests.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scaling {
    /// The filler takes all idle GPUs.
    Off,
    /// It is autoscaled with a minimum of one instance, and keeps warm instances.
    KeepsWarm,
    /// It is autoscaled, and stops the instances that it no longer needs.
    Stops,
}

/// The result of serving a trace beside training.
pub(super) struct Hosted {
    /// The percentage of the requests that waited at most one minute.
    pub(super) soon_percent: f64,
    /// The percentage of the idle GPU time in which the filler's instances served.
    pub(super) used_percent: f64,
    /// From the submission of each job to its start, sorted.
    pub(super) delays_ms: Vec<u64>,
    pub(super) failures: Vec<String>,
}

/// Serves a trace with a copy of `filler`, on the scaled idle GPUs of all `demands`. The load is relative to
/// `served_gpu_ms`, as in [`sustainable_percent`].
pub(super) fn host(
    requests: &Requests,
    demands: &[Demand],
    served_gpu_ms: &[u64],
    (mut filler, scaling): (FillerSpec, Scaling),
    load_percent: u64,
) -> Hosted {
    let idle_gpu_ms = |minute: usize| {
        let idle = demands.iter().filter_map(|demand| Some(demand.gpus - demand.busy.get(minute)?));
        u64::from(idle.sum::<u32>()) * MINUTE_MS
    };
    let idle = scaled(&Vec::from_iter((0..served_gpu_ms.len()).map(idle_gpu_ms)), served_gpu_ms);
    let gpus = idle.iter().copied().max().unwrap_or(0).max(1) as u32;
    let busy = idle.iter().map(|idle| gpus - *idle as u32).collect();
    let training = Demand { name: String::new(), gpus, busy };

    let mut world = World::new(uniform_fabric(gpus, 1), PACE);
    let keeps_warm = scaling == Scaling::KeepsWarm;
    let autoscale = (scaling != Scaling::Off).then_some(Autoscale {
        idle_ms: Autoscale::USUAL_IDLE_MS,
        keep_warm: Some(keeps_warm).into(),
    });
    filler.min_instances = keeps_warm.into();
    *filler.serving.serve = Some(Serve {
        teams: Default::default(),
        model: MODEL.into(),
        engine: Engine::Vllm,
        autoscale,
        concurrency: SLOTS,
        tenant: None,
    });
    filler.readiness = Some(Probe { period_ms: 1_000, ..Probe::default() });
    filler.validate().expect("the arguments of a simulation are within the limits of a filler");
    world.deploy(0, filler);
    let job = plain(1, Resources { gpus: 1, ..Resources::default() });
    for (from_ms, until_ms) in training.jobs() {
        world.submit(from_ms, job.clone(), until_ms - from_ms);
    }
    let (mut traffic, mut autoscaler) = (Traffic::default(), Autoscaler::default());
    for (minute, arrivals) in (0..).zip(arrivals(requests, idle.len(), load_percent)) {
        // One second after the start of the minute, the planner has reacted to its jobs.
        let now_ms = minute * MINUTE_MS + 1_000;
        world.advance_to(now_ms);
        let active = traffic.minute(arrivals, world.warm_instances());
        let demand = rowen_state::commerce::hosting::Demand {
            model: MODEL.into(),
            active,
            ..Default::default()
        };
        autoscaler.report("gateway", vec![demand], now_ms);
        let decisions = autoscaler.decide(world.cluster(), now_ms);
        if !decisions.is_empty() {
            world.ask_now(Hosting::Scale(decisions).into());
        }
    }
    world.run_for(training.end_ms());
    let used_percent = share(world.served_gpu_ms(), training.idle_gpu_ms());
    let delays_ms = waits_ms(world.ended());
    Hosted {
        soon_percent: traffic.soon_percent(),
        used_percent,
        delays_ms,
        failures: world.failures(),
    }
}

/// Converts GPU time to instances, at the scale at which the mean of `served_gpu_ms` is [`INSTANCES`].
fn scaled(gpu_ms: &[u64], served_gpu_ms: &[u64]) -> Vec<u64> {
    let mean_ms = (served_gpu_ms.iter().sum::<u64>() / served_gpu_ms.len().max(1) as u64).max(1);
    gpu_ms
        .iter()
        .map(|gpu_ms| ((gpu_ms * INSTANCES + mean_ms / 2) / mean_ms).min(MOST_GPUS))
        .collect()
}

/// Returns the number of requests in each minute, with the trace repeated as often as necessary.
fn arrivals(requests: &Requests, minutes: usize, load_percent: u64) -> impl Iterator<Item = u64> {
    let tokens = requests.tokens.iter().cycle().take(minutes).map(|tokens| u128::from(*tokens));
    let all_tokens = tokens.clone().sum::<u128>().max(1);
    let all_requests =
        u128::from(minutes as u64 * INSTANCES * u64::from(SLOTS) * load_percent / 100);
    tokens.scan(0, move |sum, tokens| {
        let earlier = *sum * all_requests / all_tokens;
        *sum += tokens;
        Some((*sum * all_requests / all_tokens - earlier) as u64)
    })
}

/// The requests in progress. Each is represented by the minute in which it arrived.
#[derive(Default)]
struct Traffic {
    now: u64,
    /// The requests that no instance has accepted. The gateway holds them, or their clients retry.
    held: VecDeque<u64>,
    by_instance: BTreeMap<u64, VecDeque<u64>>,
    arrived: u64,
    served_soon: u64,
}

impl Traffic {
    /// Simulates one minute, and returns the number of requests that were in progress or held. Each instance has an ID
    /// and, if it is leaving, the time until it receives SIGTERM.
    fn minute(
        &mut self,
        arrivals: u64,
        instances: impl Iterator<Item = (u64, Option<u64>)>,
    ) -> u32 {
        let mut earlier = std::mem::take(&mut self.by_instance);
        let mut candidates = Vec::new();
        for (id, sigterm_ms) in instances {
            let queue = earlier.remove(&id).unwrap_or_default();
            let (load, is_leaving) = (queue.len() as u32, sigterm_ms.is_some());
            candidates.push(Candidate {
                id,
                load,
                concurrency: SLOTS,
                is_leaving,
                sigterm_ms,
                ..Candidate::default()
            });
            self.by_instance.insert(id, queue);
        }
        // The gateway retries the requests of instances that have stopped.
        earlier.into_values().flatten().for_each(|arrived| self.held.push_front(arrived));
        self.held.extend(std::iter::repeat_n(self.now, arrivals as usize));
        self.arrived += arrivals;
        self.route(&mut candidates);

        let active = self.held.len() as u32 + candidates.iter().map(|one| one.load).sum::<u32>();
        // An instance that is leaving stops before it can finish a request of one minute.
        let stays = candidates.iter().filter(|one| !one.is_leaving);
        for candidate in stays {
            let queue = self.by_instance.entry(candidate.id).or_default();
            let served = queue.drain(..queue.len().min(SLOTS as usize));
            self.served_soon += served.filter(|arrived| self.now - arrived <= 1).count() as u64;
        }
        self.now += 1;
        active
    }

    fn route(&mut self, candidates: &mut [Candidate]) {
        // The traces have no prompts, so no request matches a prefix.
        let cache = PrefixCache::default();
        while let Some(arrived) = self.held.front().copied() {
            let tie_breaker = self.arrived + self.held.len() as u64;
            let request = Request {
                now_ms: 0,
                expected_ms: MINUTE_MS,
                is_flex: false,
                pass: Pass::Alone,
                prefix: &[],
                tie_breaker,
            };
            let Choice::Instance(id) = choose(candidates, &request, &cache) else { return };
            candidates.iter_mut().filter(|one| one.id == id).for_each(|one| one.load += 1);
            self.by_instance.entry(id).or_default().push_back(arrived);
            self.held.pop_front();
        }
    }

    fn soon_percent(&self) -> f64 {
        if self.arrived == 0 { 100.0 } else { share(self.served_soon, self.arrived) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(tokens: &[u64], served_gpu_ms: impl Fn(u64) -> u64, expected_percent: u64) {
        let requests = Requests { name: "r".into(), tokens: tokens.into() };
        let served = Vec::from_iter((0..600).map(served_gpu_ms));
        assert_eq!(sustainable_percent(&requests, &served), expected_percent);
    }

    #[test]
    fn a_burst_may_wait_one_minute() {
        check(&[10, 0], |_| 500, 100);
        // Four minutes of requests must be served in two.
        check(&[10, 0, 0, 0], |_| 500, 50);
    }

    #[test]
    fn no_load_is_sustainable_if_no_gpu_serves_in_one_hour_of_ten() {
        check(&[10, 0], |minute| u64::from(minute < 540) * 500, 0);
    }

    #[test]
    fn requests_avoid_a_leaving_instance_and_are_retried_after_a_loss() {
        let mut traffic = Traffic::default();
        traffic.minute(6, [(1, None), (2, Some(30_000))].into_iter());
        assert_eq!(
            (traffic.served_soon, traffic.by_instance[&1].len(), traffic.by_instance[&2].len()),
            (4, 2, 0)
        );
        traffic.minute(0, [(3, None)].into_iter());
        assert_eq!(traffic.served_soon, 6);
    }
}
