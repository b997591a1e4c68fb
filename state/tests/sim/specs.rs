//! Generates random fabrics, jobs and fillers, both valid and invalid.

use rowen_state::{
    Cluster,
    model::GuaranteedShape,
    scheduler::{
        jobs::{FillerSpec, Group, JobSpec, NodeFilter, Packing, Probe, Resources, Shape, Spread},
        queues::{JobOrder, QueueSpec, Quota, ReservationSpec},
    },
};
use rowen_topology::{FabricRecord, Level, drawing};

use crate::rng::Rng;

/// A node as it is drawn.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DrawnNode {
    pub(crate) name: String,
    pub(crate) block: &'static str,
    pub(crate) gpus: u64,
    pub(crate) model: &'static str,
}

/// 2 to 6 nodes of 1 to 8 GPUs in two blocks.
pub(crate) fn fabric(rng: &mut Rng) -> Vec<DrawnNode> {
    let count = rng.between(2, 6);
    (1..=count).map(|number| node(rng, number)).collect()
}

pub(crate) fn node(rng: &mut Rng, number: u64) -> DrawnNode {
    DrawnNode {
        name: format!("n{number}"),
        block: if number % 2 == 1 { "a" } else { "b" },
        gpus: rng.between(1, 8),
        model: if rng.chance(85) { "H100" } else { "H200" },
    }
}

pub(crate) fn record(nodes: &[DrawnNode]) -> FabricRecord {
    let mut text = String::new();
    for block in ["a", "b"] {
        let drawn = nodes.iter().filter(|node| node.block == block);
        let drawn: Vec<_> =
            drawn.map(|node| format!("{} x{} {}", node.name, node.gpus, node.model)).collect();
        if !drawn.is_empty() {
            text += &format!("block {block}: {}\n", drawn.join(" + "));
        }
    }
    let pair =
        nodes.iter().map(|node| node.name.as_str()).filter(|name| ["n1", "n3"].contains(name));
    let pair: Vec<&str> = pair.collect();
    if !pair.is_empty() {
        text += &format!("nvlink va: {}\n", pair.join(","));
    }
    drawing::parse(&text).expect("a drawn fabric is valid")
}

/// With `host_claims` some jobs claim cores and memory, so that a node may lack these.
pub(crate) fn resources(rng: &mut Rng, max_gpus: u64, host_claims: bool) -> Resources {
    let claims = host_claims && rng.chance(60);
    let models = [None, None, None, Some("H100"), Some("H200")];
    Resources {
        gpus: rng.between(1, max_gpus) as u32,
        gpu_model: rng.pick(&models).flatten().map(str::to_owned),
        cpus: if claims { rng.between(1, 64) as u32 } else { 0 },
        memory_mib: if claims { rng.between(1, 512 << 10) } else { 0 },
        gpu_milli: None,
        preemptible: false,
    }
}

pub(crate) fn job(rng: &mut Rng, host_claims: bool) -> JobSpec {
    let levels = [None, None, Some(Level::Pod), Some(Level::Block), Some(Level::Node)];
    let spec = JobSpec {
        user: String::new(),
        run: Default::default(),
        name: "gang".into(),
        tenant: format!("tenant-{}", rng.below(3)),
        queue: rng.pick(&QUEUES).expect("not empty").into(),
        priority: rng.below(4) as u32,
        workers: rng.between(1, 4) as u32,
        processes_per_worker: 1,
        resources: resources(rng, 4, host_claims),
        required: rng.pick(&levels).flatten(),
        preferred: None,
        command: vec!["train".into()],
        env: [("A".into(), "1".into())].into(),
        working_dir: None,
        time_limit_ms: rng.chance(30).then(|| rng.between(1, 60) * 1000),
        notice_ms: rng.below(20) * 1000,
        restarts: rng.below(3) as u32,
        checkpoint_interval_ms: None,
        shape: Default::default(),
        control: Box::default(),
        account: None.into(),
        team: None.into(),
    };
    spec.validate().expect("a random job is valid");
    spec
}

