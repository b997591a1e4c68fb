//! Manages the members of buyers.

pub(crate) mod command;
#[cfg(test)]
pub(crate) mod tests;

pub use self::command::{MemberChange, MemberCommand};

use crate::{
    Cluster,
    commerce::Commerce,
    model::{User, UserKind},
    scheduler::jobs::Job,
};

impl Commerce {
    /// Whether a job belongs to a member who has been removed. Such a job continues without the member's credentials.
    pub fn is_orphaned(view: &Cluster, job: &Job) -> bool {
        let user = view.user_of_job(job);
        user.kind == UserKind::Member && view.access.member(&job.spec.tenant, &user.name).is_none()
    }

    /// The number of unfinished jobs of a current or removed member.
    pub fn unfinished_jobs_of(view: &Cluster, tenant: &str, member: &str) -> usize {
        let kind = if member == tenant { UserKind::Person } else { UserKind::Member };
        let user = User::new(Some(tenant), kind, member);
        let live = view.jobs.values().filter(|job| !job.state.ended() && job.spec.tenant == tenant);
        live.filter(|job| view.user_of_job(job) == user).count()
    }
}
