//! Drills that restore a backup which no longer describes the cluster.

use futures::StreamExt as _;
use rowen_api::v1::{self, agent_message, server_message};
use rowen_state::{
    access::{Admits, JoinToken, Joining, SecretHash},
    command::Command,
    scheduler::{care::Care, nodes::Vouching},
};

use super::{START_MS, TIMEOUT_MS};
use crate::{
    checks::invariant::Invariant,
    report::coverage::Milestone,
    workload::health::policy,
    world::{
        World,
        inbox::{Arrived, Inbox},
    },
};

/// Long enough for a task to outlive the wait after a restore, unless that wait includes the tolerance.
const TOLERANCE_MS: u64 = 45_000;
/// The hashed secret of a join token that exists in the backup.
const TOKEN_SECRET: SecretHash = [7; 32];

impl World {
    /// A backup is restored at the address of one replica, and the others boot again. They must stop themselves, and
    /// the restored cluster must continue with its running gang, and reject the backup's join token.
    pub(super) async fn old_replicas(&mut self) -> Option<()> {
        let is_protected = self.use_default_timing().await?;
        let gang = self.start_gang(|_| {}).await?;
        self.add_join_token().await;
        self.take_backup().await?;
        self.submit_gang(|_| {}).await?; // The restore loses this job, and must not reuse its ID.
        let old = self.group.active();
        self.lose_replicas();
        self.restore_at(Some(self.group.seats[old[0]].addr.clone()));
        self.wait_until(START_MS, |world| world.group.leader().is_some()).await;

        self.count("old replicas return", None);
        let (inbox, mut rng) = (Inbox::default(), self.own_rng());
        let start = |at: &usize| (*at, self.group.start_old(*at, inbox.clone(), &mut rng));
        let returned: Vec<_> = old[1..].iter().map(start).collect();
        self.go_on_for(TIMEOUT_MS).await;
        returned.iter().for_each(|(at, process)| self.group.kill_old(*at, process));
        let was_told = |arrived: &Arrived| matches!(arrived, Arrived::Ended { why, .. } if why.contains("from before a restore"));
        let stopped = std::iter::from_fn(|| inbox.take()).filter(was_told).count();
        self.require(
            Invariant::RestoreSafe,
            stopped == returned.len(),
            "an old replica kept running",
        )?;
        self.context.reach(Milestone::OldReplicaStopped);

        self.claim_newer_incarnation().await?;
        let is_accepted = self.submit_gang(|_| {}).await.is_some();
        self.require(Invariant::RestoreSafe, is_accepted, "the restored cluster accepts no jobs")?;
        // `World::check_join` reports a violation if this is accepted.
        self.execute(Command::Joining(Joining::Replica(TOKEN_SECRET, "new:7077".into()))).await;
        let survives = !is_protected || self.survives(&gang);
        self.require(
            Invariant::RestoreSafe,
            survives,
            "a restore stopped a gang that the backup lists",
        )
    }

    async fn add_join_token(&mut self) {
        let expires_ms = self.control.core.cluster().now_ms() + 300_000;
        let token =
            JoinToken { name: "drill".into(), admits: Admits::Replicas, expires_ms, joins: 0 };
        self.execute(Command::Joining(Joining::AddToken(TOKEN_SECRET, token))).await;
    }

    /// An agent claims to have seen a newer restore. The leader must refuse it, and keep running.
    async fn claim_newer_incarnation(&mut self) -> Option<()> {
        let (shell, leader) = self.group.leader()?;
        let hello = v1::Hello {
            protocol: rowen_api::AGENT_PROTOCOL,
            node: self.names[0].clone(),
            enforces_failure_notices: true,
            highest_term: (shell.view().meta().incarnation + 1) << 32,
            ..Default::default()
        };
        let hello = v1::AgentMessage { kind: Some(agent_message::Kind::Hello(Box::new(hello))) };
        let (shell, seat) = (shell.clone(), &self.group.seats[leader]);
        let (life, process) = (seat.life, seat.process.clone()?);
        let response = process
            .spawn(async move { shell.attach(futures::stream::iter([Ok(hello)])).next().await });
        self.go_on_for(1_000).await;
        let seat = &self.group.seats[leader];
        let is_running = seat.life == life && seat.process.is_some();
        self.require(Invariant::RestoreSafe, is_running, "an agent's claim stopped the leader")?;
        let kind = response.await.ok().flatten().and_then(|message| message.ok()?.kind);
        let is_refused = matches!(kind, Some(server_message::Kind::Refused(_)));
        self.require(
            Invariant::RestoreSafe,
            is_refused,
            "an agent of a newer cluster was not refused",
        )?;
        self.context.reach(Milestone::ClaimRefused);
        Some(())
    }

    /// A repair is pending in the backup, but has finished since. It must not run again under the node's new task,
    /// which `World::power_cycle` checks.
    pub(super) async fn restore_after_repair(&mut self) -> Option<()> {
        self.execute(Command::Care(Care::SetPolicy(policy(1)))).await?;
        let (node, name) = (self.machines[0].node, self.names[0].clone());
        self.execute(Command::Care(Care::Repair {
            node,
            reason: "drill".into(),
            is_planned: true,
        }))
        .await?;
        let is_out = |world: &World| world.control.core.cluster().repair_of(node).is_some();
        self.wait_until(START_MS, is_out).await.then_some(())?;
        self.take_backup().await?;
        self.wait_until(120_000, |world| !is_out(world)).await.then_some(())?;
        self.start_gang(|spec| {
            (spec.workers, spec.shape.spread) = (1, Vec::new());
            spec.shape.nodes.only.extend([name]);
        })
        .await?;
        self.lose_replicas();
        self.restore_at(None);
        self.go_on_for(START_MS).await;
        self.context.reach(Milestone::RepairRestored);
        Some(())
    }

    /// A tolerant job starts after the backup, on a node without witnesses that is then cut off. Its next attempt must
    /// wait for the tolerance, which the journal checks.
    pub(super) async fn restore_beside_tolerant_gang(&mut self) -> Option<()> {
        self.execute(Command::Vouching(Vouching::SetEnabled(false))).await?;
        self.use_default_timing().await?;
        let are_off = |world: &World| {
            world.control.core.cluster().nodes().values().all(|node| !node.witnessing.may_extend())
        };
        self.wait_until(60_000, are_off).await.then_some(())?;
        let tolerant = self.allow_tolerance(TOLERANCE_MS).await?;
        let begin_ms = self.control.core.cluster().now_ms() + 2_000;
        let job = self
            .submit_gang(|spec| {
                tolerant(spec);
                (spec.workers, spec.shape.spread) = (1, Vec::new());
                spec.control.begin_ms = Some(begin_ms);
            })
            .await?;
        self.take_backup().await?;
        let machine = self.await_gang(job, START_MS).await?.machines[0];
        self.cut_for(machine, (true, true), TIMEOUT_MS + TOLERANCE_MS + 5_000);
        self.lose_replicas();
        self.restore_at(None);
        self.await_gang(job, 180_000).await?;
        self.context.reach(Milestone::TolerantRestored);
        Some(())
    }

    async fn take_backup(&mut self) -> Option<()> {
        self.request_backup(self.group.leader()?.1);
        self.wait_until(START_MS, World::will_restore).await.then_some(())
    }
}
