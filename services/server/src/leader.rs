//! The leader's loop, which runs the planner, sends nodes their desired state, detects unreachable nodes, scales
//! served fillers and advances the cluster clock.
//!
//! A replica discards its [`Term`] and its [`Leading`] state when it loses the leadership, and the next leader rebuilds
//! them from the replicated state.

pub(crate) mod accounts;
pub(crate) mod admission;
pub(crate) mod agents;
pub(crate) mod bridges;
mod checkpoints;
mod gangs;
pub(crate) mod handover;
pub(crate) mod heartbeats;
pub(crate) mod hellos;
pub(crate) mod idle;
mod job_starts;
pub(crate) mod leading;
pub(crate) mod links;
pub(crate) mod liveness;
mod mailbox;
pub(crate) mod market_secret;
pub(crate) mod ports;
pub(crate) mod prefetch;
pub(crate) mod progress;
pub(crate) mod push_filter;
mod reach;
mod recovery;
mod reports;
pub(crate) mod requests;
pub(crate) mod resignation;
pub(crate) mod root_buyers;
pub(crate) mod set_clock;
pub(crate) mod settings;
pub(crate) mod standbys;
mod start_time;
pub(crate) mod state;
pub(crate) mod step_exits;
mod swarms;
pub(crate) mod testimony;
pub(crate) mod transfer;
pub(crate) mod unkillable;
mod upgrade;
mod witness_choice;
mod witnesses;

