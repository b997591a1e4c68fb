//! Keeps the last lines of each failed job, so that `job show` can explain the failure after its node has gone.
//!
//! The lines can contain secrets. They are in private files of the replica that led, and nowhere in the replicated data.

use std::{
    collections::{BTreeMap, VecDeque},
    fs,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};

use futures::{StreamExt as _, stream};
use prost::Message;
use rowen_api::v1;
use rowen_atomic::Flush;
use rowen_raft::task;
use rowen_state::{
    Cluster,
    model::{JobId, reasons::Why},
    scheduler::{
        jobs::{Job, JobState},
        nodes::TaskPhase,
    },
};
use tokio::time::{sleep, timeout};

use super::{logs, lookup};
use crate::{
    server::Server,
    services::logs::{Source, collect},
    storage::archive::known,
};

const LINES: usize = 20;
const BYTES: usize = 4_096;
/// An error that is this much older than the last line is probably not the cause.
const RECENT_MS: u64 = 30_000;
const KEPT: Duration = Duration::from_secs(7 * 86_400);
const ALL_BYTES: u64 = 256 << 20;
/// How long a node may take to send the lines.
const PATIENCE: Duration = Duration::from_secs(2);
const PERIOD: Duration = Duration::from_millis(200);
/// How many nodes are asked at once.
const TOGETHER: usize = 16;

/// The content of a file.
#[derive(Message)]
struct Record {
    /// The job, array task or replica that wrote the lines, and its attempt.
    #[prost(uint64, tag = "1")]
    job: u64,
    #[prost(uint32, tag = "2")]
    attempt: u32,
    #[prost(message, repeated, tag = "3")]
    lines: Vec<v1::LogLine>,
}

/// The last lines of a job or an array. There are none unless something has failed.
pub(super) async fn read(server: &Server, view: &Cluster, job: &Job) -> Vec<v1::LogLine> {
    let culprit = culprit(server, view, job);
    let is_wanted = |record: &Record| {
        job.array.is_some() || culprit.as_ref().is_some_and(|own| own.id.0 == record.job)
    };
    match (stored(server, view, holder(job)).await.filter(is_wanted), &culprit) {
        (Some(record), _) => record.lines,
        (None, Some(culprit)) => fetch(server, view, culprit).await,
        (None, None) => Vec::new(),
    }
}

/// The first task of an array that has failed, the replica that has failed a job with roles, or the failed job itself.
fn culprit(server: &Server, view: &Cluster, job: &Job) -> Option<Job> {
    let archive = server.log.replica.archive();
    if job.array.is_some() {
        let index = lookup::failed_indexes(archive, view, job).next()?;
        return culprit(server, view, &lookup::task(archive, view, job, index).ok()??);
    }
    if job.state != JobState::Failed {
        return None;
    }
    let Some(members) = &*job.members else { return Some(job.clone()) };
    let rows = members.all.values().filter_map(|member| known(archive, view, member.id).ok()?);
    rows.filter(|row| row.state == JobState::Failed).min_by_key(|row| row.ended_ms)
}

/// Asks the node of the worker that has caused the failure.
async fn fetch(server: &Server, view: &Cluster, job: &Job) -> Vec<v1::LogLine> {
    let has_failed = |phase| matches!(phase, TaskPhase::Exited { code } if code != 0);
    let rank = match job.reason.why() {
        Some(Why::WorkerFailed { rank, .. }) => *rank,
        _ => job.last_tasks.iter().position(|task| has_failed(task.phase)).unwrap_or(0) as u32,
    };
    let rank = if logs::has_log(job, None, rank) { rank } else { 0 };
    let Some(worker) = job.last_tasks.get(rank as usize) else { return Vec::new() };
    let request = v1::ReadLogsRequest { tail_lines: 3 * LINES as u32, ..Default::default() };
    let request = logs::read_log(job, (job.attempt, rank), None, &request);
    let source = Source::new(view, rank, worker.node, request);
    let mut lines = timeout(PATIENCE, collect(server, source)).await.unwrap_or_default();
    lines.retain(|line| line.failure.is_empty() && !line.text.trim_ascii().is_empty());
    let part = job.part_name();
    lines.iter_mut().for_each(|line| line.replica = part.clone().unwrap_or_default());
    shortened(lines)
}

