//! Determines which nodes are unreachable and which are lost. Only the leader tracks each node's last heartbeat; the
//! log records only that a node has become unreachable or lost.
//!
//! This module performs no IO: the time is an argument, in milliseconds on a clock that keeps running while the machine
//! is suspended.

use std::collections::{BTreeMap, BTreeSet};

use rowen_planted::{Bug, planted};
use rowen_state::{Cluster, Command, Liveness, Node, NodeId, Table, Timing, Vouching};

use super::testimony::{Testimonies, Testimony, with_drift};

/// If a command is lost, it is proposed again after this time, and from then on each time after twice as long.
const PROPOSE_AGAIN_MS: u64 = 500;
const PROPOSE_AGAIN_MAX_MS: u64 = 30_000;
/// The least number of heartbeats in a node lease.
const BEATS_A_LEASE: u64 = 3;

/// When this leader last acknowledged a heartbeat of each node.
#[derive(Clone, Debug)]
pub(crate) struct Watch {
    /// The timing in force. Until the state has one, it is the configured one.
    timing: Timing,
    /// Log index of the entry that put it in force. 0: it is the configured one.
    since: u64,
    /// The longest times of all earlier timings, and since when they are not granted any more. Agents may still have
    /// such leases, so no node counts as lost before they have run out.
    earlier: Option<(u64, Timing)>,
    /// When to check again whether [`Command::SettleTiming`] must be proposed.
    settle_again_at_ms: u64,
    /// By this time, all leases of earlier timings have run out. Unlike `earlier`, it is never forgotten, because witnesses
    /// may have extended such a lease at its very end.
    earlier_end_ms: u64,
    /// The time of the last beat.
    awake_ms: u64,
    nodes: BTreeMap<NodeId, Heard>,
    testimonies: Testimonies,
    /// The rows with which `nodes` was last compared.
    followed: Table<NodeId, Node>,
    /// The nodes that had missed their heartbeat timeout at the last scan.
    overdue: BTreeSet<NodeId>,
    /// No other node has been silent since an earlier time, so no scan is needed until one timeout after it.
    oldest_ms: u64,
}

/// What the leader knows of a node whose agent has connected.
#[derive(Clone, Copy, Debug)]
struct Heard {
    /// Log index of the entry that says that the agent has connected.
    came: u64,
    /// When a heartbeat was last acknowledged, or when the agent connected.
    at_ms: u64,
    /// When this leader first knew of this connection.
    first_ms: u64,
    /// The witness set that the agent last confirmed.
    saved_index: u64,
    /// When the node's timeout had expired, according to its witnesses.
    expired_ms: Option<u64>,
    /// The last proposal about the node.
    proposed: Option<Verdict>,
    /// The leader has proposed to count the node as lost. Until the log has decided, no heartbeat is acknowledged.
    doomed: bool,
    /// When to propose the same again, and how long to wait after that.
    again_at_ms: u64,
    again_in_ms: u64,
}

impl Heard {
    fn new(came: u64, at_ms: u64) -> Self {
        Heard {
            came,
            at_ms,
            first_ms: at_ms,
            saved_index: 0,
            expired_ms: None,
            proposed: None,
            doomed: false,
            again_at_ms: 0,
            again_in_ms: PROPOSE_AGAIN_MS,
        }
    }

    /// The command for a verdict, unless it was proposed recently.
    fn propose(&mut self, node: NodeId, verdict: Verdict, now_ms: u64) -> Option<Command> {
        if self.proposed.replace(verdict) != Some(verdict) {
            (self.again_at_ms, self.again_in_ms) = (0, PROPOSE_AGAIN_MS);
        }
        if now_ms < self.again_at_ms {
            return None;
        }
        self.again_at_ms = now_ms + self.again_in_ms;
        self.again_in_ms = (self.again_in_ms * 2).min(PROPOSE_AGAIN_MAX_MS);
        self.doomed |= verdict == Verdict::Lost;
        let came = self.came;
        Some(match verdict {
            Verdict::Unreachable => Command::Vouching(Vouching::Unreachable { node, came }),
            Verdict::Stopping => Command::NodeSilent { node, came },
            Verdict::Lost => Command::NodeLost { node, came },
        })
    }
}

