//! Converts the limits on jobs and GPU-hours, and reports what is left of them.

use std::collections::{BTreeMap, BTreeSet};

use rowen_api::v1;
use rowen_state::{
    Cluster,
    model::{FieldError, LimitKind, LimitPeriod},
    scheduler::{
        jobs::JobSpec,
        limits::{Allowance, BudgetUse, Limit, LimitSet, QueueLimits, holders},
        queries::gpu_ms,
        queues::{KeptGpus, Queue},
        teams::Teams,
    },
};
use rowen_views::words;

pub(super) fn limits_from_proto(limits: v1::QueueLimits) -> Result<QueueLimits, FieldError> {
    let users = limits.users.into_iter().filter(|own| !own.limits.is_empty());
    let users = users.map(|own| Ok((own.user, set_from_proto(own.limits)?)));
    Ok(QueueLimits {
        total: set_from_proto(limits.total)?,
        each_user: set_from_proto(limits.each_user)?,
        users: users.collect::<Result<_, FieldError>>()?,
        borrows_over_budget: limits.borrows_over_budget,
    })
}

fn set_from_proto(all: Vec<v1::JobLimit>) -> Result<LimitSet, FieldError> {
    let mut set = LimitSet::new();
    for v1::JobLimit { name, most, period } in all {
        let period = if period.is_empty() { LimitPeriod::default() } else { period.parse()? };
        if set.insert(name.parse()?, Limit { most, period }).is_some() {
            return Err(FieldError::new(
                "limits",
                format!("lists {name} twice"),
                "list each limit once",
            ));
        }
    }
    Ok(set)
}

pub(crate) fn limits_to_proto(limits: &QueueLimits) -> v1::QueueLimits {
    let set =
        |set: &LimitSet| set.iter().map(|(kind, limit)| limit_to_proto(*kind, *limit)).collect();
    let users = limits
        .users
        .iter()
        .map(|(user, own)| v1::UserLimits { user: user.clone(), limits: set(own) });
    v1::QueueLimits {
        total: set(&limits.total),
        each_user: set(&limits.each_user),
        users: users.collect(),
        borrows_over_budget: limits.borrows_over_budget,
    }
}

fn limit_to_proto(kind: LimitKind, Limit { most, period }: Limit) -> v1::JobLimit {
    let period = if kind == LimitKind::Budget { period.as_str() } else { "" };
    v1::JobLimit { name: kind.as_str().to_owned(), most, period: period.to_owned() }
}

/// The rows that a request selects, and that the caller's tenant may see. `own` is the caller as a counted user.
pub(crate) fn limit_usage(
    view: &Cluster,
    request: &v1::ListLimitsRequest,
    tenant: Option<&str>,
    own: &str,
) -> Vec<v1::LimitUsage> {
    let is_open = |queue: &&Queue| {
        let name = &queue.spec.name;
        tenant.is_none_or(|tenant| {
            view.tenant_of_queue(name).is_none_or(|owner| owner == tenant)
                && view.policies(name).rejected(tenant, None, &[]).is_none()
        })
    };
    let selected = view
        .queues()
        .values()
        .filter(|queue| request.queue.is_empty() || queue.spec.name == request.queue);
    let lines = selected.filter(is_open).flat_map(|queue| view.queue_line(&queue.spec.name));
    let names: BTreeSet<&str> = lines.map(|queue| queue.spec.name.as_str()).collect();
    let mut rows = Vec::new();
    for queue in names.into_iter().filter_map(|name| view.queue_named(name)) {
        let shows_total =
            tenant.is_none_or(|tenant| view.tenant_of_queue(&queue.spec.name) == Some(tenant));
        rows.extend(
            usage(view, queue, None)
                .map(|row| v1::LimitUsage { counts: row.counts.filter(|_| shows_total), ..row }),
        );
        let users = users(view, queue, request, tenant, own);
        rows.extend(users.iter().filter_map(|user| usage(view, queue, Some(user))));
    }
    rows
}

/// The rows of the selected user's teams and of those above them, or else of all teams.
pub(crate) fn team_limit_usage(
    view: &Cluster,
    request: &v1::ListLimitsRequest,
    own: &str,
) -> Vec<v1::LimitUsage> {
    let teams = Teams::of(view);
    let user = if request.mine { own } else { &request.user };
    let selected = if user.is_empty() { teams.accounts().collect() } else { teams.of_user(user) };
    let lines = selected.into_iter().flat_map(|team| teams.line(&team.spec.name));
    let by_name = BTreeMap::from_iter(lines.map(|team| (&team.spec.name, team)));
    let rows = |team: &Queue| {
        let users = users(view, team, request, None, own);
        let all = [None].into_iter().chain(users.iter().map(|user| Some(user.as_str())));
        Vec::from_iter(all.filter_map(|user| usage(view, team, user)))
    };
    by_name.into_values().flat_map(rows).collect()
}

