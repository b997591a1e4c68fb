//! Generates a small random cluster, its queues, and requests from users and buyers.

use rand_xoshiro::{
    Xoshiro256PlusPlus,
    rand_core::{RngCore, SeedableRng},
};
use rowen_placement::{Begin, Inquiry};
use rowen_state::{
    model::{GuaranteedShape, LeaseKind},
    scheduler::{
        jobs::{FillerSpec, JobSpec, Resources},
        queues::{JobOrder, QueueSpec, Quota, ReservationSpec, Windows},
    },
};
use rowen_topology::{FabricRecord, Level, drawing};

pub(crate) const MINUTE_MS: u64 = 60_000;
/// The grace period of every job, and the notice of every spot lease.
pub(crate) const GRACE_MS: u64 = 30_000;
/// The buyer whose jobs are billed by the GPU-hour.
pub(crate) const HOURLY_BUYER: &str = "acme";
pub(crate) const MODELS: [&str; 2] = ["H100", "A100"];

/// Whether the queues of a workload are [tightened](Workload::tighten). Full queues have most faults.
pub(crate) fn is_full(seed: u64) -> bool {
    seed % 5 < 3 && seed % 16 != 15
}

/// The features that one workload combines. Each appears in only some workloads, so that none hides the others.
pub(crate) struct Workload {
    rng: Xoshiro256PlusPlus,
    /// How many nodes of four GPUs each model has.
    nodes: [u64; 2],
    pub(crate) queues: Vec<QueueSpec>,
    pub(crate) teams: Vec<QueueSpec>,
    pub(crate) has_market: bool,
    pub(crate) has_calendar: bool,
    has_cpu_jobs: bool,
    /// The queues differ only in their weights, and all jobs are alike, so that fair share alone decides.
    pub(crate) is_uniform: bool,
    /// The chance that a job has a time limit, in percent.
    limited: u64,
    /// The chance that a job arrives in one step, in percent.
    pub(crate) load: u64,
}

impl Workload {
    pub(crate) fn new(seed: u64) -> Workload {
        let mut new = Workload {
            rng: Xoshiro256PlusPlus::seed_from_u64(seed),
            nodes: [0; 2],
            queues: Vec::new(),
            teams: Vec::new(),
            has_market: false,
            has_calendar: false,
            has_cpu_jobs: false,
            is_uniform: seed % 16 == 15,
            limited: 0,
            load: 0,
        };
        new.nodes = [new.between(2, 4), new.pick(&[0, 0, 1, 2])];
        (new.has_market, new.has_calendar, new.has_cpu_jobs) =
            (new.chance(40), new.chance(15), new.chance(30));
        (new.limited, new.load) = (new.pick(&[100, 100, 70, 0]), new.pick(&[8, 15, 30]));
        if new.is_uniform {
            (new.has_calendar, new.has_cpu_jobs, new.load) = (false, false, 40);
        }
        let mut unguaranteed = new.nodes[0] * 4;
        for number in 0..new.between(1, 4) {
            let queue = new.queue(number, &mut unguaranteed);
            new.queues.push(queue);
        }
        new
    }

    /// Lowers a queue's limits, so that its jobs reach them, and often lets it share them with `q0`.
    pub(crate) fn tighten(&mut self, spec: &mut QueueSpec) {
        let guaranteed = spec.quotas().map(|(_, quota)| quota.guarantee_gpus).max().unwrap_or(0);
        if spec.name == "q0" || self.chance(50) {
            spec.quota.limit_gpus = Some(guaranteed.max(self.pick(&[4, 6, 8, 8])));
        }
        if spec.name != "q0" && self.chance(50) {
            spec.parent = Some("q0".into());
        }
        spec.preempts |= self.chance(30);
        spec.min_run_ms = self.pick(&[0, spec.min_run_ms, 5 * MINUTE_MS]);
    }

    pub(crate) fn between(&mut self, least: u64, most: u64) -> u64 {
        least + self.rng.next_u64() % (most - least + 1)
    }

    pub(crate) fn chance(&mut self, percent: u64) -> bool {
        self.between(1, 100) <= percent
    }

    pub(crate) fn pick<T: Clone>(&mut self, all: &[T]) -> T {
        all[self.between(0, all.len() as u64 - 1) as usize].clone()
    }

