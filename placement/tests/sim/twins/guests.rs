//! Simulates the visits of guest nodes, and checks each plan against the rules of `docs/reference/guests.md`.

use rowen_state::{
    Cluster,
    access::{Admits, Enrollment, JoinToken, Joining},
    command::Command,
    model::NodeId,
    scheduler::{
        guests::{Guest, VisitReport, VisitStage},
        nodes::{Node, NodeReport},
    },
};
use rowen_topology::NodeRecord;

use super::{ONLY_FILLERS, WARM_UP, generate::hello, picture, sim::Sim};
use crate::{
    rules::Checker,
    workload::{GRACE_MS, MINUTE_MS, Workload},
};

pub(super) const LONG_VISIT_MS: u64 = 60 * MINUTE_MS;
/// The short visits leave enough time for no filler, or only for those with a short warm-up.
pub(super) const VISITS_MS: [u64; 5] =
    [GRACE_MS / 2, 2 * GRACE_MS, 4 * GRACE_MS, LONG_VISIT_MS, LONG_VISIT_MS];

/// Joins a guest with the hardware of the node `like`, and opens its first visit.
pub(super) fn add(sim: &mut Sim, like: &str, open_ms: u64) {
    let (number, now_ms) = (sim.cluster.nodes().len() as u8, sim.cluster.now_ms());
    let (name, secret) = (format!("guest-{number}"), [number; 32]);
    let like = sim.cluster.fabric().nodes.iter().find(|node| node.name == like).unwrap().clone();
    let (rack, nvlink_domain, leafs) = Default::default();
    let labels = [(Guest::LABEL.into(), "true".into())].into();
    let record = NodeRecord { name: name.clone(), rack, nvlink_domain, leafs, labels, ..like };
    let token = JoinToken {
        name: name.clone(),
        admits: Admits::Guests,
        expires_ms: now_ms + MINUTE_MS,
        joins: 0,
    };
    let enrollment = Enrollment { key: secret, issued_s: now_ms / 1_000 };
    for step in [Joining::AddToken(secret, token), Joining::Node(secret, record.into(), enrollment)]
    {
        sim.apply(Command::Joining(step)).unwrap();
    }
    arrive(sim, &sim.cluster.node_named(&name).unwrap().clone(), open_ms);
}

/// Lets each guest return, approach its time limit, be preempted or depart.
pub(super) fn act(sim: &mut Sim, rng: &mut Workload) {
    for node in sim.cluster.clone().nodes().values() {
        let Some(guest) = node.guest.as_ref() else { continue };
        let stage = match guest.stage {
            _ if node.is_absent() => {
                arrive(sim, node, rng.pick(&VISITS_MS));
                continue;
            }
            VisitStage::Leaving => VisitStage::Departed,
            VisitStage::Open if guest.open_until_ms <= sim.cluster.now_ms() => VisitStage::Ending,
            VisitStage::Open if rng.chance(85) => continue,
            _ => VisitStage::Leaving,
        };
        report(sim, node.id, stage, GRACE_MS);
    }
}

/// Checks the states before and after a plan.
pub(super) fn check(before: &Cluster, after: &Cluster, checker: &mut Checker) {
    for node in after.nodes().values() {
        let Some(guest) = node.guest.as_ref() else { continue };
        checker.check(ONLY_FILLERS, !has_other_work(after, node), || {
            picture::twins(
                &format!("{}; the twin shows the plan's result", node.name),
                before,
                after,
            )
        });
        let started =
            node.owners().into_iter().filter(|id| before.allocations().get(*id).is_none());
        for (_, filler) in started.filter_map(|id| after.instance_with_filler(id)) {
            let until_ms = after.now_ms() + filler.spec.notice_ms + 2 * filler.warm_up_ms();
            let fits = guest.stage == VisitStage::Open && until_ms <= guest.open_until_ms;
            checker.check(WARM_UP, fits, || {
                picture::one(
                    &format!("filler {} needs {} until {until_ms}", filler.id, node.name),
                    before,
                )
            });
        }
    }
}

fn has_other_work(cluster: &Cluster, node: &Node) -> bool {
    let mut allocations = cluster
        .allocations()
        .values()
        .filter(|one| one.owner.filler().is_none() || one.service.guaranteed.is_some());
    let mut holds = cluster.jobs().values().filter_map(|job| job.hold.as_ref());
    let mut cells = cluster.queues().values().flat_map(|queue| &queue.cells);
    allocations.any(|one| one.nodes().any(|id| id == node.id))
        || holds.any(|hold| hold.places.iter().any(|place| place.node == node.id))
        || cells.any(|cell| cell.nodes.contains(&node.id))
        || cluster.commerce().leases().values().any(|lease| lease.nodes.contains(&node.id))
        || cluster.reserved(node.id).next().is_some()
        || cluster.spare_of(node.id).is_some()
}

fn arrive(sim: &mut Sim, node: &Node, open_ms: u64) {
    let boot_id = sim.cluster.applied().to_string();
    sim.apply(Command::NodeUp(NodeReport { boot_id, ..hello(node) })).unwrap();
    report(sim, node.id, VisitStage::Open, open_ms);
}

fn report(sim: &mut Sim, node: NodeId, stage: VisitStage, remaining_ms: u64) {
    let boot_id = sim.cluster.nodes().get(node).unwrap().boot_id.clone();
    let report =
        VisitReport { node, job: boot_id.clone(), boot_id, stage, remaining_ms, delay_ms: None };
    sim.apply(Command::Visit(report)).unwrap();
}
