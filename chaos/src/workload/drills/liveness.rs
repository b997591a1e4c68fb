//! The liveness mode, in which some replicas stay sick and the cluster must work without an operator.
//!
//! The other simulations heal all faults before they check for progress, so they cannot see a sick leader that keeps
//! leading. This mode uses Raft's default timeouts, because its deadlines are those of production.

use std::time::Duration;

use rowen_state::{command::Command, model::JobId};

use super::POLL_MS;
use crate::{
    checks::invariant::Invariant,
    world::{World, message::ReplicaAt, net::Host, setup::Patients},
};

/// The time from a fault until writes succeed.
const RECOVERY_MS: u64 = 10_000;
/// The time limit of each later write, and how long those writes are checked.
const WRITE_MS: u64 = 5_000;
const STEADY_MS: u64 = 15_000;
/// The time for a gang to start. Agents may have to find a new leader first.
const GANG_MS: u64 = 60_000;
/// The time for the operator to replace the replicas that the random faults have damaged.
const REPAIR_MS: u64 = 300_000;

impl World {
    pub(crate) async fn check_liveness(&mut self, patients: Patients) -> Option<()> {
        self.wait_until(u64::from(u32::MAX), |world| world.healed).await;
        self.set_clocks(&self.group.active(), 0);
        self.cancel_all();
        let is_whole = |world: &World| world.weakened.is_none() && world.group.converged().is_ok();
        let is_whole = self.wait_until(REPAIR_MS, is_whole).await;
        self.require(Invariant::HandsOver, is_whole, "the replicas did not converge")?;
        let has_room = self.start_gang(|_| {}).await.is_some();
        self.cancel_all();
        if patients != Patients::Single {
            self.break_agent_links().await?;
        }

        // The leader is usually among the sick replicas, because followers matter less.
        self.wait_until(RECOVERY_MS, |world| world.group.leader().is_some()).await;
        let (mut all, (_, leader)) = (self.group.active(), self.group.leader()?);
        let spares_leader = self.context.rng.chance(20);
        all.sort_by_key(|at| (*at == leader) == spares_leader);
        let (sick, dead) = match patients {
            Patients::Minority => (&all[..(all.len() - 1) / 2], None),
            Patients::OneBesideDead => (&all[..1], Some(all[1])),
            Patients::Single | Patients::All => (&all[..], None),
        };
        // Without a healthy majority, the cluster must cope with mild faults, and recover after severe ones.
        let is_severe = patients == Patients::Minority || self.context.rng.chance(50);
        dead.into_iter().for_each(|at| self.stop_replica(at));
        let wrong_clocks: Vec<_> =
            sick.iter().filter(|at| self.make_sick(**at, is_severe)).collect();
        if is_severe && patients != Patients::Minority {
            self.go_on_for(STEADY_MS).await;
            self.group.net().calm();
            sick.iter().for_each(|at| self.mend_disk(*at));
        }
        self.require_writes(*all.last()?).await?;
        let misleads = self.group.leader().is_some_and(|(_, at)| wrong_clocks.contains(&&at));
        let gave_way = !misleads || patients != Patients::Minority;
        self.require(Invariant::HandsOver, gave_way, "a replica with a wrong clock still leads")?;

        let job = self.submit_gang(|_| {}).await.filter(|_| has_room)?;
        let has_started = self.await_gang(job, GANG_MS).await.is_some();
        self.require(Invariant::HandsOver, has_started, "no job starts")
    }

    fn cancel_all(&mut self) {
        let jobs: Vec<JobId> = self.unended().map(|(id, _)| id).collect();
        jobs.into_iter().for_each(|id| self.begin(Command::CancelJob(id)));
    }

    /// Gives a replica a permanent fault. Returns whether that is a wrong clock.
    fn make_sick(&mut self, at: ReplicaAt, is_severe: bool) -> bool {
        let host = |at: ReplicaAt| Host::Replica(self.group.seats[at].id);
        let others = self.group.active().into_iter().filter(|other| *other != at).map(host);
        let (own, net, rng) = (host(at), self.group.net(), &mut self.context.rng);
        let delay_ms = if is_severe {
            rng.between(100, 200) << rng.between(0, 4)
        } else {
            rng.between(50, 120)
        };
        let kind = rng.between(0, if is_severe { 6 } else { 3 });
        let fault = match kind {
            0 => {
                let now_ms = self.control.core.cluster().now_ms();
                let by_ms = rng.between(2, 100_000) * 60_000;
                let wall_ms = if rng.chance(50) { now_ms + by_ms } else { now_ms - by_ms };
                self.group.seats[at].clock.set_wall_ms(wall_ms);
                "permanently wrong clock"
            }
            1 => {
                let delay = Duration::from_millis(delay_ms);
                self.group.seats[at].disk.slow(delay / 2, delay);
                "permanently slow disk"
            }
            2 | 3 => {
                others.for_each(|other| net.delay(own, other, delay_ms));
                "permanently slow links"
            }
            _ => {
                for other in others {
                    let is_outgoing = kind == 4 || (kind == 5 && rng.chance(50));
                    let (from, to) = if is_outgoing { (own, other) } else { (other, own) };
                    net.cut(from, to, true);
                }
                "permanent one-way links"
            }
        };
        self.context.note(format_args!("r{at}: {fault} (kind {kind}, {delay_ms} ms)"));
        self.count(fault, None);
        kind == 0
    }

    /// Writes continuously through the replica `via`. A write may succeed just before the leader gives way, so every
    /// write has at least until the end of the recovery time.
    async fn require_writes(&mut self, via: ReplicaAt) -> Option<()> {
        let recovered_ms = self.context.now_ms + RECOVERY_MS;
        while self.context.now_ms < recovered_ms + STEADY_MS {
            let (operation, until_ms) =
                (self.operations.len(), recovered_ms.max(self.context.now_ms + WRITE_MS));
            self.begin(Command::UndrainNode(self.machines[0].node));
            while self.operations[operation].answer.is_none() {
                self.require(
                    Invariant::HandsOver,
                    self.context.now_ms < until_ms,
                    "a write did not succeed in time",
                )?;
                self.ask_via(operation, via);
                self.go_on_for(POLL_MS).await;
            }
            self.go_on_for(POLL_MS).await;
        }
        Some(())
    }
}
