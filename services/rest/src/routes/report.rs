//! Reports usage, waiting time and goodput, and where the GPU time went.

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
    api.add("GET /v1/ledger", "Report where the GPU time of some days went", get_ledger);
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

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct LedgerOptions {
    /// The first day in UTC: `YYYY-MM-DD`, `today`, `yesterday`, or a number of days that ends with today, such as `7d`.
    /// The default is six days before the last day.
    since: Option<String>,
    /// The last day. The default is today.
    until: Option<String>,
    /// Comma-separated columns to group by: `day`, `month`, `tenant`, `team`, `user`, `queue`, `model` or `site`. The default is `day`.
    by: Option<String>,
    /// Include only this tenant's use.
    tenant: Option<String>,
    /// Include only the use of this team, and of the teams below it.
    team: Option<String>,
    /// Include only this user's use.
    user: Option<String>,
    /// Include only this queue's jobs.
    queue: Option<String>,
    /// Include only GPUs of this model.
    gpu_model: Option<String>,
    /// Include only GPUs in this site.
    site: Option<String>,
}

async fn get_ledger(
    call: Call,
    Query(options): Query<LedgerOptions>,
    (): (),
) -> Result<Json<v1::LedgerReport>> {
    let LedgerOptions { since, until, by, tenant, team, user, queue, gpu_model, site } = options;
    let by = by.as_deref().unwrap_or("day").split(',').map(str::to_owned).collect();
    let [since, until, tenant, team, user, queue, gpu_model, site] =
        [since, until, tenant, team, user, queue, gpu_model, site].map(Option::unwrap_or_default);
    let request =
        v1::GetLedgerRequest { since, until, by, tenant, team, user, queue, gpu_model, site };
    Ok(Json(call.queues().get_ledger(request).await?.into_inner()))
}
