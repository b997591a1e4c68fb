//! Turns some jobs into batch jobs, and starts and signals steps in running jobs.

use rowen_state::{
    command::Command,
    scheduler::{
        jobs::JobSpec,
        roles::Roles,
        steps::{JobKind, StepCommand, StepId, StepSpec},
    },
};

use crate::world::{World, rng::Rng};

const SIGNALS: [u32; 3] = [9, 10, 15];

/// Occasionally turns a job into a batch job.
pub(crate) fn job(mut spec: JobSpec, rng: &mut Rng) -> JobSpec {
    if rng.chance(25) {
        *spec.run.kind = JobKind::Batch;
    }
    spec
}

impl World {
    /// Requests a few steps of one job, so that some of them have to wait.
    pub(crate) fn run_steps(&mut self, rng: &mut Rng) {
        let cluster = self.control.core.cluster();
        let jobs = cluster.jobs().values().filter(|job| job.allocation.is_some());
        let jobs: Vec<_> = jobs
            .filter_map(|row| cluster.jobs().get(row.whole()))
            .map(|job| {
                (job.id, job.attempt, job.spec.roles().map_or(job.spec.workers, Roles::workers))
            })
            .collect();
        let Some((job, attempt, workers)) = rng.pick(&jobs) else {
            return;
        };
        let steps: Vec<StepId> = cluster.steps_of(job).map(|step| step.id).collect();
        if let (Some(step), Some(signal)) = (rng.pick(&steps), rng.pick(&SIGNALS)) {
            self.begin(Command::Step(StepCommand::Signal(step, signal)));
        }
        for _ in 0..rng.between(1, 3) {
            let spec = StepSpec {
                session: self.operations.len() as u128,
                tasks: vec![rng.between(1, 2) as u32; rng.between(1, workers.into()) as usize],
                gpus_per_task: rng.chance(50).then_some(1),
                overlap: rng.chance(20),
                ..StepSpec::default()
            };
            self.begin(Command::Step(StepCommand::Start { job, attempt, spec }));
        }
    }
}
