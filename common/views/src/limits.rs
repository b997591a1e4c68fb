//! The limits on the number, size and GPU-hours of jobs, and what is left of them.

use rowen_api::v1::{JobLimit, LimitUsage, ListLimitsResponse, QueueLimits};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{some, some_text, words};

/// The limits that are set on a queue. Each value is written as for `rowen queue set`, and is null without a limit.
#[derive(Debug, Serialize, JsonSchema)]
pub struct QueueLimitsView {
    /// The most running jobs of all users together.
    pub max_running: Option<u64>,
    /// The most unfinished jobs of all users together.
    pub max_submitted: Option<u64>,
    /// The GPU-hours of all users together, for example `5000/month`.
    pub budget: Option<String>,
    /// The most running jobs of each user.
    pub user_max_running: Option<u64>,
    /// The most unfinished jobs of each user.
    pub user_max_submitted: Option<u64>,
    /// The GPU-hours of each user.
    pub user_budget: Option<String>,
    /// The most GPUs of one job.
    pub max_job_gpus: Option<u64>,
    /// The most nodes of one job.
    pub max_job_nodes: Option<u64>,
    /// What a job over a budget does: `wait` or `borrow`.
    pub over_budget: String,
    /// The users with their own limits, for example `alice:gpus=4,budget=500/month`.
    pub user_limits: Vec<String>,
}

impl QueueLimitsView {
    /// Converts the protocol message.
    pub fn new(limits: &QueueLimits) -> QueueLimitsView {
        let QueueLimits { total, each_user, users, borrows_over_budget } = limits;
        let own = |limit: &JobLimit| format!("{}={}", limit.name, limit_text(limit));
        let users = users.iter().map(|one| {
            format!("{}:{}", one.user, one.limits.iter().map(own).collect::<Vec<_>>().join(","))
        });
        QueueLimitsView {
            max_running: most(total, "running"),
            max_submitted: most(total, "submitted"),
            budget: named(total, "budget").map(limit_text),
            user_max_running: most(each_user, "running"),
            user_max_submitted: most(each_user, "submitted"),
            user_budget: named(each_user, "budget").map(limit_text),
            max_job_gpus: most(each_user, "job-gpus"),
            max_job_nodes: most(each_user, "job-nodes"),
            over_budget: if *borrows_over_budget { "borrow" } else { "wait" }.to_owned(),
            user_limits: users.collect(),
        }
    }
}

fn named<'a>(all: &'a [JobLimit], name: &str) -> Option<&'a JobLimit> {
    all.iter().find(|limit| limit.name == name)
}

fn most(all: &[JobLimit], name: &str) -> Option<u64> {
    named(all, name)?.most
}

/// A limit's value in the syntax of the command line: `4`, `none` or `500/month`.
pub fn limit_text(limit: &JobLimit) -> String {
    match limit.most {
        None => "none".to_owned(),
        Some(count) if limit.name != "budget" => count.to_string(),
        Some(gpu_ms) => {
            // A budget is rounded to a hundredth of a second when it is read, so six decimals preserve it.
            let hours = format!("{:.6}", gpu_ms as f64 / 3.6e6);
            let period = if limit.period.is_empty() { "total" } else { &limit.period };
            format!("{}/{period}", hours.trim_end_matches('0').trim_end_matches('.'))
        }
    }
}

/// A list of limits and their usage.
#[derive(Debug, Serialize, JsonSchema)]
pub struct LimitListView {
    /// For each queue, the row for all users together, and then one for each user.
    pub limits: Vec<LimitUsageView>,
    /// The Raft log index of the state that was read.
    pub index: u64,
    /// The same rows for teams, whose limits apply in every queue.
    pub team_limits: Vec<LimitUsageView>,
}

impl LimitListView {
    /// Converts the protocol message.
    pub fn new(list: &ListLimitsResponse) -> LimitListView {
        LimitListView {
            limits: list.limits.iter().map(LimitUsageView::new).collect(),
            index: list.index,
            team_limits: list.team_limits.iter().map(LimitUsageView::new).collect(),
        }
    }

    /// The rows of the teams, and then those of the queues.
    pub fn rows(&self) -> impl Iterator<Item = &LimitUsageView> {
        self.team_limits.iter().chain(&self.limits)
    }
}

