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
use openraft::{errors::Fatal, raft::WriteResult};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};

use crate::{
    Leadership,
    core::Core,
    sim::{self, Process},
    types::{EntryBytes, TypeConfig},
};

/// Batches under way at once: while one is applied and answered, the next is on its way to the
/// disks. With one alone an entry costs 3 % less CPU, and the disks wait for the cores in turn.
const UNDER_WAY: usize = 2;
/// Entries of one batch.
const BATCH_ENTRIES: usize = 1_024;
/// How long a batch that is smaller than the one before waits for the next proposal: clients that
/// were just answered ask again, one after the other. Far below what a sync takes.
const PATIENCE: Duration = Duration::from_micros(100);

/// openraft's answer to one entry.
pub(crate) type Answer = Result<WriteResult<TypeConfig>, Fatal<TypeConfig>>;

/// One entry on its way to the log.
pub(crate) struct Proposal {
    pub(crate) entry: EntryBytes,
    pub(crate) answer: oneshot::Sender<Answer>,
    /// Its share of the bytes that may be pending. It is given back once it is answered and the
    /// proposer does not try again.
    pub(crate) share: Arc<OwnedSemaphorePermit>,
}

/// Hands proposals to openraft until the replica is gone or openraft has stopped.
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
            // A replica that no longer leads does not wait for the batches under way: they may be
            // answered much later, or never.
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
        // Where the receiver is closed, the proposer has given up. Its entry was not written yet
        // and is left out.
        batch.retain(|proposal| !proposal.answer.is_closed());
        let entries = batch.iter().map(|proposal| proposal.entry.clone()).collect::<Vec<_>>();
        // On an error openraft has stopped. The proposers learn it when their channels are dropped.
        let written = core.ask(|raft| async move { raft.client_write_many(entries).await });
        let Ok(answers) = written.await else { return };
        sim::spawn(pass_on(answers, batch, slot));
    }
}

/// Waits a little for proposals that are about to come. As many are expected as were in the last
/// batch; one of them is there already.
async fn gather(proposals: &mpsc::UnboundedReceiver<Proposal>, expected: usize) {
    if Process::current().is_some() {
        // This must sleep, for simulated time stands still while a task has something to do.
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
        answer.send(found).ok(); // the proposer may have given up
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
    async fn as_many_are_waited_for_as_came_before_but_not_for_long() {
        let (sender, proposals) = mpsc::unbounded_channel();
        gather(&proposals, 1).await; // a lone client: no further proposal is expected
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
