//! Formats jobs as a detail page and JSON.

use std::collections::BTreeMap;

use rowen_api::v1::{ArrayCounts, Job, JobSpec, Task};
use rowen_client::Printable;
use serde::Serialize;

use super::job_control::{ArrayView, ControlView, TaskOfView, UsageView};
use super::reason::ReasonView;
use super::shape::ShapeView;
use super::table::{Tint, columns, number, page, paragraphs, state, with_state, word};
use super::words::{self, count, has_ended, span};
use crate::files::duration_text;

/// A page lists this many tasks; more are summed up.
const MAX_TASK_LINES: usize = 64;

/// `job list -o json`.
#[derive(Debug, Serialize)]
pub(crate) struct JobListView {
    /// In the order of the queue, then by id.
    pub(crate) jobs: Vec<JobView>,
    /// Log index of the state that was read.
    pub(crate) index: u64,
}

/// `job show -o json`, and one of a list.
#[derive(Debug, Serialize)]
pub(crate) struct JobView {
    /// Decimal, never used again.
    pub(crate) id: u64,
    /// queued, holding, starting, running, stopping, completed, failed or cancelled.
    pub(crate) state: &'static str,
    /// What it waits for, or why it ended.
    pub(crate) reason: Option<String>,
    /// The same for programs.
    pub(crate) why: Option<ReasonView>,
    /// What was asked for.
    pub(crate) spec: JobSpecView,
    /// All workers together.
    pub(crate) gpus: u64,
    /// Starts of the gang so far.
    pub(crate) attempt: u32,
    /// Attempts that failed by themselves.
    pub(crate) failures: u32,
    /// By rank; empty where it has none.
    pub(crate) nodes: Vec<String>,
    /// Spare nodes, which are kept from other gangs.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) spare_nodes: Vec<String>,
    /// Of the current attempt, by rank.
    pub(crate) tasks: Vec<TaskView>,
    /// Who submitted it: ROLE/NAME.
    pub(crate) user: Option<String>,
    /// The person to whom it belongs, whichever token or login that person used.
    pub(crate) person: Option<String>,
    /// A tenant that the submitter named but does not belong to. It is only an accounting label.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) account: Option<String>,
    /// When it was accepted.
    pub(crate) submitted_unix_ms: u64,
    /// When it began to wait, after an attempt again.
    pub(crate) queued_unix_ms: u64,
    /// When the current attempt began to hold GPUs that are being cleared.
    pub(crate) held_unix_ms: Option<u64>,
    /// When the current attempt got its GPUs.
    pub(crate) bound_unix_ms: Option<u64>,
    /// When all tasks of the current attempt were up.
    pub(crate) running_unix_ms: Option<u64>,
    /// When it last said that its work was saved.
    pub(crate) checkpoint_unix_ms: Option<u64>,
    /// When it ended for good.
    pub(crate) ended_unix_ms: Option<u64>,
    /// The exit code of the first task that failed, once the job has ended.
    pub(crate) exit_code: Option<i32>,
    /// Used so far, all attempts.
    pub(crate) gpu_ms: u64,
    /// What all workers and attempts have used.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) usage: Option<UsageView>,
    /// How far it is, if it is an array.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) array: Option<ArrayView>,
    /// Which task of which array it is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) task_of: Option<TaskOfView>,
    /// Its story, oldest first; only where one job is shown.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) events: Vec<EventView>,
}

/// What a job asks for.
#[derive(Debug, Serialize)]
pub(crate) struct JobSpecView {
    pub(super) name: String,
    pub(super) tenant: String,
    pub(super) queue: String,
    pub(super) priority: u32,
    pub(crate) workers: u32,
    processes_per_worker: u32,
    pub(super) resources: ResourcesView,
    pub(super) required_level: Option<String>,
    preferred_level: Option<String>,
    command: Vec<String>,
    /// Runs with `command` as its arguments; only where one job is shown.
    #[serde(skip_serializing_if = "Option::is_none")]
    script: Option<String>,
    env: BTreeMap<String, String>,
    /// Names of secrets, by variable.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    secrets: BTreeMap<String, String>,
    working_dir: Option<String>,
    time_limit_ms: Option<u64>,
    notice_ms: Option<u64>,
    restarts: u32,
    checkpoint_interval_ms: Option<u64>,
    /// The image of the container in which it runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    container: Option<String>,
    /// File on the node for what the tasks write.
    #[serde(skip_serializing_if = "Option::is_none")]
    output: Option<String>,
    /// The file into which they write their errors.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    /// A single process with several GPUs has RANK and the like, too.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    ranks: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    shape: Option<ShapeView>,
    #[serde(flatten)]
    control: Option<ControlView>,
}

