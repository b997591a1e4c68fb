//! Finds the preceding key in a sled tree, without making sled step back to another leaf.
//!
//! For that step, sled 0.34 guesses a key in the previous leaf by appending four bytes of 255. Keys with inverted numbers
//! have more of them, so the guess can miss the leaf, and sled then panics at every attempt.

use sled::{IVec, Tree};

/// No key has this many consecutive bytes of 255.
const PADDING: usize = 64;

/// Returns the last item whose key is less than or equal to `key`. Keys must never be removed from the tree, and
/// none may be added during the call.
///
/// A leaf starts at a prefix of its first key. sled steps back only if `key` lies between the two, in which case the
/// prefix is shared by `key` and its successor, and no item lies between the prefix and `key`. The search therefore
/// starts below all such prefixes.
pub(super) fn last_up_to(tree: &Tree, key: &[u8]) -> sled::Result<Option<(IVec, IVec)>> {
    let successor = tree.get_gt(key)?.map(|(next, _)| next).unwrap_or_default();
    let shared = key.iter().zip(&*successor).take_while(|(own, other)| own == other).count();
    for length in (0..=shared).rev() {
        if tree.range(&key[..length]..=key).next().transpose()?.is_none() {
            continue;
        }
        let bound = match key.get(length) {
            Some(0) if length < shared => key[..length].to_vec(),
            Some(byte) if length < shared => {
                [&key[..length], &[byte - 1], &[255; PADDING]].concat()
            }
            _ => key.to_vec(),
        };
        return tree.range(..=bound).next_back().transpose();
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn check(stored: impl Iterator<Item = Vec<u8>>, probes: impl Iterator<Item = Vec<u8>>) {
        let (db, mut model) =
            (sled::Config::new().temporary(true).open().unwrap(), BTreeSet::new());
        for key in stored {
            db.insert(&key, &[]).unwrap();
            model.insert(key);
        }
        for key in probes {
            let found = last_up_to(&db, &key).unwrap().map(|(found, _)| found.to_vec());
            assert_eq!(found.as_ref(), model.range(..=key.clone()).next_back(), "{key:?}");
        }
    }

    #[test]
    fn keys_with_inverted_numbers_are_found_across_leaves() {
        let key = |(id, index): (u64, u64)| [id.to_be_bytes(), (!index).to_be_bytes()].concat();
        // In this scattered order, some leaf starts with the first key of a group.
        let stored = (0..2_000).map(|at| at * 733 % 2_000).map(|at| (at / 50, at % 50 * 2 + 1));
        let probes = (0..42).flat_map(|id| [0, 1, 2, 30, 1_000].map(|index| (id, index)));
        check(stored.map(key), probes.map(key));
    }

    #[test]
    fn keys_that_are_prefixes_of_each_other_are_found() {
        let words = |lengths: std::ops::Range<u32>| {
            lengths.flat_map(|length| {
                (0..4_usize.pow(length)).map(move |number| {
                    (0..length).map(|at| [0, 1, 254, 255][number >> (2 * at) & 3]).collect()
                })
            })
        };
        check(words(1..6).step_by(7), words(0..6));
    }
}
