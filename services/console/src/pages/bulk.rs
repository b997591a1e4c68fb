//! Cancels, requeues, holds or releases jobs. After a preview, only the jobs that it counted are changed.

use std::collections::{BTreeMap, BTreeSet};

use futures::TryStreamExt as _;
use maud::{Markup, html};
use rowen_api::v1::{self, change_jobs_request::Change, guarded_request::Kind};
use rowen_rest::Error;
use rowen_views::words;

use super::jobs::{MAX_SELECTED, all_active, is_task_id, list};
use crate::{
    form,
    visit::{Page, Reply, Result, Visit, own_target},
    widgets::{hidden, job_link, sentence, table},
};

const SHOWN_FAILURES: usize = 200;

pub(super) async fn change(visit: &Visit) -> Result<Reply> {
    let (change, verb, done) = match visit.field("action") {
        "cancel" => (Change::Cancel(true), "Cancel", "Canceled"),
        "requeue" => (Change::Requeue(true), "Requeue", "Requeued"),
        "hold" => (Change::Hold(true), "Hold", "Held"),
        "release" => (Change::Hold(false), "Release", "Released"),
        _ => return Err(Error::invalid("action", "must be cancel, requeue, hold or release")),
    };
    let ids: Vec<String> =
        visit.all("job").flat_map(str::split_whitespace).map(str::to_owned).collect();
    if ids.is_empty() && visit.field("all").is_empty() {
        return Err(Error::invalid("jobs", "select at least one job"));
    }
    let request = v1::ChangeJobsRequest {
        request: visit.call.request.clone(),
        ids,
        filter: None,
        change: Some(change),
    };
    let mut stakes = Stakes::default();
    if visit.field("preview").is_empty() {
        let result = form::dry_run(visit, Kind::ChangeJobs(request.clone())).await?;
        stakes = Stakes::of(&request.ids, &result);
    }
    let was_previewed = !visit.field("confirmed").is_empty();
    let has_effects = !stakes.others.is_empty() || (stakes.loses_work && was_previewed);
    if !form::is_confirmed(visit, has_effects, &stakes.fingerprint()) {
        return Ok(preview(visit, verb, request).await?.into());
    }
    let parts = visit.call.jobs().change_jobs(request).await?.into_inner();
    let mut failures = parts.map_ok(|part| part.results).try_concat().await?;
    let count = failures.len();
    failures.retain(|result| result.code != 0);
    if failures.is_empty() && (count == 1 || visit.field("once").is_empty()) {
        return Ok(Reply::redirect(visit.field("back")));
    }
    let rows = failures
        .iter()
        .take(SHOWN_FAILURES)
        .map(|one| html! { td { (job_link(&one.id, "")) } td.wrap { (sentence(&one.message)) } });
    let title = match (failures.len(), words::count(count as u64, "job")) {
        (0, jobs) => format!("{done} {jobs}"),
        (failed, jobs) => format!("{failed} of {jobs} did not change"),
    };
    let body = html! {
        h1 { (title) }
        @if !failures.is_empty() { section.card { (table("Failures", &["Job", "Reason"], rows, "")) } }
        (back(visit))
    };
    Ok(Page::new(title, body).into())
}

/// What a confirmation covers. The selected jobs can start and end at any time, so a confirmation of each one's state
/// would never be current.
#[derive(Default)]
struct Stakes {
    /// The jobs that are affected, although they are not selected.
    others: String,
    loses_work: bool,
}

impl Stakes {
    fn of(ids: &[String], result: &v1::DryRunResponse) -> Stakes {
        let selected = BTreeSet::from_iter(ids.iter().map(String::as_str));
        let names = result.effects.iter().map(|effect| effect.name.as_str());
        let is_selected = |name: &&str| {
            selected.contains(name)
                || name.split_once('_').is_some_and(|(array, _)| selected.contains(array))
        };
        let others = BTreeSet::from_iter(names.filter(|name| !is_selected(name)));
        let loses_work = result.effects.iter().any(|effect| effect.lost_gpu_ms > 0);
        Stakes { others: Vec::from_iter(others).join(" "), loses_work }
    }

    fn fingerprint(&self) -> String {
        form::fingerprint(&format!("{} {}", self.loses_work, self.others))
    }
}