/// What a worker or an instance needs.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct ResourcesView {
    pub(crate) gpus: u32,
    /// A share of one GPU in thousandths, in the place of `gpus`.
    pub(crate) gpu_milli: Option<u32>,
    pub(crate) gpu_model: Option<String>,
    pub(crate) cpus: u32,
    pub(crate) memory_mib: u64,
}

/// One worker of the current attempt.
#[derive(Debug, Serialize)]
pub(crate) struct TaskView {
    pub(crate) rank: u32,
    pub(crate) node: String,
    /// Ordinals.
    pub(crate) gpus: Vec<u32>,
    /// bound, running, exited or lost.
    pub(crate) phase: String,
    /// Once it has exited.
    pub(crate) exit_code: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) usage: Option<UsageView>,
}

/// One line of a job's story.
#[derive(Debug, Serialize)]
pub(crate) struct EventView {
    index: u64,
    unix_ms: u64,
    what: String,
    /// The same for programs.
    why: Option<ReasonView>,
}

impl ResourcesView {
    pub(crate) fn new(resources: Option<&rowen_api::v1::Resources>) -> ResourcesView {
        resources.map_or_else(ResourcesView::default, |resources| ResourcesView {
            gpus: resources.gpus,
            gpu_milli: (resources.gpu_milli > 0).then_some(resources.gpu_milli),
            gpu_model: words::some_text(&resources.gpu_model),
            cpus: resources.cpus,
            memory_mib: resources.memory_mib,
        })
    }

    /// Of each GPU that a worker has, in thousandths.
    pub(crate) fn each_milli(&self) -> u64 {
        self.gpu_milli.unwrap_or(1_000).into()
    }

    /// What a worker has of GPUs, in thousandths.
    pub(crate) fn milli(&self) -> u64 {
        self.gpu_milli.map_or(u64::from(self.gpus) * 1_000, u64::from)
    }

    /// What is asked for beside the number of GPUs: `H100`, `64 CPUs`, `512GiB`.
    pub(crate) fn details(&self, each: &str) -> Vec<String> {
        let cpus = (self.cpus > 0).then(|| count(self.cpus.into(), "CPU") + each);
        let memory = (self.memory_mib > 0).then(|| words::memory(self.memory_mib) + each);
        [self.gpu_model.clone(), cpus, memory].into_iter().flatten().collect()
    }
}

impl JobSpecView {
    pub(crate) fn new(spec: &JobSpec) -> JobSpecView {
        JobSpecView {
            name: spec.name.clone(),
            tenant: spec.tenant.clone(),
            queue: spec.queue.clone(),
            priority: spec.priority,
            workers: spec.workers,
            processes_per_worker: spec.processes_per_worker.max(1),
            resources: ResourcesView::new(spec.resources.as_ref()),
            required_level: words::some_text(&spec.required_level),
            preferred_level: words::some_text(&spec.preferred_level),
            command: spec.command.clone(),
            script: words::some_text(&spec.script),
            env: spec.env.clone(),
            secrets: spec.secrets.clone(),
            working_dir: words::some_text(&spec.working_dir),
            time_limit_ms: words::some(spec.time_limit_ms),
            notice_ms: spec.notice_ms,
            restarts: spec.restarts,
            checkpoint_interval_ms: words::some(spec.checkpoint_interval_ms),
            container: words::some_text(&spec.container),
            output: words::some_text(&spec.output),
            error: words::some_text(&spec.error),
            ranks: spec.ranks,
            shape: ShapeView::new(spec),
            control: ControlView::new(spec),
        }
    }

