//! Tracks the agents connected to this replica while it is the leader, with one stream per node.
//!
//! Removing a stream from the table also closes it, so that the agent reconnects. If the stream stayed open, the node
//! would keep its lease but never receive new tasks.

mod checks;
mod desired;
mod private_files;
mod usage;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures::{Stream, StreamExt as _};
use rowen_api::v1::{
    BuyerAccess, Deadline, Gpu, Heartbeat, LogChunk, ReadLog, ServerMessage, StopLog, ThrottledGpu,
    server_message::Kind,
};
use rowen_state::{Cluster, JobId, Node, NodeId, Policy, TaskReport};
use rowen_tls::Certificate;
use tokio::{
    sync::{mpsc, oneshot},
    time::Instant,
};
use tonic::Status;

use self::private_files::PrivateFiles;
use crate::{
    convert,
    leader::{admission::Admission, progress::Progress},
    lock,
};

/// Messages that may wait for one agent. If there are more, its stream is ended. The agent connects again, and gets its
/// whole desired state.
pub(crate) const QUEUE: usize = 256;
/// Pieces of one log that may wait here for a slow reader if the log has a connection of its own. The others wait with
/// the agent, and cost no memory.
const AHEAD: usize = 16;
/// Numbers of reads under one leader, in bits. The number of the leader stands above them, so that an agent that is late
/// cannot answer a request of another leader.
const READ_BITS: u32 = 32;

/// The table of streams.
#[derive(Debug, Default)]
pub(crate) struct Sessions {
    attached: Mutex<Attached>,
    last_read: AtomicU64,
}

#[derive(Debug, Default)]
struct Attached {
    /// The number of this leader: see `Server::fence`. `None`: this replica does not lead, and takes no agents.
    term: Option<u64>,
    admission: Admission,
    nodes: BTreeMap<NodeId, Session>,
    /// Gangs for which an entry is being written that says that their work is saved.
    saving: BTreeSet<JobId>,
    progress: Progress,
}

#[derive(Debug)]
struct Session {
    /// Log index of the entry that says that the agent has connected. Of two streams of a node, the later one counts.
    came: u64,
    sender: mpsc::Sender<Result<ServerMessage, Status>>,
    machine: Machine,
    /// The keys of the texts that the agent has now.
    texts: BTreeSet<Vec<u8>>,
    /// What its running tasks have used.
    measured: Vec<TaskReport>,
    throttled_gpus: Vec<ThrottledGpu>,
    private_files: PrivateFiles,
    checks: Option<SentChecks>,
    lacks_witnesses: bool,
    /// The index of the witness set, and the deadlines, in the last briefing.
    briefed: Option<(u64, Vec<Deadline>)>,
    /// Logs that are read from the node. When the session ends these are dropped, and the readers notice.
    reads: BTreeMap<u64, mpsc::Sender<LogChunk>>,
    /// When the session ends this is dropped, and the task that serves the stream ends.
    _cut: oneshot::Sender<()>,
}

/// Identifies the checks that an agent was last sent, without a copy of them.
#[derive(Debug)]
struct SentChecks {
    applied: u64,
    policy: Arc<Policy>,
    /// Whether each check of the policy applies to the node.
    applies: Vec<bool>,
    run: Option<u64>,
}

/// What an agent said of its machine when it connected.
#[derive(Debug, Default)]
pub(crate) struct Machine {
    /// Names the folder of the agent, and so the machine. Empty: an old agent does not say it.
    pub(crate) folder: String,
    pub(crate) hardware: Vec<Gpu>,
    /// Why cores and memory of its tasks are not limited. Empty: they are.
    pub(crate) unlimited: String,
    /// Whether it takes scripts and environments apart from the tasks that need them.
    pub(crate) takes_texts: bool,
    pub(crate) runs_checks: bool,
    pub(crate) has_sessions: bool,
    pub(crate) buyer_access: BuyerAccess,
    pub(crate) certificate: Option<Arc<Certificate>>,
}

/// A log that is being read. When it is dropped, the agent stops sending the log.
#[derive(Debug)]
pub(crate) struct LogRead<'a> {
    sessions: &'a Sessions,
    node: NodeId,
    read: u64,
    pub(crate) chunks: mpsc::Receiver<LogChunk>,
}

impl Sessions {
    /// The nodes whose agents reach too few of their witnesses.
    pub(crate) fn lacking_witnesses(&self) -> Vec<NodeId> {
        let attached = self.attached();
        attached
            .nodes
            .iter()
            .filter(|(_, session)| session.lacks_witnesses)
            .map(|(node, _)| *node)
            .collect()
    }