/// The end of a log, within the limits. Of a progress bar, only its last state remains.
fn shortened(lines: Vec<v1::LogLine>) -> Vec<v1::LogLine> {
    // Neither stream may displace the end of the other, because buffers and bursts blur their order.
    let end_ms = lines.last().map_or(0, |line| line.unix_ms);
    let newest = || lines.iter().enumerate().rev();
    let end_of = |stream: &'static str| {
        newest().filter(move |(_, line)| {
            line.stream.starts_with(stream) && line.unix_ms + RECENT_MS >= end_ms
        })
    };
    let ends = [("stderr", 1), ("stdout", 1), ("stderr", LINES / 2), ("stdout", LINES / 4)];
    let ends = ends.into_iter().flat_map(|(stream, lines)| end_of(stream).take(lines));
    let (mut kept, mut room) = (BTreeMap::new(), BYTES);
    for (at, line) in ends.chain(newest()) {
        if kept.contains_key(&at) {
            continue;
        }
        let mut states = line.text.rsplit(|byte| *byte == b'\r');
        let text = states.find(|state| !state.is_empty()).unwrap_or_default();
        let text = text[..text.len().min(BYTES / 2 - 1)].to_vec();
        if kept.len() == LINES || text.len() >= room {
            break;
        }
        room -= text.len() + 1;
        kept.insert(at, v1::LogLine { text, ..line.clone() });
    }
    kept.into_values().collect()
}

/// The job or the array for which the lines of `job` are stored.
fn holder(job: &Job) -> JobId {
    job.task_of.map_or(job.id, |task| task.array)
}

fn directory(server: &Server) -> PathBuf {
    server.config.data.join("last-lines")
}

/// After a restore from a backup, another job can have the same ID.
fn path(server: &Server, view: &Cluster, id: JobId) -> PathBuf {
    directory(server).join(format!("{}-{}", view.meta().incarnation, id.0))
}

/// The record of a job or an array, unless its writer has been requeued since.
async fn stored(server: &Server, view: &Cluster, id: JobId) -> Option<Record> {
    let path = path(server, view, id);
    let record =
        Record::decode(&task::blocking(move || fs::read(path)).await.ok()?.ok()?[..]).ok()?;
    let writer = known(server.log.replica.archive(), view, JobId(record.job)).ok()??;
    (writer.state == JobState::Failed && writer.attempt == record.attempt).then_some(record)
}

/// Stores the lines of the jobs that fail while this replica leads, and deletes old ones.
pub(crate) async fn keep(server: Arc<Server>) {
    let dir = directory(&server);
    let Ok(mut files) = task::blocking(move || Files::list(&dir)).await else { return };
    let mut before = server.log.view();
    loop {
        sleep(PERIOD).await;
        let view = server.log.view();
        let leads = server.leader.leading().is_some();
        let failed = if leads { newly_failed(&server, &view, &before) } else { BTreeMap::new() };
        let records = stream::iter(failed).map(|(id, job)| record(&server, &view, id, job));
        let records: Vec<_> = records.buffer_unordered(TOGETHER).boxed().collect().await;
        before = view.clone();
        if records.is_empty() && !files.has_excess(SystemTime::now(), ALL_BYTES) {
            continue;
        }
        let write = move || {
            for (path, record) in records.into_iter().flatten() {
                files.write(path, &record.encode_to_vec());
                files.trim(SystemTime::now(), ALL_BYTES);
            }
            files.trim(SystemTime::now(), ALL_BYTES);
            files
        };
        let Ok(back) = task::blocking(write).await else { return };
        files = back;
    }
}

/// The jobs that have failed between two states, by the ID of their array or else their own.
fn newly_failed(server: &Server, view: &Cluster, before: &Cluster) -> BTreeMap<JobId, Job> {
    let was_active = |id: &JobId| before.jobs().get(*id).is_none_or(|job| !job.state.ended());
    let changed = view.jobs().changed_since(before.jobs()).into_iter().filter(was_active);
    let jobs = changed.filter_map(|id| known(server.log.replica.archive(), view, id).ok()?);
    let is_stored = |job: &Job| {
        !job.spec.is_replica() && view.commerce().buyer_named(&job.spec.tenant).is_none()
    };
    let failed =
        jobs.filter(is_stored).filter_map(|job| Some((holder(&job), culprit(server, view, &job)?)));
    failed.collect()
}

