//! Filters and groups the daily ledger for `GetLedger`.

mod days;

use std::cmp::Reverse;

use rowen_api::v1;
use rowen_state::{
    Cluster,
    model::FieldError,
    scheduler::{
        accounting::{Ledger, Line, Measure, Sums, day_of},
        jobs::JobSpec,
        teams::Teams,
    },
};
use rowen_views::words;

use self::days::{DAY_MS, day_text};

const COLUMNS: [&str; 8] = ["day", "month", "tenant", "team", "user", "queue", "model", "site"];
/// This keeps a response below gRPC's message limit.
const MAX_ROWS: usize = 10_000;
const LISTED_WASTERS: usize = 5;
const NONE: &str = "(none)";

/// `own` is the caller's tenant, if it has one.
pub(crate) fn report(
    view: &Cluster,
    request: &v1::GetLedgerRequest,
    own: Option<&str>,
) -> Result<v1::LedgerReport, FieldError> {
    let [by_day, by_month, by_names @ ..] = columns(&request.by)?;
    let days = days::range(&request.since, &request.until, day_of(view.now_ms()))?;
    let is_visible = |line: &Line| own.is_none_or(|own| own == line.tenant);
    let filters = filters(view, request);
    let is_selected = |line: &Line| is_visible(line) && filters.iter().all(|(.., has)| has(line));
    let period = |day| match (by_day, by_month) {
        (true, _) => Some(day_text(day)),
        (_, true) => Some(day_text(day)[..7].to_owned()),
        _ => None,
    };
    let group = |line: &Line| {
        let mut shown = by_names.into_iter();
        is_selected(line).then(|| names(line).map(|name| shown.next()?.then_some(name)))
    };
    let groups = Ledger::grouped(view, days.clone(), MAX_ROWS, period, group).ok_or_else(|| {
        FieldError::new(
            "by",
            format!("the report would have more than {MAX_ROWS} rows"),
            "select fewer days or columns",
        )
    })?;
    let row = |period: Option<String>, names: [Option<String>; 6], sums: Option<&Sums>| {
        let [tenant, team, user, queue, gpu_model, site] = names;
        let month = period.as_ref().filter(|_| by_month).map(|period| period[..7].to_owned());
        let (day, is_recorded, sums) =
            (period.filter(|_| by_day), sums.is_some(), sums.map(sums_to_proto));
        v1::LedgerRow { day, month, tenant, team, user, queue, gpu_model, site, is_recorded, sums }
    };
    let since_ms = Ledger::recorded_since_ms(view).unwrap_or(view.now_ms());
    let first_recorded = Ledger::recorded_since_ms(view).map_or(u32::MAX, day_of);
    // Each period has a row, even if it has no time. It is recorded if its last day is.
    let mut periods: Vec<_> =
        days.clone().rev().map(|day| (period(day), day >= first_recorded)).collect();
    periods.dedup_by(|one, later| one.0 == later.0);
    let (mut rows, mut total, mut groups) =
        (Vec::new(), Sums::default(), groups.into_iter().peekable());
    for (period, is_recorded) in periods.into_iter().rev() {
        let before = rows.len();
        while let Some((_, names, sums)) = groups.next_if(|(own, ..)| *own == period) {
            total.add(&sums);
            rows.push(row(period.clone(), names, Some(&sums)));
        }
        if rows.len() == before && period.is_some() {
            rows.push(row(period, Default::default(), is_recorded.then_some(&Sums::default())));
        }
    }
    let wasters = |name: fn(&Line) -> String| {
        let group = |line: &Line| (is_selected(line) && !line.user.is_empty()).then(|| name(line));
        most_wasteful(
            Ledger::grouped(view, days.clone(), usize::MAX, |_| (), group).unwrap_or_default(),
        )
    };
    let unmatched = filters.iter().filter(|(_, name, has)| {
        !name.is_empty() && !Ledger::lines(view).any(|line| is_visible(line) && has(line))
    });
    let v1::GetLedgerRequest { tenant, team, user, queue, .. } = request;
    Ok(v1::LedgerReport {
        rows,
        total: (*days.end() >= first_recorded).then(|| sums_to_proto(&total)),
        since: day_text(*days.start()),
        until: day_text(*days.end()),
        recorded_since_unix_ms: Some(since_ms).filter(|ms| *ms > u64::from(*days.start()) * DAY_MS),
        recorded_until_unix_ms: view.now_ms().min(u64::from(days.end() + 1) * DAY_MS),
        has_all_time: own.is_none()
            && [tenant, team, user, queue].iter().all(|name| name.is_empty()),
        wasted_by_team: wasters(|line| line.team.clone()),
        wasted_by_user: wasters(user_name),
        warnings: unmatched
            .map(|(what, name, _)| {
                format!("nothing was ever recorded for {what} {}", words::shortened(name, 80))
            })
            .collect(),
    })
}

