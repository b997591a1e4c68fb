//! The compact form of a day of the ledger that has ended.

use bincode::Options;
use rowen_derive::Deserialize;
use serde::Serialize;

use crate::scheduler::accounting::sums::{COLUMNS, Measure, Sums};

/// The rows of one day.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClosedDay {
    /// The day in UTC, counted from 1970.
    pub(super) day: u32,
    /// Integers of variable length. Each row has the distance from the previous row's line, a bit for each column that
    /// is not 0, and the values of these columns.
    packed: Vec<u8>,
}

impl ClosedDay {
    /// `rows` must be ordered by line.
    pub(super) fn new(day: u32, rows: impl IntoIterator<Item = (u32, Sums)>) -> ClosedDay {
        let (mut numbers, mut previous) = (Vec::<u64>::new(), 0);
        for (line, Sums(values)) in rows {
            let mask = (0..COLUMNS).map(|column| u64::from(values[column] > 0) << column).sum();
            numbers.extend([u64::from(line - std::mem::replace(&mut previous, line)), mask]);
            numbers.extend(values.into_iter().filter(|value| *value > 0));
        }
        let packed = bincode::options().serialize(&numbers).expect("integers always serialize");
        ClosedDay { day, packed }
    }

    /// Each row, with the number of its line.
    pub(super) fn rows(&self) -> impl Iterator<Item = (u32, Sums)> + use<> {
        let numbers: Vec<u64> = bincode::options().deserialize(&self.packed).unwrap_or_default();
        let (mut numbers, mut line) = (numbers.into_iter(), 0_u32);
        std::iter::from_fn(move || {
            line = line.wrapping_add(numbers.next()? as u32);
            let (mut mask, mut sums) = (numbers.next()?, Sums::default());
            while mask != 0 {
                *sums.0.get_mut(mask.trailing_zeros() as usize)? = numbers.next()?;
                mask &= mask - 1;
            }
            Some((line, sums))
        })
    }
}

/// Converts the classes of one day's rows from GPU-microseconds to GPU-milliseconds. Each remainder is carried to the
/// next value, so the day's total stays exact.
pub(super) fn in_gpu_ms(
    rows: impl IntoIterator<Item = (u32, Sums)>,
) -> impl Iterator<Item = (u32, Sums)> {
    let mut carried_us = 0;
    rows.into_iter().map(move |(line, mut sums)| {
        for class in Measure::CLASSES {
            let us = carried_us + sums[class];
            (sums[class], carried_us) = (us / 1_000, us % 1_000);
        }
        (line, sums)
    })
}
