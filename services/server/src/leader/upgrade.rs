//! The whole work of a leader whose cluster is below the version floor (`consensus/floor.rs`). It records and removes
//! members, raises the version and takes a snapshot. It plans nothing, and accepts no agent.

use std::sync::Arc;

use tokio::time::sleep;

use crate::consensus::{clock::Clock, floor, log::Log, members, versions};

/// The pause while a replica keeps the version from rising.
const PAUSE: std::time::Duration = std::time::Duration::from_millis(250);

/// Returns when the cluster has reached the floor. The caller must drop the future when its term ends.
pub(super) async fn run(log: &Log, clock: &Arc<Clock>) {
    if floor::is_served(&log.view()) {
        return;
    }
    let _accepting = Accepting::begin(log, clock);
    let mut reported = None;
    while !floor::is_served(&log.view()) {
        let version = log.view().meta().version;
        members::step(log).await;
        versions::step(log).await;
        if log.view().meta().version == version {
            let why = log.pending_upgrade();
            why.iter().filter(|_| why != reported).for_each(|why| tracing::warn!("{why}"));
            reported = why;
            sleep(PAUSE).await;
        }
    }
    // After this snapshot, a restart of this replica replays no entry by the old rules.
    if let Err(error) = log.replica.request_snapshot().await {
        tracing::warn!(%error, "cannot take a snapshot after the upgrade");
    }
}

/// Makes the log accept commands until this is dropped.
struct Accepting<'a>(&'a Log);

impl<'a> Accepting<'a> {
    fn begin(log: &'a Log, clock: &Arc<Clock>) -> Self {
        log.set_clock(Some(clock.clone()));
        Accepting(log)
    }
}

impl Drop for Accepting<'_> {
    fn drop(&mut self) {
        self.0.set_clock(None);
    }
}
