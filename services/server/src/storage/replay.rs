//! Reconstructs an earlier state from a stopped replica's data directory. Replay loads the latest snapshot before the
//! target point and applies the subsequent log entries with the same core that `rowen serve` uses. Job events from
//! before the snapshot are read from the archive.

use std::{collections::BTreeMap, path::Path};

use anyhow::{Context, bail};
use rowen_api::v1;
use rowen_raft::{OfflineLog, OfflineReplay, read_offline};
use rowen_state::{
    Cluster,
    command::Entry,
    messages::{Reader, Words},
    model::{JobId, codec},
    scheduler::jobs::JobEvent,
    verify::Violation,
};

use crate::{
    convert::reason_to_proto,
    core::{Core, Step},
};

/// The state at an earlier moment.
#[derive(Debug)]
pub struct Replay {
    /// The state itself.
    pub cluster: Cluster,
    /// Log index of the snapshot that it was rebuilt from. `None`: it was rebuilt from the beginning of the log.
    pub snapshot: Option<u64>,
    /// How many entries were applied after the snapshot.
    pub entries: u64,
    /// The last entry that was applied.
    pub until: u64,
    /// The last entry that was surely committed. Later entries may not have been.
    pub committed: Option<u64>,
    /// The last entry in the log.
    pub last: Option<u64>,
    /// What is wrong with the end of the log, if anything.
    pub damage: Option<String>,
    /// Rules of the state that are broken. Each is a bug.
    pub violations: Vec<Violation>,
    /// The story of the job that was asked for.
    pub story: Option<Story>,
}

/// What happened to a job: every decision about it, with the reason.
#[derive(Debug, Default)]
pub struct Story {
    /// Oldest first.
    pub events: Vec<Line>,
    /// Which events may be missing, and why.
    pub lacks: Option<String>,
}

/// One event of a story.
#[derive(Debug)]
pub struct Line {
    /// Log index of the entry that caused it.
    pub index: u64,
    /// When it happened, by the state's clock.
    pub at_ms: u64,
    /// What happened, and why.
    pub what: String,
    /// The reason for programs.
    pub why: Option<v1::Reason>,
}

/// The state at an earlier moment, and the entries that came after it.
pub struct Recorded {
    /// The state at that moment.
    pub begin: Core,
    /// The entries, each with its log index.
    pub entries: Vec<(u64, Entry)>,
}

/// Reads what happened after the entry `from`. `None`: after the oldest moment that can still be rebuilt. Writes
/// nothing to the folder.
pub fn recorded(dir: &Path, from: Option<u64>) -> anyhow::Result<Recorded> {
    let log = open(dir)?;
    let from = from.or(log.oldest()).unwrap_or(0);
    let (begin, _) = rebuilt(log.replay(Some(from))?, |_| Ok(()))?;
    let entries = log.after(from)?.map(|entry| {
        let (index, bytes) = entry?;
        Ok((index, codec::decode(&bytes).with_context(|| format!("entry {index}"))?))
    });
    Ok(Recorded { begin, entries: entries.collect::<anyhow::Result<_>>()? })
}

/// Rebuilds the state after the entry `until` (`None`: after the last one that was surely committed), and collects the
/// story of `job`. `dir`: the data folder of a stopped replica, or a copy of one. Writes nothing there.
pub fn replay(dir: &Path, until: Option<u64>, job: Option<JobId>) -> anyhow::Result<Replay> {
    let log = open(dir)?;
    let plan = log.replay(until)?;
    let until = plan.until;
    let mut story = job.map(|job| Lines::archived(&log, job, until)).transpose()?;
    let mut entries = 0;
    let (core, snapshot) = rebuilt(plan, |step| {
        entries += 1;
        let lines = story.as_mut().map(|story| {
            step.records.iter().try_for_each(|line| story.add(&line.key, &line.value))
        });
        lines.unwrap_or(Ok(()))
    })?;
    Ok(Replay {
        violations: core.cluster().verify(),
        story: story.map(|lines| lines.story(core.cluster())),
        cluster: core.cluster().clone(),
        snapshot,
        entries,
        until,
        committed: log.committed(),
        last: log.last_index(),
        damage: log.damage().map(str::to_owned),
    })
}

fn open(dir: &Path) -> anyhow::Result<OfflineLog> {
    let log = read_offline(dir).with_context(|| format!("data: cannot read {}", dir.display()))?;
    if log.last_index().is_none() {
        bail!("data: {} contains no log; specify a replica's data directory", dir.display());
    }
    Ok(log)
}

