//! Searches the audit log backward, for people to read. `ReadAudit` returns its exact lines.

use std::collections::BTreeMap;

use rowen_api::v1;
use rowen_raft::Archive;
use rowen_state::{Cluster, audit::ReadableAction, model::AuditLine};
use tonic::Status;

use super::access::{first_kept, line};

const MAX_ENTRIES: usize = 100;
/// The most entries that one request reads.
const MAX_SEARCHED: usize = 20_000;
const MAX_WORDS: usize = 16;

pub(super) fn list(
    archive: &Archive,
    view: &Cluster,
    asked: &v1::ListActivityRequest,
) -> Result<v1::Activity, Status> {
    if asked.words.len() > MAX_WORDS {
        return Err(Status::invalid_argument(format!("search for at most {MAX_WORDS} words")));
    }
    let read = |number| {
        serde_json::from_str::<AuditLine>(&line(archive, number)?)
            .map_err(|error| Status::internal(error.to_string()))
    };
    let last = view.audit_head().number;
    let first = first_kept(archive, 1, last)?;
    let (mut early, mut end) =
        (first, rowen_views::some(asked.before).unwrap_or(u64::MAX).min(last + 1));
    while asked.until_unix_ms > 0 && early < end {
        let middle = early.midpoint(end);
        match read(middle)?.at_ms <= asked.until_unix_ms {
            true => early = middle + 1,
            false => end = middle,
        }
    }
    let words: Vec<String> = asked.words.iter().map(|word| word.to_lowercase()).collect();
    let users: BTreeMap<&str, &str> = view
        .access()
        .tokens()
        .filter_map(|token| Some((&*token.name, token.user.as_deref()?)))
        .collect();
    let mut activity = v1::Activity::default();
    for number in (first..end).rev().take(MAX_SEARCHED) {
        let AuditLine { at_ms: unix_ms, who, from, what, outcome, .. } = read(number)?;
        (activity.next, activity.searched_unix_ms) =
            (if number > first { number } else { 0 }, unix_ms);
        let ReadableAction { text: what, is_about_jobs } =
            ReadableAction::new(view, what, rowen_views::words::money);
        let who = match who.rsplit('/').next().and_then(|token| users.get(token)) {
            Some(user) => format!("{who} ({user})"),
            None => who,
        };
        let text = format!("{who} {from} {what} {outcome}").to_lowercase();
        if words.iter().all(|word| text.contains(word)) && !(asked.omits_jobs && is_about_jobs) {
            activity.entries.push(v1::ActivityEntry { unix_ms, who, from, what, outcome });
        }
        if activity.entries.len() == MAX_ENTRIES {
            break;
        }
    }
    Ok(activity)
}
