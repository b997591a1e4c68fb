//! Teams, with their members, limits and usage.

use std::collections::BTreeMap;

use rowen_api::v1::{ListTeamsResponse, Team, TeamChanged};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{LimitUsageView, QueueLimitsView, QueueUserView, QueueView, some_text, words};

/// A list of teams.
#[derive(Debug, Serialize, JsonSchema)]
pub struct TeamListView {
    /// The selected teams.
    pub teams: Vec<TeamView>,
    /// The Raft log index of the state that was read.
    pub index: u64,
}

impl TeamListView {
    /// Converts the protocol message.
    pub fn new(list: ListTeamsResponse) -> TeamListView {
        TeamListView {
            teams: list.teams.into_iter().map(TeamView::new).collect(),
            index: list.index,
        }
    }
}

/// A team. Its limits and GPU usage include the teams below it.
#[derive(Debug, Serialize, JsonSchema)]
pub struct TeamView {
    /// The team's name.
    pub name: String,
    /// The team above it.
    pub parent: Option<String>,
    /// Its users, and its groups as `@NAME`.
    pub members: Vec<String>,
    /// The members who can add and remove users, and cancel or reprioritize the team's jobs.
    pub leads: Vec<String>,
    /// The queue of its jobs that name none. If null, the parent's applies, or else `default`.
    pub queue: Option<String>,
    /// The guarantee of the team's own queue.
    pub guarantee_gpus: u64,
    /// Its fair-share weight among the teams with the same parent.
    pub weight: u32,
    /// The most GPUs in use.
    pub limit_gpus: Option<u64>,
    /// The most GPUs in use, by GPU model.
    pub model_limits: BTreeMap<String, u64>,
    /// The most GPUs of one user.
    pub user_limit_gpus: Option<u64>,
    /// The requests per minute that the members' API keys may send together.
    pub requests_per_minute: Option<u64>,
    /// The tokens per minute that they may use together.
    pub tokens_per_minute: Option<u64>,
    /// The limits on the number, size and GPU-hours of its jobs.
    pub limits: QueueLimitsView,
    /// The GPUs in use.
    pub used_gpus: u64,
    /// The GPU time used, decayed by the fair share half-life.
    pub spent_gpu_ms: u64,
    /// The number of its own queued jobs.
    pub jobs_queued: u32,
    /// The number of its own running jobs.
    pub jobs_running: u32,
    /// What is left of the limits that all members share. Null if there are none.
    pub usage: Option<LimitUsageView>,
    /// The users who have GPUs now or had them recently.
    pub users: Vec<QueueUserView>,
    /// Whether the selected user, or else the caller, is a member.
    pub is_member: bool,
    /// Whether it is that user's default team.
    pub is_default: bool,
    /// Whether the caller can add and remove members.
    pub may_change_members: bool,
}

impl TeamView {
    /// Converts the protocol message.
    pub fn new(team: Team) -> TeamView {
        let account = QueueView::new(&team.account.unwrap_or_default());
        let of_models =
            account.by_model.into_iter().filter_map(|one| Some((one.gpu_model, one.limit_gpus?)));
        TeamView {
            name: account.name,
            parent: account.parent,
            members: team.members,
            leads: team.leads,
            queue: some_text(&team.queue),
            guarantee_gpus: team.guarantee_gpus,
            weight: account.weight,
            limit_gpus: account.limit_gpus,
            model_limits: of_models.collect(),
            user_limit_gpus: account.user_limit_gpus,
            requests_per_minute: team.token_limits.and_then(|own| own.requests_per_minute),
            tokens_per_minute: team.token_limits.and_then(|own| own.tokens_per_minute),
            limits: account.limits,
            used_gpus: account.used_gpus + account.extra_gpus,
            spent_gpu_ms: account.spent_gpu_ms,
            jobs_queued: account.jobs_queued,
            jobs_running: account.jobs_running,
            usage: team.usage.as_ref().map(LimitUsageView::new),
            users: account.users,
            is_member: team.is_member,
            is_default: team.is_default,
            may_change_members: team.may_change_members,
        }
    }

    /// The GPU-hours that are left of its budget.
    pub fn budget_left(&self) -> Option<String> {
        Some(words::gpu_hours_number(self.usage.as_ref()?.budget.as_ref()?.left_gpu_ms))
    }
}

/// A team that was created, changed or removed.
#[derive(Debug, Serialize, JsonSchema)]
pub struct TeamChangedView {
    /// The team's name.
    pub name: String,
    /// The Raft log index of the change.
    pub index: u64,
    /// Consequences that the caller may not expect.
    pub warnings: Vec<String>,
}

impl TeamChangedView {
    /// Converts the protocol message.
    pub fn new(name: &str, TeamChanged { index, warnings }: TeamChanged) -> TeamChangedView {
        TeamChangedView { name: name.to_owned(), index, warnings }
    }
}