    /// Spare nodes that it asks for.
    pub(crate) fn spares(&self) -> u32 {
        self.shape.as_ref().and_then(|shape| shape.spare_nodes).unwrap_or(0)
    }

    /// `14 lines; rowen job script 7 prints them`.
    fn script_lines(&self, job: u64) -> String {
        self.script.as_ref().map_or_else(String::new, |script| {
            let lines = count(script.lines().count() as u64, "line");
            format!("{lines}, printed by: rowen job script {job}")
        })
    }

    fn gpus(&self) -> u64 {
        u64::from(self.workers) * u64::from(self.resources.gpus)
    }

    /// `8 workers × 8 GPUs = 64 GPUs (H100, 32 CPUs a worker), inside one block`.
    pub(crate) fn gang(&self) -> String {
        let gpus = words::gpu_count(self.resources.milli());
        let mut text = format!("{} × {gpus}", count(self.workers.into(), "worker"));
        if self.workers > 1 {
            text += &format!(" = {}", count(self.gpus(), "GPU"));
        }
        let mut details = self.resources.details(" a worker");
        if self.processes_per_worker > 1 {
            details.push(format!("{} processes a worker", self.processes_per_worker));
        }
        if !details.is_empty() {
            text += &format!(" ({})", details.join(", "));
        }
        match (&self.required_level, &self.preferred_level) {
            (Some(required), None) => text += &format!(", inside one {required}"),
            (None, Some(preferred)) => text += &format!(", inside one {preferred} if possible"),
            (Some(required), Some(preferred)) => {
                text += &format!(", inside one {required}, one {preferred} if possible");
            }
            (None, None) => {}
        }
        text + &self.shape.as_ref().map_or_else(String::new, ShapeView::words)
    }
}

impl JobView {
    pub(crate) fn new(job: &Job) -> JobView {
        let spec = JobSpecView::new(job.spec.as_ref().unwrap_or(&JobSpec::default()));
        let ended = has_ended(job.state());
        JobView {
            id: job.id,
            state: words::job_state(job.state()),
            reason: words::some_text(&job.reason),
            why: ReasonView::new(job.why.as_ref()),
            gpus: spec.gpus(),
            spec,
            attempt: job.attempt,
            failures: job.failures,
            nodes: job.tasks.iter().map(|task| task.node.clone()).collect(),
            spare_nodes: job.spare_nodes.clone(),
            tasks: job.tasks.iter().map(TaskView::new).collect(),
            user: words::some_text(&job.user),
            person: words::some_text(&job.person),
            account: words::some_text(&job.account),
            submitted_unix_ms: job.submitted_ms,
            // An older build of the replica does not send it.
            queued_unix_ms: job.queued_ms.max(job.submitted_ms),
            held_unix_ms: words::some(job.held_ms),
            bound_unix_ms: words::some(job.bound_ms),
            // Else it is the time of an earlier attempt.
            running_unix_ms: words::some(job.running_ms)
                .filter(|ms| *ms >= job.queued_ms || job.array.is_some()),
            checkpoint_unix_ms: words::some(job.checkpoint_ms),
            ended_unix_ms: words::some(job.ended_ms),
            exit_code: ended.then_some(job.exit_code),
            gpu_ms: job.gpu_ms,
            usage: job.usage.as_ref().map(UsageView::new),
            array: job.array.map(
                |ArrayCounts { queued, running, completed, failed, cancelled }| ArrayView {
                    queued,
                    running,
                    completed,
                    failed,
                    cancelled,
                },
            ),
            task_of: job.task_of.map(|task| TaskOfView { array: task.array, index: task.index }),
            events: job
                .events
                .iter()
                .map(|e| EventView {
                    index: e.index,
                    unix_ms: e.at_ms,
                    what: e.what.clone(),
                    why: ReasonView::new(e.why.as_ref()),
                })
                .collect(),
        }
    }

