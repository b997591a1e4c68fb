//! Checks that the required replicas of a job start in one log entry, that a role is launched only after those that it
//! waits for, and that only the replicas that may do so restart alone.

use rowen_server::desired_tasks;
use rowen_state::{Cluster, Job, JobRole, JobState, Roles};

use crate::{checks::invariant::Invariant, report::coverage::Milestone, world::World};

impl World {
    pub(crate) fn check_roles(&mut self, before: &Cluster) {
        let after = self.control.core.cluster();
        for (job, roles) in after.jobs().values().filter_map(|job| Some((job, job.spec.roles()?))) {
            let Some(old) = before.jobs().get(job.id).filter(|_| !job.state.ended()) else {
                continue;
            };
            if job.attempt > old.attempt {
                self.context.reach(Milestone::RolesStarted);
                self.context.check(Invariant::AllOrNone, partial_start(after, job, roles));
                continue;
            }
            for row in after.tasks_of(job.id) {
                let Some((old, (_, role))) = before.jobs().get(row.id).zip(after.role_of(row))
                else {
                    continue;
                };
                let is_launched = |cluster: &Cluster| {
                    let own =
                        cluster.allocation_of(row.id, row.attempt).filter(|own| own.stop.is_none());
                    own.is_some_and(|own| {
                        desired_tasks(cluster, own.tasks[0].node)
                            .iter()
                            .any(|(one, _)| one.id == own.id)
                    })
                };
                if !role.after.is_empty() && is_launched(after) && !is_launched(before) {
                    let is_early =
                        after.replicas_of(job, 0).any(|first| first.state != JobState::Running);
                    self.context.check(
                        Invariant::AsAsked,
                        is_early.then(|| format!("member {} is launched too early", row.id)),
                    );
                }
                if row.attempt > old.attempt {
                    self.context.reach(if row.spec.is_extra() {
                        Milestone::ExtraReplicaStarted
                    } else {
                        Milestone::ReplicaRestarted
                    });
                    let found = (!role.restarts_alone)
                        .then(|| format!("member {} restarts without its job", row.id));
                    self.context.check(Invariant::AllOrNone, found);
                }
            }
        }
    }
}

fn partial_start(cluster: &Cluster, job: &Job, roles: &Roles) -> Option<String> {
    let is_new = |row: &&Job| {
        cluster
            .allocation_of(row.id, row.attempt)
            .is_some_and(|own| own.epoch.index == cluster.applied())
    };
    let is_short = |(at, role): &(usize, &JobRole)| {
        cluster.replicas_of(job, *at).filter(is_new).filter(|row| !row.spec.is_extra()).count()
            != role.min as usize
    };
    let (_, role) = roles.all.iter().enumerate().find(is_short)?;
    Some(format!("job {} starts without the required replicas of {}", job.id, role.name))
}
