//! A persistent ordered map that maintains a hash of its rows.

use std::{
    fmt::{self, Debug},
    sync::Arc,
};

use imbl::{OrdMap, ordmap::DiffItem};
use serde::Serialize;
use xxhash_rust::xxh3::xxh3_128;

use crate::model::{codec, work};

/// A table hashes its changed rows when their number, plus the number of entries since the first change, exceeds this.
/// Simulations read the digest after every entry, so builds with assertions keep fewer rows waiting.
const HASH_DELAY: usize = if cfg!(debug_assertions) { 16 } else { 1_024 };

/// Rows by key. A clone is O(1) and shares what does not change.
///
/// The digest is the sum (mod 2^128) of the rows' hashes. It does not depend on the order of changes, so a restored
/// snapshot and a replayed log agree. Rows are hashed lazily, because the digest is read rarely, while a job changes
/// several times in quick succession, and thousands of entries in a row can change one large gang or filler.
#[derive(Clone)]
pub struct Table<K, V> {
    rows: OrdMap<K, Row<V>>,
    /// The keys that the current entry has changed or touched. It can contain duplicates, and keys that were removed.
    dirty: Vec<K>,
    /// The current entry has removed a row.
    has_removals: bool,
    /// The sum of the hashes that the rows have.
    sum: u128,
    /// The keys of the rows without a hash. It can also contain duplicates, and keys that were removed.
    unhashed: Vec<K>,
    /// The number of entries that have ended since `unhashed` was empty.
    waited: usize,
    /// The cluster version as of the last [`Table::settle`].
    version: u32,
    tag: u8,
}

#[derive(Debug)]
struct Row<V> {
    /// When a row changes while a clone of the map exists, the map also copies the rows beside it. An `Arc` makes that
    /// cheap.
    value: Arc<V>,
    /// `None` if the value has changed since it was last hashed. Two halves need less padding than a `u128`.
    hash: Option<(u64, u64)>,
}

impl<V> Row<V> {
    fn hash(&self) -> Option<u128> {
        self.hash.map(|(high, low)| u128::from(high) << 64 | u128::from(low))
    }
}

/// A derived `Clone` would require that `V` can be cloned.
impl<V> Clone for Row<V> {
    fn clone(&self) -> Self {
        Row { value: Arc::clone(&self.value), hash: self.hash }
    }
}

impl<V: PartialEq> PartialEq for Row<V> {
    fn eq(&self, other: &Self) -> bool {
        match self.hash.zip(other.hash) {
            Some((own, other)) => own == other,
            None => Arc::ptr_eq(&self.value, &other.value) || self.value == other.value,
        }
    }
}

impl<K: Ord + Debug, V: Debug> Debug for Table<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.rows.iter().map(|(key, row)| (key, &row.value))).finish()
    }
}

impl<K: Ord + Copy + Debug + Serialize, V: Clone + codec::Row> Table<K, V> {
    /// An empty table. `tag` is part of the hashes, so that equal rows of two tables hash differently.
    pub(crate) fn new(tag: u8) -> Self {
        Table {
            rows: OrdMap::new(),
            dirty: Vec::new(),
            has_removals: false,
            sum: 0,
            unhashed: Vec::new(),
            waited: 0,
            version: 0,
            tag,
        }
    }

    /// The row of `key`.
    pub fn get(&self, key: K) -> Option<&V> {
        work::count(1);
        self.rows.get(&key).map(|row| &*row.value)
    }

    /// Whether `key` has a row.
    pub fn contains(&self, key: K) -> bool {
        work::count(1);
        self.rows.contains_key(&key)
    }

