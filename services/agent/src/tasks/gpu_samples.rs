//! Keeps a bounded ring of GPU samples for each task of a job. The rings are only in memory, and time is an argument.

use std::collections::{BTreeMap, VecDeque};

use rowen_api::v1::{GpuActivity, GpuSample};

use super::gpu_time::GAP_MS;
use crate::{core::TaskKey, discover::Load};

/// One day of the driver's samples, in 45 KiB.
const RING_SAMPLES: usize = 2_880;
/// The number of ended tasks whose samples are kept.
const ENDED_RINGS: usize = 64;
/// Neighboring samples are averaged, so that a response has at most this many.
const SENT_SAMPLES: usize = 120;
/// The period of the mean utilization in heartbeats.
const RECENT_MS: u64 = 300_000;

/// The tenant, and the name of the task's directory. Requests identify a task by these.
pub(crate) type Name = (String, String);

#[derive(Default)]
pub(crate) struct GpuSamples {
    running: BTreeMap<TaskKey, Ring>,
    ended: VecDeque<Ring>,
    /// The summaries for the next heartbeat.
    news: Vec<GpuActivity>,
}

struct Ring {
    name: Name,
    idle_percent: u32,
    /// For each of the task's GPUs that is idle, the time of its first idle sample.
    idle_since_ms: BTreeMap<u32, Option<u64>>,
    samples: VecDeque<Sample>,
}

/// The means of a task's GPUs.
struct Sample {
    at_ms: u64,
    memory_mib: u32,
    power_watts: u16,
    percent: u16,
}

impl GpuSamples {
    pub(super) fn begin(&mut self, key: TaskKey, name: Name, gpus: &[u32]) {
        let idle_since_ms = gpus.iter().map(|gpu| (*gpu, None)).collect();
        self.running
            .insert(key, Ring { name, idle_percent: 0, idle_since_ms, samples: VecDeque::new() });
    }

    /// Stops sampling the tasks for which `has_ended` returns true.
    pub(super) fn end(&mut self, has_ended: impl Fn(&TaskKey) -> bool) {
        let rings = self.running.extract_if(.., |key, _| has_ended(key)).map(|(_, ring)| ring);
        self.ended.extend(rings.filter(|ring| !ring.samples.is_empty()));
        self.ended.drain(..self.ended.len().saturating_sub(ENDED_RINGS));
    }

    /// Sets the highest utilization at which a GPU of a task is idle.
    pub(super) fn set_threshold(&mut self, key: &TaskKey, percent: u32) {
        self.running.get_mut(key).into_iter().for_each(|ring| ring.idle_percent = percent);
    }

    pub(super) fn record(&mut self, loads: &BTreeMap<u32, Load>, now: u64) {
        self.news = self
            .running
            .iter_mut()
            .filter_map(|(key, ring)| ring.record(key, loads, now))
            .collect();
    }

    pub(crate) fn take_news(&mut self) -> Vec<GpuActivity> {
        std::mem::take(&mut self.news)
    }

    /// A task's samples from the period that ends with its latest one.
    pub(crate) fn read(&self, name: &Name, span_ms: u64, now: u64) -> Vec<GpuSample> {
        let ring =
            self.running.values().chain(self.ended.iter().rev()).find(|ring| ring.name == *name);
        let samples = ring.map(|ring| ring.latest(span_ms)).unwrap_or_default();
        let merge = |group: &[&Sample]| GpuSample {
            age_ms: now.saturating_sub(group[group.len() - 1].at_ms),
            load_percent: mean(group, |one| one.percent.into()),
            memory_mib: mean(group, |one| one.memory_mib.into()),
            power_watts: mean(group, |one| one.power_watts.into()),
        };
        samples.chunks(samples.len().div_ceil(SENT_SAMPLES).max(1)).map(merge).collect()
    }
}

