//! The limits on jobs and GPU-hours, with what is left of them.

use maud::{Markup, html};
use rowen_api::v1;
use rowen_views::{LimitListView, LimitUsageView, words::gpu_hours_number};

use crate::{
    draw::charts,
    visit::Visit,
    widgets::{card, more, prose, sentence, table},
};

const SHOWN: usize = 100;
const HEADINGS: [&str; 7] = [
    "Queue or team",
    "User",
    ">GPUs",
    ">Running",
    ">Submitted",
    "GPU-hours left",
    ">Wasted GPU-hours",
];

/// A warning for each low budget, and a card with the visitor's own limits and those that all users share.
pub(super) async fn own(visit: &Visit) -> (Markup, Markup) {
    let mut all = list(visit, true).await;
    if !all.is_empty()
        && let Ok(open) =
            visit.call.jobs().describe_queues(v1::DescribeQueuesRequest::default()).await
    {
        all.retain(|one| {
            one.team.is_some() || open.get_ref().queues.iter().any(|queue| queue.queue == one.queue)
        });
    }
    let warnings = all.iter().filter_map(LimitUsageView::warning);
    let notices = html! { div #low-budgets data-live { @for warning in warnings { p.notice { (prose(&sentence(&warning))) } } } };
    (notices, html! { @if !all.is_empty() { (card("limits", "Your limits", rows(&all))) } })
}

/// The limits of all users. If there are many, those with the smallest share of a budget left are shown.
pub(super) async fn all(visit: &Visit) -> Markup {
    let mut all = list(visit, false).await;
    if all.len() > SHOWN {
        let left = |one: &LimitUsageView| {
            one.budget
                .as_ref()
                .map(|own| u128::from(own.left_gpu_ms) * 1_000 / u128::from(own.gpu_ms.max(1)))
        };
        all.sort_by_key(|one| (one.user.is_some(), left(one).unwrap_or(u128::MAX)));
    }
    html! { @if !all.is_empty() { (card("limits", "Limits and budgets", rows(&all))) } }
}

/// An error must not hide the rest of the page.
async fn list(visit: &Visit, mine: bool) -> Vec<LimitUsageView> {
    let list =
        visit.call.queues().list_limits(v1::ListLimitsRequest { mine, ..Default::default() }).await;
    let view = list.map(|list| LimitListView::new(list.get_ref()));
    view.map(|view| view.team_limits.into_iter().chain(view.limits).collect()).unwrap_or_default()
}

pub(super) fn rows(all: &[LimitUsageView]) -> Markup {
    let row = |one: &LimitUsageView| {
        html! {
            td { (one.holder()) }
            td { (one.user.as_deref().unwrap_or("All users")) }
            @for share in one.shares() { td.number { (share) } }
            td.wide { @if let Some(budget) = &one.budget {
                @let period = if budget.reset_ms.is_some() { format!("this {}", budget.period) } else { "in total".to_owned() };
                @let left = format!("{} of {} {period}", gpu_hours_number(budget.left_gpu_ms), gpu_hours_number(budget.gpu_ms));
                (charts::bar(&left, &[("training", budget.left_gpu_ms)], budget.gpu_ms, None)) (left)
                @if let Some((used, reserved)) = budget.used_gpu_ms.zip(budget.reserved_gpu_ms) {
                    div.muted.small { (gpu_hours_number(used)) " used, " (gpu_hours_number(reserved)) " reserved by time limits" }
                }
            } @else { "No budget" } }
            td.number { (one.budget.as_ref().and_then(|budget| budget.wasted_gpu_ms).map_or("-".to_owned(), gpu_hours_number)) }
        }
    };
    html! {
        (table("Limits", &HEADINGS, all.iter().take(SHOWN).map(row), ""))
        (more(SHOWN, all.len(), "rowen queue limits --all-users"))
    }
}
