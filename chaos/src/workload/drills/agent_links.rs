//! Breaks the links between some agents and single replicas. A replica that reaches every agent must then lead, and keep
//! leading.

use std::collections::BTreeMap;

use futures::StreamExt as _;
use rowen_api::v1::StandbyMessage;
use rowen_state::scheduler::nodes::Liveness;
use tokio::{sync::mpsc, task::AbortHandle};

use crate::{
    checks::invariant::Invariant,
    world::{
        World,
        message::{MachineAt, ReplicaAt},
        net::Host,
    },
};

/// The time from the fault until every node is served again.
const RECOVERY_MS: u64 = 45_000;
/// The time for which the leadership must then stay.
const STEADY_MS: u64 = 20_000;
const STEP_MS: u64 = 500;

type Standbys = BTreeMap<(MachineAt, ReplicaAt), AbortHandle>;

impl World {
    pub(super) async fn break_agent_links(&mut self) -> Option<()> {
        // A guest can leave at any time.
        let stays = |at: &MachineAt| {
            let node = self.control.core.cluster().nodes().get(self.machines[*at].node);
            node.is_some_and(|node| !node.is_guest())
        };
        let machines: Vec<MachineAt> = (0..self.machines.len())
            .filter(|at| self.machines[*at].agent.is_some())
            .filter(stays)
            .collect();
        let serves_all = |world: &World| {
            let nodes = world.control.core.cluster().nodes();
            let mut nodes = machines.iter().filter_map(|at| nodes.get(world.machines[*at].node));
            nodes.all(|node| node.liveness == Liveness::Up && !*node.is_late)
                && world.group.leader().is_some()
        };
        if machines.is_empty() || !self.wait_until(RECOVERY_MS, serves_all).await {
            return Some(());
        }
        let (replicas, (_, leader)) = (self.group.active(), self.group.leader()?);
        let followers: Vec<ReplicaAt> =
            replicas.iter().copied().filter(|at| *at != leader).collect();
        let Some(healthy) = self.context.rng.pick(&followers) else { return Some(()) };
        let mut standbys = Standbys::new();
        self.wait_with_standbys(1_000, &mut standbys, |_| false).await;

        let mut links = Vec::new();
        for replica in replicas.into_iter().filter(|at| *at != healthy) {
            let first = self.context.rng.between(0, machines.len() as u64) as usize;
            let count = self.context.rng.between(0, machines.len() as u64 / 2);
            let (host, cut) =
                (Host::Replica(self.group.seats[replica].id), machines.iter().cycle().skip(first));
            links.extend(
                cut.take(count.max(1) as usize).map(|machine| (Host::Machine(*machine), host)),
            );
        }
        self.context.note(format_args!("broken links: {links:?}"));
        self.count("broken links to single replicas", None);
        links.iter().for_each(|(from, to)| self.group.net().cut(*from, *to, true));
        let is_repaired = |world: &World| {
            serves_all(world) && world.group.leader().is_some_and(|(_, at)| at == healthy)
        };
        let is_repaired = self.wait_with_standbys(RECOVERY_MS, &mut standbys, is_repaired).await;
        self.require(
            Invariant::HandsOver,
            is_repaired,
            "the replica that reaches every node does not lead",
        )?;
        let has_moved = |world: &World| world.group.leader().is_some_and(|(_, at)| at != healthy);
        let has_moved = self.wait_with_standbys(STEADY_MS, &mut standbys, has_moved).await;
        self.require(Invariant::HandsOver, !has_moved, "the leadership moved again")?;
        self.group.net().calm();
        standbys.values().for_each(AbortHandle::abort);
        Some(())
    }

    /// Waits for a condition. Meanwhile, every running agent has its standby streams, also if it has just started.
    async fn wait_with_standbys(
        &mut self,
        limit_ms: u64,
        standbys: &mut Standbys,
        is_met: impl Fn(&World) -> bool,
    ) -> bool {
        for _ in 0..limit_ms / STEP_MS {
            for (machine, replica) in (0..self.machines.len())
                .flat_map(|machine| self.group.active().into_iter().map(move |at| (machine, at)))
            {
                if self.machines[machine].agent.is_none() {
                    standbys.remove(&(machine, replica)).iter().for_each(AbortHandle::abort);
                } else if standbys.get(&(machine, replica)).is_none_or(AbortHandle::is_finished) {
                    standbys.extend(
                        self.stand_by(machine, replica).map(|task| ((machine, replica), task)),
                    );
                }
            }
            if self.wait_until(STEP_MS, &is_met).await {
                return true;
            }
        }
        false
    }

    /// Opens a standby stream whose agent responds to probes while the link works.
    fn stand_by(&self, machine: MachineAt, replica: ReplicaAt) -> Option<AbortHandle> {
        let seat = &self.group.seats[replica];
        let (shell, net, node) =
            (seat.shell.clone()?, self.group.net().clone(), self.names[machine].clone());
        let (from, to) = (Host::Machine(machine), Host::Replica(seat.id));
        let task = seat.process.as_ref()?.spawn(async move {
            let (messages, mut incoming) = mpsc::unbounded_channel();
            let respond = || drop(messages.send(Ok(StandbyMessage { node: node.clone() })));
            respond();
            let incoming = futures::stream::poll_fn(move |context| incoming.poll_recv(context));
            let Ok(mut notices) = shell.stand_by(Box::pin(incoming)).await else { return };
            drop(shell);
            while let Some(Ok(notice)) = notices.next().await {
                if notice.is_probe && net.is_open(from, to) && net.is_open(to, from) {
                    respond();
                }
            }
        });
        Some(task.abort_handle())
    }
}
