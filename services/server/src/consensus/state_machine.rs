//! The Raft state machine, which applies committed entries to the core. After each batch, it publishes a new view for
//! readers and passes the resulting effects to the leader's loop.

use std::collections::BTreeSet;
use std::sync::{
    Arc, Mutex,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use rowen_raft::{Applied, ArchiveRecord, Blob, StateMachine};
use rowen_state::{
    Cluster,
    model::{Effect, Replan, codec},
};
use tokio::sync::{Notify, watch};

use crate::{consensus::hash_history::HashHistory, core::Core, mutex::lock};

/// The shortest time between two views of a background task.
const VIEW_PAUSE: std::time::Duration = std::time::Duration::from_millis(20);

/// The only cluster version whose archive digest is not a sum, so that no archive can be checked against it.
const UNSUMMED_VERSION: u32 = 1;

/// Always has the state after the last batch, and wakes its readers when there is a new one.
pub(crate) type Views = watch::Receiver<Arc<Cluster>>;

/// Waits for a new view, for a background task that tolerates a short delay. Waking a thread for every commit would cost
/// more than applying it.
pub(crate) async fn next_view(views: &mut Views) -> Result<(), watch::error::RecvError> {
    tokio::time::sleep(VIEW_PAUSE).await;
    views.changed().await
}

/// What the rest of the replica gets from its state machine.
#[derive(Clone, Debug)]
pub(crate) struct Feed {
    /// Readers clone the `Arc`, and may keep it as long as they like.
    pub(crate) views: Views,
    /// Work for the leader's loop. It waits here while this replica does not lead; there is never more than one effect
    /// a node.
    pub(crate) work: Arc<Work>,
    /// For the comparison with the other replicas.
    pub(crate) state_hashes: Arc<HashHistory>,
    /// The size of the last snapshot that was built or installed.
    pub(crate) snapshot_bytes: Arc<AtomicUsize>,
}

/// Collects effects, and how much has to be planned anew, until the leader's loop takes them.
#[derive(Debug, Default)]
pub(crate) struct Work {
    pending: Mutex<Pending>,
    wake: Notify,
}

/// What the leader's loop takes at once.
#[derive(Debug, Default)]
pub(crate) struct Pending {
    pub(crate) effects: BTreeSet<Effect>,
    pub(crate) replan: Replan,
}

impl Work {
    /// Takes all that was collected, and waits if there is nothing.
    pub(crate) async fn take(&self) -> Pending {
        loop {
            let pending = std::mem::take(&mut *lock(&self.pending));
            if pending.replan > Replan::No || !pending.effects.is_empty() {
                return pending;
            }
            self.wake.notified().await;
        }
    }

    /// Asks for a new plan.
    pub(crate) fn replan(&self, replan: Replan) {
        self.add(BTreeSet::new(), replan);
    }

    fn add(&self, effects: BTreeSet<Effect>, replan: Replan) {
        if effects.is_empty() && replan == Replan::No {
            return;
        }
        let mut pending = lock(&self.pending);
        pending.effects.extend(effects);
        pending.replan = pending.replan.max(replan);
        drop(pending);
        self.wake.notify_one();
    }
}

/// Implements [`StateMachine`] for the production core.
pub(crate) struct ClusterStateMachine {
    core: Core,
    /// From entries that no published view contains yet. The leader's loop gets it after the view, or it would act on
    /// an older state.
    unseen: Pending,
    views: watch::Sender<Arc<Cluster>>,
    work: Arc<Work>,
    state_hashes: Arc<HashHistory>,
    snapshot_bytes: Arc<AtomicUsize>,
}

impl ClusterStateMachine {
    pub(crate) fn new() -> (ClusterStateMachine, Feed) {
        let core = Core::default();
        let (sender, views) = watch::channel(Arc::new(core.cluster().clone()));
        let work = Arc::new(Work::default());
        let state_hashes = Arc::new(HashHistory::default());
        let snapshot_bytes = Arc::new(AtomicUsize::new(0));
        let machine = ClusterStateMachine {
            core,
            unseen: Pending::default(),
            views: sender,
            work: work.clone(),
            state_hashes: state_hashes.clone(),
            snapshot_bytes: snapshot_bytes.clone(),
        };
        (machine, Feed { views, work, state_hashes, snapshot_bytes })
    }

    pub(crate) fn cluster(&self) -> &Cluster {
        self.core.cluster()
    }

    fn publish(&mut self) {
        self.views.send_replace(Arc::new(self.core.cluster().clone()));
        let Pending { effects, replan } = std::mem::take(&mut self.unseen);
        self.work.add(effects, replan);
    }
}

impl StateMachine for ClusterStateMachine {
    fn apply(&mut self, index: u64, entry: &[u8]) -> Applied {
        // If it skipped the entry, its state would differ from the other replicas' from then on.
        let step = self.core.apply(index, entry).unwrap_or_else(|error| {
            tracing::error!(index, %error, "this version of Rowen cannot read a log entry, so the replica is stopping; \
                 restart it with a newer version");
            panic!("{error}");
        });
        self.state_hashes.note(index, || self.core.cluster().state_hash());
        self.unseen.effects.extend(step.effects);
        self.unseen.replan = self.unseen.replan.max(step.replan);
        let records = step.records.into_iter();
        Applied {
            reply: codec::encode(self.core.cluster().meta().version, step.answer)
                .expect("a reply is within the size limit"),
            records: records
                .map(|record| ArchiveRecord { key: record.key, value: record.value })
                .collect(),
            blob: step.segment.map(|file| Blob { id: file.first, bytes: file.bytes }),
        }
    }

    fn applied(&mut self, _index: u64) {
        self.publish();
    }

    fn snapshot(&self) -> Box<dyn FnOnce() -> Vec<u8> + Send> {
        let cluster = self.core.cluster().clone();
        let snapshot_bytes = self.snapshot_bytes.clone();
        Box::new(move || {
            let snapshot = cluster.to_snapshot().expect("a state fits the format of its version");
            snapshot_bytes.store(snapshot.len(), Relaxed);
            snapshot
        })
    }

    fn restore(&mut self, _index: u64, snapshot: &[u8]) -> Result<(), String> {
        self.core.restore(snapshot).map_err(|error| error.to_string())?;
        self.snapshot_bytes.store(snapshot.len(), Relaxed);
        self.publish();
        Ok(())
    }

    fn archive_digest(&self) -> Option<u128> {
        let meta = self.core.cluster().meta();
        (meta.version != UNSUMMED_VERSION).then_some(meta.archive_digest)
    }

    fn record_digest(&self) -> fn(&ArchiveRecord) -> u128 {
        |record| rowen_state::cluster::record_digest(&record.key, &record.value)
    }
}
