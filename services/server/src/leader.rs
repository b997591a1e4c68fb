//! The leader's loop, which runs the planner, sends nodes their desired state, detects unreachable nodes, scales
//! served fillers and advances the cluster clock.
//!
//! The loop owns all leader-only state. A replica discards that state when it loses leadership, and the next leader
//! rebuilds it from the replicated state.

pub(crate) mod admission;
pub(crate) mod agents;
pub(crate) mod bridges;
pub(crate) mod clock;
pub(crate) mod liveness;
pub(crate) mod progress;
pub(crate) mod push_filter;
pub(crate) mod reports;
pub(crate) mod set_clock;
pub(crate) mod step_exits;
pub(crate) mod testimony;
mod witness_choice;
mod witnesses;

use std::{
    ops::ControlFlow,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use rowen_planted::{Bug, planted};
use rowen_raft::task;
use rowen_state::{Cluster, Command, Effect, Hosting, NodeId, Rejected, Replan, Reply, Timing};
use tokio::{
    sync::{mpsc, oneshot},
    task::JoinHandle,
    time::{Instant, MissedTickBehavior, interval, sleep_until},
};

use crate::{
    auth::principal::Principal,
    consensus::{members, state_hashes, state_machine::Pending, timing, versions},
    convert,
    core::Planner,
    hosting::gateways::Gateways,
    leader::{
        clock::{Pace, boot_ms},
        liveness::Watch,
        push_filter::PushFilter,
        testimony::Testimony,
        witnesses::Round,
    },
    lock,
    server::{Done, Server},
};

/// An agent's heartbeat or hello. Before it is answered, a majority of the replicas has to confirm that this one leads.
#[derive(Debug)]
pub(crate) struct Renewal {
    /// The node whose lease is to be renewed. `None`: it is a hello.
    pub(crate) node: Option<NodeId>,
    /// The timing that the agent was given when it connected.
    pub(crate) welcomed: Timing,
    pub(crate) testimony: Option<Testimony>,
    /// Gets the answer after a majority was asked. That has to begin after the heartbeat came.
    pub(crate) done: oneshot::Sender<Verdict>,
}

/// The answer to a [`Renewal`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The heartbeat may be acknowledged, with these readings of the boot clock and the cluster clock.
    Confirmed { leader_ms: u64, cluster_ms: u64 },
    /// No majority has confirmed that this replica leads.
    Unconfirmed,
    /// The agent has to connect again, because the state counts its node as silent or lost, or the timing has changed.
    ComeAgain,
}

/// How many renewals may wait for the loop. If there are more, agents wait for room.
pub(crate) const RENEWALS: usize = 4_096;

/// How often a majority is asked in the time between two heartbeats of an agent, at most. Renewals that come in between
/// share one question. Agents wait a tenth of that time for it, which is little of their lease.
const ROUNDS_A_HEARTBEAT: u32 = 10;

/// How often the loop looks after the Raft group, the cluster version, the timing, and the state hashes.
const TEND_PERIOD: Duration = Duration::from_millis(500);

/// Runs as long as the replica does, whether it leads or not.
pub(crate) async fn run(server: Arc<Server>, mut renewals: mpsc::Receiver<Renewal>) {
    let mut leadership = server.replica.leadership();
    let mut views = server.feed.views.clone();
    let mut pace = Pace::default();
    loop {
        let state = leadership.borrow_and_update().clone();
        if state.ready {
            tracing::info!(term = state.term, "this replica is now the leader");
            versions::found(&server).await;
            let term = Term::begin(server.clone(), state.term, pace.expect(boot_ms()));
            let ended = term.run(&mut leadership, &mut renewals).await;
            pace.led(server.clock.now_ms(), boot_ms());
            server.clock.stop();
            server.sessions.close();
            *lock(&server.gateways) = None;
            lock(&server.key_secrets).expire(u64::MAX);
            tracing::info!(term = state.term, "this replica is no longer the leader");
            if ended.is_break() {
                return;
            }
        } else {
            tokio::select! {
                changed = leadership.changed() => if changed.is_err() { return },
                Ok(()) = views.changed() => {
                    pace.saw(views.borrow_and_update().now_ms(), boot_ms());
                }
                Some(renewal) = renewals.recv() => drop(renewal.done.send(Verdict::Unconfirmed)),
            }
        }
    }
}