impl Ring {
    /// A GPU whose load the driver does not report never counts as idle.
    fn record(
        &mut self,
        key: &TaskKey,
        loads: &BTreeMap<u32, Load>,
        now: u64,
    ) -> Option<GpuActivity> {
        let is_continuous = self.samples.back().is_some_and(|last| now <= last.at_ms + GAP_MS);
        for (gpu, since_ms) in &mut self.idle_since_ms {
            let is_idle = loads.get(gpu).is_some_and(|load| load.percent <= self.idle_percent);
            *since_ms = is_idle.then(|| since_ms.filter(|_| is_continuous).unwrap_or(now));
        }
        let own: Vec<&Load> = self.idle_since_ms.keys().filter_map(|gpu| loads.get(gpu)).collect();
        if own.is_empty() {
            return None;
        }
        if self.samples.len() == RING_SAMPLES {
            self.samples.pop_front();
        }
        self.samples.push_back(Sample {
            at_ms: now,
            memory_mib: mean(&own, |load| load.memory_mib),
            power_watts: mean(&own, |load| load.power_watts.into()) as u16,
            percent: mean(&own, |load| load.percent.into()) as u16,
        });
        Some(GpuActivity {
            allocation: key.allocation,
            rank: key.rank,
            load_percent: mean(&self.latest(RECENT_MS), |one| one.percent.into()),
            idle_ms: self.idle_since_ms.values().flatten().map(|since_ms| now - since_ms).collect(),
        })
    }

    fn latest(&self, span_ms: u64) -> Vec<&Sample> {
        let from_ms = self.samples.back().map_or(0, |last| last.at_ms.saturating_sub(span_ms));
        self.samples.range(self.samples.partition_point(|one| one.at_ms < from_ms)..).collect()
    }
}

/// Rounds up, so that 0 means idle throughout.
fn mean<T>(all: &[T], value: fn(&T) -> u64) -> u32 {
    all.iter().map(value).sum::<u64>().div_ceil(all.len() as u64) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    fn begin(samples: &mut GpuSamples, allocation: u64) -> Name {
        let name = ("lab".to_owned(), format!("j{allocation}"));
        samples.begin(
            TaskKey { allocation, rank: 0, epoch: Default::default() },
            name.clone(),
            &[0, 1],
        );
        name
    }

    fn loads(percents: &[u32]) -> BTreeMap<u32, Load> {
        (0..)
            .zip(percents.iter().map(|percent| Load { percent: *percent, ..Load::default() }))
            .collect()
    }

    #[test]
    fn memory_and_responses_are_bounded() {
        let mut samples = GpuSamples::default();
        let first = begin(&mut samples, 0);
        let now = 10 * 86_400_000;
        (0..=now).step_by(30_000).for_each(|at_ms| samples.record(&loads(&[100, 50, 0]), at_ms));
        samples.end(|_| true);
        let day = samples.read(&first, u64::MAX, now);
        assert_eq!((day.len(), day[0].age_ms / 3_600_000, day[0].load_percent), (120, 23, 75));
        assert_eq!(samples.read(&first, 60_000, now).len(), 3);
        assert_eq!(samples.read(&("other".into(), first.1.clone()), 60_000, now), []);
        (1..=64).for_each(|allocation| drop(begin(&mut samples, allocation)));
        samples.record(&loads(&[1]), now);
        samples.end(|_| true);
        assert_eq!(samples.read(&first, u64::MAX, now), []);
    }

    #[test]
    fn only_observed_time_counts_as_idle() {
        let mut samples = GpuSamples::default();
        begin(&mut samples, 1);
        let mut check = |second: u64, percents: &[u32], idle_ms: &[u64]| {
            samples.record(&loads(percents), second * 1_000);
            assert_eq!(samples.take_news()[0].idle_ms, idle_ms, "at {second} s");
        };
        check(30, &[0, 1], &[0]);
        check(60, &[0, 0], &[30_000, 0]);
        check(90, &[0], &[60_000]);
        check(900, &[0, 0], &[0, 0]);
    }
}
