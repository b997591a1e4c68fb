//! The stream of messages to one agent.
//!
//! The queue holds only a marker for a new desired state. The message is built from the newest view when the transport
//! asks for it, on the connection's own task. A slow agent therefore skips generations, and never causes a second copy.

use std::{
    collections::VecDeque,
    pin::Pin,
    sync::{Arc, Weak, atomic::Ordering::SeqCst},
    task::{Context, Poll, ready},
};

use futures::Stream;
use rowen_api::v1::{ServerMessage, server_message::Kind};
use rowen_raft::task;
use tokio::{sync::mpsc, time::sleep_until};
use tonic::Status;

use super::{
    Connection, Item, QUEUE,
    cache_plan::SentPlan,
    checks::SentChecks,
    desired::{Draft, SentData},
};
use crate::{
    convert,
    leader::{leading::Leading, state::Leader},
    mutex::lock,
};

/// The messages for an agent. The stream ends when all senders of its queue are dropped.
pub(crate) struct Outgoing {
    leader: Arc<Leader>,
    items: mpsc::Receiver<Item>,
    ready: VecDeque<Kind>,
    updater: Option<Updater>,
}

impl Outgoing {
    pub(crate) fn new(leader: Arc<Leader>) -> (mpsc::Sender<Item>, Outgoing) {
        let (sender, items) = mpsc::channel(QUEUE);
        (sender, Outgoing { leader, items, ready: VecDeque::new(), updater: None })
    }

    fn process(&mut self, item: Item) {
        match (item, &mut self.updater) {
            (Item::Message(kind), _) => return self.ready.push_back(kind),
            (Item::HeartbeatAck(ack), _) => self.ready.push_back(Kind::HeartbeatAck(ack)),
            (Item::Registered(connection, fence), updater) => {
                let leading = self.leader.leading().filter(|leading| leading.fence == fence);
                *updater = leading.map(|leading| Updater::new(leading, connection));
            }
            (Item::CheckAck(seq), Some(updater)) => updater.check_acks.push(seq),
            (Item::Turn, Some(updater)) => updater.pace = Pace::Permitted,
            _ => {}
        }
        if let Some(updater) = &mut self.updater {
            updater.update(&self.leader, &mut self.ready);
        }
    }
}

impl Stream for Outgoing {
    type Item = Result<ServerMessage, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            if let Some(kind) = self.ready.pop_front() {
                return Poll::Ready(Some(Ok(ServerMessage { kind: Some(kind) })));
            }
            let Some(item) = ready!(self.items.poll_recv(context)) else {
                return Poll::Ready(None);
            };
            self.process(item);
        }
    }
}

/// Remembers what an agent was sent, and sends what has changed since.
struct Updater {
    leading: Arc<Leading>,
    /// A strong reference would keep the queue open forever.
    connection: Weak<Connection>,
    generation: Option<u64>,
    checks: SentChecks,
    data: SentData,
    cache_plan: SentPlan,
    check_acks: Vec<u64>,
    pace: Pace,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Pace {
    Unreserved,
    Waiting,
    Permitted,
}

impl Updater {
    fn new(leading: Arc<Leading>, connection: Weak<Connection>) -> Updater {
        connection.upgrade().inspect(|connection| leading.claims.observe(&connection.machine));
        Updater {
            leading,
            connection,
            generation: None,
            checks: SentChecks::default(),
            data: SentData::default(),
            cache_plan: SentPlan::default(),
            check_acks: Vec::new(),
            pace: Pace::Unreserved,
        }
    }

    fn update(&mut self, leader: &Leader, messages: &mut VecDeque<Kind>) {
        let Some(connection) = self.connection.upgrade().filter(|_| self.pace != Pace::Waiting)
        else {
            return;
        };
        let is_permitted = std::mem::replace(&mut self.pace, Pace::Unreserved) == Pace::Permitted;
        // The flag is cleared before the view is read, so that no later change is missed.
        connection.is_update_due.store(false, SeqCst);
        let (view, node) = (leader.log.view(), connection.node);
        let row = view.nodes().get(node);
        if let Some(row) = row {
            messages.extend(self.checks.update(&view, row).map(Kind::Checks));
        }
        // A lease that takes an idle node changes no task, so the generation stays the same.
        let must_delete = lock(&connection.observed).private_files.take_reported()
            && convert::is_for_buyer(&view, node);
        let mut next = None;
        if must_delete || self.generation != Some(row.map_or(0, |row| row.generation)) {
            let draft = Draft::new(&leader.config, &self.leading, &view, &connection);
            if !draft.claims.is_empty() {
                let claims = draft.claims.into_iter();
                return claims.for_each(|one| {
                    self.leading.claims.propose(&leader.log, one, &self.connection)
                });
            }
            if !is_permitted && let Some(at) = self.leading.pacer.reserve(draft.cost(&self.data)) {
                self.pace = Pace::Waiting;
                let connection = self.connection.clone();
                task::spawn(async move {
                    sleep_until(at).await;
                    connection.upgrade().map(|connection| connection.push(Item::Turn))
                });
                return;
            }
            let desired = draft.finish(&mut self.data, messages);
            self.generation = Some(desired.generation);
            lock(&connection.observed).private_files.desire(&desired);
            lock(&connection.observed).cache_keys.desire(&desired);
            next = Some(Kind::Desired(desired));
        }
        // The first plan permits queries for peers, so it is sent only when the keys of the node's tasks are known.
        if let Some(row) = row
            && let Some(plan) = self.cache_plan.update(
                &leader.config,
                &self.leading,
                &view,
                (row, &connection.machine),
            )
        {
            let mut observed = lock(&connection.observed);
            observed.private_files.plan(&plan);
            observed.cache_keys.plan(&plan);
            messages.push_back(Kind::CachePlan(plan));
        }
        messages.extend(next);
        messages.extend(self.check_acks.drain(..).map(Kind::CheckAck));
    }
}