fn back(visit: &Visit) -> Markup {
    html! { a.button href=(own_target(visit.field("back"))) { "Back" } }
}

/// The selected jobs that have not finished.
async fn selected(visit: &Visit, mut ids: Vec<String>) -> Result<Vec<v1::Job>> {
    if !visit.field("all").is_empty() {
        // Held and released jobs remain in the list, so a repeated action must look beyond them.
        let limit = if visit.field("action") == "cancel" { MAX_SELECTED + 1 } else { 0 };
        return list(visit, v1::ListJobsRequest { limit, ..all_active(visit)? }).await;
    }
    ids.truncate(MAX_SELECTED as usize + 1);
    let listed = by_label(visit, &ids).await?;
    let mut jobs = Vec::new();
    for id in ids {
        // The list lacks archived jobs and the array tasks that wait, and it cannot resolve names.
        let job = match listed.get(&id) {
            Some(job) => job.clone(),
            None => {
                let request = v1::GetJobRequest { id, at_leader: false };
                visit.call.jobs().get_job(request).await?.into_inner()
            }
        };
        jobs.push(job);
    }
    jobs.retain(|job| job.ended_ms == 0);
    Ok(jobs)
}

/// Reads the jobs and arrays that `ids` name, in one call.
async fn by_label(visit: &Visit, ids: &[String]) -> Result<BTreeMap<String, v1::Job>> {
    let numbers: Vec<u64> =
        ids.iter().filter_map(|id| id.split('_').next()?.parse().ok()).collect();
    if numbers.is_empty() {
        return Ok(BTreeMap::new()); // An empty filter would select all jobs.
    }
    let request = v1::ListJobsRequest {
        all: true,
        tasks: ids.iter().any(|id| is_task_id(id)),
        choice: Some(v1::JobChoice { ids: numbers, ..Default::default() }),
        ..Default::default()
    };
    Ok(list(visit, request).await?.into_iter().map(|job| (job.label(), job)).collect())
}

async fn preview(visit: &Visit, verb: &str, mut request: v1::ChangeJobsRequest) -> Result<Page> {
    let mut jobs = selected(visit, request.ids).await?;
    if jobs.is_empty() {
        return Err(Error::invalid("jobs", "all selected jobs have already finished"));
    }
    let is_cut = jobs.len() > MAX_SELECTED as usize;
    if let Some(Change::Hold(hold)) = request.change {
        jobs.sort_by_key(|job| job.is_held() == hold);
    }
    jobs.truncate(MAX_SELECTED as usize);
    request.ids = jobs.iter().map(v1::Job::label).collect();
    let ids = request.ids.join(" ");
    let mut result = form::dry_run(visit, Kind::ChangeJobs(request.clone())).await?;
    let confirmed = Stakes::of(&request.ids, &result).fingerprint();
    result.effects.sort_by_key(|effect| std::cmp::Reverse(effect.lost_gpu_ms));
    let effects: Vec<String> = result.effects.iter().map(|effect| effect.message.clone()).collect();
    let title = format!("{verb} {}?", rowen_views::jobs_of(jobs.iter().map(|job| &*job.person)));
    let body = html! {
        h1 { (title) }
        form.card.stack method="post" action="/console/jobs" {
            (hidden("once", &visit.next_once(None)?)) (hidden("job", &ids)) (hidden("confirmed", &confirmed))
            @for name in ["action", "back"] { (hidden(name, visit.field(name))) }
            @if is_cut { p.notice.bad { "More jobs match. Repeat the action to change the rest." } }
            @if ["Hold", "Release"].contains(&verb) { p { "On hold now: " (jobs.iter().filter(|job| job.is_held()).count()) " of these." } }
            @if let Some(first) = result.rejections.first() {
                p #rejected .notice.bad { (words::count(result.rejections.len() as u64, "job")) " will not change. " @if result.rejections.len() > 1 { "The reason for the first: " } (sentence(&first.message)) }
            }
            (form::list(&effects, rowen_views::impact(&result).as_deref()))
            div.actions { @if result.rejections.len() < jobs.len() { button.primary { "Confirm" } } (back(visit)) }
        }
    };
    Ok(Page::new(title, body))
}