/// A job that asks for what only version 2 knows.
pub(crate) fn shaped_job(rng: &mut Rng, host_claims: bool) -> JobSpec {
    loop {
        let mut spec = JobSpec { workers: rng.between(1, 6) as u32, ..job(rng, host_claims) };
        let level = |rng: &mut Rng| Level::ALL[rng.between(1, 4) as usize];
        let workers = |rng: &mut Rng| rng.between(1, 3) as u32;
        let mut shape = Shape::default();
        if rng.chance(50) {
            let (workers, level) = (workers(rng), level(rng));
            shape.groups.push(Group { workers, level, preferred: rng.chance(30) });
        }
        if rng.chance(30) {
            shape.spread.push(Spread { workers: workers(rng), level: level(rng) });
        }
        if rng.chance(20) {
            let gpu_models = vec!["H100".into(), "H200".into()];
            shape.nodes = NodeFilter { gpu_models, ..NodeFilter::default() };
        }
        let alone = [None, None, None, Some(Level::Node), Some(Level::Nvlink)];
        shape.nodes.exclusive = rng.pick(&alone).flatten();
        shape.packing = if rng.chance(30) { Packing::Balanced } else { Packing::Packed };
        if rng.chance(20) {
            (spec.preferred, shape.locality_wait_ms) = (Some(Level::Node), Some(5_000));
        }
        if rng.chance(50) {
            let grow_after_ms = Some(rng.below(3) * 1_000).filter(|ms| *ms > 0);
            (shape.min_workers, shape.grow_after_ms) = (Some(workers(rng)), grow_after_ms);
        }
        shape.spares = if rng.chance(30) { rng.between(1, 2) as u32 } else { 0 };
        if rng.chance(50) {
            shape.move_after_ms = Some(rng.between(1, 3) * 1_000);
        }
        spec.shape = shape;
        if !spec.shape.is_plain() && spec.validate().is_ok() {
            return spec;
        }
    }
}

/// A share of one GPU in the place of whole ones.
pub(crate) fn share(rng: &mut Rng, resources: Resources) -> Resources {
    let sizes = [100, 250, 300, 500, 600, 999];
    Resources { gpus: 0, gpu_milli: rng.pick(&sizes), ..resources }
}

/// A job that asks for a share, which only version 2 knows.
pub(crate) fn notebook(rng: &mut Rng, host_claims: bool) -> JobSpec {
    let spec = job(rng, host_claims);
    let resources = share(rng, spec.resources.clone());
    let spec = JobSpec { user: String::new(), workers: 1, resources, ..spec };
    spec.validate().expect("a random notebook is valid");
    spec
}

/// A filler whose instances ask for a share of a GPU.
pub(crate) fn small_filler(rng: &mut Rng, host_claims: bool) -> FillerSpec {
    let spec = filler(rng, host_claims);
    FillerSpec { resources: share(rng, spec.resources.clone()), ..spec }
}

pub(crate) fn invalid_job(rng: &mut Rng) -> JobSpec {
    let mut spec = job(rng, false);
    match rng.below(11) {
        7 => spec.resources.gpu_milli = Some(500), // beside whole GPUs
        8 => (spec.resources.gpus, spec.resources.gpu_milli) = (0, Some(1_000)),
        9 => (spec.workers, spec.resources) = (2, share(rng, spec.resources.clone())),
        0 => spec.workers = 0,
        1 => spec.name = "Not A Name".into(),
        2 => spec.command.clear(),
        3 => spec.resources.gpus = 65,
        4 => spec.priority = 1001,
        5 => (spec.required, spec.preferred) = (Some(Level::Node), Some(Level::Site)),
        6 => drop(spec.env.insert("A=B".into(), String::new())),
        _ => spec.working_dir = Some("not/absolute".into()),
    }
    spec
}

pub(crate) fn filler(rng: &mut Rng, host_claims: bool) -> FillerSpec {
    let notice_ms = rng.below(10) * 1000;
    let spec = FillerSpec {
        name: format!("filler-{}", rng.below(3)),
        tenant: "serving".into(),
        model: "smollm2".into(),
        resources: resources(rng, 3, host_claims),
        min_instances: 0,
        max_instances: rng.between(1, 8) as u32,
        value_micros: 2_000_000,
        warm_up_ms: 1000,
        notice_ms,
        withdraw_ms: notice_ms / 2,
        settle_ms: 0,
        evictions_per_h: None,
        ranks: false,
        container: None,
        serving: Box::default(),
        readiness: rng.chance(50).then(|| Probe { period_ms: 100, ..Probe::default() }),
        command: vec![if rng.chance(70) { "serve" } else { "serve2" }.into()],
        env: Default::default(),
        working_dir: None,
    };
    spec.validate().expect("a random filler is valid");
    spec
}

