//! `replay`: rebuilds and verifies the cluster state at any log index that a data directory still covers.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use rowen_server::Replay;
use rowen_state::model::JobId;
use rowen_terminal::Printable;
use rowen_views::{JobEventView, ReasonView, ReplayView};

use crate::exit::{DONE, FAILED, Outcome};
use crate::output::Output;

/// Arguments of `replay`.
#[derive(Debug, Args)]
pub(crate) struct ReplayArgs {
    /// Data directory of a stopped replica, or a copy of it; the directory is not modified.
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// Stop after this log entry [default: the last entry known to be committed]
    #[arg(long, value_name = "INDEX")]
    until: Option<u64>,
    /// Print this job's event history.
    ///
    /// To read the history, Rowen copies the archive to TMPDIR, one part at a time.
    #[arg(long, value_name = "ID")]
    job: Option<u64>,
}

fn view(replay: &Replay) -> ReplayView {
    let cluster = &replay.cluster;
    let story = replay.story.iter().flat_map(|story| &story.events);
    ReplayView {
        index: cluster.applied(),
        snapshot_index: replay.snapshot,
        entries: replay.entries,
        committed_index: replay.committed,
        last_index: replay.last,
        state_hash: format!("{:032x}", cluster.state_hash()),
        unix_ms: cluster.now_ms(),
        incarnation: cluster.meta().incarnation,
        nodes: cluster.nodes().len(),
        jobs: cluster.jobs().len(),
        allocations: cluster.allocations().len(),
        violations: replay.violations.iter().map(ToString::to_string).collect(),
        damage: replay.damage.clone(),
        story: story
            .map(|line| JobEventView {
                index: line.index,
                unix_ms: line.at_ms,
                what: line.what.clone(),
                why: ReasonView::new(line.why.as_ref()),
            })
            .collect(),
        story_lacks: replay.story.as_ref().and_then(|story| story.lacks.clone()),
    }
}

fn text(view: &ReplayView, until: u64, job: Option<JobId>) -> Printable {
    let from = view
        .snapshot_index
        .map_or("an empty state".to_owned(), |at| format!("the snapshot at {at}"));
    let mut lines = vec![
        format!(
            "Index       {} of {}, {} entries after {from}",
            view.index,
            view.last_index.unwrap_or(0),
            view.entries
        ),
        committed(view, until),
        format!("State hash  {}", view.state_hash),
        format!(
            "Holds       {} nodes, {} jobs, {} allocations",
            view.nodes, view.jobs, view.allocations
        ),
        match view.violations.len() {
            0 => "Invariants  all hold".to_owned(),
            count => format!("Invariants  {count} do NOT hold"),
        },
    ];
    lines.extend(view.violations.iter().map(|violation| format!("            {violation}")));
    lines.extend(view.damage.iter().map(|damage| format!("Damage      {damage}")));
    lines.extend(story(view, job));
    Printable::lines(lines)
}

/// How much is known to be committed. A cluster may have gone on without the entries after that.
fn committed(view: &ReplayView, until: u64) -> String {
    let (committed, last) = (view.committed_index.unwrap_or(0), view.last_index.unwrap_or(0));
    let doubt = match (until.saturating_sub(committed), last.saturating_sub(committed)) {
        (0, 0) => String::new(),
        (0, left) => format!(
            "; the {left} later entries may not have been committed and are omitted: --until \
             {last} includes them"
        ),
        (taken, _) => {
            format!("; the last {taken} of these entries may not have been committed")
        }
    };
    format!("Committed   up to {committed}{doubt}")
}

fn story(view: &ReplayView, job: Option<JobId>) -> Vec<String> {
    let Some(job) = job else { return Vec::new() };
    let begin_ms = view.story.first().map_or(0, |line| line.unix_ms);
    let line = |line: &JobEventView| {
        let after_ms = line.unix_ms.saturating_sub(begin_ms);
        let (s, ms) = (after_ms / 1000, after_ms % 1000);
        format!("  {:>8}  +{s}.{ms:03}s  {}", line.index, line.what)
    };
    let title = if view.story.is_empty() {
        format!("Story       none: job {job} did not exist up to this index")
    } else {
        format!("Story       of job {job}")
    };
    let lacks = view.story_lacks.iter().map(|lacks| format!("  may be missing {lacks}"));
    [title].into_iter().chain(lacks).chain(view.story.iter().map(line)).collect()
}

/// `replay`. Fails where an invariant does not hold.
pub(super) fn run(out: Output, args: &ReplayArgs) -> Outcome {
    let job = args.job.map(JobId);
    let replay = rowen_server::replay(&args.data, args.until, job)?;
    let view = view(&replay);
    out.emit(&view, |view| text(view, replay.until, job))?;
    Ok(ExitCode::from(if view.violations.is_empty() { DONE } else { FAILED }))
}