/// What is known about the tasks of a node that has missed its heartbeat timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    /// They may still be running.
    Unreachable,
    /// They have been told to stop.
    Stopping,
    /// They have exited.
    Lost,
}

/// This leader's contact with the connected agent of a node.
pub(crate) struct Contact {
    /// When it began.
    pub(crate) first_ms: u64,
    /// When a heartbeat was last acknowledged.
    pub(crate) last_ms: u64,
    /// The witness set that the agent last confirmed.
    pub(crate) saved_index: u64,
}

impl Watch {
    /// For a new leader. It cannot know which heartbeats the previous leader acknowledged, so for all nodes the lease
    /// counts from now on. `configured` is the timing until the state has one.
    pub(crate) fn new(configured: Timing, cluster: &Cluster, now_ms: u64) -> Self {
        let mut watch = Watch {
            timing: configured,
            since: 0,
            earlier: None,
            settle_again_at_ms: 0,
            earlier_end_ms: 0,
            awake_ms: now_ms,
            nodes: BTreeMap::new(),
            testimonies: Testimonies::default(),
            followed: cluster.nodes().clone(),
            overdue: BTreeSet::new(),
            oldest_ms: now_ms,
        };
        if let Some(in_force) = cluster.meta().timing {
            (watch.timing, watch.since) = (in_force.timing, in_force.since);
            in_force.earlier.into_iter().for_each(|earlier| watch.remember(earlier, now_ms));
        }
        for node in cluster.nodes().values().filter(|node| is_watched(node)) {
            watch.heard(node, now_ms);
        }
        watch
    }

    /// Whether a heartbeat may be acknowledged. Before that, a majority of the replicas has to confirm that this one
    /// leads, and it has to be asked after the heartbeat came. If the answer is no, the agent has to connect again.
    /// That is so if the state counts the node as silent or lost, or is about to, and if the agent was `welcomed` with
    /// a timing that is not in force any more: it would count its lease by that.
    pub(crate) fn renew(
        &mut self,
        cluster: &Cluster,
        node: NodeId,
        welcomed: Timing,
        now_ms: u64,
    ) -> bool {
        self.follow_timing(cluster, now_ms);
        if welcomed != self.timing {
            return false;
        }
        let Some(row) = cluster.nodes().get(node).filter(|row| row.liveness == Liveness::Up) else {
            return false;
        };
        let heard = self.heard(row, now_ms);
        if !heard.doomed {
            let Heard { first_ms, saved_index, .. } = *heard;
            *heard =
                Heard { first_ms, saved_index, ..Heard::new(row.came, heard.at_ms.max(now_ms)) };
        }
        !heard.doomed
    }

    /// Records that an agent has reconnected without a log entry. Fails if a verdict about the node may be on its way to
    /// the log, because only a new entry voids that.
    pub(crate) fn resume(&mut self, node: &Node, now_ms: u64) -> bool {
        let heard = self.heard(node, now_ms);
        let is_undisputed = heard.proposed.is_none();
        if is_undisputed {
            *heard = Heard::new(node.came, heard.at_ms.max(now_ms));
        }
        is_undisputed
    }

    /// Records the testimony in a heartbeat that [`Watch::renew`] has just accepted.
    pub(crate) fn testify(&mut self, cluster: &Cluster, node: NodeId, testimony: Testimony) {
        let row = cluster.nodes().get(node).filter(|row| row.came == testimony.came);
        let Some(own) = row.and_then(|row| row.witnessing.own.as_ref()) else { return };
        self.testimonies.record(node, own.key, testimony, self.timing.drift_ppm);
        self.nodes.entry(node).and_modify(|heard| heard.saved_index = testimony.said.saved_index);
    }

    /// `None` if this leader does not know the node's current connection yet.
    pub(crate) fn contact(&self, node: &Node) -> Option<Contact> {
        let heard = self.nodes.get(&node.id).filter(|heard| heard.came == node.came)?;
        Some(Contact {
            first_ms: heard.first_ms,
            last_ms: heard.at_ms,
            saved_index: heard.saved_index,
        })
    }

    /// Call this on every beat. A leader that was frozen has missed heartbeats through its own fault, so it waits for all
    /// nodes again, as a new leader does.
    pub(crate) fn wake(&mut self, now_ms: u64) {
        if now_ms.saturating_sub(std::mem::replace(&mut self.awake_ms, now_ms))
            > self.timing.node_lease_ms / 2
        {
            for heard in self.nodes.values_mut().filter(|heard| heard.proposed.is_none()) {
                (heard.at_ms, heard.first_ms) = (now_ms, now_ms);
            }
        }
    }