    /// Rows in rising order of their keys.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (K, &V)> {
        self.rows.iter().map(|(key, row)| (*key, &*row.value))
    }

    /// Values in rising order of their keys.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = &V> {
        self.rows.iter().map(|(_, row)| &*row.value)
    }

    /// Values in rising order of their keys, from this key on.
    pub fn values_from(&self, key: K) -> impl Iterator<Item = &V> {
        self.rows.range(key..).map(|(_, row)| &*row.value)
    }

    /// The rows with lower keys, in the order of their keys.
    pub fn values_before(&self, key: K) -> impl DoubleEndedIterator<Item = &V> {
        self.rows.range(..key).map(|(_, row)| &*row.value)
    }

    /// The keys of the rows that were added, changed or removed since `earlier`. The parts that both tables share are
    /// skipped, so comparing a table with a recent clone is cheap.
    pub fn changed_since(&self, earlier: &Self) -> Vec<K>
    where
        V: PartialEq,
    {
        let key = |change| match change {
            DiffItem::Add(key, _) | DiffItem::Update { new: (key, _), .. } => K::clone(key),
            DiffItem::Remove(key, _) => K::clone(key),
        };
        earlier.rows.diff(&self.rows).map(key).collect()
    }

    /// How many rows.
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// The digest as of the last [`Table::settle`].
    pub(crate) fn digest(&self) -> u128 {
        debug_assert!(self.dirty.is_empty(), "the digest was read before settle");
        let mut keys = self.unhashed.clone();
        keys.sort_unstable();
        keys.dedup();
        let mut bytes = Vec::new();
        let hashes = keys.iter().filter_map(|key| {
            Some(hash_of(self.tag, key, &*self.rows.get(key)?.value, self.version, &mut bytes))
        });
        hashes.fold(self.sum, u128::wrapping_add)
    }

    /// The row of `key`, to be changed.
    pub(crate) fn get_mut(&mut self, key: K) -> Option<&mut V> {
        self.forget_hash(key).map(Arc::make_mut)
    }

    fn forget_hash(&mut self, key: K) -> Option<&mut Arc<V>> {
        work::count(1);
        let row = self.rows.get_mut(&key)?;
        if let Some(hash) = row.hash() {
            (self.sum, row.hash) = (self.sum.wrapping_sub(hash), None);
            self.unhashed.push(key);
        }
        note(&mut self.dirty, key);
        Some(&mut row.value)
    }

    /// Marks a row as changed, because something has changed that is derived from it. The row itself may be as it was.
    pub(crate) fn touch(&mut self, key: K) {
        if self.rows.contains_key(&key) {
            note(&mut self.dirty, key);
        }
    }

    /// Adds or replaces a row.
    pub(crate) fn insert(&mut self, key: K, value: V) {
        let old = self.rows.insert(key, Row { value: Arc::new(value), hash: None });
        if let Some(hash) = old.map_or(Some(0), |old| old.hash()) {
            self.sum = self.sum.wrapping_sub(hash);
            self.unhashed.push(key);
        }
        note(&mut self.dirty, key);
    }

    /// Removes a row.
    pub(crate) fn remove(&mut self, key: K) -> Option<V> {
        let row = self.rows.remove(&key)?;
        self.has_removals = true;
        self.sum = self.sum.wrapping_sub(row.hash().unwrap_or(0));
        Some(Arc::unwrap_or_clone(row.value))
    }

    /// The keys of the rows that have changed since the last settle, in rising order.
    pub(crate) fn dirty(&self) -> Vec<K> {
        let mut keys = self.dirty.clone();
        keys.sort_unstable();
        keys.dedup();
        keys.retain(|key| !self.has_removals || self.rows.contains_key(key));
        keys
    }

    /// Whether any row has been added, changed or removed since the last settle.
    pub(crate) fn has_changed(&self) -> bool {
        self.has_removals || !self.dirty.is_empty()
    }

    /// Marks all rows as changed, because the cluster version has risen and they have to be hashed anew.
    pub(crate) fn rise(&mut self) {
        for key in self.rows.keys().copied().collect::<Vec<_>>() {
            self.forget_hash(key);
        }
    }

    /// Ends an entry in a cluster of this version, and hashes the changed rows if they are due.
    pub(crate) fn settle(&mut self, version: u32) {
        (self.version, self.has_removals) = (version, false);
        self.dirty.clear();
        self.waited += usize::from(!self.unhashed.is_empty());
        if self.waited + self.unhashed.len() <= HASH_DELAY {
            return;
        }
        self.waited = 0;
        let mut bytes = Vec::with_capacity(codec::HASHED_BYTES);
        for key in std::mem::take(&mut self.unhashed) {
            if let Some(row) = self.rows.get_mut(&key).filter(|row| row.hash.is_none()) {
                let hash = hash_of(self.tag, &key, &*row.value, version, &mut bytes);
                self.sum = self.sum.wrapping_add(hash);
                row.hash = Some(((hash >> 64) as u64, hash as u64));
            }
        }
    }

    /// The digest, summed anew. [`Table::digest`] must equal this.
    pub(crate) fn fresh_digest(&self, version: u32) -> u128 {
        let mut bytes = Vec::with_capacity(codec::HASHED_BYTES);
        let mut hash =
            |(key, row): (&K, &Row<V>)| hash_of(self.tag, key, &*row.value, version, &mut bytes);
        self.rows.iter().fold(0, |sum: u128, row| sum.wrapping_add(hash(row)))
    }
}

/// An entry usually changes a row several times in a row.
fn note<K: PartialEq>(dirty: &mut Vec<K>, key: K) {
    if dirty.last() != Some(&key) {
        dirty.push(key);
    }
}

fn hash_of<K: Serialize, V: codec::Row>(
    tag: u8,
    key: &K,
    value: &V,
    version: u32,
    bytes: &mut Vec<u8>,
) -> u128 {
    bytes.clear();
    bytes.push(tag);
    codec::canonical_in(version, key, bytes);
    value.canonical(version, bytes);
    xxh3_128(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A row that counts as one unit of work for each byte that is hashed.
    #[derive(Clone, PartialEq)]
    struct Bytes(Vec<u8>);

    impl codec::Row for Bytes {
        fn canonical(&self, _: u32, into: &mut Vec<u8>) {
            work::count(self.0.len());
            into.extend(&self.0);
        }
    }

    #[test]
    fn a_row_that_every_entry_changes_is_hashed_rarely() {
        let (mut table, size) = (Table::new(1), 10_000);
        table.insert(1_u64, Bytes(vec![0; size]));
        let work = work::measure(|| {
            for entry in 0..10 * HASH_DELAY {
                table.get_mut(1).unwrap().0[0] = entry as u8;
                table.settle(5);
            }
        });
        assert_eq!(work, 10 * size + 10 * HASH_DELAY);
    }

    #[test]
    fn the_digest_and_the_changes_do_not_depend_on_when_rows_are_hashed() {
        let mut table = Table::new(1);
        for step in 0..2_000_u64 {
            let earlier = table.clone();
            let drawn = step.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 40;
            let (key, value) = (drawn % 7, Bytes(vec![(drawn / 7 % 2) as u8]));
            match drawn / 14 % 4 {
                0 => drop(table.remove(key)),
                1 => table.insert(key, value),
                2 => table.get_mut(key).into_iter().for_each(|row| *row = value.clone()),
                _ => table.touch(key),
            }
            table.settle(5);
            assert_eq!(table.digest(), table.fresh_digest(5), "step {step}");
            let changed = (table.get(key) != earlier.get(key)).then_some(key);
            assert_eq!(table.changed_since(&earlier), Vec::from_iter(changed), "step {step}");
        }
    }
}
