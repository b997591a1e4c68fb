//! Generates random filler operations and readiness probe results. `checks/serving.rs` checks the outcomes.

use rowen_state::{
    Cluster,
    command::Command,
    model::Feature,
    scheduler::{
        fillers::{Autoscale, CachedFile, Engine, Filler, FillerEdit, Patience, Serve, Serving},
        jobs::FillerSpec,
        sources::SourceVersion,
    },
};

use crate::{
    workload::{hosting::MODEL, queues},
    world::{rng::Rng, setup},
};

/// The command of a revision whose instances exit immediately.
pub(crate) const TYPO: &str = "typo";
/// The command of a revision whose instances never pass their readiness probe.
pub(crate) const DEAF: &str = "deaf";

/// Generates a deployment, or a change to an existing filler.
pub(crate) fn draw(cluster: &Cluster, rng: &mut Rng) -> Command {
    let mut spec = setup::filler(rng);
    let all: Vec<&Filler> = cluster.fillers().values().collect();
    let Some(filler) = rng.pick(&all).filter(|_| rng.chance(55)) else {
        spec.warm_up_ms /= 10;
        if rng.chance(50) {
            spec.max_instances = rng.between(1, 4) as u32;
            spec.min_instances = rng.between(0, spec.max_instances.into()) as u32;
        }
        spec.serving = Box::new(serving(cluster, rng));
        // Engine keys are derived from the secret, which only simulations with hosted models have.
        if cluster.commerce().market().secret.is_some()
            && spec.readiness.is_some()
            && rng.chance(80)
        {
            *spec.serving.serve = Some(serve(rng));
        }
        return Command::DeployFiller(spec);
    };
    let program = rng
        .pick(&["serve", "serve2", "serve3", "serve4", TYPO, DEAF])
        .expect("the list is not empty");
    let next = FillerSpec { command: vec![program.into()], ..(*filler.spec).clone() };
    let edit = match rng.between(0, 10) {
        0..=3 => return Command::DeployFiller(next),
        4 | 5 => FillerEdit::Canary(Box::new(next)),
        6 => FillerEdit::Promote,
        7 => FillerEdit::Rollback,
        8 if cluster.has(Feature::SourceVersions) && !filler.spec.serving.cache.is_empty() => {
            let version = SourceVersion::Pending(cluster.applied());
            let files = filler.spec.serving.cache.iter();
            FillerEdit::RestartWith(files.map(|file| file.at(version.clone())).collect())
        }
        8 => FillerEdit::Restart,
        _ => FillerEdit::Scale { max: rng.between(1, 6) as u32, min: None },
    };
    Command::ChangeFiller { filler: filler.id, edit }
}

fn serve(rng: &mut Rng) -> Serve {
    let autoscale = rng
        .chance(60)
        .then(|| Autoscale { idle_ms: rng.between(5_000, 120_000), keep_warm: None.into() });
    Serve {
        model: MODEL.into(),
        engine: Engine::Vllm,
        autoscale,
        concurrency: 4,
        tenant: None,
        teams: Default::default(),
    }
}

fn serving(cluster: &Cluster, rng: &mut Rng) -> Serving {
    let file = CachedFile { from: "/models/m".into(), name: "m".into(), ..CachedFile::default() };
    let has_queue = !cluster.queues().is_empty() && rng.chance(30);
    Serving {
        labels: if rng.chance(15) { vec![queues::in_the_east()] } else { Vec::new() },
        spread: rng.chance(35).then(|| "node".to_owned()),
        queue: has_queue.then(|| queues::of_job(cluster, rng)),
        patience: Patience {
            replace_after_ms: Some(rng.between(2_000, 15_000)),
            start_limit_ms: Some(rng.between(20_000, 40_000)),
            ..Patience::default()
        },
        cache: if rng.chance(40) { vec![file] } else { Vec::new() },
        ..Serving::default()
    }
}

/// The periods of true time in which an instance passes its readiness probe.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Answers {
    from_ms: u64,
    /// The start and end of a period in which the instance hangs.
    hangs_ms: (u64, u64),
}

impl Answers {
    pub(crate) fn draw(program: &str, now_ms: u64, rng: &mut Rng) -> Answers {
        let from_ms = if [TYPO, DEAF].contains(&program) {
            u64::MAX
        } else {
            now_ms + rng.between(500, 12_000)
        };
        let hangs_ms = if rng.chance(10) {
            from_ms.saturating_add(rng.between(1_000, 30_000))
        } else {
            u64::MAX
        };
        Answers {
            from_ms,
            hangs_ms: (hangs_ms, hangs_ms.saturating_add(rng.between(1_000, 30_000))),
        }
    }

    pub(crate) fn passes(self, now_ms: u64) -> bool {
        now_ms >= self.from_ms && !(self.hangs_ms.0..self.hangs_ms.1).contains(&now_ms)
    }
}
