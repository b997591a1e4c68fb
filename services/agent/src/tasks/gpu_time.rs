//! Divides the time of a task's GPUs into active and idle time. Time is an argument.

use std::collections::BTreeMap;

use crate::discover::Load;

/// After a longer time without samples, a GPU may have been busy unobserved.
pub(super) const GAP_MS: u64 = 90_000;

/// A sample describes the time since the previous one. The last sample also describes the time until the task ends.
#[derive(Default)]
pub(super) struct GpuClock {
    /// The highest utilization of an idle GPU, and the task's thousandths of each GPU. Nothing is counted without them.
    pub(super) rule: Option<(u32, u64)>,
    counted_ms: u64,
    /// The numbers of active and of idle GPUs in the last sample.
    last: [u64; 2],
    /// The active and the idle GPU-microseconds.
    pub(super) sums_us: [u64; 2],
}

impl GpuClock {
    pub(super) fn new(now: u64) -> GpuClock {
        GpuClock { counted_ms: now, ..GpuClock::default() }
    }

    /// A GPU whose load the driver does not report is neither active nor idle.
    pub(super) fn sample(
        &mut self,
        gpus: impl Iterator<Item = u32>,
        loads: &BTreeMap<u32, Load>,
        now: u64,
    ) {
        let (threshold, _) = self.rule.unwrap_or_default();
        self.last = [0, 0];
        for load in gpus.filter_map(|gpu| loads.get(&gpu)) {
            self.last[usize::from(load.percent <= threshold)] += 1;
        }
        self.count_until(now);
    }

    pub(super) fn count_until(&mut self, now: u64) {
        let ms = now.saturating_sub(std::mem::replace(&mut self.counted_ms, now));
        let Some((_, milli)) = self.rule.filter(|_| ms <= GAP_MS) else { return };
        self.sums_us.iter_mut().zip(self.last).for_each(|(us, gpus)| *us += ms * milli * gpus);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_observed_time_is_counted() {
        let mut clock = GpuClock::new(0);
        let check = |clock: &mut GpuClock, second: u64, percents: &[u32], sums_s: [u64; 2]| {
            let loads =
                percents.iter().map(|percent| Load { percent: *percent, ..Load::default() });
            clock.sample(0..2, &(0..).zip(loads).collect(), second * 1_000);
            assert_eq!(clock.sums_us.map(|us| us / 1_000_000), sums_s, "at {second} s");
        };
        check(&mut clock, 30, &[0, 50], [0, 0]);
        clock.rule = Some((5, 1_000));
        check(&mut clock, 60, &[5, 6], [30, 30]);
        check(&mut clock, 90, &[0], [30, 60]);
        check(&mut clock, 900, &[0, 0], [30, 60]);
        clock.rule = Some((5, 500));
        check(&mut clock, 930, &[90, 90], [60, 60]);
        clock.count_until(940_000);
        assert_eq!(clock.sums_us, [70_000_000, 60_000_000]);
    }
}