/// The limits of one user in a queue or a team, or of all users together. A limit is null if there is none. The usage is null if
/// it includes other tenants than the caller's.
#[derive(Debug, Serialize, JsonSchema)]
pub struct LimitUsageView {
    /// The queue that has the limits. Empty for a team's.
    pub queue: String,
    /// The user. Null for all users together.
    pub user: Option<String>,
    /// The GPUs in use.
    pub gpus: Option<u64>,
    /// The most GPUs in use.
    pub max_gpus: Option<u64>,
    /// The running jobs. They are counted only in queues with limits on jobs or GPU-hours.
    pub running: Option<u64>,
    /// The most running jobs.
    pub max_running: Option<u64>,
    /// The unfinished jobs, counted like `running`.
    pub submitted: Option<u64>,
    /// The most unfinished jobs.
    pub max_submitted: Option<u64>,
    /// The most GPUs of one job.
    pub max_job_gpus: Option<u64>,
    /// The most nodes of one job.
    pub max_job_nodes: Option<u64>,
    /// The GPU-hour budget.
    pub budget: Option<GpuBudgetView>,
    /// The team that has the limits. Omitted for a queue's.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub team: Option<String>,
}

/// A GPU-hour budget in its current period.
#[derive(Debug, Serialize, JsonSchema)]
pub struct GpuBudgetView {
    /// The budget.
    pub gpu_ms: u64,
    /// `month`, `quarter` or `total`.
    pub period: String,
    /// The part that is neither used nor reserved.
    pub left_gpu_ms: u64,
    /// Whether at most a fifth is left.
    pub is_low: bool,
    /// When the period ends, in Unix time. Null for a total budget.
    pub reset_ms: Option<u64>,
    /// The usage, including that of running jobs.
    pub used_gpu_ms: Option<u64>,
    /// The rest of the time limits of the jobs that are running or about to start.
    pub reserved_gpu_ms: Option<u64>,
    /// The part of the usage that was lost to preemptions, node faults and outages.
    pub wasted_gpu_ms: Option<u64>,
    /// The usage of jobs that ran over budget, which is not charged.
    pub borrowed_gpu_ms: Option<u64>,
}

impl LimitUsageView {
    pub(crate) fn new(row: &LimitUsage) -> LimitUsageView {
        let (limits, counts) = (&row.limits, row.counts);
        let budget = row.budget.zip(named(limits, "budget")).map(|(left, limit)| GpuBudgetView {
            gpu_ms: limit.most.unwrap_or(0),
            period: limit.period.clone(),
            left_gpu_ms: left.left_gpu_ms,
            is_low: left.is_low,
            reset_ms: some(left.reset_ms),
            used_gpu_ms: counts.map(|counts| counts.used_gpu_ms),
            reserved_gpu_ms: counts.map(|counts| counts.reserved_gpu_ms),
            wasted_gpu_ms: counts.map(|counts| counts.wasted_gpu_ms),
            borrowed_gpu_ms: counts.map(|counts| counts.borrowed_gpu_ms),
        });
        LimitUsageView {
            queue: row.queue.clone(),
            user: some_text(&row.user),
            gpus: counts.map(|counts| counts.gpus),
            max_gpus: most(limits, "gpus"),
            running: counts.map(|counts| counts.running),
            max_running: most(limits, "running"),
            submitted: counts.map(|counts| counts.submitted),
            max_submitted: most(limits, "submitted"),
            max_job_gpus: most(limits, "job-gpus"),
            max_job_nodes: most(limits, "job-nodes"),
            budget,
            team: some_text(&row.team),
        }
    }

    /// The queue's name, or `team NAME`.
    pub fn holder(&self) -> String {
        self.team.as_ref().map_or_else(|| self.queue.clone(), |team| format!("team {team}"))
    }

    /// The GPUs, running jobs and submitted jobs, each as `3/4`, or as `-` without a limit.
    pub fn shares(&self) -> [String; 3] {
        [
            (self.gpus, self.max_gpus),
            (self.running, self.max_running),
            (self.submitted, self.max_submitted),
        ]
        .map(|pair| match pair {
            (Some(used), Some(most)) => format!("{used}/{most}"),
            (None, Some(most)) => format!("?/{most}"),
            (_, None) => "-".to_owned(),
        })
    }

    /// The warning for a low budget.
    pub fn warning(&self) -> Option<String> {
        let budget = self.budget.as_ref().filter(|budget| budget.is_low)?;
        let whose = self
            .user
            .as_ref()
            .map_or("the shared budget".to_owned(), |user| format!("the budget of {user}"));
        let reset = budget
            .reset_ms
            .map(|ms| format!(" until {} UTC", words::minute(ms)))
            .unwrap_or_default();
        Some(format!(
            "{whose} in {}{} has {} left{reset}",
            if self.team.is_none() { "queue " } else { "" },
            self.holder(),
            words::gpu_hours(budget.left_gpu_ms)
        ))
    }
}
