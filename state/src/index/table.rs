//! A persistent ordered map that maintains a hash of its rows.

use std::{
    collections::BTreeSet,
    fmt::{self, Debug},
    sync::Arc,
};

use imbl::{OrdMap, ordmap::DiffItem};
use serde::Serialize;
use xxhash_rust::xxh3::xxh3_128;

use crate::codec;

/// Rows by key. A clone is O(1) and shares what does not change.
///
/// The digest is the sum (mod 2^128) of the rows' hashes: independent of the
/// order of changes, so that a restored snapshot and a replayed log agree.
/// [`Table::settle`] brings it up to date after changes; [`crate::Cluster`]
/// does so once at the end of each apply, however often a row changed in it.
#[derive(Clone)]
pub struct Table<K, V> {
    rows: OrdMap<K, Row<V>>,
    dirty: BTreeSet<K>,
    digest: u128,
    tag: u8,
}

#[derive(Debug)]
struct Row<V> {
    /// When a row changes while a clone of the map exists, the map also copies the rows beside it. An `Arc` makes that
    /// cheap.
    value: Arc<V>,
    hash: u128, // as of the last settle, 0 before the first
}

/// A derived `Clone` would require that `V` can be cloned.
impl<V> Clone for Row<V> {
    fn clone(&self) -> Self {
        Row { value: Arc::clone(&self.value), hash: self.hash }
    }
}

/// Settled rows are equal if their hashes are.
impl<V> PartialEq for Row<V> {
    fn eq(&self, other: &Self) -> bool {
        self.hash == other.hash
    }
}

impl<K: Ord + Debug, V: Debug> Debug for Table<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.rows.iter().map(|(key, row)| (key, &row.value))).finish()
    }
}

impl<K: Ord + Copy + Debug + Serialize, V: Clone + codec::Row> Table<K, V> {
    /// An empty table. `tag` goes into the hashes, so that equal rows of two tables have different ones.
    pub(crate) fn new(tag: u8) -> Self {
        Table { rows: OrdMap::new(), dirty: BTreeSet::new(), digest: 0, tag }
    }

    /// The row of `key`.
    pub fn get(&self, key: K) -> Option<&V> {
        self.rows.get(&key).map(|row| &*row.value)
    }

    /// Whether `key` has a row.
    pub fn contains(&self, key: K) -> bool {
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
    pub fn changed_since(&self, earlier: &Self) -> Vec<K> {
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
        self.digest
    }

    /// The row of `key`, to be changed. It is hashed anew at the next [`Table::settle`].
    pub(crate) fn get_mut(&mut self, key: K) -> Option<&mut V> {
        let row = self.rows.get_mut(&key)?;
        self.dirty.insert(key);
        Some(Arc::make_mut(&mut row.value))
    }

    /// Marks a row as changed, because something has changed that is derived from it. The row itself may be as it was.
    pub(crate) fn touch(&mut self, key: K) {
        if self.rows.contains_key(&key) {
            self.dirty.insert(key);
        }
    }

    /// Adds or replaces a row.
    pub(crate) fn insert(&mut self, key: K, value: V) {
        let hash = self.rows.get(&key).map_or(0, |row| row.hash);
        self.rows.insert(key, Row { value: Arc::new(value), hash });
        self.dirty.insert(key);
    }

    /// Removes a row.
    pub(crate) fn remove(&mut self, key: K) -> Option<V> {
        let row = self.rows.remove(&key)?;
        self.dirty.remove(&key);
        self.digest = self.digest.wrapping_sub(row.hash);
        Some(Arc::unwrap_or_clone(row.value))
    }

    /// The keys of the rows that have changed since the last settle, in rising order.
    pub(crate) fn dirty(&self) -> Vec<K> {
        self.dirty.iter().copied().collect()
    }

    /// Marks all rows as changed, because the cluster version has risen and they have to be hashed anew.
    pub(crate) fn rise(&mut self) {
        self.dirty.extend(self.rows.keys().copied());
    }

    /// Brings the digest up to date. Rows are hashed as a cluster of this version does it.
    pub(crate) fn settle(&mut self, version: u32) {
        if self.dirty.is_empty() {
            return;
        }
        let mut bytes = Vec::with_capacity(codec::HASHED_BYTES);
        for key in std::mem::take(&mut self.dirty) {
            let row = self.rows.get_mut(&key).expect("a dirty row is in the table");
            let hash = hash_of(self.tag, &key, &*row.value, version, &mut bytes);
            self.digest = self.digest.wrapping_sub(row.hash).wrapping_add(hash);
            row.hash = hash;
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

fn hash_of<K: Serialize, V: codec::Row>(
    tag: u8,
    key: &K,
    value: &V,
    version: u32,
    bytes: &mut Vec<u8>,
) -> u128 {
    bytes.clear();
    bytes.push(tag);
    codec::canonical(key, bytes);
    value.canonical(version, bytes);
    xxh3_128(bytes)
}