    /// Records what a heartbeat says about private files, witnesses and throttled GPUs.
    pub(crate) fn observe(&self, node: NodeId, heartbeat: &Heartbeat) {
        if let Some(session) = self.attached().nodes.get_mut(&node) {
            session.private_files.observe(heartbeat);
            session.lacks_witnesses = heartbeat.lacks_witnesses;
            session.throttled_gpus.clone_from(&heartbeat.throttled_gpus);
        }
    }

    /// Whether provisioning a node for its lease has to wait for the deletion of private files.
    pub(crate) fn may_have_private_files(&self, view: &Cluster, node: &Node) -> bool {
        let files = self.attached().nodes.get(&node.id).map(|session| session.private_files);
        private_files::may_be_present(files, view, node)
    }

    /// Begins to take agents, because this replica leads now.
    pub(crate) fn open(&self, term: u64) {
        *self.attached() = Attached { term: Some(term), ..Attached::default() };
    }

    /// Whether the gang's saved work may go into the log now. False: an entry that says so is being written already.
    pub(crate) fn begin_saving(&self, job: JobId) -> bool {
        self.attached().saving.insert(job)
    }

    /// The entry is in the log, or was lost.
    pub(crate) fn end_saving(&self, job: JobId) {
        self.attached().saving.remove(&job);
    }

    /// Ends all streams, because this replica does not lead any more. The agents look for the new leader.
    pub(crate) fn close(&self) {
        *self.attached() = Attached::default();
    }

    /// Whether an agent may connect now. The error says in how many milliseconds it may.
    pub(crate) fn admit(&self, node: NodeId, now_ms: u64, per_s: u64) -> Result<(), u64> {
        self.attached().admission.ask(node, now_ms, per_s)
    }

    /// Puts an agent's stream into the table, and ends an older stream of the same node. The receiver resolves when
    /// this stream has to end. `None`: the term is over, or the table has a newer stream of the node.
    pub(crate) fn attach(
        &self,
        (term, node, came): (u64, NodeId, u64),
        sender: mpsc::Sender<Result<ServerMessage, Status>>,
        machine: Machine,
    ) -> Option<oneshot::Receiver<()>> {
        let mut attached = self.attached();
        let newer = attached.nodes.get(&node).is_some_and(|other| other.came >= came);
        if attached.term != Some(term) || newer {
            return None;
        }
        let (cut, is_cut) = oneshot::channel();
        let (texts, reads) = (BTreeSet::new(), BTreeMap::new());
        let session = Session {
            measured: Vec::new(),
            throttled_gpus: Vec::new(),
            private_files: PrivateFiles::default(),
            checks: None,
            briefed: None,
            lacks_witnesses: false,
            came,
            sender,
            machine,
            texts,
            reads,
            _cut: cut,
        };
        attached.nodes.insert(node, session);
        Some(is_cut)
    }

    /// The certificates of the agents that are connected.
    pub(crate) fn certificates(&self) -> Vec<Arc<Certificate>> {
        let attached = self.attached();
        attached.nodes.values().filter_map(|session| session.machine.certificate.clone()).collect()
    }

    /// Whether buyers would be root, for each node whose agent is connected.
    pub(crate) fn buyer_access(&self) -> BTreeMap<NodeId, BuyerAccess> {
        let attached = self.attached();
        attached.nodes.iter().map(|(node, session)| (*node, session.machine.buyer_access)).collect()
    }

    /// Whether an agent with another folder is connected as this node.
    pub(crate) fn is_anothers(&self, node: NodeId, folder: &str) -> bool {
        let attached = self.attached();
        let known = attached.nodes.get(&node).map_or("", |session| &*session.machine.folder);
        !folder.is_empty() && !known.is_empty() && known != folder
    }

    /// Ends a stream, unless a newer one of the same node has replaced it.
    pub(crate) fn detach(&self, node: NodeId, came: u64) {
        let mut attached = self.attached();
        if attached.nodes.get(&node).is_some_and(|session| session.came == came) {
            attached.nodes.remove(&node);
        }
    }

    /// Sends a message to a node, if its agent is connected. If the agent's queue is full, its stream is ended.
    pub(crate) fn send(&self, node: NodeId, kind: Kind) -> bool {
        let mut attached = self.attached();
        let Some(session) = attached.nodes.get(&node) else { return false };
        if session.sender.try_send(Ok(ServerMessage { kind: Some(kind) })).is_ok() {
            return true;
        }
        tracing::warn!(%node, "an agent is not reading its messages; closing its connection");
        attached.nodes.remove(&node);
        false
    }