/// Carries out a replay. Returns the state and the log index of the snapshot it began with. `each` is called after
/// every entry.
fn rebuilt(
    plan: OfflineReplay<'_>,
    mut each: impl FnMut(&Step) -> anyhow::Result<()>,
) -> anyhow::Result<(Core, Option<u64>)> {
    let mut core = Core::default();
    if let Some((index, bytes)) = &plan.snapshot {
        core.restore(bytes).with_context(|| format!("the snapshot at {index}"))?;
    }
    for entry in plan.entries {
        let (index, bytes) = entry?;
        let step = core.apply(index, &bytes).with_context(|| format!("entry {index}"))?;
        each(&step)?;
    }
    Ok((core, plan.snapshot.map(|(index, _)| index)))
}

/// Collects the lines of a story, by key. The archive and the log may both have a line, and then it has the same key in
/// both.
struct Lines {
    job: JobId,
    prefix: Vec<u8>,
    until: u64,
    lines: BTreeMap<Vec<u8>, JobEvent>,
    lacks: Option<String>,
}

impl Lines {
    /// Begins with the lines in the archive.
    fn archived(log: &OfflineLog, job: JobId, until: u64) -> anyhow::Result<Lines> {
        let prefix = Cluster::story_prefix(job);
        let archive = log.archive(&prefix);
        let lacks = match &archive {
            Err(error) => Some(format!("archived events: {error}")),
            Ok(archive) => match (archive.from, &archive.gaps[..]) {
                (None, _) => Some("archived events: there is no archive".to_owned()),
                (_, [.., gap]) => Some(format!(
                    "events before entry {}, which had not been fetched from a peer yet",
                    gap.end
                )),
                (Some(0), []) => None,
                (Some(from), []) => {
                    Some(format!("events before entry {from}, whose archive period was deleted"))
                }
            },
        };
        let mut story = Lines { job, prefix, until, lines: BTreeMap::new(), lacks };
        for line in archive.map_or_else(|_| Vec::new(), |archive| archive.records) {
            story.add(&line.key, &line.value)?;
        }
        Ok(story)
    }

    fn add(&mut self, key: &[u8], value: &[u8]) -> anyhow::Result<()> {
        if key.starts_with(&self.prefix) {
            let event: JobEvent =
                codec::decode(value).context("cannot decode an event in the job's history")?;
            if event.index <= self.until {
                self.lines.insert(key.to_vec(), event);
            }
        }
        Ok(())
    }

    fn story(self, cluster: &Cluster) -> Story {
        let words = Words::new(cluster, Reader::Everything);
        let job = cluster.jobs().get(self.job);
        let lines = self.lines.into_values().map(|JobEvent { index, at_ms, what }| {
            let told = words.event(job, &what);
            Line { index, at_ms, why: reason_to_proto(&told), what: told.sentence }
        });
        Story { events: lines.collect(), lacks: self.lacks }
    }
}

#[cfg(test)]
mod tests {
    use rowen_state::command::Command;

    use super::*;
    use crate::test_replica::TestReplica;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_story_is_whole_though_it_began_before_the_snapshot() {
        let replica = TestReplica::start().await;
        let job = replica.submit().await;
        let submitted = replica.view();
        replica.submit().await;
        replica.snapshot().await;
        replica.apply(Command::CancelJob(job)).await;
        let cancelled = replica.view();
        replica.raft.shutdown().await;

        let check = |until: Option<u64>, expected: &Cluster, begins: &[&str]| {
            let replay = replay(replica.dir.path(), until, Some(job)).unwrap();
            assert_eq!(replay.cluster.state_hash(), expected.state_hash());
            let story = replay.story.unwrap();
            assert_eq!(story.lacks, None);
            assert_eq!(story.events.len(), begins.len(), "{:?}", story.events);
            let pairs = story.events.iter().zip(begins);
            assert!(pairs.clone().all(|(event, begin)| event.what.starts_with(begin)), "{story:?}");
            assert_eq!(story.events.last().unwrap().index, expected.applied());
            replay.snapshot
        };
        assert!(check(None, &cancelled, &["submitted", "cancelled"]).is_some(), "from a snapshot");
        // The archive also has what happened later, which must not show.
        assert_eq!(check(Some(submitted.applied()), &submitted, &["submitted"]), None);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_story_says_what_it_may_lack() {
        let replica = TestReplica::start().await;
        let job = replica.submit().await;
        replica.snapshot().await;
        replica.apply(Command::CancelJob(job)).await;
        replica.raft.shutdown().await;
        std::fs::remove_dir_all(replica.dir.path().join("archive")).unwrap();
        let story = replay(replica.dir.path(), None, Some(job)).unwrap().story.unwrap();
        assert_eq!(story.events.len(), 1);
        assert_eq!(story.lacks.unwrap(), "archived events: there is no archive");
    }
}