    /// The commands that are due: for nodes that are silent or lost, and for the timing.
    pub(crate) fn due(&mut self, cluster: &Cluster, now_ms: u64) -> Vec<Command> {
        self.follow(cluster, now_ms);
        let mut commands = Vec::from_iter(self.settled(cluster, now_ms));
        let remembered = self.earlier;
        let earlier_over = |notice_ms| {
            remembered.is_none_or(|(since_ms, timing)| {
                now_ms.saturating_sub(since_ms) > until_lost_ms(timing, notice_ms)
            })
        };
        // Until an agent hears of a shorter lease, it sends heartbeats as rarely as the previous timing allowed. How
        // rarely follows from the earlier interval between heartbeats, and not from the earlier lease. After a restore
        // that may be of any length.
        let earlier = cluster.meta().timing.and_then(|in_force| in_force.earlier);
        let beats_ms = earlier.map_or(0, |earlier| {
            earlier.heartbeat_interval_ms(cluster.nodes().len()) * BEATS_A_LEASE
        });
        let lease_ms = self.timing.node_lease_ms.max(beats_ms);
        let Timing { kill_ms, drift_ppm, .. } =
            earlier.map_or(self.timing, |earlier| earlier.widest(self.timing));
        self.find_overdue(lease_ms, now_ms);
        for id in &self.overdue {
            let Some(heard) = self.nodes.get_mut(id) else { continue };
            let silence_ms = now_ms.saturating_sub(heard.at_ms);
            if silence_ms <= lease_ms {
                continue;
            }
            let Some(node) = cluster.nodes().get(*id) else { continue };
            let notice_ms = longest_notice_ms(cluster, node);
            let mut verdict = match silence_ms > until_lost_ms(self.timing, notice_ms)
                && earlier_over(notice_ms)
            {
                true => Verdict::Lost,
                false => Verdict::Stopping,
            };
            // An extension permits no launch, so it is harmless on a node without allocations.
            if node.witnessing.may_extend() && !node.is_firm() && !node.owners().is_empty() {
                // An agent confirms a set only after its leases of earlier timings have run out.
                let earlier_ms =
                    if node.witnessing.saved.index > self.since { 0 } else { self.earlier_end_ms };
                let granted_ms =
                    earlier_ms.max(heard.at_ms + with_drift(self.timing.node_lease_ms, drift_ppm));
                let proven =
                    || self.testimonies.expired_ms(&node.witnessing, granted_ms, drift_ppm);
                heard.expired_ms = heard.expired_ms.or_else(proven);
                let exit_ms = with_drift(notice_ms + kill_ms, drift_ppm);
                verdict = match heard.expired_ms {
                    None if planted(Bug::UnreachableStopsGang) => Verdict::Stopping,
                    None => Verdict::Unreachable,
                    Some(_) if planted(Bug::GraceFromHeartbeat) || planted(Bug::NoMargin) => {
                        verdict
                    }
                    Some(expired_ms) if now_ms <= expired_ms + exit_ms => Verdict::Stopping,
                    Some(_) => verdict,
                };
            }
            let is_news = match verdict {
                Verdict::Unreachable => node.liveness == Liveness::Up,
                Verdict::Stopping => node.liveness == Liveness::Up || node.witnessing.is_awaited,
                Verdict::Lost => true,
            };
            if is_news {
                commands.extend(heard.propose(*id, verdict, now_ms));
            }
        }
        commands
    }

    /// Updates `overdue`. While all agents send heartbeats, this visits the nodes about once per heartbeat timeout.
    fn find_overdue(&mut self, lease_ms: u64, now_ms: u64) {
        let is_overdue = |at_ms: u64| now_ms.saturating_sub(at_ms) > lease_ms;
        if !is_overdue(self.oldest_ms) {
            return;
        }
        self.overdue.clear();
        self.oldest_ms = now_ms;
        for (id, heard) in &self.nodes {
            if is_overdue(heard.at_ms) {
                self.overdue.insert(*id);
            } else {
                self.oldest_ms = self.oldest_ms.min(heard.at_ms);
            }
        }
    }