async fn record(server: &Server, view: &Cluster, id: JobId, job: Job) -> Option<(PathBuf, Record)> {
    if stored(server, view, id).await.is_some() {
        return None;
    }
    let record =
        Record { job: job.id.0, attempt: job.attempt, lines: fetch(server, view, &job).await };
    (!record.lines.is_empty()).then(|| (path(server, view, id), record))
}

/// The files in the order in which they were written, with the disk space that each takes. All methods block.
#[derive(Default)]
struct Files {
    all: VecDeque<(SystemTime, PathBuf, u64)>,
    bytes: u64,
}

impl Files {
    fn list(dir: &Path) -> Files {
        let mut files = Files::default();
        fs::read_dir(dir).into_iter().flatten().flatten().for_each(|one| files.add(one.path()));
        files.all.make_contiguous().sort();
        files
    }

    fn add(&mut self, path: PathBuf) {
        if let Ok((Ok(at), bytes)) =
            path.metadata().map(|file| (file.modified(), file.blocks() * 512))
        {
            self.all.push_back((at, path, bytes));
            self.bytes += bytes;
        }
    }

    fn write(&mut self, path: PathBuf, content: &[u8]) {
        let _ = path.parent().map(|dir| fs::DirBuilder::new().mode(0o700).create(dir));
        match rowen_atomic::replace(&path, content, 0o600, Flush::Nothing) {
            Ok(()) => self.add(path),
            Err(error) => tracing::warn!(%error, "cannot store the last lines of a failed job"),
        }
    }

    fn has_excess(&self, now: SystemTime, limit: u64) -> bool {
        self.all.front().is_some_and(|(at, ..)| self.bytes > limit || *at + KEPT <= now)
    }

    fn trim(&mut self, now: SystemTime, limit: u64) {
        while self.has_excess(now, limit)
            && let Some((at, path, bytes)) = self.all.pop_front()
        {
            self.bytes -= bytes;
            // A file that was replaced has a later entry.
            if path.metadata().and_then(|file| file.modified()).is_ok_and(|own| own <= at) {
                let _ = fs::remove_file(path);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_log_fits_the_limits() {
        let check = |texts: &[String], expect: &[String]| {
            let line =
                |text: &String| v1::LogLine { text: text.clone().into(), ..Default::default() };
            let lines = |texts: &[String]| texts.iter().map(line).collect::<Vec<_>>();
            assert_eq!(shortened(lines(texts)), lines(expect));
        };
        let numbers: Vec<String> = (0..30).map(|number| number.to_string()).collect();
        check(&numbers, &numbers[10..]);
        check(&vec!["x".repeat(1_023); 5], &vec!["x".repeat(1_023); 4]);
        check(&["a".into(), "x".repeat(9_000)], &["a".into(), "x".repeat(BYTES / 2 - 1)]);
        check(&["1%\r2%\r".into(), String::new()], &["2%".into(), String::new()]);
    }

    #[test]
    fn a_recent_error_precedes_later_output() {
        let line = |stream: &str, unix_ms| v1::LogLine {
            stream: stream.into(),
            unix_ms,
            ..Default::default()
        };
        let errors = [line("stderr", 1), line("stderr", 99_000)];
        let kept = shortened([errors.to_vec(), vec![line("stdout", 100_000); 20]].concat());
        assert_eq!((kept.len(), &kept[0], kept[1].stream.as_str()), (LINES, &errors[1], "stdout"));
        let long = |stream| v1::LogLine { text: vec![b'x'; 9_000], ..line(stream, 1) };
        let kept = shortened(vec![long("stdout"), long("stderr"), long("stderr")]);
        assert_eq!(kept.iter().map(|line| &line.stream).collect::<Vec<_>>(), ["stdout", "stderr"]);
    }

    #[test]
    fn files_are_private_and_leave_by_age_and_by_size() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("lines");
        let mut files = Files::list(&dir);
        ["a", "b", "c"].iter().for_each(|name| files.write(dir.join(name), &[1; 4_000]));
        let mode = |path: &Path| path.metadata().unwrap().mode() & 0o777;
        assert_eq!([mode(&dir), mode(&dir.join("a"))], [0o700, 0o600]);
        let (mut files, left) = (Files::list(&dir), || fs::read_dir(&dir).unwrap().count());
        files.trim(SystemTime::now(), files.bytes - 1);
        assert_eq!((left(), dir.join("a").exists()), (2, false));
        files.trim(SystemTime::now() + KEPT, ALL_BYTES);
        assert_eq!((left(), files.bytes), (0, 0));
    }
}
