//! A key-value store with a size limit. It never evicts a pair.

use std::collections::BTreeMap;

use super::error::{Error, limit};

#[derive(Debug)]
pub(super) struct Store {
    /// A description for error messages.
    contents: &'static str,
    max_mib: usize,
    used_bytes: usize,
    pairs: BTreeMap<String, String>,
}

/// PMI's headers allow 64 bytes, but clients do not enforce that limit.
pub(super) const MAX_KEY_BYTES: usize = 256;
pub(super) const MAX_VALUE_BYTES: usize = 1024;
/// The extra cost of a pair, so that the limit also bounds the memory and encoded size of many short pairs.
const OVERHEAD_BYTES: usize = 64;

impl Store {
    pub(super) fn new(contents: &'static str, max_mib: usize) -> Store {
        Store { contents, max_mib, used_bytes: 0, pairs: BTreeMap::new() }
    }

    pub(super) fn get(&self, key: &str) -> Option<&str> {
        self.pairs.get(key).map(String::as_str)
    }

    pub(super) fn put(&mut self, key: String, value: String) -> Result<(), Error> {
        limit("bytes in a key", key.len(), MAX_KEY_BYTES)?;
        limit("bytes in a value", value.len(), MAX_VALUE_BYTES)?;
        let cost = |value: &str| OVERHEAD_BYTES + key.len() + value.len();
        let used_bytes = self.used_bytes + cost(&value) - self.get(&key).map_or(0, cost);
        if used_bytes > self.max_mib << 20 {
            return Err(Error::Full { contents: self.contents, max_mib: self.max_mib });
        }
        self.used_bytes = used_bytes;
        self.pairs.insert(key, value);
        Ok(())
    }

    pub(super) fn take(&mut self) -> BTreeMap<String, String> {
        self.used_bytes = 0;
        std::mem::take(&mut self.pairs)
    }
}