fn users(
    view: &Cluster,
    queue: &Queue,
    request: &v1::ListLimitsRequest,
    tenant: Option<&str>,
    own: &str,
) -> BTreeSet<String> {
    if request.mine {
        return [own.to_owned()].into();
    }
    let name_of = |user: &str| user.rsplit('/').next().unwrap_or_default().to_owned();
    let with_gpus = queue.users().filter(|(_, share)| share.gpus > 0).map(|(user, _)| user);
    let mut all: BTreeSet<String> = Allowance::users_of(view, queue.id)
        .into_iter()
        .chain(with_gpus)
        .map(str::to_owned)
        .collect();
    // A user who has had no job yet is known only by the name in the request or in the settings.
    let seen: BTreeSet<String> = all.iter().map(|user| name_of(user)).collect();
    let is_queue = view.queues().contains(queue.id);
    let owner = tenant.or_else(|| view.tenant_of_queue(&queue.spec.name)).filter(|_| is_queue);
    let of_settings =
        queue.spec.limits.users.keys().filter(|user| tenant.is_none() || user.contains('/'));
    for user in
        of_settings.chain([&request.user]).filter(|user| !user.is_empty() && !seen.contains(*user))
    {
        all.insert(
            owner
                .filter(|_| !user.contains('/'))
                .map_or_else(|| user.clone(), |owner| format!("{owner}/{user}")),
        );
    }
    all.retain(|user| {
        tenant.is_none_or(|tenant| user.split_once('/').is_some_and(|(owner, _)| owner == tenant))
            && (request.user.is_empty() || *user == request.user || name_of(user) == request.user)
    });
    all
}

/// Returns `None` if no limit applies.
pub(super) fn usage(view: &Cluster, queue: &Queue, user: Option<&str>) -> Option<v1::LimitUsage> {
    let spec = &queue.spec;
    let (most_gpus, gpus) = match user {
        Some(user) => (spec.user_limit(user), queue.user(user).gpus),
        None => (spec.quota.limit_gpus, queue.used_of("")),
    };
    let limit = |kind| match kind {
        LimitKind::Gpus => most_gpus.map(Limit::from),
        _ => spec.limits.get(user, kind).map(|(most, period)| Limit { most: Some(most), period }),
    };
    let limits: Vec<_> = LimitKind::ALL
        .into_iter()
        .filter_map(|kind| Some(limit_to_proto(kind, limit(kind)?)))
        .collect();
    let Allowance { running, submitted, budget, is_of_team, .. } = Allowance::of(view, queue, user);
    let name_if = |is_shown: bool| if is_shown { spec.name.clone() } else { String::new() };
    let ms = |us: fn(&BudgetUse) -> u128| budget.as_ref().map_or(0, |budget| gpu_ms(us(budget)));
    (!limits.is_empty()).then(|| v1::LimitUsage {
        queue: name_if(!is_of_team),
        team: name_if(is_of_team),
        user: user.unwrap_or_default().to_owned(),
        limits,
        counts: Some(v1::LimitCounts {
            gpus,
            running,
            submitted,
            used_gpu_ms: ms(|budget| budget.used_us),
            reserved_gpu_ms: ms(|budget| budget.reserved_us),
            wasted_gpu_ms: ms(|budget| budget.wasted_us),
            borrowed_gpu_ms: ms(|budget| budget.borrowed_us),
        }),
        budget: budget.map(|budget| v1::BudgetLeft {
            left_gpu_ms: gpu_ms(budget.left_us()),
            is_low: budget.is_low(),
            reset_ms: budget.reset_ms.unwrap_or(0),
        }),
    })
}

/// A warning for each budget that is low, or will be once this new job has started.
pub(crate) fn budget_warnings(view: &Cluster, spec: &JobSpec) -> Vec<String> {
    let tasks = spec.control.array.as_ref().map_or(1, |array| array.count());
    let gpus = KeptGpus::at_least(view, spec, spec.least_gpus());
    let milli = gpus * u64::from(spec.resources.taken_milli()) * u64::from(tasks);
    let needs_us = u128::from(milli) * u128::from(spec.budgeted_ms().unwrap_or(0));
    let warning = |one: &Allowance| {
        let budget = one.budget.filter(|budget| {
            BudgetUse { reserved_us: budget.reserved_us + needs_us, ..*budget }.is_low()
        })?;
        let whose = if one.is_of_user() { "your" } else { "the shared" };
        let holder = if one.is_of_team { "team" } else { "queue" };
        let name = &holders::get(view, one.scope.0)?.spec.name;
        let [left, most, needs] =
            [budget.left_us(), budget.most_us, needs_us].map(|us| words::gpu_time(gpu_ms(us)));
        Some(format!(
            "{whose} budget in {holder} {name} is running low: this job can use {needs}, and {left} of {most} are left; see `rowen queue limits`"
        ))
    };
    Allowance::all_for(view, spec).iter().filter(|_| needs_us > 0).filter_map(warning).collect()
}