    /// Sends a message only if the agent's queue is at most half full, so that clients cannot make it overflow.
    pub(crate) fn offer(&self, node: NodeId, kind: Kind) -> bool {
        let has_room = self
            .attached()
            .nodes
            .get(&node)
            .is_some_and(|session| session.sender.capacity() > QUEUE / 2);
        has_room && self.send(node, kind)
    }

    /// Whether the node's agent is connected, but too old for sessions.
    pub(crate) fn lacks_sessions(&self, node: NodeId) -> bool {
        self.attached().nodes.get(&node).is_some_and(|session| !session.machine.has_sessions)
    }

    /// Sends a node its briefing, if that has changed. A briefing from before the agent connected is never sent, because
    /// the state may have dropped its witnesses.
    pub(crate) fn brief(&self, view: &Cluster, node: &Node) {
        let set = node.witnessing.next.as_ref().unwrap_or(&node.witnessing.saved);
        let news = (set.index, convert::deadlines(view, node));
        let mut attached = self.attached();
        let session = attached.nodes.get_mut(&node.id).filter(|session| session.came == node.came);
        let Some(session) = session.filter(|one| one.briefed.as_ref() != Some(&news)) else {
            return;
        };
        let kind = Some(Kind::Briefing(convert::briefing(view, set, news.1.clone())));
        session.briefed =
            session.sender.try_send(Ok(ServerMessage { kind })).is_ok().then_some(news);
    }

    /// The GPUs that the agent found when it connected, and why it does not limit its tasks.
    pub(crate) fn machine(&self, node: NodeId) -> (Vec<Gpu>, String) {
        let attached = self.attached();
        attached
            .nodes
            .get(&node)
            .map(|Session { machine, .. }| (machine.hardware.clone(), machine.unlimited.clone()))
            .unwrap_or_default()
    }

    /// Begins to read a task's log from its node.
    pub(crate) fn read_log(&self, node: NodeId, mut request: ReadLog) -> Option<LogRead<'_>> {
        let count = self.last_read.fetch_add(1, Ordering::Relaxed) + 1;
        let (sender, chunks) = mpsc::channel(QUEUE);
        let read = {
            let mut attached = self.attached();
            let read = (attached.term? << READ_BITS) | (count & ((1 << READ_BITS) - 1));
            attached.nodes.get_mut(&node)?.reads.insert(read, sender);
            read
        };
        let log = LogRead { sessions: self, node, read, chunks };
        request.read = read;
        self.send(node, Kind::ReadLog(request)).then_some(log)
    }

    /// The node from which a log is read.
    pub(crate) fn node_of(&self, read: u64) -> Option<NodeId> {
        let attached = self.attached();
        let mut nodes = attached.nodes.iter();
        nodes.find(|(_, session)| session.reads.contains_key(&read)).map(|(node, _)| *node)
    }

    /// Hands the pieces of a log, which has a connection of its own, to its reader. Waits for him for as long as he
    /// takes. Ends with the log, or when its reader has gone. The node's stream may break off meanwhile.
    pub(crate) async fn log_chunks(
        &self,
        node: NodeId,
        read: u64,
        mut chunks: impl Stream<Item = Result<LogChunk, Status>> + Unpin,
    ) {
        let reader =
            self.attached().nodes.get_mut(&node).and_then(|session| session.reads.remove(&read));
        let Some(reader) = reader else { return };
        loop {
            let chunk = tokio::select! {
                chunk = chunks.next() => chunk,
                () = reader.closed() => return,
            };
            let Some(Ok(chunk)) = chunk else { return };
            // So many places are free only if no more than `AHEAD` pieces wait.
            let Ok(mut places) = reader.reserve_many(QUEUE - AHEAD).await else { return };
            if let Some(place) = places.next() {
                place.send(chunk);
            }
        }
    }

    /// Hands a piece of a log to its reader, and waits up to `patience` for him. Meanwhile the agent's stream waits
    /// too. The log of a reader who is too slow ends. Only agents of older builds send logs in this way.
    pub(crate) async fn log_chunk(&self, node: NodeId, chunk: LogChunk, patience: &mut Duration) {
        let read = chunk.read;
        let sender =
            self.attached().nodes.get(&node).and_then(|session| session.reads.get(&read).cloned());
        let delivered = match sender {
            Some(sender) => {
                let begun = Instant::now();
                let sent = sender.send_timeout(chunk, *patience).await;
                *patience = patience.saturating_sub(begun.elapsed());
                sent.is_ok()
            }
            None => false,
        };
        if !delivered {
            self.forget_read(node, read);
            self.send(node, Kind::StopLog(StopLog { read }));
        }
    }

    fn forget_read(&self, node: NodeId, read: u64) -> bool {
        let mut attached = self.attached();
        attached.nodes.get_mut(&node).is_some_and(|session| session.reads.remove(&read).is_some())
    }

    fn attached(&self) -> MutexGuard<'_, Attached> {
        lock(&self.attached)
    }
}

