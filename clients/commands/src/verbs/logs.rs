//! `job logs` and `filler logs`: print task logs. The tasks' standard error is written to this command's standard
//! error.

use rowen_views::has_ended;
use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use rowen_api::v1::Job;
use rowen_api::v1::{
    GetJobRequest, JobSpec, JobState, LogGap, LogLine, ReadInstanceLogsRequest, ReadLogsRequest,
    RoleSpec,
};
use rowen_client::now_ms;
use rowen_client::{CallError, Client, may_pass};
use tonic::Streaming;

use super::log_sink::Sink;
use super::session::Session;
use super::start;
use crate::exit::{DONE, FAILED, Outcome};

/// `job logs`.
#[derive(Debug, Args)]
pub(crate) struct LogsArgs {
    /// Job ID, replica such as 12_train_3, or a name that identifies one active job.
    #[arg(value_name = "JOB")]
    id: String,
    /// Print only the log of the worker with this rank.
    #[arg(short = 'r', long, value_name = "N")]
    rank: Option<u32>,
    /// Stream the logs until the job finishes, also through restarts.
    #[arg(short = 'f', long)]
    follow: bool,
    #[command(flatten)]
    part: LogPart,
    /// Attempt to print the logs of; each start of the job is one attempt [default: the latest]
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    attempt: u32,
    /// Print the logs of the step with this number instead of the job's own.
    #[arg(long, value_name = "N", conflicts_with = "attempt")]
    step: Option<u32>,
}

/// Options that select part of each log.
#[derive(Debug, Args)]
pub(crate) struct LogPart {
    /// Print only this many lines from the end of each task's standard output and standard error.
    #[arg(short = 'n', long, value_name = "LINES", value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) tail: Option<u32>,
    /// Print only standard error.
    #[arg(long, conflicts_with = "stdout")]
    pub(super) stderr: bool,
    /// Print only standard output.
    #[arg(long)]
    pub(super) stdout: bool,
    /// Print only the lines of this period, such as 10m, or those since a time, such as 2027-01-09T14:30Z.
    #[arg(long, value_name = "DURATION|TIME", value_parser = since)]
    pub(super) since: Option<u64>,
    /// Start each line with the time, in UTC, at which its node read it.
    #[arg(long)]
    timestamps: bool,
}

/// Converts a period, or a time with a date, to Unix milliseconds.
fn since(text: &str) -> Result<u64, String> {
    let now_ms = now_ms();
    match (rowen_spec::duration(text), rowen_spec::Moment::parse(text, now_ms)) {
        // 14:30 could be a period or a time of day.
        (Ok(period), _) if !text.contains(':') => {
            Ok(now_ms.saturating_sub(period.as_millis() as u64))
        }
        (_, Ok(time)) if time.unix_ms <= now_ms => Ok(time.unix_ms),
        _ => Err("expected a period such as 10m, or a past time such as 2027-01-09T14:30Z".into()),
    }
}

impl LogPart {
    /// Where the selected lines go. With `prefix`, they start with their rank.
    pub(super) fn sink(&self, session: &Session, prefix: bool) -> Sink {
        Sink::new(session.out, prefix).timed(self.timestamps, self.since.is_some())
    }

    /// The stream as requests name it; empty: both.
    pub(super) fn stream(&self) -> &'static str {
        match (self.stdout, self.stderr) {
            (true, _) => "stdout",
            (_, true) => "stderr",
            _ => "",
        }
    }
}

/// Before a broken log is opened again.
const REOPEN_PAUSE: Duration = Duration::from_millis(200);
/// How often a broken log is opened again without a new line, which takes 10 s.
const MAX_TRIES: u32 = 50;
/// The stream of lines that no task wrote: what the control plane says about the log.
const REMARK: &str = "rowen";

