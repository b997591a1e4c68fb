//! Tracks the entries that this node offers to peers, announces them to the leader, and asks the leader for peers.
//! Nothing here touches the disk, so the agent's main loop can call it.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use rowen_api::{
    peers::{COMPLETE, UNNUMBERED},
    v1::{AgentMessage, CacheOffers, PeerAnswer, PeerQuery, agent_message::Kind},
};
use tokio::{
    sync::{Notify, mpsc, oneshot},
    time::timeout,
};

/// The time after which a query counts as lost.
const ANSWER_LIMIT: Duration = Duration::from_secs(2);

/// The chunks of an entry. It is saved beside a complete entry.
#[derive(Clone, prost::Message)]
pub(super) struct Index {
    #[prost(string, tag = "1")]
    pub(super) topic: String,
    #[prost(uint64, tag = "2")]
    pub(super) sequence: u64,
    /// The files, by their names in a partial download.
    #[prost(btree_map = "string, message", tag = "3")]
    pub(super) files: BTreeMap<String, FileIndex>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct FileIndex {
    #[prost(message, required, tag = "1")]
    pub(super) identity: Identity,
    /// The file's path, if the entry is a repository.
    #[prost(string, tag = "2")]
    pub(super) path: String,
    /// The SHA-256 of each chunk that has arrived.
    #[prost(bytes = "vec", repeated, tag = "3")]
    pub(super) hashes: Vec<Vec<u8>>,
}

/// Distinguishes the versions of a file that has no checksum.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Identity {
    /// A random number, chosen by the node that read the origin.
    #[prost(uint64, tag = "1")]
    pub(super) copy: u64,
    /// The origin's `ETag` or `Last-Modified` date, if it sent one.
    #[prost(string, tag = "2")]
    pub(super) validator: String,
    #[prost(uint64, optional, tag = "3")]
    pub(super) size_bytes: Option<u64>,
}

#[derive(Default)]
pub(crate) struct Offers {
    state: Mutex<State>,
    /// Wakes the peers that wait for a chunk.
    pub(super) changed: Notify,
}

#[derive(Default)]
struct State {
    entries: BTreeMap<String, Index>,
    leader: Option<mpsc::Sender<AgentMessage>>,
    /// Whether a leader has ever been able to name peers.
    is_enabled: bool,
    is_sealed: bool,
    cluster_ms: u64,
    last_query: u64,
    queries: BTreeMap<u64, oneshot::Sender<PeerAnswer>>,
}

impl Offers {
    /// Announces all entries on a new stream.
    pub(crate) fn connect(&self, leader: mpsc::Sender<AgentMessage>) {
        let mut state = self.state();
        (state.leader, state.is_enabled) = (Some(leader), true);
        state.announce(state.entries.values());
    }

    pub(crate) fn disconnect(&self) {
        self.state().leader = None;
    }

    /// Records the cluster's time. Tickets do not expire during an outage, when no node can change hands.
    pub(crate) fn set_time(&self, cluster_ms: u64) {
        self.state().cluster_ms = cluster_ms;
    }

    pub(crate) fn answered(&self, answer: PeerAnswer) {
        if let Some(query) = self.state().queries.remove(&answer.id) {
            let _ = query.send(answer);
        }
    }

    pub(super) fn cluster_ms(&self) -> u64 {
        self.state().cluster_ms
    }

    /// Whether the node can exchange files with peers.
    pub(super) fn is_open(&self) -> bool {
        let state = self.state();
        state.is_enabled && !state.is_sealed
    }

    /// Withdraws all entries when a buyer arrives or leaves.
    pub(super) fn seal(&self, is_sealed: bool) {
        let mut state = self.state();
        state.is_sealed = is_sealed;
        let entries = std::mem::take(&mut state.entries);
        state.withdraw(entries.into_values());
    }

    /// Returns `None` if no leader answers in time.
    pub(super) async fn ask(&self, key: &str, topic: &str, avoided: &[u32]) -> Option<PeerAnswer> {
        let (sender, answer) = oneshot::channel();
        {
            let mut state = self.state();
            state.leader.as_ref()?;
            state.last_query += 1;
            let id = state.last_query;
            state.queries.retain(|_, query| !query.is_closed());
            state.queries.insert(id, sender);
            state.send(Kind::PeerQuery(PeerQuery {
                id,
                topic: topic.into(),
                avoided: avoided.into(),
            }));
        }
        let answer = timeout(ANSWER_LIMIT, answer).await.ok()?.ok()?;
        self.with(key, |index| index.sequence = index.sequence.min(answer.sequence));
        Some(answer)
    }

    /// Offers an entry whose download is starting.
    pub(super) fn begin(&self, key: &str, topic: &str) {
        if self.is_open() {
            self.insert(
                key,
                Index { topic: topic.into(), sequence: UNNUMBERED, ..Index::default() },
            );
        }
    }

    pub(super) fn insert(&self, key: &str, index: Index) {
        let mut state = self.state();
        if !state.is_sealed {
            state.announce([&index].into_iter());
            state.entries.insert(key.to_owned(), index);
        }
    }

    /// Marks an entry as complete, and returns its index if it is offered.
    pub(super) fn complete(&self, key: &str) -> Option<Index> {
        let mut state = self.state();
        state.entries.get_mut(key)?.sequence = COMPLETE;
        state.announce(state.entries.get(key).into_iter());
        state.entries.get(key).cloned()
    }

    pub(super) fn withdraw(&self, key: &str) {
        let mut state = self.state();
        let entry = state.entries.remove(key);
        state.withdraw(entry.into_iter());
        self.changed.notify_waiters();
    }

    /// Reads or changes the index of an entry. Returns `None` if the entry is not offered.
    pub(super) fn with<T>(&self, key: &str, access: impl FnOnce(&mut Index) -> T) -> Option<T> {
        self.state().entries.get_mut(key).map(access)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn announce<'a>(&self, entries: impl Iterator<Item = &'a Index>) {
        let offered = entries.map(|index| (index.topic.clone(), index.sequence)).collect();
        self.send_changes(CacheOffers { offered, withdrawn: Vec::new() });
    }

    fn withdraw(&self, entries: impl Iterator<Item = Index>) {
        let withdrawn = entries.map(|index| index.topic).collect();
        self.send_changes(CacheOffers { offered: BTreeMap::new(), withdrawn });
    }

    fn send_changes(&self, changes: CacheOffers) {
        if changes != CacheOffers::default() {
            self.send(Kind::CacheOffers(changes));
        }
    }

    /// If the queue is full, the main loop reconnects, and all entries are announced again.
    fn send(&self, kind: Kind) {
        if let Some(leader) = &self.leader {
            let _ = leader.try_send(AgentMessage { kind: Some(kind) });
        }
    }
}