    /// `12`, or `12_3` for a task of an array.
    pub(super) fn label(&self) -> String {
        self.task_of
            .as_ref()
            .map_or_else(|| self.id.to_string(), |task| format!("{}_{}", task.array, task.index))
    }

    /// What it is told about GPUs that it has and does not use.
    fn unused(&self) -> Option<String> {
        let running = self.tasks.iter().filter(|task| task.phase == "running");
        let gpus: usize =
            running.flat_map(|task| &task.usage).map(|usage| usage.idle_gpus.len()).sum();
        (gpus > 0).then(|| format!("{} unused for over an hour", count(gpus as u64, "GPU")))
    }

    /// The person or program that it belongs to.
    pub(super) fn whose(&self) -> &str {
        // An older replica does not tell the person.
        self.person.as_deref().or(self.user.as_deref()).unwrap_or("-")
    }

    /// How long it has been waiting or running, or how long it ran.
    pub(super) fn time_ms(&self, now_ms: u64) -> u64 {
        let (from, to) = match (self.ended_unix_ms, self.running_unix_ms) {
            (Some(ended), Some(running)) => (running, ended),
            (Some(ended), None) => (self.queued_unix_ms, ended),
            (None, Some(running)) => (running, now_ms),
            (None, None) => (self.queued_unix_ms, now_ms),
        };
        to.saturating_sub(from)
    }

    /// `8`, or `2/8` where an attempt runs with fewer than were asked for.
    pub(super) fn workers(&self) -> String {
        let (all, now) = (self.spec.workers as usize, self.tasks.len());
        let runs = matches!(self.state, "starting" | "running" | "stopping");
        // An array has no workers of its own: its tasks have them.
        if runs && now < all && self.array.is_none() {
            format!("{now}/{all}")
        } else {
            all.to_string()
        }
    }

    /// `node[1-8]`, or `(why it has none)`.
    pub(super) fn where_or_why(&self, wide: bool) -> String {
        let waits = self.state == "queued" || self.ended_unix_ms.is_some();
        match (&self.reason, self.nodes.is_empty() || waits) {
            (Some(reason), true) if wide => format!("({reason})"),
            (Some(reason), true) => format!("({})", words::shortened(reason, 72)),
            _ => match self.unused() {
                Some(unused) => format!("{} ({unused})", words::host_list(&self.nodes)),
                None => words::host_list(&self.nodes),
            },
        }
    }
}

impl TaskView {
    pub(crate) fn new(task: &Task) -> TaskView {
        TaskView {
            rank: task.rank,
            node: task.node.clone(),
            gpus: task.gpus.clone(),
            phase: task.phase.clone(),
            exit_code: (task.phase == "exited").then_some(task.exit_code),
            usage: task.usage.as_ref().map(UsageView::new),
        }
    }
}

/// What the operator's program reads when a job has ended: the job as `job show -o json` has it, and the id of this end.
pub(crate) fn end_json(end_id: &str, job: &Job) -> String {
    let mut json = serde_json::json!(JobView::new(job));
    json["end_id"] = end_id.into();
    format!("{json}\n")
}