    /// Takes over a new timing from the state. Leases that were granted before it stay valid, and are remembered.
    fn follow_timing(&mut self, cluster: &Cluster, now_ms: u64) {
        let Some(in_force) = cluster.meta().timing.filter(|new| new.since != self.since) else {
            return;
        };
        let before = std::mem::replace(&mut self.timing, in_force.timing);
        self.since = in_force.since;
        let more = [self.earlier.map(|(_, timing)| timing), in_force.earlier];
        let widest = more.into_iter().flatten().fold(before, Timing::widest);
        self.remember(widest, now_ms);
    }

    fn remember(&mut self, earlier: Timing, now_ms: u64) {
        self.earlier = Some((now_ms, earlier));
        self.earlier_end_ms = now_ms + with_drift(earlier.node_lease_ms, earlier.drift_ppm);
    }

    /// The command that says that no lease of an earlier timing is left, once that is sure.
    fn settled(&mut self, cluster: &Cluster, now_ms: u64) -> Option<Command> {
        let (since_ms, timing) = self.earlier?;
        if now_ms < self.settle_again_at_ms {
            return None;
        }
        let end_ms = since_ms + until_lost_ms(timing, longest_notice_of_all_ms(cluster));
        if now_ms <= end_ms {
            // The check visits all allocations, so it is not repeated on every beat.
            self.settle_again_at_ms = end_ms.min(now_ms + self.timing.node_lease_ms);
            return None;
        }
        let Some(in_force) = cluster.meta().timing.filter(|timing| timing.earlier.is_some()) else {
            self.earlier = None;
            return None;
        };
        if cluster.unknown_nodes().next().is_some() {
            self.settle_again_at_ms = now_ms + PROPOSE_AGAIN_MS;
            return None;
        }
        self.settle_again_at_ms = now_ms + PROPOSE_AGAIN_MAX_MS;
        Some(Command::SettleTiming { since: in_force.since })
    }

    /// Takes over from the state which agents have connected, and which nodes are lost or gone.
    fn follow(&mut self, cluster: &Cluster, now_ms: u64) {
        self.follow_timing(cluster, now_ms);
        let earlier = std::mem::replace(&mut self.followed, cluster.nodes().clone());
        for id in cluster.nodes().changed_since(&earlier) {
            match cluster.nodes().get(id).filter(|node| is_watched(node)) {
                Some(node) => _ = self.heard(node, now_ms),
                None => _ = self.nodes.remove(&id),
            }
        }
    }

    /// What the leader knows of a node. If its agent has connected again, that begins anew.
    fn heard(&mut self, node: &Node, now_ms: u64) -> &mut Heard {
        let heard = self.nodes.entry(node.id).or_insert(Heard::new(node.came, now_ms));
        if heard.came != node.came {
            *heard = Heard::new(node.came, now_ms);
        }
        heard
    }
}

fn is_watched(node: &Node) -> bool {
    matches!(node.liveness, Liveness::Up | Liveness::Silent)
}

/// The longest grace period of any task that may be running.
fn longest_notice_of_all_ms(cluster: &Cluster) -> u64 {
    let known = cluster.allocations().values().map(|allocation| allocation.notice_ms);
    // After a restore, jobs may run that the state does not know to be running.
    let jobs = cluster.jobs().values().filter(|job| cluster.is_unsure_of(job.id));
    known.chain(jobs.map(|job| job.spec.notice_ms)).max().unwrap_or(0)
}

/// How long a new leader waits before it starts the jobs of a restored backup. `None`: no such job waits.
pub(crate) fn restore_wait_ms(cluster: &Cluster) -> Option<u64> {
    let earlier = cluster.meta().timing?.earlier?;
    let waits =
        cluster.jobs().values().any(|job| job.state.waits() && cluster.is_unsure_of(job.id));
    waits.then(|| until_lost_ms(earlier, longest_notice_of_all_ms(cluster)))
}

/// The margin, rounded up: (node lease + notice + kill time) × (1 + drift). After a silence of that length, all tasks
/// of the node have surely ended.
fn until_lost_ms(timing: Timing, notice_ms: u64) -> u64 {
    if planted(Bug::NoMargin) {
        return timing.node_lease_ms;
    }
    with_drift(timing.node_lease_ms + notice_ms + timing.kill_ms, timing.drift_ppm)
}

