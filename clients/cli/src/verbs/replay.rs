//! `replay`: rebuilds and verifies the cluster state at any log index that a data directory still covers.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use rowen_client::Printable;
use rowen_server::Replay;
use rowen_state::JobId;
use serde::Serialize;

use crate::exit::{DONE, FAILED, Outcome};
use crate::output::Output;
use crate::output::reason::ReasonView;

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

/// `replay -o json`.
#[derive(Debug, Serialize)]
struct ReplayView {
    /// The last applied entry.
    index: u64,
    /// The snapshot it began with; none: an empty state.
    snapshot_index: Option<u64>,
    /// Entries applied after it.
    entries: u64,
    /// The last entry known to be committed; the cluster may have gone on without later ones.
    committed_index: Option<u64>,
    last_index: Option<u64>,
    /// Hex; what every replica had at this index.
    state_hash: String,
    /// The state's clock.
    unix_ms: u64,
    incarnation: u64,
    nodes: usize,
    jobs: usize,
    allocations: usize,
    /// Invariants that do not hold.
    violations: Vec<String>,
    /// What is wrong with the end of the log.
    damage: Option<String>,
    story: Vec<LineView>,
    /// What the story may lack, and why.
    story_lacks: Option<String>,
    /// Only for the text.
    #[serde(skip)]
    until: u64,
    #[serde(skip)]
    job: Option<JobId>,
}

#[derive(Debug, Serialize)]
struct LineView {
    index: u64,
    unix_ms: u64,
    what: String,
    why: Option<ReasonView>,
}

impl ReplayView {
    fn new(replay: &Replay, job: Option<JobId>) -> ReplayView {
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
                .map(|line| LineView {
                    index: line.index,
                    unix_ms: line.at_ms,
                    what: line.what.clone(),
                    why: ReasonView::new(line.why.as_ref()),
                })
                .collect(),
            story_lacks: replay.story.as_ref().and_then(|story| story.lacks.clone()),
            until: replay.until,
            job,
        }
    }

    fn text(&self) -> Printable {
        let from = self
            .snapshot_index
            .map_or("an empty state".to_owned(), |at| format!("the snapshot at {at}"));
        let mut lines = vec![
            format!(
                "Index       {} of {}, {} entries after {from}",
                self.index,
                self.last_index.unwrap_or(0),
                self.entries
            ),
            self.committed(),
            format!("State hash  {}", self.state_hash),
            format!(
                "Holds       {} nodes, {} jobs, {} allocations",
                self.nodes, self.jobs, self.allocations
            ),
            match self.violations.len() {
                0 => "Invariants  all hold".to_owned(),
                count => format!("Invariants  {count} do NOT hold"),
            },
        ];
        lines.extend(self.violations.iter().map(|violation| format!("            {violation}")));
        lines.extend(self.damage.iter().map(|damage| format!("Damage      {damage}")));
        lines.extend(self.story());
        Printable::lines(lines)
    }

    /// How much is known to be committed. A cluster may have gone on without the entries after that.
    fn committed(&self) -> String {
        let (committed, last) = (self.committed_index.unwrap_or(0), self.last_index.unwrap_or(0));
        let doubt = match (self.until.saturating_sub(committed), last.saturating_sub(committed)) {
            (0, 0) => String::new(),
            (0, left) => format!(
                "; the {left} after it may not have been committed, and are left out: --until \
                 {last} includes them"
            ),
            (taken, _) => {
                format!("; the last {taken} of these entries may not have been committed")
            }
        };
        format!("Committed   up to {committed}{doubt}")
    }

    fn story(&self) -> Vec<String> {
        let Some(job) = self.job else { return Vec::new() };
        let begin_ms = self.story.first().map_or(0, |line| line.unix_ms);
        let line = |line: &LineView| {
            let after_ms = line.unix_ms.saturating_sub(begin_ms);
            let (s, ms) = (after_ms / 1000, after_ms % 1000);
            format!("  {:>8}  +{s}.{ms:03}s  {}", line.index, line.what)
        };
        let title = if self.story.is_empty() {
            format!("Story       none: there was no job {job} up to here")
        } else {
            format!("Story       of job {job}")
        };
        let lacks = self.story_lacks.iter().map(|lacks| format!("  may lack {lacks}"));
        [title].into_iter().chain(lacks).chain(self.story.iter().map(line)).collect()
    }
}

/// `replay`. Fails where an invariant does not hold.
pub(super) fn run(out: Output, args: &ReplayArgs) -> Outcome {
    let job = args.job.map(JobId);
    let replay = rowen_server::replay(&args.data, args.until, job)?;
    let view = ReplayView::new(&replay, job);
    out.emit(&view, ReplayView::text)?;
    Ok(ExitCode::from(if view.violations.is_empty() { DONE } else { FAILED }))
}