/// `job show`.
pub(crate) fn show(job: &JobView, now_ms: u64, colour: bool) -> Printable {
    let spec = &job.spec;
    let title = format!("Job {}  {}", job.label(), spec.name);
    let optional = |ms: Option<u64>| ms.map(duration_text).unwrap_or_default();
    let attempts = match (job.attempt, job.failures) {
        (0, _) => String::new(),
        (attempt, 0) => format!("{attempt}"),
        (attempt, failures) => format!("{attempt} ({failures} failed by itself)"),
    };
    let mut pairs = vec![
        ("Reason", job.reason.clone().unwrap_or_default()),
        ("Gang", spec.gang()),
        ("Nodes", words::host_list(&job.nodes)),
        ("Spare nodes", words::host_list(&job.spare_nodes)),
        ("Queue", format!("{}, tenant {}, priority {}", spec.queue, spec.tenant, spec.priority)),
        ("Account", job.account.iter().map(|name| format!("{name} (label only)")).collect()),
        (
            if spec.script.is_some() { "Arguments" } else { "Command" },
            words::command(&spec.command),
        ),
        ("Script", spec.script_lines(job.id)),
        ("Folder", spec.working_dir.clone().unwrap_or_default()),
        (
            "Submitted",
            match &job.user {
                Some(user) => format!("{} by {user}", words::utc(job.submitted_unix_ms)),
                None => words::utc(job.submitted_unix_ms),
            },
        ),
        ("Notice", optional(spec.notice_ms)),
        ("Time limit", optional(spec.time_limit_ms)),
        (
            "Checkpoint",
            match (job.checkpoint_unix_ms, spec.checkpoint_interval_ms) {
                (Some(ms), _) => format!("the last {} ago", span(now_ms.saturating_sub(ms))),
                (None, Some(ms)) => format!("every {}", duration_text(ms)),
                (None, None) => String::new(),
            },
        ),
        (
            "Restarts",
            if spec.restarts > 0 { format!("up to {}", spec.restarts) } else { String::new() },
        ),
        ("Attempt", attempts),
        ("Used", words::gpu_time(job.gpu_ms)),
        ("CPU time", job.usage.as_ref().map(|usage| span(usage.cpu_ms)).unwrap_or_default()),
        (
            "Peak memory",
            job.usage
                .as_ref()
                .map(|usage| words::memory(usage.peak_memory_mib))
                .unwrap_or_default(),
        ),
        ("Warning", job.unused().unwrap_or_default()),
    ];
    pairs.splice(2..2, spec.control.iter().flat_map(ControlView::pairs));
    let pairs = with_state(state_line(job, now_ms, colour), pairs);
    paragraphs([page(&title, &pairs, colour), tasks(&job.tasks, colour), story(job)])
}

fn state_line(job: &JobView, now_ms: u64, colour: bool) -> Printable {
    let word = Tint::of_state(job.state).paint(job.state, colour);
    let time = span(job.time_ms(now_ms));
    word + match (job.state, job.exit_code, job.running_unix_ms) {
        ("failed", Some(code), Some(_)) if code != 0 => {
            format!(" with exit code {code}, ran {time}")
        }
        ("failed", Some(code), None) if code != 0 => {
            format!(" with exit code {code}, before all its tasks were up")
        }
        (_, Some(_), Some(_)) => format!(", ran {time}"),
        (_, Some(_), None) => ", never ran".to_owned(),
        _ => format!(" for {time}"),
    }
}

fn tasks(tasks: &[TaskView], colour: bool) -> Printable {
    if tasks.is_empty() {
        return Printable::default();
    }
    let is_measured = tasks.iter().any(|task| task.usage.is_some());
    let row = |task: &TaskView| {
        let code = task.exit_code.map_or_else(String::new, |code| code.to_string());
        let gpus = words::ordinals(&task.gpus);
        let mut row =
            vec![number(task.rank), word(&task.node), word(gpus), state(&task.phase), number(code)];
        if is_measured {
            row.extend(UsageView::cells(task.usage.as_ref()).map(number));
        }
        row
    };
    let rows = tasks.iter().take(MAX_TASK_LINES).map(row).collect();
    let mut header = vec!["RANK", "NODE", "GPUS", "PHASE", "EXIT"];
    header.extend(UsageView::HEADER.into_iter().filter(|_| is_measured));
    let table = columns(&header, rows, colour);
    match tasks.len().saturating_sub(MAX_TASK_LINES) {
        0 => table,
        more => Printable::lines([table, format!("… and {more} more (-o json has all)").into()]),
    }
}

/// Offsets from the submission say more than times of day.
fn story(job: &JobView) -> Printable {
    let line = |event: &EventView| {
        let since = event.unix_ms.saturating_sub(job.submitted_unix_ms);
        let since = format!("+{}.{:03}s", since / 1_000, since % 1_000);
        format!("  {since:>12}  {}", event.what)
    };
    if job.events.is_empty() {
        return Printable::default();
    }
    Printable::lines(["Story".to_owned()].into_iter().chain(job.events.iter().map(line)))
}
