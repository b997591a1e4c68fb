//! Maintains this replica's billing store, which has one blob for each segment that the state lists.
//!
//! Apply writes new segments. This module reads them, verifies them against the state's digests, fetches missing and
//! corrupt ones from other replicas, and deletes expired ones.

use std::{ops::Range, time::Duration};

use rowen_raft::{Replica, task};
use rowen_state::{
    Cluster,
    commerce::{
        Commerce,
        market::{MissingRecords, ReadSegment, Segment},
    },
};
use tokio::time::{Instant, sleep};
use tonic::Status;

use crate::consensus::{peers::missing_segments, state_machine::Views};

/// The pause between two repairs. One segment is verified after each.
const PAUSE: Duration = Duration::from_secs(2);
/// The shortest time between the starts of two passes over all segments.
const PASS_EVERY: Duration = Duration::from_secs(3_600);

/// Runs a query that reads the billing store. It blocks on the disk.
pub(crate) fn query<T>(
    replica: &Replica,
    ask: impl FnOnce(ReadSegment) -> Result<T, MissingRecords>,
) -> Result<T, Status> {
    let read = |first, range: Range<usize>| replica.blobs().read_range(first, range).ok();
    ask(&read).map_err(|missing| {
        replica.blobs().distrust(missing.first);
        Status::unavailable(format!(
            "{missing} on replica {}, which is trying to fetch them from the other replicas; try again later, or \
             see `rowen status`",
            replica.id().0
        ))
    })
}

/// Reads and verifies a whole segment. If that fails, the segment is fetched again. It blocks on the disk.
pub(crate) fn read(replica: &Replica, segment: &Segment) -> Option<Vec<u8>> {
    let file = replica.blobs().read(segment.first).ok().filter(|file| segment.matches(file));
    if file.is_none() {
        replica.blobs().distrust(segment.first);
    }
    file
}

/// The message for `rowen status` if this replica lacks segments.
pub(crate) fn problem(replica: &Replica, view: &Cluster) -> Option<String> {
    let missing = missing_segments(replica, view);
    let (first, last) = (missing.first()?.first, missing.last()?.last);
    Some(format!(
        "replica {} lacks {} file(s) of billing records between {first} and {last}, and cannot serve invoices or exports \
         that need them; do not remove another replica until it has fetched them",
        replica.id().0,
        missing.len()
    ))
}

/// Runs as long as the replica does.
pub(crate) async fn run(replica: Replica, views: Views) {
    let (mut unverified, mut next_pass, mut first_kept) = (Vec::new(), Instant::now(), 0);
    loop {
        let view = views.borrow().clone();
        let missing = missing_segments(&replica, &view);
        let mut expired = None;
        if unverified.is_empty() && Instant::now() >= next_pass {
            next_pass = Instant::now() + PASS_EVERY;
            unverified = view.commerce().segments().copied().collect();
            // Deletion lags by one pass, because a query or a backup may still be reading an older state.
            expired = Some(std::mem::replace(&mut first_kept, Commerce::first_kept_segment(&view)));
        }
        drop(view);
        repair(&replica, missing).await;
        let (own, segment) = (replica.clone(), unverified.pop());
        if segment.is_some() || expired.is_some() {
            task::blocking(move || tidy(&own, segment, expired)).await.ok();
        }
        sleep(PAUSE).await;
    }
}

/// Verifies one segment, and deletes the segments below `expired`.
fn tidy(replica: &Replica, segment: Option<Segment>, expired: Option<u64>) {
    if let Some(segment) = segment.filter(|segment| replica.blobs().contains(segment.first))
        && read(replica, &segment).is_none()
    {
        tracing::error!(segment.first, "a file of billing records is corrupt; fetching it again");
    }
    if let Some(Err(error)) = expired.map(|kept| replica.blobs().remove_below(kept)) {
        tracing::warn!(%error, "cannot delete expired billing records");
    }
}

/// Restores each segment from the first intact copy. The replica's own file is tried first, because a read may have
/// failed only once, or an operator may have copied the file into place.
async fn repair(replica: &Replica, segments: Vec<Segment>) {
    if segments.is_empty() {
        return;
    }
    let mut peers = replica.members();
    peers.retain(|peer| peer.member.id != replica.id());
    for segment in segments {
        let (mut is_repaired, mut next) = (keep(replica, segment, None).await, 0);
        while let Some(peer) = peers.get(next).filter(|_| !is_repaired) {
            match replica.fetch_blob(&peer.member, segment.first).await {
                Ok(file) => {
                    is_repaired = file.is_some() && keep(replica, segment, file).await;
                    next += 1;
                }
                // An unreachable peer must not delay every segment.
                Err(_) => drop(peers.remove(next)),
            }
        }
        if is_repaired {
            tracing::warn!(
                segment.first,
                "restored a file of billing records that was missing or corrupt"
            );
        }
    }
}

/// Stores a peer's copy, or else the replica's own file, if it is intact. Returns whether it did.
async fn keep(replica: &Replica, segment: Segment, copy: Option<Vec<u8>>) -> bool {
    let replica = replica.clone();
    let kept = task::blocking(move || {
        let file = copy.or_else(|| replica.blobs().read(segment.first).ok());
        let Some(file) = file.filter(|file| segment.matches(file)) else { return false };
        let written = replica.blobs().write(segment.first, &file);
        written.inspect_err(|error| tracing::warn!(%error, "cannot store billing records")).is_ok()
    });
    kept.await.unwrap_or(false)
}