    pub(crate) fn models(&self) -> &'static [&'static str] {
        &MODELS[..if self.nodes[1] > 0 { 2 } else { 1 }]
    }

    pub(crate) fn fabric(&self) -> FabricRecord {
        let blocks = self.models().iter().zip(self.nodes).zip(["h", "a"]);
        let lines = blocks
            .map(|((model, count), name)| format!("block {name}: {name}[1-{count}] x4 {model}\n"));
        drawing::parse(&lines.collect::<String>()).unwrap()
    }

    pub(crate) fn queue(&mut self, number: u64, unguaranteed: &mut u64) -> QueueSpec {
        let mut spec = QueueSpec::named(&format!("q{number}"));
        spec.weight = self.pick(&[1, 1, 4, 16]);
        if self.is_uniform {
            return spec;
        }
        if number > 0 && self.chance(35) {
            spec.parent = Some(format!("q{}", self.between(0, number - 1)));
        }
        let mut gpus = 0;
        if *unguaranteed > 0 && self.chance(60) {
            gpus = self.between(1, (*unguaranteed).min(8));
            *unguaranteed -= gpus;
            if self.chance(30) {
                spec.by_model
                    .insert(MODELS[0].into(), Quota { guarantee_gpus: gpus, limit_gpus: None });
            } else {
                spec.quota.guarantee_gpus = gpus;
                spec.lend_gpus = self.chance(15).then(|| self.between(0, gpus - 1));
            }
        }
        spec.quota.limit_gpus = self.chance(30).then(|| gpus.max(self.between(4, 10)));
        if self.chance(15) {
            spec.by_model.entry(MODELS[0].into()).or_default().limit_gpus =
                Some(gpus.max(self.between(2, 8)));
        }
        spec.user_limit_gpus = self.chance(15).then(|| self.between(4, 8));
        spec.order = if self.chance(10) { JobOrder::Shortest } else { JobOrder::Fifo };
        spec.preempts = self.chance(15);
        spec.min_run_ms = self.pick(&[0, 0, 0, 5 * MINUTE_MS]);
        spec
    }

    /// A job, and the user who submits it.
    pub(crate) fn job(&mut self) -> (JobSpec, &'static str) {
        let model = self.chance(25).then(|| self.pick(self.models()).to_owned());
        let mut spec = JobSpec {
            user: String::new(),
            run: Default::default(),
            name: "train".into(),
            tenant: if self.has_market && self.chance(20) { HOURLY_BUYER } else { "lab" }.into(),
            queue: format!("q{}", self.between(0, self.queues.len() as u64 - 1)),
            priority: self.pick(&[0, 0, 0, 5]),
            workers: self.pick(&[1, 1, 1, 2, 3]),
            processes_per_worker: 1,
            resources: Resources {
                gpus: self.pick(&[1, 2, 4, 4]),
                gpu_model: model,
                ..Resources::default()
            },
            required: None,
            preferred: None,
            command: vec!["true".into()],
            env: Default::default(),
            working_dir: None,
            time_limit_ms: self
                .chance(self.limited)
                .then(|| self.pick(&[2, 5, 12, 30]) * MINUTE_MS),
            notice_ms: GRACE_MS,
            restarts: 0,
            checkpoint_interval_ms: None,
            shape: Default::default(),
            control: Box::default(),
            account: None.into(),
            team: None.into(),
        };
        if self.is_uniform {
            (spec.workers, spec.time_limit_ms) = (1, Some(12 * MINUTE_MS));
            spec.resources = Resources { gpus: 4, ..Resources::default() };
            return (spec, "operator/ann");
        } else if self.has_cpu_jobs && self.chance(50) {
            spec.workers = 1;
            spec.resources = Resources { cpus: self.pick(&[8, 24, 60]), ..Resources::default() };
        } else if self.chance(10) {
            spec.control.array = Some(self.pick(&["1-6", "1-6%2"]).parse().unwrap());
            (spec.workers, spec.resources.gpus, spec.restarts) = (1, 1, 8);
        }
        (spec, self.pick(&["operator/ann", "operator/ann", "operator/ann", "operator/bob"]))
    }

    /// A job of whole nodes in the default queue, without a time limit.
    pub(crate) fn plain_job(&mut self) -> JobSpec {
        let (resources, queue) = (Resources { gpus: 4, ..Resources::default() }, "default".into());
        JobSpec {
            resources,
            queue,
            priority: 0,
            time_limit_ms: None,
            control: Box::default(),
            ..self.job().0
        }
    }

    /// A filler without a minimum.
    pub(crate) fn filler(&mut self) -> FillerSpec {
        FillerSpec {
            name: "chat".into(),
            tenant: "lab".into(),
            model: "chat".into(),
            resources: Resources { gpus: self.pick(&[1, 4]), ..Resources::default() },
            min_instances: 0,
            max_instances: 4,
            value_micros: self.pick(&[1_000_000, 4_000_000]),
            warm_up_ms: 0,
            notice_ms: GRACE_MS,
            withdraw_ms: 0,
            settle_ms: 0,
            evictions_per_h: None,
            ranks: false,
            container: None,
            serving: Box::default(),
            readiness: None,
            command: vec!["serve".into()],
            env: Default::default(),
            working_dir: None,
        }
    }

    pub(crate) fn inquiry(&mut self, now_ms: u64) -> Inquiry {
        let kind = self.pick(&LeaseKind::ALL);
        let start_ms = now_ms + self.pick(&[5, 20, 10_000]) * MINUTE_MS;
        Inquiry {
            shape: GuaranteedShape {
                count: self.pick(&[1, 1, 2]),
                level: Level::Node,
                nodes: None,
            },
            gpus: None,
            model: None,
            kind,
            notice_ms: None,
            begin: if kind == LeaseKind::Reserved { Begin::At(start_ms) } else { Begin::Now },
            windows: Windows::once(0, self.pick(&[5, 15, 600]) * MINUTE_MS),
            max_micros: None,
            site: None,
        }
    }

    pub(crate) fn reservation(&mut self, now_ms: u64) -> ReservationSpec {
        ReservationSpec {
            name: format!("r{now_ms}"),
            queue: Some("q0".into()),
            shape: Some(GuaranteedShape { count: 1, level: Level::Node, nodes: None }),
            nodes: Vec::new(),
            start_ms: Some(now_ms + self.between(5, 20) * MINUTE_MS),
            duration_ms: 10 * MINUTE_MS,
            every_ms: None,
            keep_empty_ms: 0,
            evicts: self.chance(50),
        }
    }
}
