//! Derived properties of jobs that all clients need.

use crate::v1::{Job, JobSpec, Resources};

impl JobSpec {
    /// The gangs with which the job starts, each with the number of its replicas.
    pub fn gangs(&self) -> impl Iterator<Item = (u32, &JobSpec)> {
        let of_roles =
            self.roles.iter().filter_map(|role| Some((role.min_replicas, role.replica.as_ref()?)));
        of_roles.chain(self.roles.is_empty().then_some((1, self)))
    }

    /// The sum of a resource over the workers with which the job starts.
    pub fn total(&self, of_worker: impl Fn(&Resources) -> u64) -> u64 {
        let of_gang = |gang: &JobSpec| {
            u64::from(gang.workers).saturating_mul(gang.resources.as_ref().map_or(0, &of_worker))
        };
        self.gangs()
            .map(|(replicas, gang)| of_gang(gang).saturating_mul(replicas.into()))
            .fold(0, u64::saturating_add)
    }
}

impl Job {
    /// The ID as users write it, such as `12`, `12_3` or `12_train_3`.
    pub fn label(&self) -> String {
        match (&self.replica_of, self.task_of) {
            (Some(of), _) => format!("{}_{}_{}", of.job, of.role, of.number),
            (None, Some(task)) => format!("{}_{}", task.array, task.index),
            (None, None) => self.id.to_string(),
        }
    }

    /// Whether the job waits for `rowen job release`, whoever or whatever has put it on hold.
    pub fn is_held(&self) -> bool {
        self.why.as_ref().is_some_and(|why| why.code.starts_with("held_"))
    }

    /// The spec of the gang that the worker with this rank belongs to.
    pub fn gang_of(&self, rank: u32) -> Option<&JobSpec> {
        let spec = self.spec.as_ref()?;
        let replica = self
            .replicas
            .iter()
            .filter(|replica| replica.first_rank <= rank)
            .max_by_key(|replica| replica.first_rank);
        if let Some(replica) = replica {
            return spec.roles.iter().find(|role| role.name == replica.role)?.replica.as_ref();
        }
        // The job has no roles, or has never started.
        let mut end = 0_u32;
        let mut gangs = spec.gangs().skip_while(|(replicas, gang)| {
            end = end.saturating_add(replicas.saturating_mul(gang.workers));
            end <= rank
        });
        Some(gangs.next().map_or(spec, |(_, gang)| gang))
    }
}
