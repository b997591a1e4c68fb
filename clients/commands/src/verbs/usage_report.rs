//! `report`: prints usage, waiting time and goodput.

use clap::Args;
use rowen_api::v1::{GetReportRequest, ListQueuesRequest};
use rowen_terminal::note;
use rowen_views::ReportView;

use super::session::Session;
use crate::{exit::Outcome, output::goodput};

/// `report`.
#[derive(Debug, Args)]
pub(crate) struct ReportArgs {
    /// Columns to group by, separated by commas: month, tenant, team, user or queue.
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
    /// Include only the jobs of this team, and of the teams below it.
    #[arg(long)]
    team: Option<String>,
    /// Include only this user's jobs.
    #[arg(long)]
    user: Option<String>,
    /// Include only this queue's jobs.
    #[arg(long)]
    queue: Option<String>,
}

pub(super) async fn run(session: &mut Session, args: ReportArgs) -> Outcome {
    let ReportArgs { by, month, from, to, tenant, team, user, queue } = args;
    let [from, to, tenant, team, user, queue] =
        [from.or(month.clone()), to.or(month), tenant, team, user, queue]
            .map(Option::unwrap_or_default);
    let request =
        GetReportRequest { by, from, to, tenant, team, user, queue: queue.clone(), cached: false };
    let report = ReportView::new(session.client.get_report(request).await?);
    // A queue that was removed can still have usage, so the name is only checked if nothing matches.
    if report.rows.is_empty() && is_unknown_queue(session, &queue).await {
        note(&format!("warning: there is no queue {queue}; run `rowen queue list` to list queues"));
    }
    session.print(&report, |report| goodput::report(report, session.out.style()))
}

/// False if the caller is not allowed to list queues.
async fn is_unknown_queue(session: &mut Session, name: &str) -> bool {
    if name.is_empty() {
        return false;
    }
    let Ok(listed) = session.client.list_queues(ListQueuesRequest {}).await else { return false };
    let mut specs = listed.queues.iter().filter_map(|queue| queue.spec.as_ref());
    // The default queue is not listed until another queue has been created.
    !(specs.any(|spec| spec.name == name) || listed.queues.is_empty() && name == "default")
}
