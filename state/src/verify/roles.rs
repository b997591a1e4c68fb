//! The invariants of jobs with roles.

use crate::{
    Cluster,
    scheduler::{
        jobs::{Job, JobState},
        limits::holders,
        queues::Queue,
        roles::{ReplicasPhase, RoleReplicas},
    },
    verify::{Check, Findings},
};

impl Cluster {
    pub(super) fn verify_roles(&self, findings: &mut Findings) {
        for (job, members) in
            self.jobs.values().filter_map(|job| Some((job, job.members.as_deref()?)))
        {
            findings.check(self.members_agree(job, members), Check::MembersTogether, || {
                format!("job {}: {members:?}", job.id)
            });
        }
        if self.has_running_extras() || holders::all(self).any(|queue| !queue.extra.is_empty()) {
            let mut counted = self.clone();
            counted.recount_extras();
            for (queue, again) in holders::all(self).zip(holders::all(&counted)) {
                let users =
                    |queue: &Queue| queue.users().map(|(_, share)| *share.extra_gpus).sum::<u64>();
                let agrees = queue.extra == again.extra && users(queue) == users(again);
                findings.check(agrees, Check::MembersTogether, || {
                    format!("extra replicas of queue {}", queue.spec.name)
                });
            }
        }
    }

    /// Whether the members are in the stage that their job is in.
    fn members_agree(&self, job: &Job, members: &RoleReplicas) -> bool {
        let rows = || self.tasks_of(job.id);
        let is_parked = |row: &Job| row.state == JobState::Queued && row.blocked;
        let required = job.spec.roles().map_or(0, |roles| roles.required().count());
        let listed =
            members.all.values().filter(|member| member.end.is_none()).map(|member| member.id);
        let agrees = match members.phase {
            _ if job.state.ended() => rows().next().is_none(),
            ReplicasPhase::Waiting => rows().all(is_parked),
            ReplicasPhase::Pending => {
                let mut victims = rows().flat_map(|row| &row.hold).flat_map(|hold| &hold.victims);
                let holding = rows().filter(|row| row.state == JobState::Holding).count();
                // A canceled component is not replaced.
                let canceled = members.all.values().filter(|member| {
                    job.spec.runs_once() && member.end == Some(JobState::Cancelled)
                });
                holding + canceled.count() == required
                    && (victims.any(|id| self.allocations.contains(*id))
                        || !self.commerce.leases.is_empty())
                    && rows().all(|row| row.state == JobState::Holding || is_parked(row))
            }
            ReplicasPhase::Active => rows().all(|row| {
                let Some((_, role)) = self.role_of(row) else { return false };
                let awaits_role = row.spec.is_extra() && !role.after.is_empty() && is_parked(row);
                awaits_role || (!row.blocked && (role.restarts_alone || row.state.has_gpus()))
            }),
            ReplicasPhase::Stopping => {
                rows().any(|row| row.state.has_gpus())
                    && rows().all(|row| row.state.has_gpus() || is_parked(row))
            }
        };
        agrees
            && job.allocation.is_none()
            && job.hold.is_none()
            && listed.eq(rows().map(|row| row.id))
    }
}
