//! `report`: prints usage, waiting time and goodput by month, or where the GPU time of some days went.

use clap::{Args, builder::ArgPredicate};
use rowen_api::v1::{GetLedgerRequest, GetReportRequest};
use rowen_terminal::note;
use rowen_views::ReportView;

use super::{filters::warn_of_unknown, session::Session};
use crate::{
    exit::Outcome,
    output::{goodput, ledger},
};

/// `report`.
#[derive(Debug, Args)]
pub(crate) struct ReportArgs {
    /// Columns to group by, separated by commas: month, tenant, team, user or queue.
    ///
    /// With --since, the default is day, and model (of the GPUs) and site are also accepted.
    #[arg(long, value_name = "COLUMNS", value_delimiter = ',', default_value = "month,user,queue")]
    #[arg(default_value_if("days", ArgPredicate::IsPresent, "day"))]
    by: Vec<String>,
    #[command(flatten)]
    days: Days,
    /// Include only this month, in UTC, for example 2026-12 or now.
    #[arg(long, value_name = "YYYY-MM", conflicts_with_all = ["from", "to"])]
    month: Option<String>,
    /// First month to include [default: the oldest of the last 13 months]
    #[arg(long, value_name = "YYYY-MM")]
    from: Option<String>,
    /// Last month to include [default: the current month]
    #[arg(long, value_name = "YYYY-MM")]
    to: Option<String>,
    /// Include only this tenant's jobs.
    #[arg(long, value_parser = rowen_spec::one_name)]
    tenant: Option<String>,
    /// Include only the jobs of this team, and of the teams below it.
    #[arg(long, value_parser = rowen_spec::one_name)]
    team: Option<String>,
    /// Include only this user's jobs.
    #[arg(long, value_parser = rowen_spec::one_name)]
    user: Option<String>,
    /// Include only this queue's jobs.
    #[arg(long, value_parser = rowen_spec::one_name)]
    queue: Option<String>,
}

/// The options that select the daily report.
#[derive(Debug, Args)]
#[group(id = "days", multiple = true, conflicts_with_all = ["month", "from", "to"])]
struct Days {
    /// Show where all GPU time went since this day in UTC: 7d, 2027-01-04, today or yesterday.
    #[arg(long, value_name = "DAYS|DATE")]
    since: Option<String>,
    /// Last day of that report [default: today]
    #[arg(long, value_name = "DATE")]
    until: Option<String>,
    /// Include only GPUs of this model in that report.
    #[arg(long, value_name = "MODEL", value_parser = rowen_spec::one_name)]
    gpu_model: Option<String>,
    /// Include only GPUs in this site in that report.
    #[arg(long, value_parser = rowen_spec::one_name)]
    site: Option<String>,
}

pub(super) async fn run(session: &mut Session, args: ReportArgs) -> Outcome {
    let ReportArgs { by, days, month, from, to, tenant, team, user, queue } = args;
    let days = [days.since, days.until, days.gpu_model, days.site];
    let is_daily_column =
        |name: &String| ["day", "model", "site"].contains(&&*name.trim().to_lowercase());
    let has_months = month.is_some() || from.is_some() || to.is_some();
    if days.iter().any(Option::is_some) || (by.iter().any(is_daily_column) && !has_months) {
        let [since, until, gpu_model, site] = days.map(Option::unwrap_or_default);
        let [tenant, team, user, queue] =
            [tenant, team, user, queue].map(Option::unwrap_or_default);
        let request =
            GetLedgerRequest { since, until, by, tenant, team, user, queue, gpu_model, site };
        let report = session.client.get_ledger(request).await?;
        report.warnings.iter().for_each(|warning| note(&format!("warning: {warning}")));
        return session.print(&report, |report| ledger::report(report, session.out.style()));
    }
    let [from, to, tenant, team, user, queue] =
        [from.or(month.clone()), to.or(month), tenant, team, user, queue]
            .map(Option::unwrap_or_default);
    let request = GetReportRequest {
        by,
        from,
        to,
        tenant,
        team: team.clone(),
        user,
        queue: queue.clone(),
        cached: false,
    };
    let report = ReportView::new(session.client.get_report(request).await?);
    if report.rows.is_empty() {
        warn_of_unknown(&mut session.client, &queue, &team).await;
    }
    session.print(&report, |report| goodput::report(report, session.out.style()))
}
