//! Simulates and checks reservations. Operators reserve nodes for queues and cancel some reservations. When a window
//! opens, the reserved nodes must be available, or the state must record an SLA violation.

use std::collections::BTreeSet;

use rowen_state::{
    Cluster,
    command::Command,
    model::{GuaranteedShape, ReservationId},
    scheduler::{
        nodes::Owner,
        queues::{Phase, Reservation, ReservationSpec},
    },
};
use rowen_topology::Level;

use crate::world::rng::Rng;

const NAMES: [&str; 3] = ["night", "demo", "launch"];
/// The delay after which a window counts as opening late. While there is a leader, ticks are never this late.
const LATE_MS: u64 = 10_000;

/// Generates a reservation or a cancellation. Returns `None` if there is no queue.
///
/// Maintenance reservations are never generated. They change a node's status without a concurrent request, which the
/// linearizability check would reject.
pub(crate) fn draw(cluster: &Cluster, rng: &mut Rng) -> Option<Command> {
    let queues: Vec<String> =
        cluster.queues().values().map(|queue| queue.spec.name.clone()).collect();
    let queue = rng.pick(&queues)?;
    let name: String = rng.pick(&NAMES).expect("the list is not empty").into();
    if cluster.reservation_named(&name).is_some() && rng.chance(30) {
        return Some(Command::CancelReservation(name));
    }
    let level =
        rng.pick(&[Level::Block, Level::Nvlink, Level::Node]).expect("the list is not empty");
    let nodes = (!rng.chance(50)).then(|| rng.between(1, 2) as u32);
    let soon = rng.chance(30);
    let spec = ReservationSpec {
        name,
        queue: (!queue.is_empty()).then_some(queue),
        shape: Some(GuaranteedShape { count: rng.between(1, 2) as u32, level, nodes }),
        nodes: Vec::new(),
        start_ms: (!soon).then(|| cluster.now_ms() + rng.between(20_000, 120_000)),
        duration_ms: rng.between(60_000, 120_000),
        every_ms: None,
        keep_empty_ms: if rng.chance(50) { 0 } else { 20_000 },
        evicts: rng.chance(80),
    };
    spec.validate().expect("a generated reservation is valid");
    Some(Command::Reserve(spec))
}

/// Whether any reservation window is open or upcoming.
pub(crate) fn is_on(cluster: &Cluster) -> bool {
    cluster.reservations().values().any(|one| one.phase != Phase::Over)
}

/// The reservations whose windows are open.
#[derive(Debug, Default)]
pub(crate) struct Windows(BTreeSet<ReservationId>);

impl Windows {
    pub(crate) fn of(cluster: &Cluster) -> Windows {
        let open = cluster.reservations().iter().filter(|(_, one)| one.is_open());
        Windows(open.map(|(id, _)| id).collect())
    }

    /// Checks the windows after a tick. Returns the number of newly opened windows, and each broken promise for which
    /// the state records no SLA violation.
    pub(crate) fn go_on(&mut self, cluster: &Cluster) -> (u64, Vec<String>) {
        let before = std::mem::replace(self, Windows::of(cluster));
        let now_ms = cluster.now_ms();
        let (mut opened, mut wrong) = (0, Vec::new());
        for one in cluster.reservations().values() {
            let name = &one.spec.name;
            if one.phase == Phase::Planned && one.start_ms <= now_ms {
                wrong.push(format!(
                    "{name} should have been open since {} ms",
                    now_ms - one.start_ms
                ));
            }
            if one.is_open() && !before.0.contains(&one.id) {
                opened += 1;
                let late = now_ms > one.start_ms + LATE_MS;
                let late = late.then(|| format!("opened {} ms late", now_ms - one.start_ms));
                let found = others_in(cluster, one).or(late).filter(|_| one.missing.is_none());
                wrong.extend(
                    found.map(|what| format!("{name}: {what}, and no SLA violation is recorded")),
                );
            }
        }
        (opened, wrong)
    }
}

/// Describes a job or instance that occupies a reservation's nodes without being allowed to.
fn others_in(cluster: &Cluster, one: &Reservation) -> Option<String> {
    let nodes = one.nodes().filter_map(|node| cluster.nodes().get(node));
    let mut owners = nodes.flat_map(|node| node.owners());
    owners.find_map(|id| {
        let allocation = cluster.allocations().get(id)?;
        match allocation.owner {
            Owner::Instance { filler, .. } => {
                Some(format!("an instance of filler {filler} occupies it"))
            }
            Owner::Gang { job, .. } => {
                let queue = &cluster.jobs().get(job)?.spec.queue;
                let line = cluster.queue_line(queue);
                let own =
                    line.iter().any(|queue| Some(&queue.spec.name) == one.spec.queue.as_ref());
                (!own).then(|| format!("job {job} of queue {queue} occupies it"))
            }
        }
    })
}
