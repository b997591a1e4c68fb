//! Formats teams as a list, and one team as a page.

use rowen_terminal::Printable;
use rowen_views::{TeamListView, TeamView, words::shortened};

use super::queue::{limit_pairs, or_dash};
use super::style::Style;
use super::table::{columns, number, page, word};
use super::words;

/// The most characters of the members in a narrow list.
const MEMBERS_CHARS: usize = 40;

/// `team list`. The default team of the selected user has a star.
pub(crate) fn list(view: &TeamListView, Style { wide, colour }: Style) -> Printable {
    if view.teams.is_empty() {
        return "No teams are configured. Add one with `rowen team set NAME --members USERS`."
            .into();
    }
    let header = [
        "NAME",
        "PARENT",
        "QUEUE",
        "USED",
        "GUARANTEE",
        "LIMIT",
        "WEIGHT",
        "BUDGET",
        "LEFT",
        "RUNNING",
        "WAITING",
        "MEMBERS",
    ];
    let row = |team: &TeamView| {
        let members = if team.members.is_empty() { "-".to_owned() } else { team.members.join(",") };
        vec![
            word(format!("{}{}", team.name, if team.is_default { "*" } else { "" })),
            word(team.parent.as_deref().unwrap_or("-")),
            word(team.queue.as_deref().unwrap_or("-")),
            number(team.used_gpus),
            number(team.guarantee_gpus),
            number(or_dash(team.limit_gpus)),
            number(team.weight),
            number(team.limits.budget.as_deref().unwrap_or("-")),
            number(team.budget_left().unwrap_or("-".into())),
            number(team.jobs_running),
            number(team.jobs_queued),
            word(shortened(&members, if wide { usize::MAX } else { MEMBERS_CHARS })),
        ]
    };
    columns(&header, view.teams.iter().map(row).collect(), colour)
}

/// `team show`. Settings that the team does not have are omitted.
pub(crate) fn show(team: &TeamView, colour: bool) -> Printable {
    let count = |value: Option<u64>| value.map(|value| value.to_string()).unwrap_or_default();
    let models =
        Vec::from_iter(team.model_limits.iter().map(|(model, gpus)| format!("{model} {gpus}")));
    let mut pairs = vec![
        ("Parent", team.parent.clone().unwrap_or_default()),
        ("Members", team.members.join(", ")),
        ("Leads", team.leads.join(", ")),
        ("Queue", team.queue.clone().unwrap_or_default()),
        ("Jobs", format!("{} running, {} waiting", team.jobs_running, team.jobs_queued)),
        ("GPUs in use", team.used_gpus.to_string()),
        ("Recent usage", words::gpu_time(team.spent_gpu_ms)),
        ("Guarantee", count(rowen_views::some(team.guarantee_gpus))),
        ("Limit", count(team.limit_gpus)),
        ("Limits by model", models.join(", ")),
        ("User limit", count(team.user_limit_gpus)),
        ("Requests per minute", count(team.requests_per_minute)),
        ("Tokens per minute", count(team.tokens_per_minute)),
        ("Weight", team.weight.to_string()),
    ];
    pairs.extend(limit_pairs(&team.limits));
    pairs.push(("GPU-hours left", team.budget_left().unwrap_or_default()));
    page(&format!("Team {}", team.name), &pairs, colour)
}

/// What the members of a team that has just been set must know.
pub(crate) fn summary(team: &TeamView) -> impl Iterator<Item = String> {
    let queue =
        team.queue.as_ref().map(|queue| format!("Its jobs run in queue {queue} by default."));
    let has_budget = team.limits.budget.is_some() || team.limits.user_budget.is_some();
    queue.into_iter().chain(has_budget.then(|| "Its jobs with GPUs need a time limit.".to_owned()))
}
