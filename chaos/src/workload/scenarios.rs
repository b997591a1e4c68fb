//! Scripted scenarios that random operations rarely produce. They run after the simulation has converged:
//!
//! - A filler finds all GPUs occupied by a filler that earns less.
//! - A gang pushes a filler below its minimum during a failing deployment.
//! - A gang finds all cores occupied by preemptible jobs.
//!
//! Other simulations run one of these scenarios instead:
//!
//! - A filler needs a file that one node has already cached.
//! - A gang arrives while an instance is being preempted for another gang that has since been canceled.

use rowen_state::{
    Cluster,
    command::Command,
    scheduler::{
        fillers::{CachedFile, Filler},
        jobs::{FillerSpec, JobSpec, LabelRule, LabelTest, Probe, Resources},
        nodes::Allocation,
    },
};

use crate::{
    checks::{invariant::Invariant, preemption::keeps_gpus},
    workload::deploys::DEAF,
    world::{World, setup},
};

/// The percentage of simulations that run the first group of scenarios. Also the percentage of the remaining
/// simulations that run the cached file scenario.
const PLAYED_PERCENT: u64 = 40;
/// The time that the first workload has to occupy all resources.
const HEAD_START_MS: u64 = 3_000;
/// The time within which a command and the resulting plan are applied.
const PLANNED_MS: u64 = 500;
/// The time within which a grace period ends or an instance becomes ready.
const SLOW_S: u64 = 12;
/// The number of consecutive seconds for which a rolling update may keep a GPU that the filler's minimum needs. The
/// planner takes much less than a second.
const KEPT_S: u32 = 4;

impl World {
    /// Runs randomly selected scenarios, and returns whether any ran. If so, the cluster must converge again.
    pub(crate) async fn may_squeeze(&mut self) -> bool {
        let cluster = self.control.core.cluster();
        if !self.context.rng.chance(PLAYED_PERCENT) {
            return match self.context.rng.chance(PLAYED_PERCENT) {
                true => self.leave_a_file().await,
                false => self.cancel_a_hold().await,
            };
        }
        let nodes = cluster.nodes().values();
        let nodes: Vec<_> = nodes.map(|node| (node.name.clone(), node.cpus.unwrap_or(1))).collect();

        let cheap = self.plain_filler("cheap", 1, (0, 100));
        self.begin(Command::DeployFiller(cheap.clone()));
        self.go_on_for(HEAD_START_MS).await;
        let dear = self.plain_filler("dear", 9_000_000, (1, 1));
        self.begin(Command::DeployFiller(dear));
        self.go_on_for(SLOW_S * 1_000).await;
        // During a rolling update, the minimum of the last working revision applies, so it must be raised first.
        let cheap = FillerSpec { min_instances: 100, ..cheap };
        self.begin(Command::DeployFiller(cheap.clone()));
        self.go_on_for(PLANNED_MS).await;
        self.cut_minimum(FillerSpec { command: vec![DEAF.into()], ..cheap }).await;

        for (name, cpus) in nodes {
            let mut spec =
                self.small_job(Resources { cpus, preemptible: true, ..Resources::default() });
            spec.shape.nodes.only.extend([name]);
            self.begin(Command::SubmitJob(spec));
        }
        self.go_on_for(HEAD_START_MS).await;
        let gang = self.small_job(Resources { gpus: 1, cpus: 1, ..Resources::default() });
        self.begin(Command::SubmitJob(JobSpec { required: None, ..gang }));
        true
    }

    /// Fills all GPUs with a filler. A gang preempts an instance and is canceled, and a second gang arrives while that
    /// instance is still stopping. Returns false if GPUs are withheld for other workloads, because preemptions are then
    /// not checked.
    async fn cancel_a_hold(&mut self) -> bool {
        let cluster = self.control.core.cluster();
        if keeps_gpus(cluster, None) || cluster.has_cells() {
            return false;
        }
        let mut cheap = self.plain_filler("cheap", 1, (0, 100));
        (cheap.notice_ms, cheap.withdraw_ms) = (10_000, 3_000);
        self.begin(Command::DeployFiller(cheap));
        self.go_on_for(SLOW_S * 1_000).await;
        let [first, next] = [(); 2].map(|()| JobSpec {
            required: None,
            ..self.small_job(Resources { gpus: 1, ..Resources::default() })
        });
        let name = first.name.clone();
        self.begin(Command::SubmitJob(first));
        self.go_on_for(PLANNED_MS).await;
        let first = self.control.core.cluster().jobs().values().find(|job| job.spec.name == name);
        if let Some(id) = first.map(|job| job.id) {
            self.begin(Command::CancelJob(id));
            self.go_on_for(PLANNED_MS).await;
            self.begin(Command::SubmitJob(next));
        }
        true
    }

