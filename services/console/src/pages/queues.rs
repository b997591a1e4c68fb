//! The queues, with their guarantees, use, borrowing and fair share.

use std::collections::BTreeMap;

use maud::html;
use rowen_api::v1;

use crate::{
    draw::charts,
    visit::{Page, Result, Visit, url},
    widgets::{action, link_button, more, name_filter, number, table},
};

const SHOWN: usize = 100;

pub(super) async fn show(visit: &Visit) -> Result<Page> {
    let all = visit.call.queues().list_queues(v1::ListQueuesRequest {}).await?.into_inner().queues;
    let goodput = super::goodput::of_queues(visit).await;
    let limits = super::limits::all(visit).await;
    let mut queues: Vec<(&v1::Queue, &v1::QueueSpec)> =
        all.iter().filter_map(|one| Some((one, one.spec.as_ref()?))).collect();
    // Fair share compares a queue with the other queues of its parent.
    let mut siblings: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
    for (queue, spec) in &queues {
        let (weight, spent) = siblings.entry(&spec.parent).or_default();
        *weight += u64::from(spec.weight.max(1));
        *spent += queue.spent_gpu_ms;
    }
    let parents: BTreeMap<&str, &str> =
        queues.iter().map(|(_, spec)| (&*spec.name, &*spec.parent)).collect();
    queues.retain(|(_, spec)| spec.name.contains(visit.field("q")));
    let total = queues.len();
    queues.sort_by_key(|(queue, _)| std::cmp::Reverse(queue.used_gpus + queue.extra_gpus));
    queues.truncate(SHOWN);
    queues.sort_by_cached_key(|(_, spec)| path(&parents, &spec.name));
    let guarantee =
        |spec: &v1::QueueSpec| spec.quota.as_ref().map_or(0, |quota| quota.guarantee_gpus);
    let scale = queues
        .iter()
        .map(|(queue, spec)| (queue.used_gpus + queue.extra_gpus).max(guarantee(spec)))
        .max()
        .unwrap_or(0);
    let rows = queues.iter().map(|(queue, spec)| {
        let (own, (weights, spent)) = (queue.used_gpus.min(guarantee(spec)), siblings[spec.parent.as_str()]);
        let (borrowed, unused) = (queue.used_gpus + queue.extra_gpus - own, guarantee(spec) - own);
        let used = format!("{} of {} guaranteed, {} borrowed", number(own), number(guarantee(spec)), number(borrowed));
        let (share, target) = (queue.spent_gpu_ms * 100 / spent.max(1), u64::from(spec.weight.max(1)) * 100 / weights);
        let fair = format!("{share}% of recent use, entitled to {target}%");
        html! {
            td {
                @for _ in path(&parents, &spec.parent) { span.indent {} }
                @if !spec.parent.is_empty() { span.muted title={ "In " (spec.parent) } { "└ " } }
                a href=[visit.may("read-jobs").then(|| url(&["jobs"], &[("queue", &spec.name)]))] { (spec.name) }
            }
            td.wide { (charts::bar(&used, &[("training", own), ("held", borrowed), ("idle", unused)], scale, None)) (used) }
            td.number { @if let Some(limit) = spec.quota.as_ref().and_then(|quota| quota.limit_gpus) { (number(limit)) } @else { "None" } }
            td.wide { (charts::bar(&fair, &[("other", share)], 100, Some(target))) (fair) }
            td.number { (number(queue.jobs_running)) }
            td.number { (number(queue.tasks_queued)) }
            td { @if visit.may("operate") {
                div.actions { (link_button("Edit", &["queues", &spec.name, "edit"])) (action("Remove…", &["queues", &spec.name, "remove"], None)) }
            } }
        }
    });
    let empty = if all.is_empty() {
        "There are no queues, so all jobs share the cluster."
    } else {
        "No queue matches."
    };
    let body = html! {
        div.heading { h1 { "Queues" } @if visit.may("operate") { (link_button("New queue", &["new-queue"])) } }
        @if all.len() > SHOWN { (name_filter(visit.field("q"))) }
        section #queues .card data-live {
            @if !all.is_empty() {
                (charts::legend(&[("training", "Within the guarantee"), ("held", "Borrowed"), ("idle", "Unused guarantee")]))
            }
            (table("Queues", &["Queue", "GPUs in use", ">Limit", "Fair share", ">Running", ">Waiting", "Action"], rows, empty))
            (more(SHOWN, total, "rowen queue list"))
        }
        (limits)
        (goodput)
    };
    Ok(Page::live("Queues", body))
}

/// The names from the top of the tree down to a queue.
fn path<'a>(parents: &BTreeMap<&str, &'a str>, name: &'a str) -> Vec<&'a str> {
    let upward = std::iter::successors(Some(name), |name| parents.get(name).copied());
    let mut names: Vec<&str> = upward.take_while(|name| !name.is_empty()).collect();
    names.reverse();
    names
}
