//! Serves the leader's log requests, including those for tasks that are still writing.
//!
//! This module locates a task's logs. [`reader`] reads each log, and [`upload`] sends the output.

pub(crate) mod copies;
pub(crate) mod reader;
pub(crate) mod upload;

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use rowen_api::v1::{LogChunk, ReadLog};
use tokio::sync::mpsc;

use crate::{
    json_file,
    logs::{
        reader::{Log, Part},
        upload::Way,
    },
    session_dir,
    spec::{self, Spec},
    tasks::task_dir,
    wire,
};

/// Logs may be read at this many times at once. Each takes a thread, and tokio has 512 for all that blocks: the
/// others stay free for the fence and for launches.
const READS_MAX: usize = 256;
/// Chunks of one log that may wait to be sent.
const QUEUE: usize = 16;
/// A log that is followed is looked at this often.
const FOLLOW: Duration = Duration::from_millis(40);

/// The requests that are being answered, by their numbers.
#[derive(Default)]
pub(crate) struct Reads(BTreeMap<u64, Reading>);

struct Reading {
    /// The leader wants no more of it.
    stopped: Arc<AtomicBool>,
    /// It has a connection of its own.
    is_apart: bool,
}

impl Reads {
    /// Answers `request` from now on, on a thread of its own. If its reader is slow that thread waits, and the agent's
    /// loop does not. `Err` is the answer if too many logs are being read already.
    pub(crate) fn start(
        &mut self,
        tasks: &Path,
        request: ReadLog,
        way: Way,
    ) -> Result<(), LogChunk> {
        // The thread has the other reference, and drops it at its end.
        self.0.retain(|_, reading| Arc::strong_count(&reading.stopped) > 1);
        if self.0.len() >= READS_MAX {
            let error =
                format!("this node is already serving {READS_MAX} log streams; try again later");
            return Err(LogChunk { read: request.read, end: true, error, ..LogChunk::default() });
        }
        let stopped = Arc::new(AtomicBool::new(false));
        let is_apart = way.apart.is_some();
        self.0.insert(request.read, Reading { stopped: stopped.clone(), is_apart });
        let tasks = tasks.to_path_buf();
        let (out, chunks) = mpsc::channel(QUEUE);
        tokio::spawn(way.send(chunks));
        tokio::task::spawn_blocking(move || {
            let wanted = || !stopped.load(Ordering::Relaxed) && !out.is_closed();
            let send = |chunk| wanted() && out.blocking_send(chunk).is_ok();
            read(&tasks, &request, send, wanted);
        });
        Ok(())
    }

    /// The leader wants no more of this one.
    pub(crate) fn stop(&mut self, read: u64) {
        if let Some(reading) = self.0.remove(&read) {
            reading.stopped.store(true, Ordering::Relaxed);
        }
    }

    /// The stream on which heartbeats go is gone, and with it the logs that went between them.
    pub(crate) fn disconnected(&mut self) {
        self.0.retain(|_, reading| {
            reading.stopped.fetch_or(!reading.is_apart, Ordering::Relaxed);
            reading.is_apart
        });
    }

    /// The agent ends.
    pub(crate) fn stop_all(&mut self) {
        self.0.values().for_each(|reading| reading.stopped.store(true, Ordering::Relaxed));
        self.0.clear();
    }
}