/// `job logs`.
pub(super) async fn logs(session: &mut Session, args: LogsArgs) -> Outcome {
    let request = GetJobRequest { id: args.id.clone(), at_leader: false };
    let job = session.client.get_job(request).await?;
    let workers = job.spec.as_ref().map_or(1, most_workers);
    let runs_once =
        job.spec.as_ref().is_some_and(|spec| !spec.kind.is_empty()) && args.step.is_none();
    let has_prefix = workers > 1 && args.rank.is_none() && !runs_once;
    let sink = args.part.sink(session, has_prefix);
    let id = if job.task_of.is_some() || job.replica_of.is_some() {
        args.id
    } else {
        job.id.to_string()
    };
    // A replica that waits for another role already has an attempt, but no log.
    let is_deferred = job.replica_of.is_some()
        && job.state() == JobState::Starting
        && [0, job.attempt].contains(&args.attempt);
    if args.follow && (job.attempt == 0 || is_deferred) && job.array.is_none() {
        start::until_started(session, &id).await?;
    }
    let mut request = ReadLogsRequest {
        id,
        rank: args.rank,
        follow: args.follow,
        attempt: args.attempt,
        stream: args.part.stream().to_owned(),
        tail_lines: args.part.tail.unwrap_or(0),
        pieces: sink.takes_pieces(),
        gaps: true,
        step: args.step,
        since_unix_ms: args.part.since.unwrap_or(0),
        last_lines: false,
    };
    if !args.follow || args.attempt > 0 || args.step.is_some() {
        return read(session, Log::Job(request), sink).await;
    }
    let (mut sink, mut attempt) = (sink, job.attempt.max(1));
    loop {
        let code = read(session, Log::Job(request.clone()), sink).await?;
        let goes_on = |job: &Job| job.attempt > attempt && job.state() != JobState::Starting;
        let is_settled = |job: &Job| has_ended(job.state()) || goes_on(job);
        // A log that broke off has not shown its attempt to the end.
        if code != ExitCode::from(DONE)
            || !goes_on(&session.client.watch_until(&request.id, is_settled).await?)
        {
            return Ok(code);
        }
        attempt += 1;
        (request.attempt, request.tail_lines) = (attempt, 0);
        sink = args.part.sink(session, has_prefix);
        sink.note(&format!("rowen: attempt {attempt} of job {} follows", request.id));
    }
}

/// The last lines of the worker that has failed a job, or none if they cannot be read.
pub(super) async fn last_lines(client: &mut Client, id: String) -> Vec<LogLine> {
    // For 0.6.0: its leader uses the rank and the number of lines instead.
    let (rank, tail_lines, mut all) = (Some(0), 10, Vec::new());
    let request = ReadLogsRequest { id, last_lines: true, rank, tail_lines, ..Default::default() };
    if let Ok(mut lines) = client.read_logs(request).await {
        while let Ok(Some(line)) = lines.message().await {
            all.extend(Some(line).filter(|line| line.stream != REMARK));
        }
    }
    all
}

/// The number of workers, including those of all possible extra replicas.
pub(super) fn most_workers(spec: &JobSpec) -> u32 {
    let of_role = |role: &RoleSpec| {
        role.max_replicas * role.replica.as_ref().map_or(0, |replica| replica.workers)
    };
    spec.roles.iter().map(of_role).sum::<u32>().max(spec.workers)
}

/// Prints a log until it ends.
pub(super) async fn read(session: &mut Session, log: Log, sink: Sink) -> Outcome {
    let mut tail = LogTail::begin(&mut session.client, log, sink).await?;
    let read = to_end(&mut session.client, &mut tail).await;
    let printed = tail.flush().await;
    read.and(printed)?;
    Ok(ExitCode::from(if tail.is_whole() { DONE } else { FAILED }))
}

async fn to_end(client: &mut Client, tail: &mut LogTail) -> anyhow::Result<()> {
    loop {
        while tail.next().await? {}
        // A broken log is opened again if it is known which lines were printed already.
        if !tail.broke() || !tail.resume(client).await? {
            return Ok(());
        }
    }
}

/// Whose log it is.
pub(super) enum Log {
    Job(ReadLogsRequest),
    Filler(ReadInstanceLogsRequest),
}

impl Log {
    fn follows(&self) -> bool {
        match self {
            Log::Job(request) => request.follow,
            Log::Filler(request) => request.follow,
        }
    }

    fn is_part(&self) -> bool {
        match self {
            Log::Job(request) => request.tail_lines > 0,
            Log::Filler(request) => request.tail_lines > 0,
        }
    }

    async fn open(&self, client: &mut Client) -> Result<Streaming<LogLine>, CallError> {
        match self {
            Log::Job(request) => client.read_logs(request.clone()).await,
            Log::Filler(request) => client.read_instance_logs(request.clone()).await,
        }
    }
}

/// A log as it is read.
pub(super) struct LogTail {
    log: Log,
    sink: Sink,
    lines: Option<Streaming<LogLine>>,
    broke: bool,
    /// Times it was opened again since the last line.
    tries: u32,
    /// The control plane's messages about the log itself. Each is printed once.
    remarks: BTreeSet<String>,
    /// How many lines of each rank and stream were printed.
    printed: BTreeMap<(u32, String), u64>,
    /// How many lines of each a log that was opened again repeats.
    skip: BTreeMap<(u32, String), u64>,
}

