//! Runs the state machine on its own thread, so that a slow entry or snapshot never delays a heartbeat or a vote.
//! openraft would otherwise call it on the runtime of its core. In a simulation, it runs on the calling task.

use std::{io, sync::Arc};

use futures::{FutureExt as _, Stream, StreamExt as _, future::BoxFuture, stream};
use openraft::{
    OptionalSend,
    storage::{EntryResponder, RaftStateMachine},
};
use tokio::sync::{Mutex, OwnedMutexGuard};

use crate::{
    machine::{Applier, Builder},
    thread::Thread,
    types::{LogId, Snapshot, SnapshotBytes, SnapshotMeta, StoredMembership, TypeConfig},
};

/// Forwards each call to an [`Applier`].
pub(crate) struct ApplyThread {
    /// The lock is never contended, because openraft makes one call at a time.
    applier: Arc<Mutex<Applier>>,
    thread: Option<Thread>,
}

impl ApplyThread {
    pub(crate) fn new(applier: Applier, thread: Option<Thread>) -> ApplyThread {
        ApplyThread { applier: Arc::new(Mutex::new(applier)), thread }
    }

    async fn call<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(OwnedMutexGuard<Applier>) -> BoxFuture<'static, T>,
    ) -> T {
        let work = work(Arc::clone(&self.applier).lock_owned().await);
        let Some(thread) = &self.thread else { return work.await };
        // Only a panic can end the task early, because the thread lives as long as `self`.
        let done = thread.runtime().spawn(work).await;
        done.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
    }
}

impl RaftStateMachine<TypeConfig> for ApplyThread {
    type SnapshotData = SnapshotBytes;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        self.applier.lock().await.applied_state().await
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let entries = stream::iter(entries.collect::<Vec<_>>().await);
        self.call(|mut applier| async move { applier.apply(entries).await }.boxed()).await
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Builder> {
        self.applier.lock().await.try_create_snapshot_builder(force).await
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        self.applier.lock().await.get_snapshot_builder().await
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotBytes,
    ) -> io::Result<()> {
        let meta = meta.clone();
        self.call(|mut applier| {
            async move { applier.install_snapshot(&meta, snapshot).await }.boxed()
        })
        .await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        self.call(|mut applier| async move { applier.get_current_snapshot().await }.boxed()).await
    }
}