/// The longest time that a task on the node may get to end itself when the lease runs out.
fn longest_notice_ms(cluster: &Cluster, node: &Node) -> u64 {
    let owners = node.owners();
    let notices =
        owners.iter().filter_map(|id| cluster.allocations().get(*id)).map(|a| a.notice_ms);
    notices.max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use rowen_state::{Entry, JobId, NodeReport};

    use super::*;

    #[test]
    fn the_margin_covers_lease_notice_kill_and_drift() {
        assert_eq!(until_lost_ms(CONFIGURED, 120_000), 132_132);
        assert_eq!(until_lost_ms(CONFIGURED, 0), 12_012);
        let odd = Timing { node_lease_ms: 1, heartbeat_ms: 1, kill_ms: 0, drift_ppm: 1 };
        assert_eq!(until_lost_ms(odd, 0), 2, "rounded up, never down");
    }

    const CONFIGURED: Timing =
        Timing { node_lease_ms: 10_000, heartbeat_ms: 1_000, kill_ms: 2_000, drift_ppm: 1_000 };
    const NODE: NodeId = NodeId(1);

    /// A cluster of one node, whose agent has connected.
    struct World(Cluster);

    impl World {
        fn new() -> World {
            World::from(Cluster::default())
        }

        fn from(cluster: Cluster) -> World {
            let mut world = World(cluster);
            let fabric = rowen_topology::drawing::parse("block a: n1 x2").unwrap();
            world.apply(Command::SetFabric(fabric)).unwrap();
            world.come();
            world
        }

        fn apply(&mut self, command: Command) -> crate::Answer {
            let entry = Entry { at_ms: 1, principal: "test".into(), request: None, command };
            self.0.apply(self.0.applied() + 1, &entry).answer.unwrap()
        }

        fn come(&mut self) {
            let report = NodeReport {
                node: NODE,
                boot_id: "boot".into(),
                addr: "n1".into(),
                ports: vec![],
                healthy: rowen_state::GpuMask::first(2),
                simulated: true,
                version: String::new(),
                folder: None,
                said_ms: None,
                tasks: vec![],
                witness: Default::default(),
            };
            self.apply(Command::NodeUp(report)).unwrap();
        }

        fn liveness(&self) -> Liveness {
            self.0.nodes().get(NODE).unwrap().liveness
        }
    }

    #[test]
    fn a_node_whose_loss_is_proposed_is_not_acknowledged_until_it_comes_again() {
        let mut world = World::new();
        let mut watch = Watch::new(CONFIGURED, &world.0, 0);
        assert!(watch.renew(&world.0, NODE, CONFIGURED, 9_000));
        assert_eq!(watch.due(&world.0, 19_000), []);
        assert!(matches!(watch.due(&world.0, 19_001)[..], [Command::NodeSilent { .. }]));
        assert!(
            watch.renew(&world.0, NODE, CONFIGURED, 19_002),
            "the state still says that it is up"
        );
        let lost = watch.due(&world.0, 19_003 + 12_012);
        assert!(matches!(lost[..], [Command::NodeLost { .. }]));
        assert!(!watch.renew(&world.0, NODE, CONFIGURED, 31_016), "the log has yet to decide");
        // The agent may connect again before the log has the loss, or after it. This is the first case.
        let mut after = World(world.0.clone());
        after.come();
        assert!(after.apply(lost[0].clone()).is_err(), "void: it has come again");
        assert_eq!(after.liveness(), Liveness::Up);
        assert!(watch.clone().renew(&after.0, NODE, CONFIGURED, 31_017));
        assert_eq!(watch.clone().due(&after.0, 31_018), [], "its silence begins afresh");

        world.apply(lost[0].clone()).unwrap();
        assert_eq!(world.liveness(), Liveness::Lost);
        assert!(!watch.renew(&world.0, NODE, CONFIGURED, 31_017), "an old stream renews nothing");
        assert_eq!(watch.due(&world.0, 99_000), []);
        world.come();
        assert!(watch.renew(&world.0, NODE, CONFIGURED, 99_001));
        assert_eq!(watch.due(&world.0, 99_002), []);
    }

    #[test]
    fn a_node_resumes_only_while_no_verdict_about_it_is_proposed() {
        let world = World::new();
        let (mut watch, node) = (Watch::new(CONFIGURED, &world.0, 0), world.0.nodes().get(NODE));
        assert!(watch.resume(node.unwrap(), 9_000));
        assert_eq!(watch.due(&world.0, 19_000), []);
        assert!(matches!(watch.due(&world.0, 19_001)[..], [Command::NodeSilent { .. }]));
        assert!(!watch.resume(node.unwrap(), 19_002));
    }

    #[test]
    fn a_new_leader_starts_every_lease_afresh() {
        let world = World::new();
        let began_ms = 1_000_000; // long after all that the previous leader acknowledged
        let watch = Watch::new(CONFIGURED, &world.0, began_ms);
        let due = |after_ms| watch.clone().due(&world.0, began_ms + after_ms);
        assert_eq!(due(10_000), []);
        assert!(matches!(due(10_001)[..], [Command::NodeSilent { .. }]));
        assert!(matches!(due(12_012)[..], [Command::NodeSilent { .. }]));
        assert!(matches!(due(12_013)[..], [Command::NodeLost { .. }]));
    }

    #[test]
    fn a_leader_that_was_frozen_blames_no_node() {
        let world = World::new();
        let mut watch = Watch::new(CONFIGURED, &world.0, 0);
        watch.wake(60_000);
        assert_eq!(watch.due(&world.0, 70_000), []);
        assert!(matches!(watch.due(&world.0, 70_001)[..], [Command::NodeSilent { .. }]));
    }

    #[test]
    fn a_silent_node_must_come_again() {
        let mut world = World::new();
        let mut watch = Watch::new(CONFIGURED, &world.0, 0);
        let silent = watch.due(&world.0, 10_001);
        world.apply(silent[0].clone()).unwrap();
        assert_eq!(world.liveness(), Liveness::Silent);
        assert!(
            !watch.renew(&world.0, NODE, CONFIGURED, 10_002),
            "or it would stay silent for ever"
        );
        world.come();
        assert!(watch.renew(&world.0, NODE, CONFIGURED, 10_003));
    }

    #[test]
    fn a_proposal_that_does_not_come_through_is_made_again_ever_less_often() {
        let world = World::new();
        let mut watch = Watch::new(CONFIGURED, &world.0, 0);
        let mut asked = Vec::new();
        for now_ms in (0..600_000).step_by(100) {
            asked.extend(watch.due(&world.0, now_ms).iter().map(|_| now_ms));
        }
        assert!((20..40).contains(&asked.len()), "{asked:?}");
        assert!(asked.windows(2).all(|pair| pair[1] - pair[0] >= 500));
    }

    fn in_force(world: &mut World, node_lease_ms: u64) -> Timing {
        let heartbeat_ms = node_lease_ms / 3;
        let timing = Timing { node_lease_ms, heartbeat_ms, kill_ms: 2_000, drift_ppm: 1_000 };
        let granted = world.0.meta().timing.is_none().then_some(timing);
        world.apply(Command::SetTiming { timing, granted }).unwrap();
        timing
    }

    /// The first moment at which the node counts as lost, if it is silent since 0.
    fn lost_at(watch: Watch, world: &World) -> u64 {
        let lost = |now_ms: &u64| {
            let due = watch.clone().due(&world.0, *now_ms); // a clone, so that each call is the first one
            due.iter().any(|command| matches!(command, Command::NodeLost { .. }))
        };
        (0..200_000).step_by(10).find(lost).expect("it is lost some time")
    }

    #[test]
    fn a_shorter_lease_frees_nothing_while_a_longer_one_may_be_held() {
        let mut world = World::from(Cluster::newest());
        let first = in_force(&mut world, 60_000);
        let mut watch = Watch::new(CONFIGURED, &world.0, 0);
        assert_eq!(
            lost_at(watch.clone(), &world),
            62_070,
            "the state's timing, not the configured"
        );
        assert!(
            !watch.renew(&world.0, NODE, CONFIGURED, 0),
            "it was welcomed under the configured one"
        );
        assert!(watch.renew(&world.0, NODE, first, 0));

        let second = in_force(&mut world, 6_000);
        let since = world.0.applied();
        assert!(!watch.renew(&world.0, NODE, first, 0), "it must hear of the new one");
        assert_eq!(lost_at(watch.clone(), &world), 62_070, "it may hold a lease of 60 s");
        let successor = Watch::new(CONFIGURED, &world.0, 0);
        assert_eq!(lost_at(successor, &world), 62_070, "a new leader cannot know either");

        // After this leader has waited for all earlier leases, a later leader need not wait again.
        assert!(watch.renew(&world.0, NODE, second, 62_063));
        assert_eq!(watch.due(&world.0, 62_063), [Command::SettleTiming { since }]);
        world.apply(Command::SettleTiming { since }).unwrap();
        assert_eq!(watch.due(&world.0, 62_064), []);
        assert_eq!(lost_at(Watch::new(CONFIGURED, &world.0, 0), &world), 8_010);
    }

    /// An agent may have a lease that was granted after the backup.
    #[test]
    fn a_restored_cluster_waits_for_the_longest_lease_but_hears_at_once_who_is_silent() {
        let configured =
            Timing { node_lease_ms: 6_000, heartbeat_ms: 2_000, kill_ms: 2_000, drift_ppm: 1_000 };
        let mut newest = World::from(Cluster::newest());
        in_force(&mut newest, 9_000);
        // The second backup is of a version that had no timing in the state, so the configured one counts.
        for (backup, lease_ms) in [(newest, 9_000), (World::new(), 6_000)] {
            let (restored, ..) = backup.0.reincarnate("a:1", 1, configured, 60_000);
            let mut restored = World(restored);
            assert!(restored.0.verify().is_empty());
            assert_eq!(
                restored.0.is_unsure_of(JobId(1)),
                restored.0.jobs().get(JobId(1)).is_some()
            );
            let timing = restored.0.meta().timing.unwrap();
            assert_eq!(timing.timing.node_lease_ms, lease_ms);
            let mut watch = Watch::new(configured, &restored.0, 0);
            assert_eq!(watch.clone().due(&restored.0, lease_ms), []);
            let due = watch.clone().due(&restored.0, lease_ms + 1);
            assert!(matches!(due[..], [Command::NodeSilent { .. }]), "{due:?}");
            assert_eq!(lost_at(watch.clone(), &restored), 62_070);
            assert_eq!(lost_at(Watch::new(configured, &restored.0, 0), &restored), 62_070);
            // Once the node has been heard, and the longest lease has run out, only the timing in force counts.
            restored.come();
            assert!(watch.renew(&restored.0, NODE, timing.timing, 62_063));
            let settled = Command::SettleTiming { since: timing.since };
            assert_eq!(watch.due(&restored.0, 62_063), std::slice::from_ref(&settled));
            let again = watch.clone().due(&restored.0, 62_063 + PROPOSE_AGAIN_MAX_MS);
            assert!(again.contains(&settled), "the first may have been lost: {again:?}");
            restored.apply(settled).unwrap();
            assert!(!restored.0.is_unsure_of(JobId(1)));
            let margin_ms = until_lost_ms(timing.timing, 0);
            assert_eq!(
                lost_at(Watch::new(CONFIGURED, &restored.0, 0), &restored),
                margin_ms / 10 * 10 + 10
            );
        }
    }

    #[test]
    fn an_agent_that_has_not_heard_of_a_shorter_lease_is_not_silent() {
        let mut world = World::from(Cluster::newest());
        let first = in_force(&mut world, 60_000);
        let mut watch = Watch::new(CONFIGURED, &world.0, 0);
        assert!(watch.renew(&world.0, NODE, first, 100_000));
        in_force(&mut world, 6_000);
        assert_eq!(watch.due(&world.0, 100_001), []);
        assert_eq!(watch.due(&world.0, 120_000), [], "it beats every 20 s");
        assert!(matches!(watch.due(&world.0, 160_001)[..], [Command::NodeSilent { .. }]));
    }

    #[test]
    fn a_longer_lease_is_granted_and_waited_for_at_once() {
        let mut world = World::from(Cluster::newest());
        let mut watch = Watch::new(CONFIGURED, &world.0, 0);
        assert!(
            watch.renew(&world.0, NODE, CONFIGURED, 0),
            "the configured one, as long as there is no other"
        );
        let longer = in_force(&mut world, 60_000);
        assert!(watch.renew(&world.0, NODE, longer, 0));
        assert_eq!(lost_at(watch, &world), 62_070);
    }
}
