//! Drills in which a leader keeps its quorum but cannot do its work, so it must hand over.

use super::{Gang, TIMEOUT_MS};
use crate::{
    checks::invariant::Invariant,
    report::coverage::Milestone,
    world::{World, message::ReplicaAt, net::Host},
};

/// The time for an isolated leader to hand over. The agents must first detect the fault and try another replica.
const ISOLATED_MS: u64 = 30_000;
/// The time within which a leader with a stalled disk must be replaced.
const STALLED_MS: u64 = 10_000;
/// The percentage of stalled leaders that are made to purge their log.
const PURGE_PERCENT: u64 = 40;
/// The purge starts just before the leader would transfer the leadership, which leaves the least time for an election.
const PURGE_AFTER_MS: u64 = 2_500;

impl World {
    /// A firewall separates the leader from all agents. The other replicas can reach both.
    pub(super) async fn isolated_leader(&mut self) -> Option<()> {
        self.set_clocks(&self.group.active(), 0);
        let is_protected = self.use_default_timing().await?;
        let gang = self.start_gang(|_| {}).await?;
        let (_, leader) = self.group.leader()?;
        self.count("leader behind firewall", None);
        self.set_firewall(leader, true);
        let outcome =
            self.require_handover(leader, ISOLATED_MS, is_protected.then_some(&gang)).await;
        self.set_firewall(leader, false);
        outcome.map(|()| self.context.reach(Milestone::IsolatedLeaderLeft))
    }

    /// All writes to the leader's log block. Normally, the leader transfers the leadership.
    ///
    /// If the leader purges its log after a snapshot, its Raft core waits for the disk. The core then sends neither a
    /// transfer request nor heartbeats, so an election must replace the leader within the same time.
    pub(super) async fn stalled_leader(&mut self) -> Option<()> {
        self.set_clocks(&self.group.active(), 0);
        let is_protected = self.use_default_timing().await?;
        let gang = self.start_gang(|_| {}).await?;
        let (_, leader) = self.group.leader()?;
        let deadline_ms = self.context.now_ms + STALLED_MS;
        self.stall_disk(leader, 3 * STALLED_MS);
        if self.context.rng.chance(PURGE_PERCENT) {
            self.go_on_for(PURGE_AFTER_MS).await;
            self.request_snapshot(leader);
        }
        let within_ms = deadline_ms.saturating_sub(self.context.now_ms);
        let outcome = self.require_handover(leader, within_ms, is_protected.then_some(&gang)).await;
        self.mend_disk(leader);
        outcome.map(|()| self.context.reach(Milestone::StalledLeaderLeft))
    }

    fn request_snapshot(&mut self, at: ReplicaAt) {
        let seat = &self.group.seats[at];
        let (Some(shell), Some(process)) = (seat.shell.clone(), &seat.process) else { return };
        process.spawn(async move { shell.replica().request_snapshot().await });
        self.context.note(format_args!("r{at}: builds a snapshot"));
    }

    fn set_firewall(&self, replica: ReplicaAt, is_closed: bool) {
        let replica = Host::Replica(self.group.seats[replica].id);
        for machine in &self.machines {
            self.group.net().cut(Host::Machine(machine.at), replica, is_closed);
        }
    }

    /// Another replica must take over, and the `protected` gang must survive that.
    async fn require_handover(
        &mut self,
        old: ReplicaAt,
        within_ms: u64,
        protected: Option<&Gang>,
    ) -> Option<()> {
        let is_replaced = |world: &World| world.group.leader().is_some_and(|(_, at)| at != old);
        let is_replaced = self.wait_until(within_ms, is_replaced).await;
        self.require(Invariant::HandsOver, is_replaced, "the leader did not hand over")?;
        self.go_on_for(TIMEOUT_MS + 5_000).await;
        let survives = protected.is_none_or(|gang| self.survives(gang));
        self.require(Invariant::HandsOver, survives, "a job was stopped during a handover")
    }
}