/// Reads as `request` says and gives the chunks to `send`, until that returns false or the log is no longer `wanted`.
/// The last chunk has `end`. Blocks.
fn read(
    tasks: &Path,
    request: &ReadLog,
    send: impl Fn(LogChunk) -> bool,
    wanted: impl Fn() -> bool,
) {
    let end =
        |error: String| LogChunk { read: request.read, end: true, error, ..LogChunk::default() };
    let Some(dir) = find(tasks, request) else {
        send(end(format!(
            "rank {}: no such task on this node, or its logs were deleted",
            request.rank
        )));
        return;
    };
    let task = dir.clone();
    let dir = if session_dir::is_id(&request.session) {
        session_dir::path(&task, &request.session)
    } else {
        dir
    };
    if !dir.exists() {
        send(end(format!(
            "rank {}: the step has not started here, or its logs were deleted",
            request.rank
        )));
        return;
    }
    let mut logs: Vec<Log> = Vec::new();
    while wanted() {
        // Asked before reading, so that everything is read that the task wrote before its end.
        let ended =
            task_dir::end_of(&dir).is_some() || (dir != task && task_dir::end_of(&task).is_some());
        add_new(&mut logs, &dir, request);
        let mut any = false;
        for log in &mut logs {
            while let Some(part) = log.next(ended || !request.follow) {
                any = true;
                let (data, gap) = match part {
                    Part::Text(data) => (data, None),
                    Part::Gap(gap) if request.gaps => (Vec::new(), Some(gap)),
                    Part::Gap(_) => continue,
                };
                let (read, stream) = (request.read, log.stream.clone());
                if !send(LogChunk { read, stream, data, gap, ..LogChunk::default() }) {
                    return;
                }
            }
            let grows = request.pieces && request.follow && !ended;
            if let Some(data) = grows.then(|| log.piece()).flatten() {
                any = true;
                let (read, stream) = (request.read, log.stream.clone());
                if !send(LogChunk { read, stream, data, goes_on: true, ..LogChunk::default() }) {
                    return;
                }
            }
        }
        if !any && (ended || !request.follow) {
            send(end(String::new()));
            return;
        }
        if !any {
            thread::sleep(FOLLOW);
        }
    }
}

/// The newest folder of the task.
fn find(tasks: &Path, request: &ReadLog) -> Option<PathBuf> {
    let owner = wire::owner(request.owner.as_ref());
    let name = task_dir::name(&owner, request.rank);
    let fits = |file: &str| {
        file.strip_prefix(&name).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
    };
    let dirs = fs::read_dir(tasks).ok()?.flatten();
    let dirs =
        dirs.filter(|entry| entry.file_name().to_str().is_some_and(fits)).map(|entry| entry.path());
    // After a restore from a backup, the numbers of jobs since then are given again, perhaps to another tenant's job.
    let epoch = |dir: &Path| {
        let spec = json_file::read::<Spec>(&dir.join(spec::SPEC_FILE)).ok()?;
        let is_asked = [&spec.tenant, &request.tenant].iter().any(|tenant| tenant.is_empty())
            || spec.tenant == request.tenant;
        is_asked.then_some((spec.incarnation, spec.index))
    };
    dirs.filter_map(|dir| Some((epoch(&dir)?, dir))).max().map(|(_, dir)| dir)
}

/// Adds the logs that are asked for and not in `logs` yet. A task has a `stdout.log`, or one for each of its
/// processes.
fn add_new(logs: &mut Vec<Log>, dir: &Path, request: &ReadLog) {
    let mut names: Vec<String> = Vec::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        names.extend(name.strip_suffix(".log").map(str::to_string));
    }
    names.sort_by_key(|name| (name.len(), name.clone()));
    for stream in names {
        let kind = stream.split('.').next().unwrap_or_default();
        let asked = request.stream.is_empty() || request.stream == kind || request.stream == stream;
        let known = logs.iter().any(|log| log.stream == stream);
        if asked && !known && ["stdout", "stderr"].contains(&kind) {
            logs.extend(Log::open(dir, stream, request.tail_lines).ok());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn what_blocks_has_threads_left_however_many_logs_are_read() {
        let (among_others, _logs) = mpsc::channel(1);
        let way = || Way { apart: None, among_others: among_others.clone() };
        let under_way: Vec<Arc<AtomicBool>> = (0..READS_MAX).map(|_| Arc::default()).collect();
        let reading =
            |stopped: &Arc<AtomicBool>| Reading { stopped: stopped.clone(), is_apart: false };
        let mut reads = Reads((0..).zip(under_way.iter().map(reading)).collect());
        let request = ReadLog { read: 1_000, ..ReadLog::default() };
        let refusal = reads.start(Path::new("/"), request.clone(), way()).unwrap_err();
        let expect = "this node is already serving 256 log streams; try again later";
        assert_eq!((refusal.read, refusal.end, refusal.error.as_str()), (1_000, true, expect));
        reads.stop(7);
        assert!(under_way[7].load(Ordering::Relaxed));
        reads.start(Path::new("/"), request, way()).unwrap();
    }
}
