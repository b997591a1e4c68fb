//! Two situations that random operations hardly ever bring about. They are played in a world that has come to rest:
//! a filler finds all GPUs taken by one that earns less, and a gang finds all cores taken by preemptible jobs.

use rowen_state::{Command, FillerSpec, JobSpec, Resources};

use crate::{setup, world::World};

/// Percentage of worlds in which they are played.
const PLAYED_PERCENT: u64 = 40;
/// How long the first side gets to take everything.
const HEAD_START_MS: u64 = 3_000;

impl World {
    /// Returns whether anything was played. If so, the world has to come to rest again.
    pub(crate) async fn may_squeeze(&mut self) -> bool {
        let cluster = self.control.core.cluster();
        if cluster.meta().version < 3 || !self.context.rng.chance(PLAYED_PERCENT) {
            return false;
        }
        let nodes = cluster.nodes().values();
        let nodes: Vec<_> = nodes.map(|node| (node.name.clone(), node.cpus.unwrap_or(1))).collect();

        self.deploy_plain("cheap", 1, (0, 100));
        self.go_on_for(HEAD_START_MS).await;
        self.deploy_plain("dear", 9_000_000, (1, 1));
        self.go_on_for(HEAD_START_MS).await;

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

    fn deploy_plain(&mut self, name: &str, value_micros: u64, (min, max): (u32, u32)) {
        let spec = FillerSpec {
            name: name.into(),
            resources: Resources { gpus: 1, ..Resources::default() },
            min_instances: min,
            max_instances: max,
            value_micros,
            ..setup::filler(&mut self.own_rng(), 1)
        };
        self.begin(Command::DeployFiller(spec));
    }
}