/// One term in which this replica leads. It begins when the first entry of the term is applied.
struct Term {
    server: Arc<Server>,
    number: u64,
    /// The number by which agents know this leader: see [`Server::fence`].
    fence: u64,
    watch: Watch,
    /// Asks a majority, for all renewals that came before. There is one such question at a time.
    renewing: Option<JoinHandle<(Vec<Renewal>, bool)>>,
    /// When the next question may begin.
    next_round: Instant,
    planner: Planner,
    planning: Option<JoinHandle<Planner>>,
    /// Runs every [`TEND_PERIOD`]. Returns whether a majority agrees on the state.
    tending: Option<JoinHandle<bool>>,
    tended: Instant,
    /// Whether a majority agrees on the state. If not, nothing is planned.
    sound: bool,
    replan: Replan,
    ticking: Option<JoinHandle<()>>,
    ticked: Instant,
    /// Logs a decision of the autoscaler.
    scaling: Option<JoinHandle<()>>,
    push_filter: PushFilter,
    round: Round,
    /// Logs changes of witnesses.
    assigning: Option<JoinHandle<()>>,
}

type Leadership = tokio::sync::watch::Receiver<rowen_raft::Leadership>;

impl Term {
    fn begin(server: Arc<Server>, number: u64, lived: Option<u64>) -> Self {
        let view = server.view();
        server.clock.start(view.now_ms(), lived, clock::catch_up_ms(&view));
        let watch = Watch::new(server.timing().initial(), &view, boot_ms());
        let now = Instant::now();
        let fence = server.fence(number);
        server.sessions.open(fence);
        *lock(&server.gateways) = Some(Gateways::default());
        Term {
            server,
            number,
            fence,
            watch,
            renewing: None,
            next_round: now,
            planner: Planner::default(),
            planning: None,
            tending: None,
            tended: now.checked_sub(TEND_PERIOD).unwrap_or(now), // the first round comes at once
            sound: true,
            replan: Replan::All,
            ticking: None,
            ticked: now,
            scaling: None,
            push_filter: PushFilter::default(),
            round: Round::default(),
            assigning: None,
        }
    }

    /// Returns when the term ends, with `Break` if the replica stops.
    async fn run(
        mut self,
        leadership: &mut Leadership,
        renewals: &mut mpsc::Receiver<Renewal>,
    ) -> ControlFlow<()> {
        let timing = *self.server.timing();
        let mut beat =
            interval(Duration::from_millis(timing.heartbeat_ms.min(timing.tick_ms).min(100)));
        beat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let work = self.server.feed.work.clone();
        let mut batch = Vec::new();
        while leadership.borrow_and_update().term == self.number && leadership.borrow().ready {
            tokio::select! {
                changed = leadership.changed() => if changed.is_err() {
                    return ControlFlow::Break(());
                },
                pending = work.take() => self.changed(pending),
                planner = ended(&mut self.planning) => self.planner = planner,
                sound = ended(&mut self.tending) => self.sound = sound,
                count = renewals.recv_many(&mut batch, RENEWALS), if self.renewing.is_none() => {
                    if count == 0 {
                        return ControlFlow::Break(());
                    }
                    self.confirm(std::mem::take(&mut batch));
                }
                (batch, confirmed) = ended(&mut self.renewing) => self.renew(batch, confirmed),
                _ = beat.tick() => self.beat(),
            }
            self.plan();
        }
        ControlFlow::Continue(())
    }

    /// Sends everything that should run there to each node for which something has changed, and notes how much has to be planned again.
    fn changed(&mut self, pending: Pending) {
        let view = self.server.view();
        self.replan = self.replan.max(pending.replan);
        let changed = pending.effects.into_iter().map(|Effect::Push(node)| node);
        let urgent = self.push_filter.urgent(&view, changed);
        push(&self.server, &view, urgent, self.fence);
    }