pub(crate) fn invalid_filler(rng: &mut Rng) -> FillerSpec {
    let mut spec = filler(rng, false);
    match rng.below(5) {
        3 => (spec.resources.gpus, spec.resources.gpu_milli) = (0, Some(1_000)),
        0 => spec.max_instances = 0,
        1 => spec.withdraw_ms = spec.notice_ms + 1,
        2 => spec.name.clear(),
        _ => spec.min_instances = spec.max_instances + 1,
    }
    spec
}

/// The names of queues. A job may name any of them, defined or not.
pub(crate) const QUEUES: [&str; 3] = ["main", "lab", "prod"];

/// A queue. Limits for its users exist only since version 3.
pub(crate) fn queue(rng: &mut Rng, version: u32) -> QueueSpec {
    let quota = |rng: &mut Rng| {
        let guarantee_gpus = rng.below(8);
        let limit_gpus = rng.chance(40).then(|| guarantee_gpus + rng.below(12));
        Quota { guarantee_gpus, limit_gpus }
    };
    let model = rng.chance(20).then(|| ("H100".into(), quota(rng)));
    let shape = rng.chance(30).then(|| GuaranteedShape {
        count: rng.between(1, 2) as u32,
        level: rng.pick(&[Level::Block, Level::Nvlink, Level::Node]).expect("not empty"),
        nodes: Some(rng.below(3) as u32).filter(|nodes| *nodes > 0),
    });
    let spec = QueueSpec {
        max_priority: None,
        user_limit_gpus: None,
        max_tolerance_ms: 0.into(),
        forbids_tolerance: false.into(),
        members: Default::default(),
        limits: Default::default(),
        replica_value_micros: None.into(),
        policy: Default::default(),
        name: rng.pick(&QUEUES).expect("not empty").into(),
        parent: if rng.chance(25) { rng.pick(&QUEUES).map(str::to_owned) } else { None },
        tenant: rng.chance(10).then(|| "tenant-1".into()),
        labels: Vec::new(),
        quota: quota(rng),
        by_model: model.into_iter().collect(),
        lend_gpus: None,
        weight: rng.between(1, 5) as u32,
        order: rng.pick(&JobOrder::ALL).expect("not empty"),
        preempts: rng.chance(50),
        min_run_ms: if rng.chance(50) { 0 } else { 5_000 },
        shapes: shape.into_iter().collect(),
    };
    if version < 3 {
        return spec;
    }
    let user_limit_gpus = rng.chance(30).then(|| rng.between(1, 12));
    let max_priority = rng.chance(20).then(|| rng.below(1_000) as u32);
    QueueSpec { user_limit_gpus, max_priority, ..spec }
}

/// A reservation: a part of the fabric for a queue, or a node for maintenance.
pub(crate) fn reservation(rng: &mut Rng, cluster: &Cluster) -> ReservationSpec {
    let nodes: Vec<_> = cluster.nodes().iter().map(|(id, _)| id).collect();
    let queues: Vec<_> = cluster.queues().values().map(|queue| queue.spec.name.clone()).collect();
    let queue = rng.pick(&queues).filter(|_| rng.chance(75)).unwrap_or_default();
    let shape = (!queue.is_empty() && rng.chance(70)).then(|| GuaranteedShape {
        count: rng.between(1, 2) as u32,
        level: rng.pick(&[Level::Block, Level::Nvlink, Level::Node]).expect("not empty"),
        nodes: Some(rng.below(3) as u32).filter(|nodes| *nodes > 0),
    });
    let now_ms = cluster.now_ms();
    ReservationSpec {
        name: rng.pick(&["night", "demo", "fans"]).expect("not empty").into(),
        queue: (!queue.is_empty()).then_some(queue),
        shape,
        nodes: if shape.is_some() { Vec::new() } else { rng.pick(&nodes).into_iter().collect() },
        start_ms: (!rng.chance(30)).then(|| now_ms + rng.between(10_000, 300_000)),
        duration_ms: 60_000 + rng.below(200_000),
        every_ms: rng.chance(30).then_some(400_000),
        keep_empty_ms: if rng.chance(50) { 0 } else { 30_000 },
        evicts: rng.chance(70),
    }
}
