//! Lists the settings that a command changes, for the `what` field of the audit log. Like the text of `action.rs`, this is
//! a stored format.

use crate::{
    Cluster,
    command::Command,
    model::LimitKind,
    scheduler::{
        accounting::HOUR_MS,
        limits::LimitSet,
        queues::{QueuePolicy, QueueSpec},
        teams::{TeamCommand, TeamSettings},
    },
};

/// The settings of a queue or a team that differ from the current ones, or from the defaults. Call this before the
/// command is applied.
pub(super) fn changes(cluster: &Cluster, command: &Command) -> Vec<String> {
    match command {
        Command::SetQueue(new) => {
            of_queue(cluster.queue_named(&new.name).map(|old| &old.spec), new)
        }
        Command::Team(TeamCommand::Set(new)) => of_team(cluster, new),
        _ => Vec::new(),
    }
}

fn of_team(cluster: &Cluster, new: &TeamSettings) -> Vec<String> {
    let old = cluster.teams.named(&new.account.name);
    let roster = old.map(|team| cluster.teams.roster(team));
    let old_queue = roster.and_then(|roster| roster.queue.as_ref());
    let old_tokens = roster.map(|roster| roster.token_limits).unwrap_or_default();
    let own = [
        (new.queue.as_ref() != old_queue).then(|| format!("queue {}", or_none(new.queue.as_ref()))),
        new.guarantee_gpus.map(|gpus| format!("guarantee {gpus}")),
        new.members.as_ref().map(|all| format!("members ({})", all.len())),
        new.leads.as_ref().map(|all| format!("leads ({})", all.len())),
        new.token_limits.filter(|limits| *limits != old_tokens).map(|_| "token limits".to_owned()),
    ];
    let mut all = of_queue(old.map(|team| &team.spec), &new.account);
    all.extend(own.into_iter().flatten());
    all
}

/// A list is named without its items, which could fill the line.
fn of_queue(old: Option<&QueueSpec>, new: &QueueSpec) -> Vec<String> {
    let default = QueueSpec::named(&new.name);
    let old = old.unwrap_or(&default);
    let pairs = values(old).into_iter().zip(values(new));
    let values = pairs.filter(|(old, new)| old != new).map(|(_, new)| new);
    let lists = [
        ("labels", old.labels != new.labels),
        ("quotas by model", old.by_model != new.by_model),
        ("guarantee-shape", old.shapes != new.shapes),
        ("members", old.members != new.members),
        ("for-user", old.limits.users != new.limits.users),
        ("allow-accounts", old.policy.allow_accounts != new.policy.allow_accounts),
        ("deny-accounts", old.policy.deny_accounts != new.policy.deny_accounts),
    ];
    let lists = lists.into_iter().filter(|(_, differs)| *differs);
    values.chain(lists.map(|(name, _)| name.to_owned())).collect()
}

/// Every setting that has a single value, always in the same order.
fn values(spec: &QueueSpec) -> Vec<String> {
    let mut all = vec![
        format!("parent {}", or_none(spec.parent.as_ref())),
        format!("tenant {}", or_none(spec.tenant.as_ref())),
        format!("guarantee {}", spec.quota.guarantee_gpus),
        format!("limit {}", or_none(spec.quota.limit_gpus)),
        format!("user-limit {}", or_none(spec.user_limit_gpus)),
        format!("lend {}", spec.lend_gpus.map_or("all".to_owned(), |gpus| gpus.to_string())),
        format!("weight {}", spec.weight),
        format!("order {}", spec.order.as_str()),
        format!("preempts {}", spec.preempts),
        format!("min-run {}", seconds(spec.min_run_ms)),
        format!("max-priority {}", or_none(spec.max_priority)),
        format!("max-tolerance {}", or_none(spec.tolerance_limit_ms().map(seconds))),
        format!("replica-value {} micro-dollars", spec.replica_value_micros.unwrap_or(0)),
        format!("borrows over budget {}", spec.limits.borrows_over_budget),
    ];
    all.extend(limits(&spec.limits.total, false));
    all.extend(limits(&spec.limits.each_user, true));
    all.extend(policy(&spec.policy));
    all
}

fn limits(set: &LimitSet, of_user: bool) -> [String; LimitKind::ALL.len()] {
    LimitKind::ALL.map(|kind| {
        let value = set.get(&kind).and_then(|limit| {
            let most = limit.most?;
            let (hours, hundredths) = (most / HOUR_MS, most % HOUR_MS * 100 / HOUR_MS);
            Some(match kind {
                LimitKind::Budget => format!("{hours}.{hundredths:02}/{}", limit.period.as_str()),
                _ => most.to_string(),
            })
        });
        format!("{} {}", kind.flag(of_user).trim_start_matches('-'), or_none(value))
    })
}

fn policy(policy: &QueuePolicy) -> [String; 12] {
    let time = |ms: u64| or_none((ms > 0).then(|| seconds(ms)));
    [
        format!("max-time {}", time(policy.max_time_ms)),
        format!("default-time {}", time(policy.default_time_ms)),
        format!("default-cpus-per-gpu {}", policy.default_cpus_per_gpu),
        format!("default-mem-per-gpu {} MiB", policy.default_memory_per_gpu_mib),
        format!("default-mem-per-node {} MiB", policy.default_memory_per_node_mib),
        format!("default-mem-per-cpu {} MiB", policy.default_memory_per_cpu_mib),
        format!("idle-warn {}", time(policy.idle_warn_ms)),
        format!("idle-stop {}", time(policy.idle_stop_ms)),
        format!("idle-threshold {}%", policy.idle.threshold_percent),
        format!("idle-share {}%", policy.idle.gpus_percent),
        format!("max-idle-start {}", time(policy.idle.max_start_ms)),
        format!("checkpoint-on-notice-gpus {}", *policy.checkpoint_on_notice_gpus),
    ]
}

fn or_none(value: Option<impl ToString>) -> String {
    value.map_or("none".to_owned(), |value| value.to_string())
}

fn seconds(ms: u64) -> String {
    format!("{} s", ms / 1_000)
}
