//! Batches proposals before they reach the log. While a few batches are in flight, new proposals wait and then form the
//! next batch, which needs only one append, one sync and one request per peer. If nothing is in flight, a proposal is
//! sent immediately.
//!
//! Without batching, the log would accept each proposal on arrival, and under load every replica would process a
//! hundred small batches instead of ten. Proposals never wait on a follower, because openraft rejects them immediately.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use futures::{StreamExt, stream::BoxStream};
use openraft::{
    errors::Fatal,
    raft::{WriteOption, WriteResult},
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};

use crate::{
    Leadership,
    core::Core,
    sim::{self, Process},
    types::{EntryBytes, TypeConfig},
};

/// The maximum number of batches in flight. With two, one batch is written to the disks while the other is applied. A
/// limit of one uses 3% less CPU per entry, but the disks and the CPUs then wait for each other.
const UNDER_WAY: usize = 2;
/// The maximum number of entries in a batch.
const BATCH_ENTRIES: usize = 1_024;
/// How long to wait for another proposal while a batch is smaller than the previous one. Clients that have just
/// received their replies tend to propose again in quick succession. This delay is much shorter than a sync.
const PATIENCE: Duration = Duration::from_micros(100);

/// openraft's response for one entry.
pub(crate) type Answer = Result<WriteResult<TypeConfig>, Fatal<TypeConfig>>;

/// A proposed entry that has not been passed to openraft yet.
pub(crate) struct Proposal {
    pub(crate) entry: EntryBytes,
    pub(crate) answer: oneshot::Sender<Answer>,
    /// The proposal's share of the limit on pending bytes. It is released when the proposal has been answered and the
    /// proposer does not retry.
    pub(crate) share: Arc<OwnedSemaphorePermit>,
}

/// Passes proposals to openraft until the replica is dropped or openraft stops.
pub(crate) async fn run(
    core: Core,
    mut proposals: mpsc::UnboundedReceiver<Proposal>,
    mut leadership: watch::Receiver<Leadership>,
) {
    let under_way = Arc::new(Semaphore::new(UNDER_WAY));
    let mut expected = 1;
    loop {
        let slot = tokio::select! {
            biased;
            slot = Arc::clone(&under_way).acquire_owned() => slot.ok(),
            // After losing leadership, do not wait for the batches in flight, which may complete much later or never.
            _ = leadership.wait_for(|now| !now.is_leader) => None,
        };
        let Some(first) = proposals.recv().await else { return };
        gather(&proposals, expected).await;
        let mut batch = vec![first];
        while batch.len() < BATCH_ENTRIES
            && let Ok(next) = proposals.try_recv()
        {
            batch.push(next);
        }
        expected = batch.len();
        // Skip proposals whose proposers have stopped waiting. Their entries have not been written yet.
        batch.retain(|proposal| !proposal.answer.is_closed());
        let entries = batch.iter().map(|proposal| proposal.entry.clone()).collect::<Vec<_>>();
        // An error means that openraft has stopped. The proposers detect this when their channels are dropped.
        let written = core.ask(|raft| async move {
            raft.client_write_many(entries, WriteOption::default()).await
        });
        let Ok(answers) = written.await else { return };
        sim::spawn(pass_on(answers, batch, slot));
    }
}

/// Waits briefly until the batch has `expected` proposals, including the one that the caller has already received.
async fn gather(proposals: &mpsc::UnboundedReceiver<Proposal>, expected: usize) {
    if Process::current().is_some() {
        // Sleep instead of yielding, because simulated time does not advance while any task is runnable.
        if proposals.len() + 1 < expected {
            tokio::time::sleep(PATIENCE).await;
        }
        return;
    }
    let (mut came, mut since) = (proposals.len(), Instant::now());
    while came + 1 < expected && since.elapsed() < PATIENCE {
        tokio::task::yield_now().await;
        if proposals.len() > came {
            (came, since) = (proposals.len(), Instant::now());
        }
    }
}

async fn pass_on(
    mut answers: BoxStream<'static, Answer>,
    batch: Vec<Proposal>,
    slot: Option<OwnedSemaphorePermit>,
) {
    for Proposal { answer, share, .. } in batch {
        let Some(found) = answers.next().await else { return };
        drop(share);
        answer.send(found).ok(); // The proposer may have stopped waiting.
    }
    drop(slot);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn propose(to: &mpsc::UnboundedSender<Proposal>) -> oneshot::Receiver<Answer> {
        let (answer, answered) = oneshot::channel();
        let share = Arc::new(Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap());
        let entry = EntryBytes(b"entry".as_slice().into());
        assert!(to.send(Proposal { entry, answer, share }).is_ok());
        answered
    }

    #[tokio::test]
    async fn gather_waits_briefly_for_the_expected_number_of_proposals() {
        let (sender, proposals) = mpsc::unbounded_channel();
        gather(&proposals, 1).await; // With a single client, no further proposal is expected.
        let coming = tokio::spawn(async move {
            for _ in 0..3 {
                drop(propose(&sender));
                tokio::task::yield_now().await;
            }
            sender
        });
        gather(&proposals, 4).await;
        assert_eq!(proposals.len(), 3);
        let sender = coming.await.unwrap();
        let begun = Instant::now();
        gather(&proposals, 100).await;
        assert!(begun.elapsed() >= PATIENCE && begun.elapsed() < PATIENCE * 10_000);
        drop(sender);
    }
}
