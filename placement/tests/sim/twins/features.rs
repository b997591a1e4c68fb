//! Counts the compared states in which two features occur together. It reads the state, so a refused command or a job
//! that has ended does not count.

use std::{collections::BTreeMap, fmt};

use rowen_state::{
    Cluster,
    model::LeaseKind,
    scheduler::{
        jobs::{FillerSpec, JobSpec},
        nodes::{Duty, Liveness, Node},
        queues::{JobOrder, Phase, QueueSpec},
        sites::SiteRules,
    },
};

use self::Test::{Filler, Job, Lease, Machine, Queue, State};

enum Test {
    Queue(fn(&QueueSpec) -> bool),
    Machine(fn(&Node) -> bool),
    Job(fn(&JobSpec) -> bool),
    Filler(fn(&FillerSpec) -> bool),
    Lease(fn(LeaseKind) -> bool),
    State(fn(&Cluster) -> bool),
}

const FEATURES: &[(&str, Test)] = &[
    ("queue tree", Queue(|queue| queue.parent.is_some())),
    ("guarantee", Queue(|queue| queue.quota.guarantee_gpus > 0)),
    ("guaranteed shape", Queue(|queue| !queue.shapes.is_empty())),
    ("limit", Queue(|queue| queue.quota.limit_gpus.is_some())),
    ("user limit", Queue(|queue| queue.user_limit_gpus.is_some())),
    ("model quota", Queue(|queue| !queue.by_model.is_empty())),
    ("lend", Queue(|queue| queue.lend_gpus.is_some())),
    ("min-run", Queue(|queue| queue.min_run_ms > 0)),
    ("preempts", Queue(|queue| queue.preempts)),
    ("shortest first", Queue(|queue| queue.order == JobOrder::Shortest)),
    ("node pool", Queue(|queue| !queue.labels.is_empty())),
    ("node without GPUs", Machine(|node| node.gpus.is_empty())),
    ("guest", Machine(|node| node.is_guest() && !node.is_absent())),
    ("drain", Machine(|node| node.duty == Duty::Draining)),
    ("lost node", Machine(|node| node.liveness == Liveness::Lost && !node.is_guest())),
    ("priority", Job(|job| job.priority > 0)),
    ("GPU model", Job(|job| job.resources.gpu_model.is_some())),
    ("cores", Job(|job| job.resources.cpus > 0)),
    ("memory", Job(|job| job.resources.memory_mib > 0)),
    ("required level", Job(|job| job.required.is_some())),
    ("preferred level", Job(|job| job.preferred.is_some())),
    ("groups", Job(|job| !job.shape.groups.is_empty())),
    ("spread", Job(|job| !job.shape.spread.is_empty())),
    ("exclusive", Job(|job| job.shape.nodes.exclusive.is_some())),
    ("fraction", Job(|job| job.resources.is_share())),
    ("elastic gang", Job(|job| job.shape.min_workers.is_some())),
    ("spares", Job(|job| job.shape.spares > 0)),
    ("movable", Job(|job| job.shape.move_after_ms.is_some())),
    ("array", Job(|job| job.control.array.is_some())),
    ("dependency", Job(|job| !job.control.after.is_empty())),
    ("time limit", Job(|job| job.time_limit_ms.is_some())),
    ("job without GPUs", Job(|job| job.gpus() == 0 && !job.is_replica())),
    ("head", Job(|job| job.gpus() == 0 && job.is_replica())),
    ("after", Job(|job| job.roles().is_some_and(|of| of.all.iter().any(|r| !r.after.is_empty())))),
    ("GPU-hour job", Job(|job| job.tenant == crate::workload::HOURLY_BUYER)),
    ("job in a lease", Job(JobSpec::is_leased)),
    ("filler", Filler(|filler| filler.min_instances == 0)),
    ("filler minimum", Filler(|filler| filler.min_instances > 0)),
    ("filler workers", Filler(|filler| filler.workers() > 1)),
    ("spot lease", Lease(|kind| kind == LeaseKind::Spot)),
    ("firm lease", Lease(|kind| kind != LeaseKind::Spot)),
    ("sites", State(SiteRules::apply_to)),
    ("power limit", State(|all| !all.power().is_empty())),
    ("extra replica", State(Cluster::has_running_extras)),
    ("calendar", State(|all| all.reservations().values().any(|one| one.phase != Phase::Over))),
    ("crash", State(|all| all.jobs().values().any(|job| job.failures > 0 && !job.state.ended()))),
];

/// The number of states with each set of features, as a bit mask.
#[derive(Default)]
pub(crate) struct Pairs(BTreeMap<u64, u64>);

impl Pairs {
    pub(super) fn record(&mut self, cluster: &Cluster) {
        let jobs: Vec<_> = cluster.jobs().values().filter(|job| !job.state.ended()).collect();
        let found = FEATURES.iter().map(|(_, test)| match test {
            Queue(has) => cluster.queues().values().any(|queue| has(&queue.spec)),
            Machine(has) => cluster.nodes().values().any(has),
            Job(has) => jobs.iter().any(|job| has(&job.spec)),
            Filler(has) => cluster.fillers().values().any(|filler| has(&filler.spec)),
            Lease(has) => cluster
                .commerce()
                .leases()
                .values()
                .any(|one| one.phase.promises() && has(one.kind)),
            State(has) => has(cluster),
        });
        *self.0.entry(found.rfold(0, |mask, has| mask << 1 | u64::from(has))).or_default() += 1;
    }

    fn count(&self, a: usize, b: usize) -> u64 {
        self.0.iter().map(|(mask, count)| (mask >> a & mask >> b & 1) * count).sum()
    }

    pub(super) fn missing(&self) -> Vec<[&'static str; 2]> {
        let all = (0..FEATURES.len()).flat_map(|a| (0..a).map(move |b| [a, b]));
        all.filter(|&[a, b]| self.count(a, b) == 0)
            .map(|pair| pair.map(|at| FEATURES[at].0))
            .collect()
    }
}

impl fmt::Display for Pairs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "States with both features. Each name labels its row and the column below it."
        )?;
        for (a, (name, _)) in FEATURES.iter().enumerate() {
            (0..a).try_for_each(|b| write!(f, "{:<6}", self.count(a, b)))?;
            writeln!(f, "{name}")?;
        }
        Ok(())
    }
}
