//! Tracks the idle streams that agents keep to this replica, whether or not it leads. A new leader announces itself on them,
//! and a probe shows which nodes can reach this replica. They never affect the liveness of a node.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex},
};

use rowen_api::v1::StandbyNotice;
use rowen_state::model::NodeId;
use tokio::sync::mpsc;

use crate::mutex::lock;

/// The streams that one node can have. An agent may open a new one before this replica has noticed the end of the old one.
const PER_NODE: usize = 2;
/// The notices that can wait on one stream.
const QUEUE: usize = 4;
/// The number of announcements before other tasks may run.
const AT_ONCE: usize = 64;

/// The streams of each node that has ever had one, oldest first. Some may have ended.
#[derive(Default)]
pub(crate) struct Standbys(Mutex<BTreeMap<NodeId, VecDeque<mpsc::Sender<StandbyNotice>>>>);

impl Standbys {
    /// Adds a stream, and returns its notices.
    pub(crate) fn open(&self, node: NodeId) -> mpsc::Receiver<StandbyNotice> {
        let (sender, notices) = mpsc::channel(QUEUE);
        let mut all = lock(&self.0);
        let streams = all.entry(node).or_default();
        streams.retain(|stream| !stream.is_closed());
        streams.drain(..streams.len().saturating_sub(PER_NODE - 1));
        streams.push_back(sender);
        notices
    }

    pub(crate) fn is_open(&self, node: NodeId) -> bool {
        lock(&self.0).get(&node).is_some_and(|streams| streams.iter().any(|one| !one.is_closed()))
    }

    pub(crate) fn probe(&self, nodes: impl IntoIterator<Item = NodeId>) {
        self.send(nodes, &StandbyNotice { is_probe: true, ..StandbyNotice::default() });
    }

    /// Tells every agent that the replica at `leader` leads in `term`.
    pub(super) async fn announce(self: Arc<Self>, leader: String, term: u64) {
        let notice = StandbyNotice { leader, term, is_probe: false };
        let nodes: Vec<NodeId> = lock(&self.0).keys().copied().collect();
        for batch in nodes.chunks(AT_ONCE) {
            self.send(batch.iter().copied(), &notice);
            tokio::task::yield_now().await;
        }
    }

    /// Ends all streams, because the replica is stopping.
    pub(crate) fn close(&self) {
        lock(&self.0).clear();
    }

    fn send(&self, nodes: impl IntoIterator<Item = NodeId>, notice: &StandbyNotice) {
        let all = lock(&self.0);
        for stream in nodes.into_iter().filter_map(|node| all.get(&node)).flatten() {
            let _ = stream.try_send(notice.clone()); // The stream has ended, or its agent is not reading.
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_node_keeps_its_newest_streams_and_only_its_own_probes() {
        let standbys = Arc::new(Standbys::default());
        let [mut oldest, mut older, mut newest, mut other] =
            [1, 1, 1, 2].map(|node| standbys.open(NodeId(node)));
        standbys.probe([NodeId(1), NodeId(3)]);
        standbys.clone().announce("a:1".into(), 7).await;
        assert_eq!(oldest.recv().await, None);
        assert!(older.recv().await.unwrap().is_probe && newest.recv().await.unwrap().is_probe);
        assert_eq!([newest.recv().await.unwrap().term, other.recv().await.unwrap().term], [7, 7]);
    }
}
