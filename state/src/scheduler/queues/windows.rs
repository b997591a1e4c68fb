//! One-time or recurring time windows, for which reservations and leases commit nodes.

use rowen_derive::Deserialize;
use serde::Serialize;

/// A window that opens later than this after its start is a breach.
pub(crate) const LATE_MS: u64 = 5_000;

/// Windows of equal length at equal distances.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Windows {
    /// When the first one opens, unix time.
    pub first_ms: u64,
    /// How long each is open.
    pub duration_ms: u64,
    /// The interval between the starts of two windows. If absent, there is only one.
    pub every_ms: Option<u64>,
    /// The number of repeated windows. If absent, they repeat forever.
    pub times: Option<u32>,
}

impl Windows {
    /// A single window.
    pub fn once(first_ms: u64, duration_ms: u64) -> Windows {
        Windows { first_ms, duration_ms, every_ms: None, times: None }
    }

    /// When the last one closes.
    pub fn end_ms(&self) -> u64 {
        match (self.every_ms, self.times) {
            (None, _) => self.first_ms + self.duration_ms,
            (Some(_), None) => u64::MAX,
            (Some(every_ms), Some(times)) => {
                self.first_ms + every_ms * u64::from(times.saturating_sub(1)) + self.duration_ms
            }
        }
    }

    /// The start of the first window that has not closed at `now_ms`, if there is one.
    pub fn after(&self, now_ms: u64) -> Option<u64> {
        match now_ms.checked_sub(self.first_ms + self.duration_ms) {
            None => Some(self.first_ms),
            Some(_) if now_ms >= self.end_ms() => None,
            Some(late_ms) => {
                self.every_ms.map(|every_ms| self.first_ms + (late_ms / every_ms + 1) * every_ms)
            }
        }
    }

    /// The parts of a span of time in which a window is open.
    pub fn within(self, from_ms: u64, to_ms: u64) -> impl Iterator<Item = (u64, u64)> {
        let next = move |start_ms: &u64| self.after(start_ms + self.duration_ms);
        std::iter::successors(self.after(from_ms), next)
            .map(move |start_ms| (start_ms.max(from_ms), to_ms.min(start_ms + self.duration_ms)))
            .take_while(|(from_ms, to_ms)| from_ms < to_ms)
    }

    /// The same windows, each opened earlier and closed later.
    #[must_use]
    pub fn padded(self, before_ms: u64, after_ms: u64) -> Windows {
        let before_ms = before_ms.min(self.first_ms);
        let duration_ms = before_ms + self.duration_ms + after_ms;
        Windows { first_ms: self.first_ms - before_ms, duration_ms, ..self }
    }

    /// Whether any windows of the two series overlap. Two repeating series that are active at the same time are treated
    /// as endless.
    pub fn meets(&self, other: &Windows) -> bool {
        if self.end_ms() <= other.first_ms || other.end_ms() <= self.first_ms {
            return false;
        }
        let (a, b) = if self.every_ms <= other.every_ms { (self, other) } else { (other, self) };
        match (a.every_ms, b.every_ms) {
            // The distance between a start of `a` and a start of `b` is always `ahead` plus a multiple of `common`.
            (Some(every_ms), Some(other_ms)) => {
                let common = gcd(every_ms, other_ms);
                let ahead = (b.first_ms % common + common - a.first_ms % common) % common;
                ahead < a.duration_ms || common - ahead < b.duration_ms
            }
            _ => b.after(a.first_ms).is_some_and(|start_ms| start_ms < a.end_ms()),
        }
    }
}

fn gcd(a: u64, b: u64) -> u64 {
    if b == 0 { a } else { gcd(b, a % b) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_window_is_the_first_that_has_not_closed() {
        let daily = Windows { first_ms: 100, duration_ms: 8, every_ms: Some(24), times: Some(3) };
        let next = [0, 107, 108, 131, 132, 155, 156].map(|at| daily.after(at));
        assert_eq!(next, [Some(100), Some(100), Some(124), Some(124), Some(148), Some(148), None]);
        assert_eq!(
            daily.within(104, 150).collect::<Vec<_>>(),
            [(104, 108), (124, 132), (148, 150)]
        );
        assert_eq!(Windows::once(100, 8).after(108), None);
    }

    #[test]
    fn windows_meet_where_a_walk_over_all_says_so() {
        let all: Vec<Windows> = [(0, None), (24, None), (36, None), (168, None), (24, Some(2))]
            .into_iter()
            .flat_map(|series| [200, 207, 215, 260].map(|first_ms| (first_ms, series)))
            .flat_map(|(first_ms, (every_ms, times))| {
                let every_ms = (every_ms > 0).then_some(every_ms);
                [1, 9, 20].map(|duration_ms| Windows { first_ms, duration_ms, every_ms, times })
            })
            .collect();
        let mut met = 0;
        for (a, b) in all.iter().flat_map(|a| all.iter().map(move |b| (a, b))) {
            let walked = a.within(0, 9_000).any(|(from, to)| b.within(from, to).next().is_some());
            let is_exact = a.every_ms.and(b.every_ms).is_none() || a.times.or(b.times).is_none();
            assert!(a.meets(b) == walked || (!is_exact && !walked), "{a:?} {b:?}");
            met += usize::from(walked);
        }
        assert!((100..all.len().pow(2) - 100).contains(&met), "both happen: {met}");
    }
}
