//! Reports usage, waiting time and goodput.

use rowen_api::v1;
use rowen_views::ReportView;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::{
    api::Api,
    call::Call,
    error::Result,
    input::{Json, Query},
};

pub(super) fn add(api: &mut Api) {
    api.tag = "Queues";
    api.add("GET /v1/report", "Report usage, waiting time and goodput", get_report);
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ReportOptions {
    /// Comma-separated columns to group by: `month`, `tenant`, `team`, `user` or `queue`. The default is `month,user,queue`.
    by: Option<String>,
    /// Include only this month, unless `from` or `to` is set.
    month: Option<String>,
    /// The first month, as `YYYY-MM` in UTC or `now`. The default is the oldest month.
    from: Option<String>,
    /// The last month. The default is the current month.
    to: Option<String>,
    /// Include only this tenant's jobs.
    tenant: Option<String>,
    /// Include only the jobs of this team, and of the teams below it.
    team: Option<String>,
    /// Include only this user's jobs.
    user: Option<String>,
    /// Include only this queue's jobs.
    queue: Option<String>,
}

async fn get_report(
    call: Call,
    Query(options): Query<ReportOptions>,
    (): (),
) -> Result<Json<ReportView>> {
    let ReportOptions { by, month, from, to, tenant, team, user, queue } = options;
    let by = by.as_deref().unwrap_or("month,user,queue").split(',').map(str::to_owned).collect();
    let [from, to, tenant, team, user, queue] =
        [from.or(month.clone()), to.or(month), tenant, team, user, queue]
            .map(Option::unwrap_or_default);
    let request = v1::GetReportRequest { by, from, to, tenant, team, user, queue, cached: false };
    Ok(Json(ReportView::new(call.queues().get_report(request).await?.into_inner())))
}
