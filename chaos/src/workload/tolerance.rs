//! Gives jobs a failure grace period, and a tolerance in some simulations. It keeps changing the limit of their queue, and
//! the cluster's default.

use rowen_state::{
    Cluster,
    command::Command,
    scheduler::{defaults::ClusterDefaults, jobs::JobSpec, queues::QueueSpec},
};

use crate::world::{World, rng::Rng};

const QUEUE: &str = "main";

/// Requests a tolerance for most jobs whose queue allows one, and a failure grace period for most jobs.
pub(crate) fn job(mut spec: JobSpec, cluster: &Cluster, rng: &mut Rng) -> JobSpec {
    let limit_ms = limit_ms(cluster, &spec.queue);
    if limit_ms > 0 && rng.chance(70) {
        *spec.control.tolerance_ms = limit_ms.min(rng.between(1, 2 * limit_ms));
    }
    if rng.chance(70) {
        *spec.control.failure_notice_ms = Some(rng.between(0, 3) * 1_000);
    }
    spec
}

/// The longest tolerance that a queue allows.
pub(crate) fn limit_ms(cluster: &Cluster, queue: &str) -> u64 {
    let own_ms = cluster.queue_named(queue).map_or(0, |queue| *queue.spec.max_tolerance_ms);
    if own_ms > 0 { own_ms } else { cluster.meta().default_tolerance_ms() }
}

/// Creates a queue or changes its limit.
pub(crate) fn set_limit(cluster: &Cluster, name: &str, limit_ms: u64) -> Command {
    let mut spec =
        cluster.queue_named(name).map_or(QueueSpec::named(name), |queue| queue.spec.clone());
    *spec.max_tolerance_ms = limit_ms;
    Command::SetQueue(spec)
}

impl World {
    pub(crate) fn change_tolerance(&mut self) {
        let (cluster, rng) = (self.control.core.cluster(), &mut self.context.rng);
        let percent = if limit_ms(cluster, QUEUE) == 0 { 10 } else { 2 };
        if !self.healed && rng.chance(percent) {
            let ms = rng.between(0, 5) * 5_000;
            let defaults = ClusterDefaults { tolerance_ms: Some(ms), ..Default::default() };
            let command = match rng.chance(30) {
                true => Command::SetDefaults(defaults),
                false => set_limit(cluster, QUEUE, ms),
            };
            self.begin(command);
        }
    }
}
