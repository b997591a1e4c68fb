//! `report`: prints usage, waiting time and goodput.

use clap::Args;
use rowen_api::v1::GetReportRequest;
use rowen_views::ReportView;

use super::session::Session;
use crate::{exit::Outcome, output::goodput};

/// `report`.
#[derive(Debug, Args)]
pub(crate) struct ReportArgs {
    /// Columns to group by, separated by commas: month, tenant, user or queue.
    #[arg(long, value_name = "COLUMNS", value_delimiter = ',', default_value = "month,user,queue")]
    by: Vec<String>,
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
    #[arg(long)]
    tenant: Option<String>,
    /// Include only this user's jobs.
    #[arg(long)]
    user: Option<String>,
    /// Include only this queue's jobs.
    #[arg(long)]
    queue: Option<String>,
}

pub(super) async fn run(session: &mut Session, args: ReportArgs) -> Outcome {
    let ReportArgs { by, month, from, to, tenant, user, queue } = args;
    let [from, to, tenant, user, queue] =
        [from.or(month.clone()), to.or(month), tenant, user, queue].map(Option::unwrap_or_default);
    let request = GetReportRequest { by, from, to, tenant, user, queue, cached: false };
    let report = ReportView::new(session.client.get_report(request).await?);
    session.print(&report, |report| goodput::report(report, session.out.style()))
}
