//! The queues, with their guarantees, use, borrowing and fair share.

use std::collections::BTreeMap;

use maud::html;
use rowen_api::v1;

use crate::{
    draw::charts,
    visit::{Page, Result, Visit, url},
    widgets::{more, number, table},
};

const SHOWN: usize = 100;

pub(super) async fn show(visit: &Visit) -> Result<Page> {
    let all = visit.call.queues().list_queues(v1::ListQueuesRequest {}).await?.into_inner().queues;
    let goodput = super::goodput::of_queues(visit).await;
    let mut queues: Vec<(&v1::Queue, &v1::QueueSpec)> =
        all.iter().filter_map(|one| Some((one, one.spec.as_ref()?))).collect();
    // Fair share compares a queue with the other queues of its parent.
    let mut siblings: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
    for (queue, spec) in &queues {
        let (weight, spent) = siblings.entry(&spec.parent).or_default();
        *weight += u64::from(spec.weight.max(1));
        *spent += queue.spent_gpu_ms;
    }
    queues.sort_by_key(|(queue, _)| std::cmp::Reverse(queue.used_gpus));
    queues.truncate(SHOWN);
    queues.sort_by_key(|(_, spec)| (&spec.parent, &spec.name));
    let guarantee =
        |spec: &v1::QueueSpec| spec.quota.as_ref().map_or(0, |quota| quota.guarantee_gpus);
    let scale =
        queues.iter().map(|(queue, spec)| queue.used_gpus.max(guarantee(spec))).max().unwrap_or(0);
    let rows = queues.iter().map(|(queue, spec)| {
        let (own, (weights, spent)) = (queue.used_gpus.min(guarantee(spec)), siblings[spec.parent.as_str()]);
        let (borrowed, unused) = (queue.used_gpus - own, guarantee(spec) - own);
        let used = format!("{} of {} guaranteed, {} borrowed", number(own), number(guarantee(spec)), number(borrowed));
        let (share, target) = (queue.spent_gpu_ms * 100 / spent.max(1), u64::from(spec.weight.max(1)) * 100 / weights);
        let fair = format!("{share}% of recent use, entitled to {target}%");
        html! {
            td {
                @if !spec.parent.is_empty() { span.muted { (spec.parent) " / " } }
                a href=[visit.may("read-jobs").then(|| url(&["jobs"], &[("queue", &spec.name)]))] { (spec.name) }
            }
            td.wide { (charts::bar(&used, &[("training", own), ("held", borrowed), ("idle", unused)], scale, None)) (used) }
            td.number { @if let Some(limit) = spec.quota.as_ref().and_then(|quota| quota.limit_gpus) { (number(limit)) } @else { "None" } }
            td.wide { (charts::bar(&fair, &[("other", share)], 100, Some(target))) (fair) }
            td.number { (number(queue.jobs_running)) }
            td.number { (number(queue.jobs_queued)) }
        }
    });
    let empty = html! { "There are no queues, so all jobs share the cluster. Create one with " code { "rowen queue set NAME" } "." };
    let body = html! {
        h1 { "Queues" }
        section #queues .card data-live {
            @if !all.is_empty() {
                (charts::legend(&[("training", "Within the guarantee"), ("held", "Borrowed"), ("idle", "Unused guarantee")]))
            }
            (table("Queues", &["Queue", "GPUs in use", ">Limit", "Fair share", ">Running", ">Waiting"], rows, empty))
            (more(SHOWN, all.len(), "rowen queue list"))
        }
        (goodput)
    };
    Ok(Page::live("Queues", body))
}
