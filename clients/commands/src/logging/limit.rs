//! Rate-limits log lines, so that a loop that logs can neither hide other lines nor fill the disk.
//!
//! Repeated lines are counted and summarized, and each call site has its own budget. The caller passes in the current
//! time.

use std::{
    collections::HashMap,
    hash::Hash,
    time::{Duration, Instant},
};

use tracing::Level;

/// Until repetitions are summed up for the first time. Each later sum takes twice as long.
const FIRST_PERIOD: Duration = Duration::from_secs(60);
const LAST_PERIOD: Duration = Duration::from_secs(3_600);
/// A longer line is cut where it stands in a sum.
const SUM_BYTES: usize = 500;

/// The lines of late, by the place in the code that logs them.
pub(super) struct Limit<P>(HashMap<P, Place>);

struct Place {
    /// Each line that is written moves this time on. While it is too far ahead of the present, no line is written.
    busy_until: Instant,
    /// Lines by their words. Under no words are those for which there was no room.
    lines: HashMap<String, Line>,
}

struct Line {
    level: Level,
    /// The line as it came last.
    text: String,
    /// How often it was written since it came up.
    written: u32,
    /// How often it was not written in this period.
    held: u64,
    since: Instant,
    period: Duration,
}

/// A line that came `times` times without being written.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Sum {
    pub(super) level: Level,
    pub(super) text: String,
    pub(super) times: u64,
    pub(super) within: Duration,
}

/// What one place may write.
struct Share {
    /// How often the same line.
    same: u32,
    /// How many lines at once.
    at_once: u32,
    /// After those, one line in this time.
    pause: Duration,
}

impl Share {
    fn of(level: Level) -> Share {
        match level {
            Level::ERROR | Level::WARN | Level::INFO => {
                Share { same: 5, at_once: 100, pause: Duration::from_secs(1) }
            }
            // They are written only when RUST_LOG asks for them, and then each should be seen.
            _ => Share { same: u32::MAX, at_once: 10_000, pause: Duration::from_millis(10) },
        }
    }
}

impl<P: Eq + Hash> Limit<P> {
    pub(super) fn new() -> Limit<P> {
        Limit(HashMap::new())
    }

    /// Whether a line is written. Two with the same `words` count as the same.
    pub(super) fn admit(
        &mut self,
        now: Instant,
        (place, level): (P, Level),
        (words, text): (String, &str),
    ) -> bool {
        let share = Share::of(level);
        let place = self.0.entry(place).or_insert_with(|| Place::new(now));
        let busy_until = place.busy_until.max(now) + share.pause;
        let has_room = busy_until <= now + share.pause * share.at_once;
        let is_old = place.lines.get(&words).is_some_and(|line| line.written >= share.same);
        let words = if is_old || has_room { words } else { String::new() };
        let line = place.lines.entry(words).or_insert_with(|| Line::new(now, level, text));
        if is_old || !has_room {
            line.held += 1;
            line.text.replace_range(.., cut(text));
            return false;
        }
        line.written += 1;
        place.busy_until = busy_until;
        true
    }

    /// The sums that are due. A line that did not come for a whole period counts as new afterwards.
    pub(super) fn due(&mut self, now: Instant) -> Vec<Sum> {
        self.sum_up(|line| now >= line.since + line.period, now)
    }

    /// The sums of all that was counted and not written yet.
    pub(super) fn rest(&mut self, now: Instant) -> Vec<Sum> {
        self.sum_up(|_| true, now)
    }

    fn sum_up(&mut self, is_due: impl Fn(&Line) -> bool, now: Instant) -> Vec<Sum> {
        let mut sums = Vec::new();
        self.0.retain(|_, place| {
            place.lines.retain(|_, line| {
                if !is_due(line) {
                    return true;
                }
                let sum = line.sum_up(now);
                let goes_on = sum.is_some();
                sums.extend(sum);
                goes_on
            });
            !place.lines.is_empty() || place.busy_until > now
        });
        sums
    }
}

impl Place {
    fn new(now: Instant) -> Place {
        Place { busy_until: now, lines: HashMap::new() }
    }
}

impl Line {
    fn new(now: Instant, level: Level, text: &str) -> Line {
        Line {
            level,
            text: cut(text).to_owned(),
            written: 0,
            held: 0,
            since: now,
            period: FIRST_PERIOD,
        }
    }

    /// The sum of this period; `None`: the line did not come again.
    fn sum_up(&mut self, now: Instant) -> Option<Sum> {
        let Line { level, held: times, .. } = *self;
        let within = now.duration_since(self.since);
        (self.held, self.since) = (0, now);
        self.period = (self.period * 2).min(LAST_PERIOD);
        (times > 0).then(|| Sum { level, text: self.text.clone(), times, within })
    }
}

fn cut(text: &str) -> &str {
    &text[..text.floor_char_boundary(SUM_BYTES)]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With one line a second: how many are written, and the sums.
    fn check(seconds: u64, line: impl Fn(u64) -> (&'static str, String), expect: (usize, &[u64])) {
        let (mut limit, start) = (Limit::new(), Instant::now());
        let (mut written, mut sums) = (0, Vec::new());
        for second in 0..seconds {
            let now = start + Duration::from_secs(second);
            sums.extend(limit.due(now).into_iter().map(|sum| sum.times));
            let (place, text) = line(second);
            written += usize::from(limit.admit(now, (place, Level::WARN), (text.clone(), &text)));
        }
        sums.extend(limit.rest(start + Duration::from_secs(seconds)).iter().map(|sum| sum.times));
        assert_eq!((written, &*sums), expect);
        assert_eq!(
            written as u64 + sums.iter().sum::<u64>(),
            seconds,
            "each is written or counted"
        );
    }

    #[test]
    fn a_line_that_goes_on_is_summed_up_ever_more_rarely() {
        check(600, |_| ("a", "refused".into()), (5, &[55, 120, 240, 180]));
    }

    #[test]
    fn lines_that_differ_are_written() {
        check(600, |second| ("a", format!("node {second}")), (600, &[]));
        check(600, |second| ("a", format!("node {}", second / 5)), (600, &[]));
    }

    #[test]
    fn a_line_that_comes_seldom_is_written() {
        let line = |second: u64| match second % 100 {
            0 => ("a", "disk full".into()),
            _ => ("b", format!("{second}")),
        };
        check(1_000, line, (1_000, &[]));
    }

    #[test]
    fn a_flood_of_one_place_leaves_the_others_their_room() {
        let (mut limit, now) = (Limit::new(), Instant::now());
        let mut say =
            |place, level, text: &str| limit.admit(now, (place, level), (text.to_owned(), text));
        let flood = (0..10_000).filter(|at| say("a", Level::INFO, &format!("line {at}"))).count();
        assert_eq!(flood, 100);
        assert!(say("b", Level::ERROR, "the disk is full"));
        let sums = limit.rest(now);
        let [Sum { times: 9_900, text, .. }] = &sums[..] else { panic!("{sums:?}") };
        assert_eq!(text, "line 9999");
    }

    #[test]
    fn what_is_over_takes_no_memory() {
        let (mut limit, now) = (Limit::new(), Instant::now());
        for at in 0..50 {
            limit.admit(now, (at, Level::INFO), (at.to_string(), "text"));
        }
        assert_eq!((limit.due(now + FIRST_PERIOD), limit.0.len()), (vec![], 0));
    }
}
