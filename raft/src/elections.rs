//! Starts elections earlier or later than openraft's timer would. Neither affects safety: leases and the rules for
//! votes stay openraft's.
//!
//! A silent leader may only be busy, so followers wait for its lease and then for a random timeout. A leader that has
//! closed its replication stream has probably exited, so they ask for pre-votes as soon as the lease has expired.

use std::time::Duration;

use openraft::{Instant as _, RaftState};
use tokio::time::sleep;

use crate::{core::Core, types::TypeConfig};

/// The number of election timeouts for which a leader that has resigned does not become a candidate. The delay is
/// bounded, because that replica may have the only log that can win.
const PAUSE_TIMEOUTS: u32 = 3;

/// Starts one pre-vote whenever the lease expires without an open stream. Runs until the replica stops.
pub(crate) async fn after_disconnects(core: Core, own: u64, lease: Duration) {
    let mut streams = core.streams.subscribe();
    while streams.wait_for(|open| *open == 0).await.is_ok() {
        tokio::select! {
            biased;
            _ = streams.changed() => continue,
            _ = pre_vote_when_due(&core, own, lease) => {}
        }
        let _ = streams.changed().await;
    }
}

async fn pre_vote_when_due(core: &Core, own: u64, lease: Duration) -> Option<()> {
    let remaining = move |state: &RaftState<TypeConfig>| {
        let vote = Some(state.vote_ref()).filter(|vote| vote.committed)?;
        let voters = state.membership_state.effective().voter_ids();
        let turn = voters.filter(|id| *id != vote.leader_id.voted_for).position(|id| id == own)?;
        // The other followers' leases must have expired too. Taking turns avoids a split vote.
        let delay = lease + lease / 25 + lease / 6 * turn as u32;
        Some(delay.saturating_sub(state.vote_last_modified()?.elapsed()))
    };
    loop {
        match core.ask(|raft| async move { raft.with_raft_state(remaining).await }).await.ok()?? {
            Duration::ZERO => break,
            remaining => sleep(remaining).await,
        }
    }
    // A triggered election would ignore this switch, on which `recovering` relies.
    core.raft.runtime_config().is_elect_enabled().then_some(())?;
    core.ask(|raft| async move { raft.trigger().elect(true).await }).await.ok()
}

/// Keeps this replica from becoming a candidate for a while after each resignation. Runs until the replica stops.
pub(crate) async fn after_resignations(core: Core, timeout: Duration) {
    let mut resigned = core.resigned.subscribe();
    while resigned.changed().await.is_ok() {
        core.raft.runtime_config().elect(false);
        sleep(timeout * PAUSE_TIMEOUTS).await;
        core.raft.runtime_config().elect(true);
    }
}
