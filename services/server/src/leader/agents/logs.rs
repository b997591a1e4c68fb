//! Passes the logs that agents send to the clients that read them.

use std::time::Duration;

use futures::{Stream, StreamExt as _};
use rowen_api::v1::{LogChunk, ReadLog, StopLog, server_message::Kind};
use rowen_state::model::NodeId;
use tokio::{sync::mpsc, time::Instant};
use tonic::Status;

use super::{Connection, QUEUE, Sessions};
use crate::mutex::lock;

/// The number of chunks that may wait here for a slow reader if the log has its own connection.
pub(super) const AHEAD: usize = 16;

/// A log that is being read. When it is dropped, the agent stops sending the log.
pub(crate) struct LogRead<'a> {
    sessions: &'a Sessions,
    node: NodeId,
    pub(super) read: u64,
    pub(crate) chunks: mpsc::Receiver<LogChunk>,
}

impl Sessions {
    /// Begins to read a task's log from its node.
    pub(crate) fn read_log(&self, node: NodeId, request: ReadLog) -> Option<LogRead<'_>> {
        let (connection, (sender, chunks)) = (self.get(node)?, mpsc::channel(QUEUE));
        let mut table = self.table();
        table.last_read += 1;
        let read = table.last_read;
        table.reads.insert(read, node);
        drop(table);
        lock(&connection.observed).reads.insert(read, sender);
        let log = LogRead { sessions: self, node, read, chunks };
        connection.send(Kind::ReadLog(ReadLog { read, ..request })).then_some(log)
    }

    /// The node from which a log is read.
    pub(crate) fn node_of(&self, read: u64) -> Option<NodeId> {
        self.table().reads.get(&read).copied()
    }

    /// Forwards a log that has its own connection, at the reader's pace, until the log ends or the reader leaves. The
    /// node's stream may end in the meantime.
    pub(crate) async fn log_chunks(
        &self,
        node: NodeId,
        read: u64,
        mut chunks: impl Stream<Item = Result<LogChunk, Status>> + Unpin,
    ) {
        let Some(reader) = self.get(node).and_then(|one| one.take_reader(read)) else { return };
        loop {
            let chunk = tokio::select! {
                chunk = chunks.next() => chunk,
                () = reader.closed() => return,
            };
            let Some(Ok(chunk)) = chunk else { return };
            // This many slots are free only if at most `AHEAD` chunks are waiting.
            let Ok(mut slots) = reader.reserve_many(QUEUE - AHEAD).await else { return };
            if let Some(slot) = slots.next() {
                slot.send(chunk);
            }
        }
    }
}

impl Connection {
    /// Forwards a chunk that an agent has sent on its stream. That blocks the stream, so a reader that takes longer
    /// than `patience` loses its log.
    pub(crate) async fn log_chunk(&self, chunk: LogChunk, patience: &mut Duration) {
        let read = chunk.read;
        let reader = lock(&self.observed).reads.get(&read).cloned();
        if let Some(reader) = reader {
            let begun = Instant::now();
            let sent = reader.send_timeout(chunk, *patience).await;
            *patience = patience.saturating_sub(begun.elapsed());
            if sent.is_ok() {
                return;
            }
        }
        self.take_reader(read);
        self.send(Kind::StopLog(StopLog { read }));
    }

    fn take_reader(&self, read: u64) -> Option<mpsc::Sender<LogChunk>> {
        lock(&self.observed).reads.remove(&read)
    }
}

impl Drop for LogRead<'_> {
    fn drop(&mut self) {
        self.sessions.table().reads.remove(&self.read);
        if let Some(connection) = self.sessions.get(self.node)
            && connection.take_reader(self.read).is_some()
        {
            connection.send(Kind::StopLog(StopLog { read: self.read }));
        }
    }
}
