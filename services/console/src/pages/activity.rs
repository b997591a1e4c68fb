//! Who changed what, and when.

use std::time::{Duration, Instant};

use maud::{Markup, html};
use rowen_api::v1;

use crate::{
    visit::{Page, Result, Visit},
    widgets::{badge, exact_time, input, table, time},
};

/// How long a search continues into older entries while it has found nothing.
const SEARCH_LIMIT: Duration = Duration::from_secs(10);

pub(super) async fn show(visit: &Visit) -> Result<Page> {
    let omits_jobs = !visit.field("no-jobs").is_empty();
    let mut request = v1::ListActivityRequest {
        // The field has no seconds, so its whole minute counts.
        until_unix_ms: visit
            .parsed("until", rowen_spec::moment)?
            .map_or(0, |until| until.unix_ms + 59_999),
        before: visit.parsed("before", str::parse)?.unwrap_or(0),
        words: visit.field("q").split_whitespace().map(str::to_owned).collect(),
        omits_jobs,
    };
    let began = Instant::now();
    let activity = loop {
        let part = visit.call.console().list_activity(request.clone()).await?.into_inner();
        if !part.entries.is_empty() || part.next == 0 || began.elapsed() > SEARCH_LIMIT {
            break part;
        }
        request.before = part.next;
    };
    let body = html! {
        h1 { "Activity" }
        form.fields role="search" {
            (input("Contains", "q", visit.field("q"), "A user, node or action"))
            label { "Until, in UTC" input type="datetime-local" name="until" value=(visit.field("until")); }
            label.check { input type="checkbox" name="no-jobs" checked[omits_jobs]; "Hide jobs" }
            button { "Filter" }
        }
        section #activity .card {
            (table("Activity", &["Time", "Who", "Request", "Result"], activity.entries.iter().map(row), if activity.next > 0 { "No match yet." } else { "No entry matches." }))
            @if activity.next > 0 {
                p.muted { "This page goes back to " (time(activity.searched_unix_ms)) "." }
                a.button href=(visit.url_with("before", &activity.next.to_string())) { "Older entries" }
            } @else { p.muted { "The log has no older entries." } }
        }
    };
    Ok(Page::new("Activity", body))
}

fn row(entry: &v1::ActivityEntry) -> Markup {
    html! {
        td { (exact_time(entry.unix_ms)) }
        td { (entry.who) " " span.muted { (entry.from) } }
        td.wrap { (entry.what) }
        td.wrap { @match entry.outcome.strip_prefix("refused: ") {
            Some(why) => { (badge("rejected")) " " code { (why) } }
            None => (entry.outcome),
        } }
    }
}
