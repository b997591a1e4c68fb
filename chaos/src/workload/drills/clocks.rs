//! Drills for wrong system clocks, on the operator's machine and on replicas.

use rowen_api::v1::{self, cluster_service_server::ClusterService as _};
use rowen_raft::ReplicaId;
use rowen_server::RunningReplica;

use crate::{checks::invariant::Invariant, report::coverage::Milestone, world::World};

const HOUR_MS: u64 = 3_600_000;
/// The time for a request, and for the entries that would show its effect.
const SETTLE_MS: u64 = 4_000;

impl World {
    /// A gang with a time limit of an hour must survive everything that a minority of wrong clocks can cause.
    pub(super) async fn wrong_clocks(&mut self) -> Option<()> {
        let gang = self.start_gang(|spec| spec.time_limit_ms = Some(HOUR_MS)).await?;
        let (all, (_, leader)) = (self.group.active(), self.group.leader()?);
        let follower = all.iter().copied().find(|at| *at != leader)?;
        // The caller agrees with one replica, and then all clocks are beyond the limit of seven days.
        for (wrong, ahead_ms) in [(&[leader][..], 8 * HOUR_MS), (&all[..], 960 * HOUR_MS)] {
            self.set_clocks(&all, 0);
            self.set_clocks(wrong, ahead_ms);
            let is_accepted = self.request_clock(ahead_ms).await?;
            self.require(Invariant::ClockTrusted, !is_accepted, "set-clock accepted a wrong time")?;
            self.context.reach(Milestone::ClockRejected);
            let before_ms = self.control.core.cluster().now_ms();
            let moves = |world: &World| world.control.core.cluster().now_ms() > before_ms;
            let is_running = self.wait_until(SETTLE_MS, moves).await;
            self.require(
                Invariant::ClockTrusted,
                is_running,
                "a rejected set-clock stopped the cluster",
            )?;
        }
        self.set_clocks(&all, 20_000);
        let is_accepted = self.request_clock(20_000).await?;
        self.require(
            Invariant::ClockTrusted,
            is_accepted,
            "set-clock rejected the time of all clocks",
        )?;
        self.context.reach(Milestone::ClockSet);
        self.require(Invariant::ClockTrusted, self.survives(&gang), "set-clock stopped a job")?;

        // `checks/clock.rs` checks the entries of the new leader.
        self.set_clocks(&[follower], 8 * HOUR_MS);
        self.make_leader(follower).await?;
        self.context.reach(Milestone::WrongClockLed);
        Some(())
    }

    /// All replicas restart, so none has followed the cluster clock. One wrong system clock must not advance it.
    pub(super) async fn wrong_clock_at_restart(&mut self) -> Option<()> {
        let (all, before_ms) = (self.group.active(), self.control.core.cluster().now_ms());
        self.stop_replicas();
        self.set_clocks(&all, 0);
        self.set_clocks(&all[..1], 8 * HOUR_MS);
        all.iter().for_each(|at| self.start_replica(*at));
        self.wait_until(60_000, |world| world.group.leader().is_some()).await;
        self.make_leader(all[0]).await?;
        let is_right = self.control.core.cluster().now_ms() < before_ms + HOUR_MS;
        self.require(
            Invariant::ClockTrusted,
            is_right,
            "one replica advanced the clock after a restart",
        )?;
        self.context.reach(Milestone::WrongClockRestarted);
        Some(())
    }

    /// Transfers the leadership, and waits for the new leader's first entries.
    async fn make_leader(&mut self, follower: usize) -> Option<()> {
        let (shell, leader) = self.group.leader()?;
        let (shell, to) = (shell.clone(), ReplicaId(self.group.seats[follower].id));
        let process = self.group.seats[leader].process.as_ref()?;
        process.spawn(async move { shell.replica().transfer_leadership(to).await });
        self.go_on_for(SETTLE_MS).await;
        (self.group.leader()?.1 == follower).then_some(())
    }

    /// Sets the system clocks of these replicas ahead of the cluster clock.
    pub(super) fn set_clocks(&mut self, replicas: &[usize], ahead_ms: u64) {
        let wall_ms = self.control.core.cluster().now_ms() + ahead_ms;
        replicas.iter().for_each(|at| self.group.seats[*at].clock.set_wall_ms(wall_ms));
    }

    /// Runs `rowen cluster set-clock` on a machine that is ahead of the cluster clock. Returns whether it succeeded.
    async fn request_clock(&mut self, ahead_ms: u64) -> Option<bool> {
        let now_ms = self.control.core.cluster().now_ms() + ahead_ms;
        let request = RunningReplica::authorized(v1::SetClockRequest { now_ms });
        let (shell, leader) = self.group.leader()?;
        let (cluster, process) = (shell.cluster(), self.group.seats[leader].process.as_ref()?);
        let response = process.spawn(async move { cluster.set_clock(request).await.is_ok() });
        self.wait_until(SETTLE_MS, |_| response.is_finished()).await.then_some(())?;
        response.await.ok()
    }
}
