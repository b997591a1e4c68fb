//! Simulates task logs, which agents forward and clients follow while tasks write them.
//!
//! Each line contains its writer and its line number, so a reader can detect missing or reordered lines. An interrupted
//! log must report the interruption. The log files on a machine, and the way they are split into chunks, are not
//! simulated.

use std::collections::BTreeMap;

use futures::StreamExt as _;
use rowen_api::v1::{self, job_service_server::JobService as _};
use rowen_server::RunningReplica;
use rowen_state::{model::JobId, scheduler::nodes::Owner};
use tonic::Status;

use crate::{
    checks::invariant::Invariant,
    world::{
        World,
        inbox::Arrived,
        message::{Event, ReplicaAt, ToLeader},
        net::Host,
        rng::Rng,
    },
};

/// The interval at which a task writes a line.
const LINE_MS: u64 = 400;
/// The maximum number of lines in a chunk.
const CHUNK_LINES: u64 = 30;
/// The percentage of running attempts whose log a client reads.
const READ_PERCENT: u64 = 50;
/// The maximum number of attempts to read an interrupted log.
const TRIES: u32 = 6;

/// The task that writes a log: one worker of one attempt of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Writer {
    pub(crate) job: JobId,
    pub(crate) attempt: u32,
    pub(crate) rank: u32,
}

impl Writer {
    fn line(self, number: u64) -> String {
        format!("{}.{}.{} line {number}", self.job, self.attempt, self.rank)
    }
}

/// The logs on a machine's disk, and the reads that its agent is serving.
#[derive(Debug, Default)]
pub(crate) struct Logs {
    written: BTreeMap<Writer, Written>,
    reads: BTreeMap<u64, Reading>,
}

/// The period in which a task wrote its log. `until_ms` is `None` while the task is still writing.
#[derive(Clone, Copy, Debug)]
struct Written {
    from_ms: u64,
    until_ms: Option<u64>,
}

#[derive(Debug)]
struct Reading {
    writer: Writer,
    follow: bool,
    next: u64,
}

impl Written {
    fn lines(&self, now_ms: u64) -> u64 {
        (self.until_ms.unwrap_or(now_ms) - self.from_ms) / LINE_MS + 1
    }
}

impl Logs {
    /// Records that a task has started writing.
    pub(crate) fn begin(&mut self, writer: Writer, now_ms: u64) {
        self.written.insert(writer, Written { from_ms: now_ms, until_ms: None });
    }

    /// Records that a task has stopped writing.
    pub(crate) fn end(&mut self, writer: Writer, now_ms: u64) {
        if let Some(written) = self.written.get_mut(&writer) {
            written.until_ms.get_or_insert(now_ms);
        }
    }

    /// Starts serving a read of a task's log.
    pub(crate) fn read(&mut self, read: u64, writer: Writer, follow: bool) {
        self.reads.insert(read, Reading { writer, follow, next: 0 });
    }

    /// Cancels a read.
    pub(crate) fn stop(&mut self, read: u64) {
        self.reads.remove(&read);
    }

    /// Cancels all reads, because the agent's stream to the leader has closed.
    pub(crate) fn hang_up(&mut self) {
        self.reads.clear();
    }

    /// Returns the new chunks of all active reads.
    pub(crate) fn chunks(&mut self, now_ms: u64) -> Vec<ToLeader> {
        let mut chunks = Vec::new();
        let Logs { written, reads } = self;
        reads.retain(|read, reading| {
            let read = *read;
            let Some(written) = written.get(&reading.writer) else {
                let error = "no such task on this node".to_owned();
                chunks.push(ToLeader::Log { read, data: String::new(), end: true, error });
                return false;
            };
            let lines = written.lines(now_ms);
            while reading.next < lines {
                let upto = lines.min(reading.next + CHUNK_LINES);
                let data = (reading.next..upto).map(|number| reading.writer.line(number) + "\n");
                let data = data.collect();
                chunks.push(ToLeader::Log { read, data, end: false, error: String::new() });
                reading.next = upto;
            }
            let over = written.until_ms.is_some() || !reading.follow;
            if over {
                let (data, error) = (String::new(), String::new());
                chunks.push(ToLeader::Log { read, data, end: true, error });
            }
            !over
        });
        chunks
    }

