//! Filters and groups the monthly sums for `GetReport`.

use std::collections::BTreeMap;

use jiff::{civil::Date, tz::TimeZone};
use rowen_api::v1;
use rowen_state::{
    Cluster,
    model::FieldError,
    scheduler::{
        goodput::{Goodput, GoodputRow},
        teams::Teams,
    },
};
use rowen_views::words;

use super::wire::sums_to_proto;

const COLUMNS: [&str; 5] = ["month", "tenant", "team", "user", "queue"];
/// This keeps a response below gRPC's message limit.
const MAX_ROWS: usize = 10_000;

/// `own` is the caller's tenant, if it has one.
pub(crate) fn report(
    rows: &[GoodputRow],
    request: &v1::GetReportRequest,
    own: Option<&str>,
    view: &Cluster,
) -> Result<v1::UsageReport, FieldError> {
    let now_ms = view.now_ms();
    let by: Vec<String> = request.by.iter().map(|name| name.trim().to_lowercase()).collect();
    if let Some(unknown) = by.iter().find(|name| !COLUMNS.contains(&name.as_str())) {
        let problem = format!("cannot group by {:?}", words::shortened(unknown, 40));
        return Err(FieldError::new("by", problem, "use month, tenant, team, user or queue"));
    }
    let [month, tenant, team, user, queue] =
        COLUMNS.map(|column| by.iter().any(|name| name == column));
    let months = month_ms(&request.from, now_ms)?.unwrap_or(0)
        ..=month_ms(&request.to, now_ms)?.unwrap_or(u64::MAX);
    if months.is_empty() {
        return Err(FieldError::new("from", "is after the last month", "swap the two months"));
    }
    let matches = |filter: &str, name: &str| filter.is_empty() || filter == name;
    let selected = rows.iter().filter(|row| {
        months.contains(&row.month_ms)
            && own.is_none_or(|own| own == row.tenant)
            && matches(&request.tenant, &row.account)
            && matches(&request.user, &row.user)
            && matches(&request.queue, &row.queue)
            && (matches(&request.team, &row.team)
                || Teams::of(view).line(&row.team).any(|one| one.spec.name == request.team))
    });
    let (mut groups, mut total) = (BTreeMap::<_, Goodput>::new(), Goodput::default());
    for row in selected {
        total.add(&row.sums);
        // Users of different tenants can have the same name.
        let of_team = if row.team.is_empty() { "(none)" } else { row.team.as_str() };
        let names = [
            (
                tenant || user,
                if tenant || row.team.is_empty() { &*row.account } else { &row.tenant },
            ),
            (team, of_team),
            (user, &row.user),
            (queue, &row.queue),
        ];
        let names = names.map(|(is_shown, name)| match name {
            _ if !is_shown => "",
            "" => "(other)",
            name => name,
        });
        if !by.is_empty() {
            groups.entry((month.then_some(row.month_ms), names)).or_default().add(&row.sums);
        }
    }
    if groups.len() > MAX_ROWS {
        let problem = format!("the report would have more than {MAX_ROWS} rows");
        return Err(FieldError::new("by", problem, "select fewer months or columns"));
    }
    Ok(v1::UsageReport {
        rows: groups.iter().map(|((month_ms, names), sums)| row(*month_ms, *names, sums)).collect(),
        total: Some(row(None, [""; 4], &total)),
    })
}

fn row(month_ms: Option<u64>, names: [&str; 4], sums: &Goodput) -> v1::UsageReportRow {
    let [tenant, team, user, queue] = names.map(str::to_owned);
    v1::UsageReportRow {
        month: month_ms.map(month_text).unwrap_or_default(),
        tenant,
        team,
        user,
        queue,
        sums: Some(sums_to_proto(sums)),
        started_jobs: sums.started_jobs,
        queued_ms: sums.queued_ms,
        longest_queued_ms: sums.longest_queued_ms,
    }
}

fn month_text(unix_ms: u64) -> String {
    words::time(unix_ms).strftime("%Y-%m").to_string()
}

fn month_ms(text: &str, now_ms: u64) -> Result<Option<u64>, FieldError> {
    let text = match text.trim() {
        "" => return Ok(None),
        "now" => month_text(now_ms),
        text => text.to_owned(),
    };
    let day = Date::strptime("%Y-%m-%d", format!("{text}-01"));
    let start = day.and_then(|day| TimeZone::UTC.to_timestamp(day.at(0, 0, 0, 0))).ok();
    start.and_then(|start| start.as_millisecond().try_into().ok()).map(Some).ok_or_else(|| {
        let problem = format!("{:?} is not a valid month", words::shortened(&text, 40));
        FieldError::new("month", problem, "use YYYY-MM, for example 2026-12")
    })
}

#[cfg(test)]
mod tests {
    use rowen_state::command::{Command, Entry};

    use super::*;

    const FEBRUARY_MS: u64 = 31 * 86_400_000;

    #[track_caller]
    fn check(by: &str, [from, to]: [&str; 2], own: Option<&str>, expected: &str) {
        // The last row only has the label `lab`, so that tenant must not see it.
        let rows = [
            (0, "lab", "lab", 1),
            (FEBRUARY_MS, "lab", "lab", 2),
            (0, "fab", "fab", 4),
            (0, "default", "lab", 8),
        ];
        let rows = rows.map(|(month_ms, tenant, account, started_jobs)| GoodputRow {
            month_ms,
            tenant: tenant.into(),
            account: account.into(),
            user: "ann".into(),
            queue: "main".into(),
            team: Default::default(),
            sums: Goodput { started_jobs, ..Goodput::default() },
        });
        let request = v1::GetReportRequest {
            by: vec![by.into()],
            from: from.into(),
            to: to.into(),
            ..Default::default()
        };
        let line = |row: &v1::UsageReportRow| {
            format!("{}{}{}={}", row.month, row.tenant, row.queue, row.started_jobs)
        };
        let mut view = Cluster::newest();
        view.apply(
            1,
            &Entry {
                at_ms: FEBRUARY_MS + 5,
                principal: "test".into(),
                request: None,
                command: Command::Tick,
            },
        );
        let found = match report(&rows, &request, own, &view) {
            Ok(report) => report.rows.iter().map(line).collect::<Vec<_>>().join(" "),
            Err(error) => error.to_string().split(':').next().unwrap().to_owned(),
        };
        assert_eq!(found, expected);
    }

    #[test]
    fn rows_are_filtered_and_grouped() {
        check("month", ["", ""], None, "1970-01=13 1970-02=2");
        check(" User", ["", ""], None, "fab=4 lab=11");
        check("user", ["", ""], Some("lab"), "lab=3");
        check("queue", ["now", ""], None, "main=2");
        check("queue", ["", "1970-1"], None, "main=13");
    }

    #[test]
    fn an_error_names_its_field() {
        check("node", ["", ""], None, "by");
        check("user", ["26-12", ""], None, "month");
        check("user", ["1970-02", "1970-01"], None, "from");
    }
}
