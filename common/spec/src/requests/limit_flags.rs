//! The flags and JSON fields for the limits on jobs and GPU-hours, which queues and teams share.

use rowen_api::v1;
use rowen_state::model::LimitKind;

use super::{
    job_limits::{self, GpuBudget},
    value::Setting,
};

pub(super) const HEADING: &str = "Limits on jobs and GPU-hours";

/// Defines a request with the limits after its own fields. A flattened struct could not reject unknown JSON fields.
macro_rules! with_limits {
    ($(#[$attribute:meta])* pub struct $name:ident { $($fields:tt)* }) => {
        $(#[$attribute])*
        pub struct $name {
            $($fields)*
            /// Maximum number of running jobs of all users together, or `none` [default: none]
            #[arg(long, help_heading = super::limit_flags::HEADING, value_name = "JOBS|none")]
            #[serde(deserialize_with = "cleared")]
            max_running: Option<Setting<u64>>,
            /// Maximum number of running jobs per user, or `none` [default: none]
            #[arg(long, help_heading = super::limit_flags::HEADING, value_name = "JOBS|none")]
            #[serde(deserialize_with = "cleared")]
            user_max_running: Option<Setting<u64>>,
            /// Maximum number of waiting and running jobs of all users together, or `none` [default: none]
            ///
            /// Each task of an array counts as a job.
            #[arg(long, help_heading = super::limit_flags::HEADING, value_name = "JOBS|none")]
            #[serde(deserialize_with = "cleared")]
            max_submitted: Option<Setting<u64>>,
            /// Maximum number of waiting and running jobs per user, or `none` [default: none]
            #[arg(long, help_heading = super::limit_flags::HEADING, value_name = "JOBS|none")]
            #[serde(deserialize_with = "cleared")]
            user_max_submitted: Option<Setting<u64>>,
            /// Maximum number of GPUs of one job, or `none` [default: none]
            #[arg(long, help_heading = super::limit_flags::HEADING, value_name = "GPUS|none")]
            #[serde(deserialize_with = "cleared")]
            max_job_gpus: Option<Setting<u64>>,
            /// Maximum number of nodes of one job, or `none` [default: none]
            ///
            /// Each worker counts as a node, unless the job requires all workers to be on one node.
            #[arg(long, help_heading = super::limit_flags::HEADING, value_name = "NODES|none")]
            #[serde(deserialize_with = "cleared")]
            max_job_nodes: Option<Setting<u64>>,
            /// GPU-hours for all users together, such as 5000/month, or `none` [default: none]
            ///
            /// The period is `month`, `quarter` or `total`. By default, it stays as it is, or is `total` for a new budget.
            /// Jobs with GPUs then need a time limit.
            #[arg(long, help_heading = super::limit_flags::HEADING, value_name = "HOURS[/PERIOD]|none")]
            #[serde(deserialize_with = "cleared")]
            budget: Option<Setting<super::job_limits::GpuBudget>>,
            /// GPU-hours for each user, such as 500/month, or `none` [default: none]
            #[arg(long, help_heading = super::limit_flags::HEADING, value_name = "HOURS[/PERIOD]|none")]
            #[serde(deserialize_with = "cleared")]
            user_budget: Option<Setting<super::job_limits::GpuBudget>>,
            /// Whether a job over one of these budgets waits, or borrows idle GPUs until it is preempted [default: wait]
            #[arg(long, help_heading = super::limit_flags::HEADING, value_name = "wait|borrow")]
            #[serde(deserialize_with = "cleared")]
            over_budget: Option<Setting<super::job_limits::Borrows>>,
            /// Other limits for one user, for example alice:gpus=4,budget=500/month (repeatable).
            ///
            /// The limits are `gpus`, `running`, `submitted`, `job-gpus`, `job-nodes` and `budget`. The value `none` exempts the
            /// user, and `default` restores the limit for each user. Use USER:default to restore all. USER is a name in any tenant,
            /// TENANT/NAME, or TENANT/* for each user of a tenant. With a list such as ann,bob, each user has these limits.
            #[arg(long, help_heading = super::limit_flags::HEADING, value_name = "USER:LIMIT=VALUE,…")]
            #[serde(deserialize_with = "cleared")]
            for_user: Option<Vec<super::job_limits::ForUser>>,
            /// The users with their own limits, each as in `for_user`, but with one exact name. The list replaces the previous one.
            #[arg(skip)]
            #[serde(deserialize_with = "cleared")]
            user_limits: Option<Vec<super::job_limits::StoredUser>>,
        }

        impl $name {
            fn change_limits(&self, limits: &mut v1::QueueLimits) {
                use rowen_state::model::LimitKind::{JobGpus, JobNodes, Running, Submitted};
                let total = [(Running, self.max_running), (Submitted, self.max_submitted)];
                super::limit_flags::change(&mut limits.total, &total, &self.budget);
                let each_user = [
                    (Running, self.user_max_running),
                    (Submitted, self.user_max_submitted),
                    (JobGpus, self.max_job_gpus),
                    (JobNodes, self.max_job_nodes),
                ];
                super::limit_flags::change(&mut limits.each_user, &each_user, &self.user_budget);
                if let Some(Setting(new)) = &self.over_budget {
                    limits.borrows_over_budget = new.as_ref().is_some_and(|new| new.0);
                }
                if self.user_limits.is_some() {
                    limits.users.clear();
                }
                let stored = self.user_limits.iter().flatten().map(|user| &user.0);
                for change in stored.chain(self.for_user.iter().flatten().flat_map(|users| &users.0)) {
                    change.clone().apply(limits);
                }
            }
        }
    };
}
pub(super) use with_limits;

type Count = Option<Setting<u64>>;
type Budget = Option<Setting<GpuBudget>>;

pub(super) fn change(all: &mut Vec<v1::JobLimit>, counts: &[(LimitKind, Count)], budget: &Budget) {
    let counts = counts
        .iter()
        .filter_map(|(kind, new)| Some((*kind, job_limits::count(*kind, new.as_ref()?.0))));
    let budget =
        budget.clone().map(|new| (LimitKind::Budget, new.0.map(|own| own.0).unwrap_or_default()));
    for (kind, new) in counts.chain(budget) {
        job_limits::put(all, kind, new.most.is_some().then_some(new));
    }
}
