//! Compresses the host names of a gang, which every node of the gang receives.
//!
//! Each name is stored as the difference between its numbers and those of the previous name, and the result is
//! deflated. Regular names, such as `gpu-r07-n12.hall-a` or consecutive IP addresses, then take almost no space at any
//! size. Slurm's range syntax would need one range for each rack, and cannot represent every name.

use std::fmt::Write as _;

use prost::Message as _;

use crate::v1::{HostColumns, NameRun, Rendezvous};

/// The largest decompressed message, and the largest total size of the names in one list.
const MAX_BYTES: usize = 256 << 20;
/// A longer sequence of digits is split, so that every number fits in an `i64`.
const MAX_DIGITS: usize = 18;

/// Compresses the three lists of a rendezvous.
pub fn compress(lists: &Rendezvous) -> Vec<u8> {
    let columns = HostColumns {
        hosts: runs(&lists.hosts),
        nodes: runs(&lists.nodes),
        distinct_hosts: runs(&lists.distinct_hosts),
    };
    miniz_oxide::deflate::compress_to_vec(&columns.encode_to_vec(), 6)
}

/// Restores the three lists of a rendezvous. Returns `None` if the data is corrupt or too large.
pub fn decompress(deflated: &[u8]) -> Option<Rendezvous> {
    let bytes = miniz_oxide::inflate::decompress_to_vec_with_limit(deflated, MAX_BYTES).ok()?;
    let columns = HostColumns::decode(bytes.as_slice()).ok()?;
    Some(Rendezvous {
        hosts: names(&columns.hosts)?,
        nodes: names(&columns.nodes)?,
        distinct_hosts: names(&columns.distinct_hosts)?,
        ..Rendezvous::default()
    })
}

fn runs(names: &[String]) -> Vec<NameRun> {
    let mut runs: Vec<NameRun> = Vec::new();
    let mut previous = Pattern::default();
    for equal in names.chunk_by(|one, other| one == other) {
        let (name, repeat) = (&equal[0], equal.len() as u32);
        let pattern = Pattern::of(name);
        let pairs = previous.numbers.iter().zip(&pattern.numbers);
        let steps: Vec<i64> = pairs.map(|(old, new)| new.value - old.value).collect();
        if previous.advance(&steps).as_ref() != Some(name) {
            previous = pattern;
            runs.push(NameRun { name: name.clone(), steps: Vec::new(), count: 1, repeat });
            continue;
        }
        match runs.last_mut().filter(|last| last.steps == steps && last.repeat == repeat) {
            Some(last) => last.count += 1,
            None => runs.push(NameRun { name: String::new(), steps, count: 1, repeat }),
        }
    }
    runs
}

fn names(runs: &[NameRun]) -> Option<Vec<String>> {
    let (mut names, mut previous, mut free_bytes) = (Vec::new(), Pattern::default(), MAX_BYTES);
    for run in runs {
        for _ in 0..run.count {
            let name = if run.steps.is_empty() {
                previous = Pattern::of(&run.name);
                run.name.clone()
            } else {
                previous.advance(&run.steps)?
            };
            let repeat = (run.repeat > 0).then_some(run.repeat as usize)?;
            let bytes = (name.len() + size_of::<String>()).checked_mul(repeat)?;
            free_bytes = free_bytes.checked_sub(bytes)?;
            names.extend(std::iter::repeat_n(name, repeat));
        }
    }
    Some(names)
}

/// A name, split at its numbers.
#[derive(Default)]
struct Pattern<'a> {
    numbers: Vec<Number<'a>>,
    suffix: &'a str,
}

struct Number<'a> {
    /// The text between the previous number and this one.
    prefix: &'a str,
    value: i64,
    /// The number of digits if the number has leading zeros. Otherwise, 0.
    width: usize,
}

impl<'a> Pattern<'a> {
    fn of(name: &'a str) -> Self {
        let (mut numbers, mut suffix) = (Vec::new(), name);
        while let Some(start) = suffix.find(|letter: char| letter.is_ascii_digit()) {
            let (prefix, rest) = suffix.split_at(start);
            let digits = rest.bytes().take(MAX_DIGITS).take_while(u8::is_ascii_digit);
            let (value, length) = digits.fold((0, 0), |(value, length), digit| {
                (value * 10 + i64::from(digit - b'0'), length + 1)
            });
            let width = if rest.starts_with('0') { length } else { 0 };
            numbers.push(Number { prefix, value, width });
            suffix = &rest[length..];
        }
        Pattern { numbers, suffix }
    }

    /// Adds a step to each number, and returns the new name.
    fn advance(&mut self, steps: &[i64]) -> Option<String> {
        (!steps.is_empty() && steps.len() == self.numbers.len()).then_some(())?;
        let mut name = String::new();
        for (Number { prefix, value, width }, step) in self.numbers.iter_mut().zip(steps) {
            *value = value.checked_add(*step)?;
            write!(name, "{prefix}{value:0width$}", width = *width).ok()?;
        }
        Some(name + self.suffix)
    }
}
