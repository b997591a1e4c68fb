//! Reserves disk space for downloads, and evicts the least recently used entries to provide it.

use std::{
    collections::BTreeMap, io, os::unix::fs::MetadataExt, sync::atomic::Ordering::Relaxed,
    time::SystemTime,
};

use nix::sys::statvfs::statvfs;

use super::store::{self, Claim, PARTIAL, Store};

pub(super) const DISK_FULL: &str =
    "this node's disk is full; free some space, or move the agent's --dir to a larger disk";
/// Downloads leave 1% of the disk free, up to this size, because the agent cannot start any task on a full disk.
const MAX_HEADROOM_BYTES: u64 = 256 << 20;

/// A download does not fit, even after evicting every unused entry.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum NoRoom {
    #[error(
        "{bytes} bytes do not fit: this node's cache limit is {limit} bytes, and {in_use} are in \
         use; increase the agent's --cache-size"
    )]
    Limit { bytes: u64, limit: u64, in_use: u64 },
    #[error("{bytes} bytes do not fit, because only {available} are available: {DISK_FULL}")]
    Disk { bytes: u64, available: u64 },
}

/// The space that a download could take.
#[derive(Debug, Default)]
pub(super) struct Space {
    pub(super) limit: u64,
    /// The bytes that instances use or that other downloads have reserved.
    pub(super) in_use: u64,
    /// The free bytes on the disk plus the bytes that this download has written, minus the space that other downloads
    /// have reserved but not yet used.
    pub(super) free: u64,
    /// The names and sizes of unused entries and abandoned downloads, least recently used first.
    pub(super) unused: Vec<(String, u64)>,
}

impl Space {
    /// Returns how many unused entries must be evicted to fit `bytes`, and how many bytes fit afterward.
    pub(super) fn plan(&self, bytes: u64) -> Result<(usize, u64), NoRoom> {
        let Space { limit, in_use, free, .. } = *self;
        let unused: u64 = self.unused.iter().map(|(_, size)| size).sum();
        let mut freed = 0;
        for count in 0..=self.unused.len() {
            let within_limit = limit.saturating_sub(in_use).saturating_sub(unused - freed);
            let room = within_limit.min(free.saturating_add(freed));
            if bytes <= room {
                return Ok((count, room));
            }
            freed += self.unused.get(count).map_or(0, |(_, size)| *size);
        }
        Err(match bytes > limit.saturating_sub(in_use) {
            true => NoRoom::Limit { bytes, limit, in_use },
            false => NoRoom::Disk { bytes, available: free.saturating_add(unused) },
        })
    }
}

/// Reserves at least `bytes` for the whole entry, and up to `extra` more if that evicts nothing. Returns the size of
/// the reservation.
pub(super) fn reserve(claim: &Claim, bytes: u64, extra: u64) -> anyhow::Result<u64> {
    let store = &claim.store;
    let disk = store.lock();
    let space = measure(store, &claim.key)?;
    let (count, room) = space.plan(bytes)?;
    for (name, _) in &space.unused[..count] {
        store.delete_locked(name, &disk)?;
    }
    let reserved = room.min(bytes.saturating_add(extra));
    store.claims.send_modify(|claims| {
        claims.insert(claim.key.clone(), reserved);
    });
    Ok(reserved)
}

/// The size of the claim's reservation.
pub(super) fn reserved(claim: &Claim) -> u64 {
    claim.store.claims.borrow().get(&claim.key).copied().unwrap_or(0)
}

/// Evicts one entry after a write has failed, for example because of a quota. Returns false if all entries are in use.
pub(super) fn evict_one(claim: &Claim) -> io::Result<bool> {
    let disk = claim.store.lock();
    let space = measure(&claim.store, &claim.key)?;
    let Some((name, _)) = space.unused.first() else { return Ok(false) };
    claim.store.delete_locked(name, &disk).map(|()| true)
}

pub(super) fn is_disk_full(error: &anyhow::Error) -> bool {
    let full = [io::ErrorKind::StorageFull, io::ErrorKind::QuotaExceeded];
    error.downcast_ref::<io::Error>().is_some_and(|error| full.contains(&error.kind()))
}

fn measure(store: &Store, own_key: &str) -> io::Result<Space> {
    let claims: BTreeMap<String, u64> = store.claims.borrow().clone();
    let mut written: BTreeMap<&str, u64> = BTreeMap::new();
    let (mut in_use, mut unused) = (store.kernel_bytes.load(Relaxed), Vec::new());
    let names = store::names(&store.dir)?;
    for name in &names {
        let key = name.strip_suffix(PARTIAL).unwrap_or(name);
        if key.contains('.') {
            continue;
        }
        let files = store::files(&store.path(name))?;
        let bytes: u64 = files.iter().map(|(_, file)| file.len()).sum();
        if claims.contains_key(key) {
            *written.entry(key).or_default() += bytes;
        } else if files.iter().any(|(_, file)| file.nlink() > 1) {
            in_use += bytes;
        } else {
            let used_at = files.iter().filter_map(|(_, file)| file.modified().ok()).max();
            unused.push((used_at.unwrap_or(SystemTime::UNIX_EPOCH), name.clone(), bytes));
        }
    }
    unused.sort_unstable();
    let disk = statvfs(&store.dir)?;
    let total = disk.blocks() * disk.fragment_size();
    let written = |key: &str| written.get(key).copied().unwrap_or(0);
    let mut free = disk.blocks_available() * disk.fragment_size() + written(own_key);
    free = free.saturating_sub(MAX_HEADROOM_BYTES.min(total / 100));
    for (key, reserved) in claims.iter().filter(|(key, _)| *key != own_key) {
        in_use += written(key).max(*reserved);
        free = free.saturating_sub(reserved.saturating_sub(written(key)));
    }
    let unused = unused.into_iter().map(|(_, name, bytes)| (name, bytes)).collect();
    Ok(Space { limit: store.limit_bytes.unwrap_or(total / 2), in_use, free, unused })
}
