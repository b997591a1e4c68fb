//! Serves the leader's log requests, including those for tasks that are still writing.
//!
//! This module locates a task's logs. [`reader`] reads each log, [`merge`] orders their lines, and [`upload`] sends the output.

pub(crate) mod copies;
mod merge;
pub(crate) mod reader;
pub(crate) mod times;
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
    logs::{merge::Source, reader::Log, upload::Way},
    session_dir,
    spec::{self, Spec},
    tasks::task_dir,
    wire,
};

/// The maximum number of concurrent log reads. Each occupies one of tokio's 512 blocking threads, and the rest must
/// stay available for the fence and for launches.
const READS_MAX: usize = 256;
/// The maximum number of chunks per log that wait to be sent.
const QUEUE: usize = 16;
/// The polling interval for a log that is being followed.
const FOLLOW: Duration = Duration::from_millis(40);

/// The log requests in progress, by request number. Each has a flag that is set when the read is canceled.
#[derive(Default)]
pub(crate) struct Reads(BTreeMap<u64, Arc<AtomicBool>>);

impl Reads {
    /// Starts serving `request` on its own thread, so that a slow reader blocks only that thread and not the main loop.
    /// Returns the error chunk to send if too many reads are in progress.
    pub(crate) fn start(
        &mut self,
        tasks: &Path,
        request: ReadLog,
        way: Way,
    ) -> Result<(), Box<LogChunk>> {
        // The thread holds the other reference, and drops it when it finishes.
        self.0.retain(|_, stopped| Arc::strong_count(stopped) > 1);
        if self.0.len() >= READS_MAX {
            let error =
                format!("this node is already serving {READS_MAX} log streams; try again later");
            return Err(Box::new(LogChunk {
                read: request.read,
                end: true,
                error,
                ..LogChunk::default()
            }));
        }
        let stopped = Arc::new(AtomicBool::new(false));
        self.0.insert(request.read, stopped.clone());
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

    /// Cancels a read at the leader's request.
    pub(crate) fn stop(&mut self, read: u64) {
        if let Some(stopped) = self.0.remove(&read) {
            stopped.store(true, Ordering::Relaxed);
        }
    }

    /// Cancels all reads when the agent stops.
    pub(crate) fn stop_all(&mut self) {
        self.0.values().for_each(|stopped| stopped.store(true, Ordering::Relaxed));
        self.0.clear();
    }
}

/// Passes the requested chunks to `send`, until `send` or `wanted` returns false. The last chunk has `end` set. This
/// call blocks.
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
    let mut logs: Vec<Source> = Vec::new();
    while wanted() {
        // Check this before reading, so that all output from before the task's exit is read.
        let ended =
            task_dir::end_of(&dir).is_some() || (dir != task && task_dir::end_of(&task).is_some());
        add_new(&mut logs, &dir, request);
        let mut any = false;
        for chunk in merge::round(&mut logs, request, ended || !request.follow) {
            any = true;
            if !send(chunk) {
                return;
            }
        }
        for Source { log, .. } in &mut logs {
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

/// The newest directory of the requested task.
fn find(tasks: &Path, request: &ReadLog) -> Option<PathBuf> {
    let owner = wire::owner(request.owner.as_ref());
    let name = task_dir::name(&owner, request.rank);
    let fits = |file: &str| {
        file.strip_prefix(&name).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
    };
    let dirs = fs::read_dir(tasks).ok()?.flatten();
    let dirs =
        dirs.filter(|entry| entry.file_name().to_str().is_some_and(fits)).map(|entry| entry.path());
    // After a restore from a backup, a job ID may be reused, possibly for another tenant's job.
    let epoch = |dir: &Path| {
        let spec = json_file::read::<Spec>(&dir.join(spec::SPEC_FILE)).ok()?;
        let is_asked = [&spec.tenant, &request.tenant].iter().any(|tenant| tenant.is_empty())
            || spec.tenant == request.tenant;
        is_asked.then_some((spec.incarnation, spec.index))
    };
    dirs.filter_map(|dir| Some((epoch(&dir)?, dir))).max().map(|(_, dir)| dir)
}

/// Opens the requested logs that are not in `logs` yet. A task has either one `stdout.log`, or one per process.
fn add_new(logs: &mut Vec<Source>, dir: &Path, request: &ReadLog) {
    let mut names: Vec<String> = Vec::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        names.extend(name.strip_suffix(".log").map(str::to_string));
    }
    names.sort_by_key(|name| (name.len(), name.clone()));
    for stream in names {
        let kind = stream.split('.').next().unwrap_or_default();
        let asked = request.stream.is_empty() || request.stream == kind || request.stream == stream;
        let known = logs.iter().any(|source| source.log.stream == stream);
        if asked && !known && ["stdout", "stderr"].contains(&kind) {
            logs.extend(Log::open(dir, stream, request.tail_lines).map(Source::new));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_number_of_concurrent_reads_is_limited() {
        let (among_others, _logs) = mpsc::channel(1);
        let apart = (String::new(), rowen_tls::Connector::open(None).unwrap());
        let way = || Way { apart: apart.clone(), among_others: among_others.clone() };
        let under_way: Vec<Arc<AtomicBool>> = (0..READS_MAX).map(|_| Arc::default()).collect();
        let mut reads = Reads((0..).zip(under_way.iter().cloned()).collect());
        let request = ReadLog { read: 1_000, ..ReadLog::default() };
        let refusal = reads.start(Path::new("/"), request.clone(), way()).unwrap_err();
        let expect = "this node is already serving 256 log streams; try again later";
        assert_eq!((refusal.read, refusal.end, refusal.error.as_str()), (1_000, true, expect));
        reads.stop(7);
        assert!(under_way[7].load(Ordering::Relaxed));
        reads.start(Path::new("/"), request, way()).unwrap();
    }
}