/// Whether the report is grouped by each of [`COLUMNS`].
fn columns(by: &[String]) -> Result<[bool; COLUMNS.len()], FieldError> {
    let by: Vec<String> = by.iter().map(|name| name.trim().to_lowercase()).collect();
    if let Some(unknown) = by.iter().find(|name| !COLUMNS.contains(&name.as_str())) {
        let problem = format!("cannot group by {:?}", words::shortened(unknown, 40));
        return Err(FieldError::new(
            "by",
            problem,
            "use day, month, tenant, team, user, queue, model or site",
        ));
    }
    Ok(COLUMNS.map(|column| by.iter().any(|name| name == column)))
}

type Filter<'a> = (&'static str, &'a str, Box<dyn Fn(&Line) -> bool + 'a>);

/// What each filter selects, the name that it asks for, and whether it lets a line through.
fn filters<'a>(view: &'a Cluster, request: &'a v1::GetLedgerRequest) -> [Filter<'a>; 6] {
    let filter = |what, name: &'a str, has: fn(&Cluster, &Line, &str) -> bool| -> Filter<'a> {
        (what, name, Box::new(move |line| name.is_empty() || has(view, line, name.trim())))
    };
    [
        filter("tenant", &request.tenant, |_, line, name| line.tenant == name),
        filter("team", &request.team, |view, line, name| {
            line.team == name || Teams::of(view).line(&line.team).any(|one| one.spec.name == name)
        }),
        filter("user", &request.user, |_, line, name| line.user == name || user_name(line) == name),
        filter("queue", &request.queue, |_, line, name| line.queue == name),
        filter("GPU model", &request.gpu_model, |_, line, name| {
            line.gpu_model.eq_ignore_ascii_case(name)
        }),
        filter("site", &request.site, |_, line, name| line.site == name),
    ]
}

fn names(line: &Line) -> [String; 6] {
    [&line.tenant, &line.team, &user_name(line), &line.queue, &line.gpu_model, &line.site]
        .map(|name| if name.is_empty() { NONE } else { name }.to_owned())
}

/// Users of different tenants can have the same name.
fn user_name(line: &Line) -> String {
    match (line.tenant.as_str(), line.user.as_str()) {
        (JobSpec::NO_TENANT, user) | (_, user @ "") => user.to_owned(),
        (tenant, user) => format!("{tenant}/{user}"),
    }
}

fn most_wasteful(mut all: Vec<((), String, Sums)>) -> Vec<v1::Waste> {
    all.retain(|(_, name, sums)| !name.is_empty() && sums[Measure::Wasted] > 0);
    all.sort_by_key(|(.., sums)| Reverse(sums[Measure::Wasted]));
    let waste = |(_, name, sums): ((), String, Sums)| v1::Waste {
        name,
        wasted_gpu_ms: sums[Measure::Wasted],
        job_gpu_ms: sums.gpu_time(),
    };
    all.into_iter().take(LISTED_WASTERS).map(waste).collect()
}

fn sums_to_proto(sums: &Sums) -> v1::LedgerSums {
    v1::LedgerSums {
        gpu_ms: sums.gpu_time(),
        active_gpu_ms: sums[Measure::Active],
        wasted_gpu_ms: sums[Measure::Wasted],
        unmeasured_gpu_ms: sums[Measure::Unmeasured],
        filler_ready_gpu_ms: sums[Measure::Ready],
        filler_changing_gpu_ms: sums[Measure::Changing],
        leased_gpu_ms: sums[Measure::Leased],
        hourly_gpu_ms: sums[Measure::Hourly],
        held_gpu_ms: sums[Measure::Held],
        free_gpu_ms: sums[Measure::Free],
        down_gpu_ms: sums[Measure::Down],
        requests: sums[Measure::Requests],
        input_tokens: sums[Measure::InputTokens],
        cached_tokens: sums[Measure::CachedTokens],
        output_tokens: sums[Measure::OutputTokens],
        delayed_starts: sums[Measure::DelayedStarts],
        delay_gpu_ms: sums[Measure::DelayGpuMs],
        preemptions: sums[Measure::Preemptions],
        lost_gpu_ms: sums[Measure::LostGpuMs],
    }
}