    /// Deploys a filler that caches a file on a node that the planner would not otherwise choose first. Then replaces
    /// it with a filler that needs the same file. Returns whether the first filler was deployed.
    async fn leave_a_file(&mut self) -> bool {
        let file = CachedFile {
            from: "/models/left".into(),
            name: "left".into(),
            ..CachedFile::default()
        };
        let mut next = self.plain_filler("next", 9_000_000, (1, 1));
        (next.serving.cache, next.notice_ms, next.withdraw_ms, next.warm_up_ms) =
            (vec![file], 0, 0, 0);
        let mut first = FillerSpec { name: "first".into(), ..next.clone() };
        first.serving.labels =
            vec![LabelRule { key: "hall".into(), test: LabelTest::NotIn(vec!["east".into()]) }];
        self.begin(Command::DeployFiller(first));
        self.go_on_for(SLOW_S * 1_000).await;
        let first = self.control.core.cluster().filler_named("first").map(|one| one.id);
        let Some(first) = first else { return false };
        self.begin(Command::RemoveFiller(first));
        self.go_on_for(HEAD_START_MS).await;
        self.begin(Command::DeployFiller(next));
        true
    }

    /// Deploys a revision that never becomes ready. While one instance tests it, a gang requests the node of an
    /// instance of the previous revision.
    async fn cut_minimum(&mut self, spec: FillerSpec) {
        let name = spec.name.clone();
        self.begin(Command::DeployFiller(spec));
        self.go_on_for(SLOW_S * 1_000).await;
        let cluster = self.control.core.cluster();
        let Some(trial) = Trial::of(cluster, &name) else { return };
        let mut nodes = trial.earlier.iter().map(|one| one.tasks[0].node);
        let node = nodes.find(|node| *node != trial.instance.tasks[0].node);
        let Some(node) = node.and_then(|node| cluster.nodes().get(node)) else { return };
        let (node, id, had) = (node.name.clone(), trial.instance.id, trial.earlier.len());
        // There is no guarantee for an increase of the minimum after the rolling update began.
        let had = had.min(trial.filler.rollout.tried_beside as usize);
        let mut gang = self.small_job(Resources { gpus: 1, ..Resources::default() });
        gang.shape.nodes.only.extend([node]);
        self.begin(Command::SubmitJob(gang));

        let mut kept_s = 0;
        for _ in 0..2 * SLOW_S {
            self.go_on_for(1_000).await;
            let cluster = self.control.core.cluster();
            let keeps = Trial::of(cluster, &name).is_some_and(|trial| {
                trial.instance.id == id
                    && trial.earlier.len() < had
                    && trial.could_give_way(cluster)
            });
            kept_s = if keeps { kept_s + 1 } else { 0 };
            let what = || {
                format!(
                    "{name} is below its minimum while allocation {id} uses a GPU for a rolling update"
                )
            };
            self.context.check(Invariant::StaysServed, (kept_s > KEPT_S).then(what));
        }
    }

    pub(crate) fn plain_filler(
        &mut self,
        name: &str,
        value_micros: u64,
        (min, max): (u32, u32),
    ) -> FillerSpec {
        FillerSpec {
            name: name.into(),
            resources: Resources { gpus: 1, ..Resources::default() },
            min_instances: min,
            max_instances: max,
            value_micros,
            readiness: Some(Probe { period_ms: 100, ..Probe::default() }),
            ..setup::plain_filler(&mut self.own_rng())
        }
    }
}

/// The instance that tests a filler's new revision.
struct Trial<'a> {
    filler: &'a Filler,
    instance: &'a Allocation,
    /// The remaining instances of earlier revisions.
    earlier: Vec<&'a Allocation>,
}

impl<'a> Trial<'a> {
    /// Finds the instance that tests a new revision of the filler `name`.
    fn of(cluster: &'a Cluster, name: &str) -> Option<Self> {
        let filler =
            cluster.fillers().values().find(|one| one.spec.name == name && one.is_on_trial())?;
        let staying = cluster.instances_of(filler).filter(|one| one.stays());
        let (earlier, new): (Vec<_>, Vec<_>) = staying.partition(|one| filler.is_former(one));
        Some(Trial { filler, instance: new.first()?, earlier })
    }

    /// Whether the previous revision could start on the test instance's GPU now, and no other GPU is about to be
    /// released.
    fn could_give_way(&self, cluster: &Cluster) -> bool {
        let (node, now_ms) = (self.instance.tasks[0].node, cluster.now_ms());
        let may_start = self.filler.rollout.worked.as_ref().is_some_and(|worked| {
            let failed = &worked.backoff.nodes;
            worked.until_ms <= now_ms
                && !failed.contains_key(&node)
                && failed.values().all(|(_, until_ms)| *until_ms <= now_ms)
        });
        may_start
            && !keeps_gpus(cluster, None)
            && !cluster.has_cells()
            && cluster.stopping().next().is_none()
            && cluster.nodes().get(node).is_some_and(|node| node.schedulable())
    }
}
