//! Sets power limits, and checks them and the sites of restarts. It adds up the watts without the state's help.

use rowen_state::{
    Cluster,
    command::Command,
    commerce::{Commerce, market::LeasePhase},
    model::{NodeId, PowerDomain, TenureStage},
    scheduler::{
        nodes::{Allocation, Node, Owner, StopReason},
        power::{LimitChange, PowerCommand, PowerRating},
        sites::SiteRules,
    },
};

use super::{HOME, SHED, WITHIN_POWER, picture, sim::Sim};
use crate::{
    rules::Checker,
    workload::{GRACE_MS, Workload},
};

/// Limits a random domain to a part of its peak, now or soon.
pub(super) fn limit(sim: &mut Sim, rng: &mut Workload) {
    let cluster = sim.cluster.clone();
    for (node, busy_gpu_watts) in [("b1", 1_000), ("a1", 700)] {
        let model = cluster.node_named(node).unwrap().gpu_model.clone();
        let rating = PowerRating { host_watts: 500, idle_gpu_watts: 100, busy_gpu_watts };
        sim.apply(Command::Power(PowerCommand::Declare(model, rating))).unwrap();
    }
    let domain: PowerDomain = rng.pick(&["site=lab", "site=lab", "power=one"]).parse().unwrap();
    let nodes =
        cluster.nodes().values().filter(|node| contains(&cluster, &domain, node.id)).count() as u64;
    let start_ms = cluster.now_ms() + rng.pick(&[0, 0, 0, 2]) * GRACE_MS;
    let change = LimitChange {
        domain,
        name: None,
        watts: Some(nodes * rng.between(800, 3_600)),
        start_ms,
        end_ms: rng.chance(30).then_some(start_ms + 2 * GRACE_MS),
        ramp_ms: Some(4 * GRACE_MS),
        replaces: false,
    };
    sim.apply(Command::Power(PowerCommand::Limit(change))).unwrap();
}

/// Checks what one command has started and stopped.
pub(super) fn check(before: &Cluster, after: &Cluster, checker: &mut Checker) {
    let is_new = |one: &Allocation| before.allocations().get(one.id).is_none();
    for one in after.allocations().values() {
        let show = || {
            picture::twins(
                &format!("allocation {}; the twin shows the result", one.id),
                before,
                after,
            )
        };
        if let Some(stop) = one.stop.filter(|stop| stop.reason == StopReason::PowerLimit) {
            checker.check(
                SHED,
                is_preemptible(one) && stop.deadline_ms == stop.since_ms + one.notice_ms,
                show,
            );
        }
        if is_new(one)
            && is_preemptible(one)
            && one.nodes().all(|id| after.nodes().get(id).unwrap().sold.is_none())
        {
            // Training that starts with the same command may exceed the limit.
            let counts = |other: &Allocation| other.id <= one.id;
            exceeds(after, one.nodes(), &counts)
                .for_each(|is_above| checker.check(WITHIN_POWER, !is_above, show));
        }
        if let Owner::Gang { job, .. } = one.owner
            && is_new(one)
            && !one.resources.is_cpu_only()
            && let Some(old) = before.jobs().get(job)
            && let Some(task) = old.last_tasks.first()
            && !before.jobs().get(old.whole()).is_some_and(|whole| *whole.spec.control.any_site)
            && SiteRules::apply_to(after)
        {
            let site = |node| after.failure_domain(node, "site");
            checker.check(HOME, site(task.node) == site(one.tasks[0].node), show);
        }
    }
    for lease in after
        .commerce()
        .spot_leases()
        .filter(|lease| !before.commerce().leases().contains(lease.id) && lease.part_of.is_none())
    {
        let stays = |other: &Allocation| {
            other.stop.is_none() && !other.is_evictable() && other.owner.filler().is_none()
        };
        let is_settled =
            before.commerce().leases().values().all(|one| one.phase != LeasePhase::Ending)
                && Commerce::moving_nodes(before).next().is_none();
        for is_above in exceeds(after, lease.nodes.iter().copied(), &stays).filter(|_| is_settled) {
            checker.check(WITHIN_POWER, !is_above, || {
                picture::twins("a spot lease was sold", before, after)
            });
        }
    }
}

fn is_preemptible(one: &Allocation) -> bool {
    one.owner.filler().is_some() || one.resources.is_extra() || one.service.billed_to.is_some()
}

fn contains(cluster: &Cluster, domain: &PowerDomain, node: NodeId) -> bool {
    cluster.failure_domain(node, &domain.kind) == Some(&domain.name)
}

/// For each limit in force on these nodes, whether the leases and the counted allocations exceed it.
fn exceeds(
    cluster: &Cluster,
    nodes: impl Iterator<Item = NodeId>,
    counts: &dyn Fn(&Allocation) -> bool,
) -> impl Iterator<Item = bool> {
    let (power, nodes): (_, Vec<_>) = (&cluster.meta().power, nodes.collect());
    let milliwatts = move |node: &Node| {
        let (rating, gpus) = (
            power.ratings.get(&node.gpu_model).copied().unwrap_or_default(),
            node.gpus.len() as u64,
        );
        let tasks = cluster.allocations().values().filter(|one| counts(one)).flat_map(|one| {
            let here = one.tasks.iter().filter(|task| task.node == node.id && !task.released);
            here.map(|task| u64::from(task.gpus.count() * one.resources.taken_milli()))
        });
        let is_lent =
            node.sold.as_ref().is_some_and(|tenure| tenure.stage != TenureStage::HandingBack);
        let busy = if is_lent { gpus * 1_000 } else { tasks.sum() };
        rating.host_watts * 1_000
            + busy * rating.busy_gpu_watts
            + (gpus * 1_000 - busy) * rating.idle_gpu_watts
    };
    let own = power
        .limits
        .iter()
        .filter(move |(domain, _)| nodes.iter().any(|node| contains(cluster, domain, *node)));
    own.flat_map(move |(domain, all)| {
        let sum: u64 = cluster
            .nodes()
            .values()
            .filter(|node| contains(cluster, domain, node.id))
            .map(milliwatts)
            .sum();
        all.iter()
            .filter(|limit| limit.applies_at(cluster.now_ms()))
            .map(move |limit| sum > limit.watts * 1_000)
    })
}
