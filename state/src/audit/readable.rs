//! Rewrites the `what` field of the audit log for people. This is the only parser of the frozen text of `action.rs`.

use crate::{
    Cluster,
    model::{FillerId, JobId, NodeId},
};

/// The `what` field of an audit line, with names and dollar amounts.
#[derive(Debug)]
pub struct ReadableAction {
    /// The text to show.
    pub text: String,
    /// Whether the action submits or changes a job.
    pub is_about_jobs: bool,
}

impl ReadableAction {
    /// Parses `what`. `money` formats an amount of micro-dollars.
    pub fn new(view: &Cluster, what: String, money: fn(i128) -> String) -> ReadableAction {
        let text = with_dollars(with_name(view, &what).unwrap_or(what), money);
        ReadableAction { is_about_jobs: is_about_jobs(&text), text }
    }
}

fn is_about_jobs(what: &str) -> bool {
    what.starts_with("submit ") || what.split(' ').nth(1) == Some("job")
}

/// The log identifies jobs, nodes and fillers only by their IDs, except where it creates them.
fn with_name(view: &Cluster, what: &str) -> Option<String> {
    let (head, rest) = what.split_at(what.find(':').unwrap_or(what.len()));
    let mut words: Vec<&str> = head.split(' ').collect();
    let at = words.iter().position(|word| ["job", "node", "filler"].contains(word))? + 1;
    let id = *words.get(at).filter(|_| !(at == 2 && ["submit", "deploy"].contains(&words[0])))?;
    let name = match words[at - 1] {
        "job" => format!(
            "{id} ({})",
            view.jobs().get(JobId(id.split('_').next()?.parse().ok()?))?.spec.name
        ),
        "node" => view.nodes().get(NodeId(id.parse().ok()?))?.name.clone(),
        _ => view.fillers().get(FillerId(id.parse().ok()?))?.spec.name.clone(),
    };
    words[at] = &name;
    Some(words.join(" ") + rest)
}

fn with_dollars(what: String, money: fn(i128) -> String) -> String {
    const UNIT: &str = " micro-dollars";
    if !what.contains(UNIT) {
        return what;
    }
    let following = what.split(' ').skip(1).chain([""]);
    let words = what.split(' ').zip(following).map(|(word, next)| {
        let is_amount =
            ["micro-dollars", "input", "cached", "output"].contains(&next.trim_end_matches(','));
        word.parse::<i128>().ok().filter(|_| is_amount).map_or(word.to_owned(), money)
    });
    words.collect::<Vec<_>>().join(" ").replace(UNIT, "")
}
