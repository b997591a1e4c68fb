//! Searches the audit log backward, for people to read. `ReadAudit` returns its exact lines.

use rowen_api::v1;
use rowen_raft::Archive;
use rowen_state::{AuditLine, Cluster, FillerId, NodeId};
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
    let mut activity = v1::Activity::default();
    for number in (first..end).rev().take(MAX_SEARCHED) {
        let AuditLine { at_ms: unix_ms, who, from, what, outcome, .. } = read(number)?;
        (activity.next, activity.searched_unix_ms) =
            (if number > first { number } else { 0 }, unix_ms);
        let what = with_name(view, &what).unwrap_or(what);
        let text = format!("{who} {from} {what} {outcome}").to_lowercase();
        if words.iter().all(|word| text.contains(word))
            && !(asked.omits_jobs && is_about_jobs(&what))
        {
            activity.entries.push(v1::ActivityEntry { unix_ms, who, from, what, outcome });
        }
        if activity.entries.len() == MAX_ENTRIES {
            break;
        }
    }
    Ok(activity)
}

fn is_about_jobs(what: &str) -> bool {
    what.starts_with("submit ") || what.split(' ').nth(1) == Some("job")
}

/// The log has the internal IDs of nodes and fillers, which users never see elsewhere.
fn with_name(view: &Cluster, what: &str) -> Option<String> {
    let (head, rest) = what.split_at(what.find(':').unwrap_or(what.len()));
    let mut words: Vec<&str> = head.split(' ').collect();
    let at = words.iter().position(|word| ["node", "filler"].contains(word))? + 1;
    let id = *words.get(at).filter(|_| !head.starts_with("deploy filler "))?;
    words[at] = match words[at - 1] {
        "node" => &view.nodes().get(NodeId(id.parse().ok()?))?.name,
        _ => &view.fillers().get(FillerId(id.parse().ok()?))?.spec.name,
    };
    Some(words.join(" ") + rest)
}
