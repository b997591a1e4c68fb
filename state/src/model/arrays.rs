//! The indices of a job array, and the progress of its tasks.

use std::{fmt, str::FromStr};

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::model::{
    FieldError,
    reasons::{Problem, Why},
};

/// The most tasks of one array.
const MAX_TASKS: u32 = 100_000;

/// The most parts, between commas, in which its indexes are written.
const MAX_RANGES: usize = 1_000;

/// The highest index, which is also the highest that Slurm can have.
const MAX_INDEX: u32 = 4_000_000;

/// An array's indexes and its concurrency limit, as in `1-200%10`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArraySpec {
    /// They rise and do not overlap.
    ranges: Vec<Range>,
    /// The concurrency limit, if there is one.
    pub at_once: Option<u32>,
}

/// `1-7:2` has the four indexes 1, 3, 5 and 7.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Range {
    first: u32,
    last: u32,
    step: u32,
    /// How many indexes the ranges before it have.
    before: u32,
}

impl Range {
    fn count(&self) -> u32 {
        (self.last - self.first) / self.step + 1
    }

    fn parse(text: &str) -> Option<Range> {
        let number = |text: &str| text.trim().parse().ok();
        let (span, step) = text.split_once(':').unwrap_or((text, "1"));
        let (first, last) = span.split_once('-').unwrap_or((span, span));
        Some(Range { first: number(first)?, last: number(last)?, step: number(step)?, before: 0 })
    }
}

impl ArraySpec {
    /// How many tasks the array has.
    pub fn count(&self) -> u32 {
        self.ranges.last().map_or(0, |last| last.before + last.count())
    }

    /// All indexes, rising.
    pub fn indexes(&self) -> impl DoubleEndedIterator<Item = u32> {
        self.ranges.iter().flat_map(|one| (one.first..one.last + 1).step_by(one.step as usize))
    }

    /// The distance between indexes. It is 1 for a list.
    pub fn step(&self) -> u32 {
        if let [only] = self.ranges[..] { only.step } else { 1 }
    }

    /// The position of an index, or `None` if the array does not have it.
    pub fn position(&self, index: u32) -> Option<u32> {
        let range = self.ranges.get(self.ranges.partition_point(|one| one.last < index))?;
        let offset = index.checked_sub(range.first)?;
        offset.is_multiple_of(range.step).then(|| range.before + offset / range.step)
    }

    /// The index at a position, or `None` if the array is shorter.
    pub(crate) fn index_at(&self, at: u32) -> Option<u32> {
        let range = self.ranges[..self.ranges.partition_point(|one| one.before <= at)].last()?;
        (at < self.count()).then(|| range.first + (at - range.before) * range.step)
    }

    pub(crate) fn check(&self) -> Result<(), FieldError> {
        self.check_bounds()?;
        if self.overlaps() {
            return Err(FieldError::invalid("array", Problem::OverlappingRanges));
        }
        Ok(())
    }

    fn overlaps(&self) -> bool {
        self.ranges.windows(2).any(|pair| pair[0].last >= pair[1].first)
    }

    /// An array with these indexes and the same throttle.
    pub(crate) fn only(&self, mut indexes: Vec<u32>) -> Result<ArraySpec, FieldError> {
        indexes.sort_unstable();
        let mut ranges: Vec<Range> = Vec::new();
        for index in indexes {
            match ranges.last_mut() {
                Some(one) if one.last == index => {
                    return Err(FieldError::invalid("array", Problem::DuplicateIndex { index }));
                }
                Some(one) if one.first == one.last || index - one.last == one.step => {
                    (one.step, one.last) = (index - one.last, index);
                }
                _ => ranges.push(Range { first: index, last: index, step: 1, before: 0 }),
            }
        }
        if ranges.len() > MAX_RANGES {
            return Err(FieldError::invalid(
                "array",
                Problem::TooManyInterleavedRanges { limit: MAX_RANGES },
            ));
        }
        Ok(ArraySpec { ranges, at_once: self.at_once }.counted())
    }

    fn counted(mut self) -> ArraySpec {
        let mut before = 0;
        for range in &mut self.ranges {
            (range.before, before) = (before, before + range.count());
        }
        self
    }

    fn check_bounds(&self) -> Result<(), FieldError> {
        let fail = |problem| Err(FieldError::invalid("array", problem));
        if !(1..=MAX_RANGES).contains(&self.ranges.len()) {
            return fail(Problem::TooManyRanges { limit: MAX_RANGES });
        }
        if self.ranges.iter().any(|one| one.first > one.last || one.step == 0) {
            return fail(Problem::DescendingRange);
        }
        if self.ranges.iter().any(|one| one.last > MAX_INDEX) {
            return fail(Problem::IndexTooHigh { limit: MAX_INDEX });
        }
        let count: u32 = self.ranges.iter().map(Range::count).sum();
        if count > MAX_TASKS {
            return fail(Problem::TooManyTasks { count, limit: MAX_TASKS });
        }
        match self.at_once {
            Some(0) => fail(Problem::ZeroThrottle),
            _ => Ok(()),
        }
    }
}

impl FromStr for ArraySpec {
    type Err = FieldError;