    /// Makes a plan on a thread of its own, and proposes it. There is one plan at a time.
    fn plan(&mut self) {
        if self.planning.is_some() || !self.sound || self.replan == Replan::No {
            return;
        }
        let (server, replan) = (self.server.clone(), std::mem::take(&mut self.replan));
        let mut planner = std::mem::take(&mut self.planner);
        self.planning = Some(task::spawn(async move {
            let view = server.view();
            let seen = view.applied();
            let planned = task::blocking(move || {
                let _span = tracing::debug_span!(target: "rowen::trace", "plan").entered();
                let plan = planner.plan(&view, replan);
                (planner, plan)
            });
            let Ok((mut planner, plan)) = planned.await else {
                tracing::error!(
                    "the planner panicked; scheduling is paused until the state changes"
                );
                return Planner::default();
            };
            let Some(command) = plan else { return planner };
            let done = server.propose(&Principal::own("planner"), None, command).await;
            let (accepted, rejected) = match done {
                Ok(Done { reply: Reply::Planned { accepted, rejected }, index }) => {
                    let is_fault = index == seen + 1;
                    log_rejected(&rejected, index, is_fault);
                    if is_fault {
                        server.disagreements.fetch_add(rejected.len() as u64, Relaxed);
                    }
                    (accepted, rejected.len())
                }
                failed => {
                    tracing::warn!(?failed, "a plan was not applied; replanning");
                    (0, 1)
                }
            };
            if rejected > 0 {
                planner.forget();
            }
            // Plan again until a plan is empty: more may fit now, and long plans are cut. But if no decision of the
            // plan was accepted, wait until the state changes. Otherwise a bug that makes the planner and apply
            // disagree would fill the log with the same plan.
            if accepted > 0 {
                server.feed.work.replan(Replan::New);
            }
            planner
        }));
    }

    /// Asks a majority of the replicas whether this one still leads. The question has to begin after the renewals came:
    /// otherwise a leader that was replaced could go on renewing leases. The loop does not wait for the answer, so that
    /// slow replicas delay nothing else.
    fn confirm(&mut self, batch: Vec<Renewal>) {
        let server = self.server.clone();
        let begins = self.next_round.max(Instant::now());
        let heartbeat_ms = timing::in_force(&server, &server.view()).heartbeat_ms;
        self.next_round = begins + Duration::from_millis(heartbeat_ms) / ROUNDS_A_HEARTBEAT;
        self.renewing = Some(task::spawn(async move {
            sleep_until(begins).await;
            let confirmed =
                planted(Bug::RenewWithoutQuorum) || server.replica.read_index().await.is_ok();
            (batch, confirmed)
        }));
    }

    /// Answers the renewals for which a majority was asked.
    fn renew(&mut self, batch: Vec<Renewal>, confirmed: bool) {
        let (view, now_ms) = (self.server.view(), boot_ms());
        let in_force = timing::in_force(&self.server, &view);
        let cluster_ms = self.server.clock.now_ms().unwrap_or(0);
        for Renewal { node, welcomed, testimony, done } in batch {
            let verdict = match node {
                _ if !confirmed => Verdict::Unconfirmed,
                Some(_) if welcomed != in_force => Verdict::ComeAgain,
                Some(node) if !self.watch.renew(&view, node, welcomed, now_ms) => {
                    Verdict::ComeAgain
                }
                _ => {
                    if let Some((node, testimony)) = node.zip(testimony) {
                        self.watch.testify(&view, node, testimony);
                    }
                    Verdict::Confirmed { leader_ms: now_ms, cluster_ms }
                }
            };
            let _ = done.send(verdict); // the agent may be gone
        }
    }