use std::{
    collections::VecDeque,
    ops::ControlFlow,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use rowen_raft::task;
use rowen_state::{
    Cluster,
    command::Command,
    commerce::hosting::Hosting,
    model::{Effect, NodeId, Replan, Reply, reasons::Rejected},
    scheduler::nodes::NodeChange,
};
use tokio::{
    task::JoinHandle,
    time::{Instant, MissedTickBehavior, interval, sleep_until},
};

use crate::{
    consensus::{
        clock::{Clock, Pace},
        log::Done,
        members, state_hashes,
        state_machine::{Pending, next_view},
        timing, versions,
    },
    core::Planner,
    identity::principal::Principal,
    leader::{leading::Leading, push_filter::PushFilter, state::Leader, witnesses::Round},
    mutex::lock,
    system_time::boot_ms,
};

/// The number of streams that the loop wakes before it lets other tasks run.
const WAKE_AT_ONCE: usize = 64;
/// The maximum number of unreachable or lost nodes in one log entry.
const NODES_PER_ENTRY: usize = 1_024;
/// The shortest time between two entries about late nodes, so that a wave of agents shares few entries.
const LATE_PAUSE: Duration = Duration::from_millis(500);

/// The pause after two consecutive empty plans. A stream of changes that start nothing then shares one plan.
const EMPTY_PLAN_PAUSE: Duration = Duration::from_millis(5);
/// How often the loop looks after the Raft group, the cluster version, the timing, and the state hashes.
const TEND_PERIOD: Duration = Duration::from_millis(500);

/// Runs as long as the replica does, whether it leads or not.
pub(crate) async fn run(leader: Arc<Leader>) {
    let mut leadership = leader.log.replica.leadership();
    let mut views = leader.log.feed.views.clone();
    let mut pace = Pace::default();
    loop {
        let state = leadership.borrow_and_update().clone();
        if state.ready {
            tracing::info!(term = state.term, "this replica is now the leader");
            let ended = lead(&leader, state.term, &mut leadership, &mut pace).await;
            tracing::info!(term = state.term, "this replica is no longer the leader");
            if ended.is_break() {
                return;
            }
        } else {
            tokio::select! {
                changed = leadership.changed() => if changed.is_err() { return },
                Ok(()) = next_view(&mut views) => {
                    pace.saw(views.borrow_and_update().now_ms(), boot_ms());
                }
            }
        }
    }
}

/// Leads until the term ends. Returns `Break` if the replica stops.
async fn lead(
    leader: &Arc<Leader>,
    term: u64,
    leadership: &mut Leadership,
    pace: &mut Pace,
) -> ControlFlow<()> {
    let log = &leader.log;
    while !versions::found(log).await {
        tokio::select! {
            ended = term_end(leadership, term) => return ended,
            () = tokio::time::sleep(TEND_PERIOD) => {}
        }
    }
    let catch_up_ms = match pace.expect(boot_ms()) {
        Some(_) => 0,
        None => start_time::allowed_ms(log).await,
    };
    let clock = Arc::new(Clock::start(log.view().now_ms(), pace.expect(boot_ms()), catch_up_ms));
    let interrupted = tokio::select! {
        biased;
        () = upgrade::run(log, &clock) => None,
        ended = term_end(leadership, term) => Some(ended),
    };
    let ended = match interrupted {
        Some(ended) => ended,
        None => Term::begin(leader.clone(), term, clock.clone()).run(leadership).await,
    };
    pace.led(clock.now_ms(), boot_ms());
    ended
}

/// Returns when this replica no longer leads in `term`, with `Break` if it stops.
async fn term_end(leadership: &mut Leadership, term: u64) -> ControlFlow<()> {
    match leadership.wait_for(|now| now.term != term || !now.ready).await {
        Ok(_) => ControlFlow::Continue(()),
        Err(_) => ControlFlow::Break(()),
    }
}

/// One term in which this replica leads. It begins when the first entry of the term is applied, and the cluster has
/// reached the version floor.
struct Term {
    leader: Arc<Leader>,
    number: u64,
    leading: Arc<Leading>,
    /// The tasks that acknowledge heartbeats, log reports, hand over the leadership and announce the term.
    workers: [JoinHandle<()>; 4],
    /// The nodes whose streams must send a new desired state.
    to_update: VecDeque<NodeId>,
    planner: Planner,
    /// Also returns whether the plan was empty.
    planning: Option<JoinHandle<(Planner, bool)>>,
    was_empty: bool,
    paused_until: Option<Instant>,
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
    /// Logs the nodes that have become late or punctual.
    marking: Option<JoinHandle<()>>,
}

type Leadership = tokio::sync::watch::Receiver<rowen_raft::Leadership>;

impl Term {
    fn begin(leader: Arc<Leader>, number: u64, clock: Arc<Clock>) -> Self {
        let view = leader.log.view();
        let configured = leader.log.timing().initial();
        let leading = Arc::new(Leading::new(leader.log.fence(number), clock, configured, &view));
        leader.set_leading(Some(leading.clone()));
        let workers = [
            task::spawn(heartbeats::run(leader.log.clone(), leading.clone())),
            task::spawn(reports::run(leader.clone(), leading.clone())),
            task::spawn(reach::run(leader.clone(), leading.clone())),
            task::spawn(leader.standbys.clone().announce(leader.config.address(), leading.fence)),
        ];
        let now = Instant::now();
        Term {
            leader,
            number,
            leading,
            workers,
            to_update: VecDeque::new(),
            planner: Planner::default(),
            planning: None,
            was_empty: false,
            paused_until: None,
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
            marking: None,
        }
    }

    /// Returns when the term ends, with `Break` if the replica stops.
    async fn run(mut self, leadership: &mut Leadership) -> ControlFlow<()> {
        let timing = *self.leader.log.timing();
        let mut beat =
            interval(Duration::from_millis(timing.heartbeat_ms.min(timing.tick_ms).min(100)));
        beat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let work = self.leader.log.feed.work.clone();
        while leadership.borrow_and_update().term == self.number && leadership.borrow().ready {
            tokio::select! {
                changed = leadership.changed() => if changed.is_err() {
                    return ControlFlow::Break(());
                },
                pending = work.take(), if self.paused_until.is_none() => self.changed(pending),
                (planner, is_empty) = ended(&mut self.planning) => self.planned(planner, is_empty),
                () = sleep_until(self.paused_until.unwrap_or(self.ticked)), if self.paused_until.is_some() => {
                    self.paused_until = None;
                }
                sound = ended(&mut self.tending) => self.sound = sound,
                () = tokio::task::yield_now(), if !self.to_update.is_empty() => {}
                _ = beat.tick() => self.beat(),
            }
            self.update_streams();
            self.call_roll();
            self.plan();
        }
        ControlFlow::Continue(())
    }

    /// Notes which nodes need a new desired state, and how much has to be planned again.
    fn changed(&mut self, pending: Pending) {
        let view = self.leader.log.view();
        self.replan = self.replan.max(pending.replan);
        let changed = pending.effects.into_iter().map(|Effect::Push(node)| node);
        self.to_update.extend(self.push_filter.urgent(&view, changed));
    }

    /// Wakes a few streams. If it woke thousands at once, heartbeats would queue behind all of them.
    fn update_streams(&mut self) {
        let nodes = self.to_update.drain(..self.to_update.len().min(WAKE_AT_ONCE));
        nodes.filter_map(|node| self.leading.sessions.get(node)).for_each(|stream| stream.update());
        self.leading.has_waiting_updates.store(!self.to_update.is_empty(), Relaxed);
    }

    /// Makes a plan on a thread of its own, and proposes it. There is one plan at a time.
    fn plan(&mut self) {
        if self.planning.is_some()
            || self.paused_until.is_some()
            || !self.sound
            || self.replan == Replan::No
            || !*self.leading.roll_call.borrow()
        {
            return;
        }
        let (leader, replan) = (self.leader.clone(), std::mem::take(&mut self.replan));
        let mut planner = std::mem::take(&mut self.planner);
        self.planning = Some(task::spawn(async move {
            let view = leader.log.view();
            let (seen, started) = (view.applied(), Instant::now());
            let planned = task::blocking(move || {
                let _span = tracing::debug_span!(target: "rowen::trace", "plan").entered();
                let plan = planner.plan(&view, replan);
                (planner, plan)
            });
            // The planner contains its own panics, so the task fails only if the replica is stopping.
            let Ok((mut planner, plan)) = planned.await else { return Default::default() };
            leader.plans.record(started.elapsed());
            leader.questions.last_plan.publish(planner.waiting());
            if planner.waiting().panics().is_unfinished() {
                leader.log.feed.work.replan(Replan::All);
                return (planner, false);
            }
            let Some(command) = plan else { return (planner, true) };
            let done = leader.log.propose(&Principal::own("planner"), None, command).await;
            let (accepted, rejected) = match done {
                Ok(Done { reply: Reply::Planned { accepted, rejected }, index }) => {
                    let is_fault = index == seen + 1;
                    log_rejected(&rejected, index, is_fault);
                    if is_fault {
                        leader.disagreements.fetch_add(rejected.len() as u64, Relaxed);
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
                leader.log.feed.work.replan(Replan::New);
            }
            (planner, false)
        }));
    }

    /// Lets planning and sales begin when every node has reached this leader or is marked as late.
    fn call_roll(&self) {
        if !*self.leading.roll_call.borrow() && lock(&self.leading.watch).has_called_roll() {
            self.leading.roll_call.send_replace(true);
        }
    }

    fn planned(&mut self, planner: Planner, is_empty: bool) {
        self.paused_until = (is_empty && self.was_empty).then(|| Instant::now() + EMPTY_PLAN_PAUSE);
        (self.planner, self.was_empty) = (planner, is_empty);
    }

    /// Does what is due because time has passed.
    fn beat(&mut self) {
        let view = self.leader.log.view();
        // An entry from `set-clock` can be applied after its caller has disconnected.
        self.leading.clock.advance(view.now_ms());
        if self.to_update.is_empty() {
            self.to_update.extend(self.push_filter.postponed());
        }
        self.leading.awaits_plan.store(self.planning.is_some() || !self.sound, Relaxed);
        self.leading.gangs.prune(&view);
        self.check_liveness();
        self.mark_late_nodes();
        if self.assigning.as_ref().is_none_or(JoinHandle::is_finished) {
            let changes = self.round.step(&view, &self.leading, boot_ms());
            self.assigning = changes.map(|command| self.propose(command));
        }
        self.scale(&view);
        lock(&self.leading.key_secrets).expire(boot_ms());
        // Other entries move the clock too, but only a tick ends jobs that have reached their time limits.
        // Buyers are credited for a gap in the log that exceeds the node lease, so ticks must come sooner than that.
        let timing = self.leader.log.timing();
        let bills =
            view.commerce().has_promises() || view.commerce().market().rules.queue.is_some();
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
            let log = self.leader.log.clone();
            self.tending = Some(task::spawn(async move {
                members::step(&log).await;
                versions::step(&log).await;
                timing::begin(&log).await;
                state_hashes::compare(&log).await
            }));
        }
    }

    /// Logs the nodes that have become unreachable or lost.
    fn check_liveness(&self) {
        let mut watch = lock(&self.leading.watch);
        let view = self.leader.log.view();
        watch.wake(boot_ms());
        let commands = watch.due(&view, boot_ms());
        drop(watch);
        let can_batch = commands.len() > 1;
        let mut changes = Vec::new();
        for command in commands {
            match NodeChange::of(&command).filter(|_| can_batch) {
                Some(change) => changes.push(change),
                None => drop(self.propose(command)),
            }
        }
        for batch in changes.chunks(NODES_PER_ENTRY) {
            self.propose(Command::Nodes(batch.to_vec()));
        }
    }

    /// Logs the nodes that have begun or ceased to miss heartbeats.
    fn mark_late_nodes(&mut self) {
        if self.marking.as_ref().is_some_and(|task| !task.is_finished()) {
            return;
        }
        let mut watch = lock(&self.leading.watch);
        let view = self.leader.log.view();
        let changes = watch.late_changes(&view, boot_ms());
        drop(watch);
        if !changes.is_empty() {
            let logged = self.propose(Command::Nodes(changes));
            self.marking = Some(task::spawn(async move {
                let _ = tokio::join!(logged, tokio::time::sleep(LATE_PAUSE));
            }));
        }
    }

    /// Logs the instance counts and replacements that the gateways' reports require. A decision that is lost is made again.
    fn scale(&mut self, view: &Cluster) {
        if !self.scaling.as_ref().is_none_or(JoinHandle::is_finished) {
            return;
        }
        let mut gateways = lock(&self.leading.gateways);
        if let Some(trade) = gateways.exhaustion(view, boot_ms()) {
            self.scaling = Some(self.propose(Command::Trade(Box::new(trade))));
            return;
        }
        let command = gateways.failed.replacement(view, boot_ms());
        let command = command.or_else(|| gateways.awaited_answers(view, boot_ms())).or_else(|| {
            Some(gateways.scalings(view, boot_ms()))
                .filter(|all| !all.is_empty())
                .map(Hosting::Scale)
        });
        self.scaling = command.map(|command| self.propose(command.into()));
    }

    fn propose(&self, command: Command) -> JoinHandle<()> {
        let log = self.leader.log.clone();
        task::spawn(async move {
            if let Err(status) = log.propose(&Principal::own("leader"), None, command).await {
                tracing::warn!(%status, "cannot record a cluster change");
            }
        })
    }
}

impl Drop for Term {
    fn drop(&mut self) {
        self.leader.set_leading(None);
        self.leading.sessions.close();
        self.leading.roll_call.send_replace(true); // Requests that wait for it then find that the term has ended.
        self.workers.iter().for_each(JoinHandle::abort);
        self.leading.heartbeats.close();
        self.leading.reports.close();
    }
}

/// Waits for a task and takes its result. Without a task it waits for ever. If the task panicked, the default is
/// returned: no majority agrees, or the planner has forgotten its last plan.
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
