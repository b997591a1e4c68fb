//! Checks that the required replicas of a job start in one log entry, that a role is launched only after those that it
//! waits for, and that only the replicas that may do so restart alone. A replica keeps the GPUs that its peers can open.

use rowen_server::desired_tasks;
use rowen_state::{
    Cluster,
    scheduler::{
        jobs::{Job, JobState},
        nodes::TaskPhase,
        roles::{JobRole, Roles},
    },
};

use crate::{checks::invariant::Invariant, report::coverage::Milestone, world::World};

impl World {
    pub(crate) fn check_roles(&mut self, before: &Cluster) {
        let after = self.control.core.cluster();
        self.context.check(Invariant::NotTooEarly, released_beside_peer(before, after));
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

fn released_beside_peer(before: &Cluster, after: &Cluster) -> Option<String> {
    let peers = before.allocations().values().filter(|own| own.service.peer_group.is_some());
    peers.filter(|own| after.allocations().get(own.id).is_none()).find_map(|own| {
        // A task that its agent has lost is released at once. The agent then keeps other jobs from its GPUs.
        let row = before.jobs().values().find(|row| row.allocation == Some(own.id))?;
        let ended = after.jobs().get(row.id).map_or(&own.tasks, |row| &row.last_tasks);
        let mut tasks = ended.iter().filter(|task| matches!(task.phase, TaskPhase::Exited { .. }));
        let is_open = tasks.any(|task| {
            let live = desired_tasks(after, task.node);
            live.iter().any(|(peer, _)| peer.service.peer_group == own.service.peer_group)
        });
        is_open.then(|| format!("allocation {} is released while a peer can open its GPUs", own.id))
    })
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