    fn from_str(text: &str) -> Result<ArraySpec, FieldError> {
        let wrong = || {
            let fix = "use a form such as 0-31, 1,3,5 or 1-7:2, and append %10 to run at most 10 tasks at a time";
            FieldError::new("array", format!("{text:?} is not a valid list of indexes"), fix)
        };
        let (list, at_once) = text.split_once('%').unwrap_or((text, "0"));
        let at_once: u32 = at_once.trim().parse().map_err(|_| wrong())?;
        let ranges = list.trim_matches(['[', ']']).split(',').map(Range::parse);
        let mut ranges = ranges.collect::<Option<Vec<_>>>().ok_or_else(wrong)?;
        ranges.sort_unstable();
        // Slurm takes %0 for no limit.
        let spec = ArraySpec { ranges, at_once: (at_once > 0).then_some(at_once) };
        spec.check_bounds()?;
        // Ranges must follow each other, so `1-9:2,2-10:2` becomes `1-10`.
        if spec.overlaps() { spec.only(spec.indexes().collect()) } else { Ok(spec.counted()) }
    }
}

impl fmt::Display for ArraySpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words = |Range { first, last, step, .. }: &Range| match step {
            _ if first == last => first.to_string(),
            1 => format!("{first}-{last}"),
            _ => format!("{first}-{last}:{step}"),
        };
        f.write_str(&self.ranges.iter().map(words).collect::<Vec<_>>().join(","))?;
        self.at_once.map_or(Ok(()), |at_once| write!(f, "%{at_once}"))
    }
}

/// How far an array is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Array {
    /// Its indexes.
    pub spec: ArraySpec,
    /// One bit for each task, by its position.
    pub(crate) ended: Vec<u64>,
    pub(crate) succeeded: Vec<u64>,
    /// All tasks before this position have a row or have ended.
    pub(crate) next: u32,
    /// The highest index that has ended.
    pub(crate) highest_ended: Option<u32>,
    /// How many tasks have failed. Cancelled tasks do not count.
    pub(crate) failed: u32,
    /// Why the whole array is given up. It ends when its running tasks have.
    pub(crate) cancelled: Option<Why>,
}

impl Array {
    pub(crate) fn new(spec: ArraySpec) -> Array {
        let (ended, succeeded) = Default::default();
        Array { spec, ended, succeeded, next: 0, highest_ended: None, failed: 0, cancelled: None }
    }

    /// Whether a task has succeeded, or `None` if it has not finished.
    pub fn outcome(&self, index: u32) -> Option<bool> {
        let at = self.spec.position(index)?;
        let has = |bits: &[u64]| {
            bits.get(at as usize / 64).is_some_and(|word| word >> (at % 64) & 1 == 1)
        };
        has(&self.ended).then(|| has(&self.succeeded))
    }

    /// The position of the next task that has not ended, from `from` on. It passes over 64 tasks at a time, also over those
    /// whose tasks in `parents` have not ended. These must have the same indexes.
    pub(crate) fn next_open(&self, from: u32, parents: &[&Array]) -> Option<u32> {
        let ended = |array: &Array, word: u32| array.ended.get(word as usize).copied().unwrap_or(0);
        (from / 64..self.spec.count().div_ceil(64)).find_map(|word| {
            let ahead = if word == from / 64 { u64::MAX << (from % 64) } else { u64::MAX };
            let ready = parents.iter().fold(ahead, |bits, parent| bits & ended(parent, word));
            let open = ready & !ended(self, word);
            (open != 0).then(|| word * 64 + open.trailing_zeros())
        })
    }

    /// The task counts, given the number of running tasks.
    pub(crate) fn counts(&self, running: u32) -> TaskCounts {
        let ones = |bits: &[u64]| bits.iter().map(|word| word.count_ones()).sum::<u32>();
        let (ended, completed, failed) = (ones(&self.ended), ones(&self.succeeded), self.failed);
        let queued = self.spec.count().saturating_sub(ended + running);
        TaskCounts { queued, running, completed, failed, cancelled: ended - completed - failed }
    }
}

/// How many tasks of an array are in each state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskCounts {
    /// They wait, with or without a row.
    pub queued: u32,
    /// They start, run or stop.
    pub running: u32,
    /// They have succeeded.
    pub completed: u32,
    /// They have failed.
    pub failed: u32,
    /// They were cancelled.
    pub cancelled: u32,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indexes_are_written_as_for_slurm() {
        for (text, indexes, again) in [
            ("0-3", &[0, 1, 2, 3][..], "0-3"),
            ("5,1, 3%2", &[1, 3, 5], "1,3,5%2"),
            ("[1-8:3,9]%0", &[1, 4, 7, 9], "1-8:3,9"),
            ("1-6:2,2-6:2", &[1, 2, 3, 4, 5, 6], "1-6"),
            ("1-6:4,6", &[1, 5, 6], "1-5:4,6"),
        ] {
            let spec: ArraySpec = text.parse().unwrap();
            assert_eq!(spec.indexes().collect::<Vec<_>>(), indexes);
            assert_eq!(spec.to_string(), again);
            assert!((0..).map_while(|at| spec.index_at(at)).eq(spec.indexes()));
            for index in 0..12 {
                let position = indexes.iter().position(|one| *one == index);
                assert_eq!(spec.position(index), position.map(|at| at as u32), "{index} of {text}");
            }
        }
        for wrong in ["", "3-1", "1-3:0", "1-3,3", "1–3", "1%x", "0-100000", "0-4294967295"] {
            assert!(wrong.parse::<ArraySpec>().is_err(), "{wrong}");
        }
    }
}
