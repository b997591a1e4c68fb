//! Generates queue operations. Operators continually create, update and remove queues, and jobs are submitted to them.
//! While no queue exists, a job may use any queue name.

use rowen_state::{
    Cluster,
    command::Command,
    model::GuaranteedShape,
    scheduler::{
        jobs::{LabelRule, LabelTest},
        queues::{JobOrder, QueueSpec, Quota},
    },
};
use rowen_topology::Level;

use crate::{checks::tenants::TENANTS, world::rng::Rng};

const NAMES: [&str; 4] = ["main", "research", "vision", "night"];

/// Generates a command that creates, updates or removes a queue.
pub(crate) fn draw(cluster: &Cluster, rng: &mut Rng) -> Command {
    let names = names(cluster);
    match rng.pick(&names).filter(|_| rng.chance(25)) {
        Some(name) => Command::RemoveQueue(name), // Rejected while jobs or other queues depend on it.
        None => Command::SetQueue(spec(rng)),
    }
}

/// Picks a queue name for a job. Occasionally, the queue does not exist.
pub(crate) fn of_job(cluster: &Cluster, rng: &mut Rng) -> String {
    let drawn = rng.pick(&NAMES).expect("the list is not empty").to_owned();
    if rng.chance(5) { drawn } else { rng.pick(&names(cluster)).unwrap_or(drawn) }
}

fn names(cluster: &Cluster) -> Vec<String> {
    cluster.queues().values().map(|queue| queue.spec.name.clone()).collect()
}

fn spec(rng: &mut Rng) -> QueueSpec {
    let name = |rng: &mut Rng| rng.pick(&NAMES).expect("the list is not empty").to_owned();
    let quota = quota(rng);
    let models: &[&str] = if rng.chance(20) { &["H100"] } else { &[] };
    let spec = QueueSpec {
        max_priority: rng.chance(15).then(|| rng.between(0, 2) as u32),
        max_tolerance_ms: 0.into(),
        forbids_tolerance: false.into(),
        members: Default::default(),
        limits: Default::default(),
        policy: Default::default(),
        replica_value_micros: None.into(),
        user_limit_gpus: rng.chance(20).then(|| rng.between(1, 8)),
        name: name(rng),
        // This can create a cycle of parents, which the cluster rejects.
        parent: rng.chance(25).then(|| name(rng)),
        tenant: if rng.chance(15) { rng.pick(&TENANTS).map(str::to_owned) } else { None },
        labels: if rng.chance(10) { vec![in_the_east()] } else { Vec::new() },
        quota,
        by_model: models.iter().map(|model| ((*model).to_owned(), self::quota(rng))).collect(),
        lend_gpus: rng.chance(30).then(|| rng.between(0, quota.guarantee_gpus)),
        weight: rng.between(1, 5) as u32,
        order: rng.pick(&JobOrder::ALL).expect("the list is not empty"),
        preempts: rng.chance(50),
        min_run_ms: if rng.chance(50) { 0 } else { 5_000 },
        shapes: if rng.chance(15) { vec![shape(rng)] } else { Vec::new() },
    };
    spec.validate().expect("a generated queue is valid");
    spec
}

pub(crate) fn in_the_east() -> LabelRule {
    LabelRule { key: "hall".into(), test: LabelTest::In(vec!["east".into()]) }
}

/// Generates a guaranteed shape of whole domains, or of some nodes in each domain. The cluster rejects a shape that
/// exceeds the fabric.
fn shape(rng: &mut Rng) -> GuaranteedShape {
    let level =
        rng.pick(&[Level::Block, Level::Nvlink, Level::Node]).expect("the list is not empty");
    let nodes = (!rng.chance(50)).then(|| rng.between(1, 2) as u32);
    GuaranteedShape { count: rng.between(1, 2) as u32, level, nodes }
}

fn quota(rng: &mut Rng) -> Quota {
    let guarantee_gpus = rng.between(0, 12);
    let limit_gpus = rng.chance(40).then(|| guarantee_gpus + rng.between(0, 12));
    Quota { guarantee_gpus, limit_gpus }
}
