//! Delays the next attempt of a group that was rejected. A restart forgets the delays.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::Instant;

use crate::plan::Key;

const SUBMIT_RETRY: Duration = Duration::from_secs(10);
const MINUTE: Duration = Duration::from_secs(60);
const MAX_MINUTES: u32 = 64;

#[derive(Default)]
pub(super) struct Rejections(BTreeMap<Key, Rejection>);

struct Rejection {
    why: String,
    until: Instant,
    /// The last delay after Kubernetes refused the pods.
    minutes: u32,
}

impl Rejections {
    pub(super) fn by_rowen(&mut self, key: Key, why: String, now: Instant) {
        self.0.insert(key, Rejection { why, until: now + SUBMIT_RETRY, minutes: 0 });
    }

    /// The delay doubles, because each attempt can preempt other work.
    pub(super) fn by_kubernetes(&mut self, key: Key, why: &str, now: Instant) {
        let minutes = match self.0.get(&key) {
            Some(last) if now < last.until => return,
            last => last.map_or(1, |last| (2 * last.minutes).clamp(1, MAX_MINUTES)),
        };
        let why = format!("{why}; the next attempt follows after {minutes} min");
        self.0.insert(key, Rejection { why, until: now + minutes * MINUTE, minutes });
    }

    /// The groups that must still wait, with the reasons.
    pub(super) fn current(&mut self, now: Instant) -> BTreeMap<Key, String> {
        self.0.retain(|_, one| now < one.until + MAX_MINUTES * MINUTE);
        self.0
            .iter()
            .filter(|(_, one)| now < one.until)
            .map(|(key, one)| (key.clone(), one.why.clone()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_that_is_always_refused_is_tried_ever_less_often() {
        let (mut all, start) = (Rejections::default(), Instant::now());
        let tried = (0..200).filter(|minute| {
            let now = start + *minute * MINUTE;
            let is_due = all.current(now).is_empty();
            all.by_kubernetes(Key::default(), "quota", now);
            is_due
        });
        assert_eq!(tried.collect::<Vec<_>>(), [0, 1, 3, 7, 15, 31, 63, 127, 191]);
    }
}
