//! Drills for health checks and repairs.

use rowen_state::{
    command::Command,
    scheduler::{
        care::{Care, NodeLimit},
        nodes::Duty,
    },
};

use crate::{
    checks::invariant::Invariant,
    report::coverage::Milestone,
    workload::health::{INTERVAL_MS, policy},
    world::World,
};

/// The time for a failing check to take its node out of service.
const DETECT_MS: u64 = 2 * INTERVAL_MS + 30_000;
/// The time for all attempts to repair and test a node.
const REPAIR_MS: u64 = 600_000;

impl World {
    /// A check fails on all nodes at once. The circuit breaker must trip before any job is stopped.
    pub(super) async fn file_server_down(&mut self) -> Option<()> {
        self.execute(Command::Care(Care::SetPolicy(policy(1)))).await?;
        let gang = self.start_gang(|_| {}).await?;
        self.unmount(12_000);
        // The worst case is that a node of the gang reports first, before other reports can trip the breaker.
        self.machines[gang.machines[0]].run_checks_now(&mut self.context);
        self.go_on_for(25_000).await;
        let has_tripped = self.control.core.cluster().breaker_tripped_ms().is_some();
        self.require(
            Invariant::BreakerHolds,
            has_tripped,
            "a check failed everywhere, but the breaker did not trip",
        )?;
        self.require(
            Invariant::BreakerHolds,
            self.survives(&gang),
            "a check that failed everywhere stopped a job",
        )?;
        self.context.reach(Milestone::CommonFailureSurvived);
        Some(())
    }

    /// Both nodes of a gang fail a check. They must be drained, repaired one at a time, and returned without an operator.
    /// The first repair of one node has no effect.
    pub(super) async fn faulty_node(&mut self) -> Option<()> {
        let mut policy = policy(2);
        (policy.repair.attempts, policy.repair.max_nodes) = (100, NodeLimit::Count(1));
        self.execute(Command::Care(Care::SetPolicy(policy))).await?;
        let gang = self.start_gang(|_| {}).await?;
        for (futile_repairs, at) in (0..).zip(&gang.machines) {
            self.count("defective machine", Some(*at));
            let health = &mut self.machines[*at].health;
            (health.defect_ms, health.futile_repairs) =
                (self.context.now_ms..u64::MAX, futile_repairs);
        }
        let in_service = |world: &World| {
            let nodes = gang
                .attempt
                .tasks
                .iter()
                .filter_map(|task| world.control.core.cluster().nodes().get(task.node));
            nodes.filter(|node| node.duty == Duty::InService).count()
        };
        let is_drained = self
            .wait_until(DETECT_MS, |world| in_service(world) == 0 && !world.survives(&gang))
            .await;
        self.require(Invariant::RepairsSafe, is_drained, "a faulty node was not drained")?;
        let is_back = self.wait_until(REPAIR_MS, |world| in_service(world) == 2).await;
        self.require(Invariant::RepairsSafe, is_back, "a repaired node did not return to service")?;
        self.context.reach(Milestone::FaultyNodeRecovered);
        Some(())
    }
}