    /// Returns the number of lines that a finished task wrote on this machine.
    fn left(&self, writer: Writer) -> Option<u64> {
        let written = self.written.get(&writer)?;
        written.until_ms.map(|until_ms| written.lines(until_ms))
    }
}

/// All clients that read logs.
#[derive(Debug, Default)]
pub(crate) struct Readers {
    list: Vec<Reader>,
    streams: u64,
    /// The last job in the restored backup, if there was a restore.
    last_restored: Option<JobId>,
}

impl Readers {
    /// Stops the current reads at a restore, and excludes the backup's jobs from future reads. Those jobs continue from
    /// the attempt numbers in the backup, so a [`Writer`] no longer identifies one task. Later jobs have new IDs.
    pub(crate) fn go_back(&mut self, last_job: JobId) {
        self.last_restored = Some(last_job);
        self.list.iter_mut().for_each(|reader| (reader.open, reader.tries) = (None, TRIES));
    }
}

#[derive(Debug)]
struct Reader {
    job: JobId,
    attempt: u32,
    /// The number of this attempt's workers that have a log. An attempt may have fewer workers than the job requests.
    workers: u32,
    tries: u32,
    leader: Option<ReplicaAt>,
    open: Option<Open>,
}

/// An open log stream.
#[derive(Debug)]
struct Open {
    stream: u64,
    replica: ReplicaAt,
    /// Whether the job was unfinished when the read began. If so, the stream must also include all lines that are
    /// written later.
    follows: bool,
    ranks: BTreeMap<u32, Progress>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    next: u64,
    broke: bool,
}

impl World {
    /// Randomly decides whether a client reads the log of a running attempt.
    pub(crate) fn may_read_log(&mut self, job: JobId, attempt: u32) {
        let read = Rng::new(job.0.rotate_left(32) ^ u64::from(attempt)).chance(READ_PERCENT);
        let mut readers = self.readers.list.iter();
        if read
            && self.readers.last_restored.is_none_or(|last| job > last)
            && !readers.any(|reader| (reader.job, reader.attempt) == (job, attempt))
        {
            let cluster = self.control.core.cluster();
            let own = cluster.jobs().get(job).and_then(|job| job.allocation);
            let own = own.and_then(|id| cluster.allocations().get(id));
            let own = own.filter(|own| own.owner == Owner::Gang { job, attempt });
            let Some(workers) = own.map(|own| own.tasks.len() as u32) else { return };
            let runs_once = cluster.jobs().get(job).is_some_and(|job| job.spec.runs_once());
            let workers = if runs_once { 1 } else { workers };
            let reader = Reader { job, attempt, workers, tries: 0, leader: None, open: None };
            self.readers.list.push(reader);
            self.context.later(10, Event::ReadLog { reader: self.readers.list.len() - 1 });
        }
    }

    /// Opens a log stream on the replica that the reader believes to be the leader.
    pub(crate) fn read_log(&mut self, reader: usize) {
        let active = self.group.active();
        let drawn = self.context.rng.pick(&active).expect("a group is never empty");
        let known = &mut self.readers.list[reader];
        if known.open.is_some() || known.tries == TRIES {
            return;
        }
        known.tries += 1;
        let replica = known.leader.take().unwrap_or(drawn);
        let seat = &self.group.seats[replica];
        let reached = self.group.net().is_open(Host::Client, Host::Replica(seat.id));
        let (Some(shell), Some(process), true) = (&seat.shell, &seat.process, reached) else {
            return self.read_again(reader);
        };
        self.readers.streams += 1;
        let stream = self.readers.streams;
        let (job, attempt) = (known.job, known.attempt);
        let row = self.control.core.cluster().jobs().get(job);
        let follows = row.is_some_and(|row| !row.state.ended());
        known.open = Some(Open { stream, replica, follows, ranks: BTreeMap::new() });
        let id = job.to_string();
        let request = v1::ReadLogsRequest { id, attempt, follow: true, ..Default::default() };
        let (jobs, inbox) = (shell.jobs(), self.inbox.clone());
        process.spawn(async move {
            let say = |line| inbox.push(Arrived::LogLine { reader, stream, line });
            let mut lines = match jobs.read_logs(RunningReplica::authorized(request)).await {
                Ok(answer) => Box::pin(answer.into_inner()),
                Err(status) => return say(Some(Err(status))),
            };
            drop(jobs);
            while let Some(line) = lines.next().await {
                say(Some(line));
            }
            say(None);
        });
    }