    /// Does what is due because time has passed.
    fn beat(&mut self) {
        let view = self.server.view();
        // An entry from `set-clock` can be applied after its caller has disconnected.
        self.server.clock.advance(view.now_ms());
        push(&self.server, &view, self.push_filter.postponed(), self.fence);
        self.watch.wake(boot_ms());
        for command in self.watch.due(&view, boot_ms()) {
            self.propose(command);
        }
        if self.assigning.as_ref().is_none_or(JoinHandle::is_finished) {
            let changes = self.round.step(&view, &self.watch, &self.server.sessions, boot_ms());
            self.assigning = changes.map(|command| self.propose(command));
        }
        self.scale(&view);
        lock(&self.server.key_secrets).expire(boot_ms());
        // Other entries move the clock too, but only a tick ends jobs that have reached their time limits.
        // Buyers are credited for a gap in the log that exceeds the node lease, so ticks must come sooner than that.
        let timing = self.server.timing();
        let bills = view.has_promises() || view.market().rules.queue.is_some();
        let most_ms = if bills { timing.node_lease_ms / 3 } else { u64::MAX };
        let tick = Duration::from_millis(timing.tick_ms.min(most_ms));
        if self.ticked.elapsed() >= tick
            && self.ticking.as_ref().is_none_or(JoinHandle::is_finished)
        {
            self.ticked = Instant::now();
            self.ticking = Some(self.propose(Command::Tick));
        }
        if self.tending.is_none() && self.tended.elapsed() >= TEND_PERIOD {
            self.tended = Instant::now();
            let server = self.server.clone();
            self.tending = Some(task::spawn(async move {
                members::step(&server).await;
                versions::step(&server).await;
                timing::begin(&server).await;
                state_hashes::compare(&server).await
            }));
        }
    }

    /// Logs the instance counts that the demand at gateways requires. A decision that is lost is made again.
    fn scale(&mut self, view: &Cluster) {
        if !self.scaling.as_ref().is_none_or(JoinHandle::is_finished) {
            return;
        }
        let scalings =
            lock(&self.server.gateways).as_mut().map(|all| all.scalings(view, boot_ms()));
        if let Some(scalings) = scalings.filter(|scalings| !scalings.is_empty()) {
            self.scaling = Some(self.propose(Hosting::Scale(scalings).into()));
        }
    }

    fn propose(&self, command: Command) -> JoinHandle<()> {
        let server = self.server.clone();
        task::spawn(async move {
            if let Err(status) = server.propose(&Principal::own("leader"), None, command).await {
                tracing::warn!(%status, "cannot record a cluster change");
            }
        })
    }
}

/// Waits for a task and takes its result. Without a task it waits for ever. If the task panicked, the default is
/// returned: no renewal is confirmed, no majority agrees, or the planner has forgotten its last plan.
async fn ended<T: Default>(task: &mut Option<JoinHandle<T>>) -> T {
    let Some(running) = task else { return std::future::pending().await };
    let result = running.await.unwrap_or_default();
    *task = None;
    result
}

/// Logs which decisions of the plan at `index` were rejected, and why. `is_fault`: the state had not changed since the
/// plan was made, so the rejection is a bug.
fn log_rejected(rejected: &[Rejected], index: u64, is_fault: bool) {
    for Rejected { decision, why } in rejected {
        match is_fault {
            true => tracing::error!(index, decision, %why, "planner and apply disagree"),
            false => {
                tracing::info!(index, decision, %why, "dropped a scheduling decision that is no longer valid")
            }
        }
    }
}

/// Sends nodes everything that they should run, if their agents are connected to this replica. `fence` has to be the
/// number of the term in which this replica leads. With the number of a newer term, agents would take an old view for
/// that term's.
pub(crate) fn push(
    server: &Server,
    view: &Cluster,
    nodes: impl IntoIterator<Item = NodeId>,
    fence: u64,
) {
    let now_ms = server.clock.now_ms().unwrap_or(view.now_ms());
    let mut wishes = convert::Wishes::new(view, fence, now_ms);
    for node in nodes {
        server.sessions.send_checks(view, node);
        server.sessions.desire(&server.config, view, node, wishes.of(node));
    }
}