impl LogTail {
    /// Follows the whole log of one attempt.
    pub(super) async fn open(
        client: &mut Client,
        job: u64,
        attempt: u32,
        sink: Sink,
    ) -> Result<LogTail, CallError> {
        let pieces = sink.takes_pieces();
        let id = job.to_string();
        let request =
            ReadLogsRequest { id, follow: true, attempt, pieces, gaps: true, ..Default::default() };
        LogTail::begin(client, Log::Job(request), sink).await
    }

    async fn begin(client: &mut Client, log: Log, sink: Sink) -> Result<LogTail, CallError> {
        let lines = Some(log.open(client).await?);
        let (printed, skip) = (BTreeMap::new(), BTreeMap::new());
        let (broke, tries, remarks) = (false, 0, BTreeSet::new());
        Ok(LogTail { log, sink, lines, broke, tries, remarks, printed, skip })
    }

    pub(super) fn attempt(&self) -> u32 {
        match &self.log {
            Log::Job(request) => request.attempt,
            Log::Filler(_) => 0,
        }
    }

    pub(super) fn is_open(&self) -> bool {
        self.lines.is_some()
    }

    pub(super) fn close(&mut self) {
        self.lines = None;
    }

    pub(super) fn broke(&self) -> bool {
        self.broke
    }

    /// Whether the whole log was read.
    fn is_whole(&self) -> bool {
        !self.broke && (self.log.follows() || self.remarks.is_empty())
    }

    /// Whether the person who reads takes his time.
    pub(super) fn waits_for_reader(&self) -> bool {
        self.sink.waits()
    }

    /// Waits until everything is printed.
    pub(super) async fn flush(&mut self) -> anyhow::Result<()> {
        self.sink.flush().await
    }

    /// Prints the next line; `false` where the log has ended or the connection broke. If the caller gives up while
    /// this waits, no line is lost.
    pub(super) async fn next(&mut self) -> anyhow::Result<bool> {
        self.sink.room().await?;
        let Some(lines) = self.lines.as_mut() else { return Ok(false) };
        let at_once = tokio::select! {
            biased;
            line = lines.message() => Some(line),
            () = std::future::ready(()) => None,
        };
        let line = match at_once {
            Some(line) => line,
            // Nothing more comes now, so what has come is printed.
            None => {
                self.sink.hand_over().await?;
                lines.message().await
            }
        };
        let line = match line {
            Ok(Some(line)) => line,
            Ok(None) => return Ok(false),
            Err(status) if may_pass(&status) => {
                self.broke = true;
                return Ok(false);
            }
            Err(status) => return Err(CallError::from(status).into()),
        };
        if line.stream == REMARK {
            self.remark(&line);
            return Ok(true);
        }
        if let Some(gap) = line.gap {
            self.gap(&line, gap)?;
            return Ok(true);
        }
        let key = (line.rank, line.stream.clone());
        if let Some(left) = self.skip.get_mut(&key).filter(|left| **left > 0) {
            *left -= u64::from(!line.goes_on);
            return Ok(true);
        }
        self.tries = 0;
        *self.printed.entry(key).or_default() += u64::from(!line.goes_on);
        self.sink.line(&line)?;
        Ok(true)
    }

    /// Lines are gone here. If the log was opened again, some of them were printed before, or are known to be gone.
    fn gap(&mut self, line: &LogLine, gap: LogGap) -> anyhow::Result<()> {
        let key = (line.rank, line.stream.clone());
        let left = self.skip.entry(key.clone()).or_default();
        let known = gap.lines.min(*left);
        *left -= known;
        let lines = gap.lines - known;
        *self.printed.entry(key).or_default() += lines;
        if known > 0 && lines == 0 { Ok(()) } else { self.sink.gap(line, LogGap { lines, ..gap }) }
    }

    /// The control plane says that a part of the log cannot be read now, since an agent is away. With `--follow` the
    /// log is opened again.
    fn remark(&mut self, line: &LogLine) {
        let text = String::from_utf8_lossy(&line.text);
        if self.remarks.insert(text.to_string()) {
            self.sink.note(&text);
        }
        self.broke = self.log.follows();
    }

    /// Opens a broken log again; `false` where that was tried for long enough, or where a part of
    /// the log was asked for, since it is then not known which lines come again.
    pub(super) async fn resume(&mut self, client: &mut Client) -> Result<bool, CallError> {
        if self.log.is_part() || self.tries >= MAX_TRIES {
            return Ok(false);
        }
        self.tries += 1;
        // A log that breaks at once, again and again, must not spin.
        tokio::time::sleep(REOPEN_PAUSE).await;
        self.lines = Some(self.log.open(client).await?);
        self.skip = self.printed.clone();
        self.broke = false;
        Ok(true)
    }
}