    fn read_again(&mut self, reader: usize) {
        self.readers.list[reader].open = None;
        let in_ms = self.context.rng.between(200, 4_000);
        self.context.later(in_ms, Event::ReadLog { reader });
    }

    /// Checks a line that a replica sent to a reader. `None` marks the end of the log.
    pub(crate) fn log_line(
        &mut self,
        reader: usize,
        stream: u64,
        line: Option<Result<v1::LogLine, Status>>,
    ) {
        let known = &mut self.readers.list[reader];
        let Reader { job, attempt, .. } = *known;
        let Some(open) = known.open.as_mut().filter(|open| open.stream == stream) else { return };
        let ranks = &mut open.ranks;
        match line {
            Some(Ok(line)) if line.stream == "rowen" => {
                ranks.entry(line.rank).or_default().broke = true;
            }
            Some(Ok(line)) => {
                let progress = ranks.entry(line.rank).or_default();
                let expected = Writer { job, attempt, rank: line.rank }.line(progress.next);
                progress.next += 1;
                let text = String::from_utf8_lossy(&line.text);
                let wrong = progress.broke || text != expected;
                let found = wrong
                    .then(|| format!("the log continues with {text:?} instead of {expected:?}"));
                self.context.check(Invariant::StreamsOrdered, found);
            }
            Some(Err(status)) => {
                known.leader = rowen_api::leader(&status).and_then(|addr| self.group.at_addr(addr));
                self.read_again(reader);
            }
            None => self.log_ended(reader),
        }
    }

    /// Checks that a log is complete unless it reported an interruption.
    fn log_ended(&mut self, reader: usize) {
        let known = &mut self.readers.list[reader];
        let Reader { job, attempt, workers, .. } = *known;
        let Some(Open { follows, ranks, .. }) = known.open.take() else { return };
        let mut broke = false;
        for rank in 0..workers {
            let writer = Writer { job, attempt, rank };
            let Progress { next, broke: this } = ranks.get(&rank).copied().unwrap_or_default();
            broke |= this;
            let left = self.machines.iter().find_map(|machine| machine.logs.left(writer));
            // If the job had already finished, the stream ends with the lines that existed at the time of the read.
            let whole = match left {
                Some(lines) => next == lines || (!follows && next < lines),
                None => !follows,
            };
            let whole = this || whole;
            let found = (!whole)
                .then(|| format!("the log of {writer:?} ended at {next} of {left:?} lines"));
            self.context.check(Invariant::StreamsOrdered, found);
        }
        match broke {
            true => self.read_again(reader),
            false => self.readers.list[reader].tries = TRIES,
        }
    }

    /// Retries the reads whose streams closed because a replica's process exited.
    pub(crate) fn readers_end(&mut self, replica: ReplicaAt) {
        for reader in 0..self.readers.list.len() {
            let open = self.readers.list[reader].open.as_ref();
            if open.is_some_and(|open| open.replica == replica) {
                self.read_again(reader);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_followed_log_is_streamed_until_its_writer_exits() {
        let writer = Writer { job: JobId(7), attempt: 2, rank: 1 };
        let mut logs = Logs::default();
        logs.begin(writer, 1_000);
        logs.read(5, writer, true);
        let lines = |chunks: &[ToLeader]| -> (usize, bool) {
            let all = chunks.iter().map(|chunk| match chunk {
                ToLeader::Log { data, end, .. } => (data.lines().count(), *end),
                other => panic!("{other:?}"),
            });
            all.fold((0, false), |(lines, end), (more, ended)| (lines + more, end | ended))
        };
        assert_eq!(lines(&logs.chunks(1_000)), (1, false));
        assert_eq!(lines(&logs.chunks(1_000 + 50 * LINE_MS)), (50, false));
        logs.end(writer, 1_000 + 51 * LINE_MS);
        assert_eq!(lines(&logs.chunks(90_000)), (1, true));
        assert_eq!(lines(&logs.chunks(90_000)), (0, false), "nobody reads any more");
        assert_eq!(logs.left(writer), Some(52));
        logs.read(6, Writer { rank: 9, ..writer }, true);
        assert_eq!(lines(&logs.chunks(90_000)), (0, true), "there is no such task");
    }
}
