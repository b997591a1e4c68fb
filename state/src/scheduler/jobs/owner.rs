//! The user that a job belongs to.

use std::borrow::Cow;

use crate::{
    Cluster,
    model::{Earlier, Feature, JobId, Place, Principal, User, counted_user},
    scheduler::{
        jobs::{Job, JobSpec},
        old_rules::OldUsers,
    },
};

impl Principal {
    /// The [`JobSpec::user`] of the jobs that it submits.
    pub fn job_user(&self, cluster: &Cluster) -> String {
        let user = match self.tenant() {
            tenant if cluster.has(Earlier::DistinctUsers) => {
                User::parse(tenant, &self.user).in_job(tenant)
            }
            _ if cluster.has(Earlier::Users) => self.user.clone(),
            _ => String::new(),
        };
        crate::model::rules::clip(user)
    }
}

impl JobSpec {
    /// The [key](counted_user) of the job's user in limits and fair share.
    pub fn counted_user(&self) -> Cow<'_, str> {
        counted_user(&self.user)
    }
}

impl Cluster {
    /// The user that a job belongs to.
    pub fn user_of_job(&self, job: &Job) -> User {
        self.stored_user(job)
    }
}

/// For 0.6.0: a job also keeps its account if an agent of that release starts its first attempt.
pub(crate) fn keep_earlier_account(cluster: &mut Cluster, id: JobId, places: &[Place]) {
    let is_first = cluster.jobs.get(id).is_some_and(|job| job.attempt == 0);
    if !is_first || !cluster.has(Feature::Accounts) {
        return;
    }
    let mut nodes = places.iter().filter_map(|place| cluster.nodes.get(place.node));
    let parent = parent(cluster, id).and_then(|id| cluster.jobs.get(id));
    if parent.is_some_and(|job| *job.keeps_account)
        || nodes.any(|node| node.version.starts_with("0.6."))
    {
        *cluster.jobs.get_mut(id).expect("it was just read").keeps_account = true;
    }
}

/// The array or the job with roles that a job is a part of.
pub(crate) fn parent(cluster: &Cluster, id: JobId) -> Option<JobId> {
    let job = cluster.jobs.get(id)?;
    let whole = cluster.role_of(job).map(|(whole, _)| whole.id);
    whole.or(job.task_of.map(|task| task.array)).filter(|id| cluster.jobs.contains(*id))
}