impl Drop for LogRead<'_> {
    fn drop(&mut self) {
        if self.sessions.forget_read(self.node, self.read) {
            self.sessions.send(self.node, Kind::StopLog(StopLog { read: self.read }));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(1);

    fn stream() -> (mpsc::Sender<Result<ServerMessage, Status>>, Receiver) {
        mpsc::channel(QUEUE)
    }

    type Receiver = mpsc::Receiver<Result<ServerMessage, Status>>;

    fn over(cut: &mut oneshot::Receiver<()>) -> bool {
        cut.try_recv() == Err(oneshot::error::TryRecvError::Closed)
    }

    #[test]
    fn the_stream_that_came_last_in_the_log_counts() {
        let sessions = Sessions::default();
        let (sender, _receiver) = stream();
        assert!(
            sessions.attach((1, NODE, 4), sender.clone(), Machine::default()).is_none(),
            "nobody leads"
        );
        sessions.open(1);
        let mut newer = sessions.attach((1, NODE, 9), sender.clone(), Machine::default()).unwrap();
        assert!(
            sessions.attach((1, NODE, 8), sender.clone(), Machine::default()).is_none(),
            "it came before"
        );
        assert!(!over(&mut newer));
        sessions.detach(NODE, 8);
        assert!(!over(&mut newer), "an older stream's end ends no newer one");
        let mut newest =
            sessions.attach((1, NODE, 12), sender.clone(), Machine::default()).unwrap();
        assert!(over(&mut newer) && !over(&mut newest));
        sessions.close();
        assert!(over(&mut newest), "who leads no more keeps no agent");
        assert!(
            sessions.attach((1, NODE, 13), sender, Machine::default()).is_none(),
            "the term is over"
        );
    }

    #[test]
    fn two_machines_with_one_name_are_told_apart() {
        let (sessions, (sender, _receiver)) = (Sessions::default(), stream());
        sessions.open(1);
        assert!(!sessions.is_anothers(NODE, "first"), "none is connected");
        let machine = Machine { folder: "first".into(), ..Machine::default() };
        let _cut = sessions.attach((1, NODE, 4), sender, machine).unwrap();
        assert!(!sessions.is_anothers(NODE, "first") && sessions.is_anothers(NODE, "second"));
        assert!(!sessions.is_anothers(NODE, ""), "an old agent does not say which machine it is");
        sessions.detach(NODE, 4);
        assert!(!sessions.is_anothers(NODE, "second"));
    }

    #[tokio::test]
    async fn a_log_on_a_connection_of_its_own_waits_for_its_reader() {
        const PIECES: usize = 1_000;
        let sessions = Sessions::default();
        sessions.open(7);
        let (sender, _receiver) = stream();
        let _cut = sessions.attach((7, NODE, 4), sender, Machine::default()).unwrap();
        let mut log = sessions.read_log(NODE, ReadLog::default()).unwrap();
        assert_eq!((sessions.node_of(log.read), sessions.node_of(1)), (Some(NODE), None));
        let taken = std::cell::Cell::new(0);
        let pieces = (0..PIECES).map(|_| Ok(LogChunk::default()));
        let pieces = futures::stream::iter(pieces).inspect(|_| taken.set(taken.get() + 1));
        let sending = sessions.log_chunks(NODE, log.read, pieces);
        tokio::pin!(sending);
        assert!(futures::poll!(sending.as_mut()).is_pending());
        assert_eq!(taken.get(), AHEAD + 2, "some wait here, and the others with the agent");
        let reading = async {
            let mut read = 0;
            while log.chunks.recv().await.is_some() {
                read += 1;
            }
            read
        };
        assert_eq!(tokio::join!(sending, reading).1, PIECES);
    }

    #[tokio::test]
    async fn an_agent_that_does_not_read_is_cut_off_and_its_logs_end() {
        let sessions = Sessions::default();
        sessions.open(1);
        let (sender, _receiver) = stream();
        let mut cut = sessions.attach((1, NODE, 4), sender, Machine::default()).unwrap();
        let mut log = sessions.read_log(NODE, ReadLog::default()).unwrap();
        while sessions.send(NODE, Kind::StopLog(StopLog { read: 0 })) {}
        assert!(over(&mut cut));
        assert_eq!(log.chunks.recv().await, None);
        assert!(sessions.read_log(NODE, ReadLog::default()).is_none());
    }
}
