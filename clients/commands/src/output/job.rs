//! Formats jobs as a detail page, and the values that job lists share with it.

use rowen_spec::duration_text;
use rowen_terminal::Printable;
use rowen_views::LogLineView;
use rowen_views::{JobEventView, JobSpecView, JobView, TaskView};

use super::job_control::{USAGE_HEADER, control_pairs, usage_cells};
use super::table::{Tint, columns, number, page, paragraphs, state, with_state, word};
use super::words::{self, count, span};
use super::{goodput, roles, shape, steps};

/// A page lists this many tasks; more are summed up.
const MAX_TASK_LINES: usize = 64;

/// `14 lines, printed by: rowen job script 7`.
fn script_lines(spec: &JobSpecView, job: u64) -> String {
    spec.script.as_ref().map_or_else(String::new, |script| {
        let lines = count(script.lines().count() as u64, "line");
        format!("{lines}, printed by: rowen job script {job}")
    })
}

/// `8 workers × 8 GPUs = 64 GPUs (H100, 32 CPUs per worker), inside one block`.
pub(crate) fn gang(spec: &JobSpecView) -> String {
    if !spec.roles.is_empty() {
        let inside = spec.required_level.as_ref().map(|level| format!(", inside one {level}"));
        let (roles, workers) =
            (count(spec.roles.len() as u64, "role"), count(spec.workers.into(), "worker"));
        return format!(
            "{roles} with {workers} and {}{}",
            words::gpu_count(spec.milli()),
            inside.unwrap_or_default()
        );
    }
    let gpus = words::gpu_count(spec.resources.milli());
    let mut text = format!("{} × {gpus}", count(spec.workers.into(), "worker"));
    if spec.workers > 1 {
        let total = u64::from(spec.workers) * u64::from(spec.resources.gpus);
        text += &format!(" = {}", count(total, "GPU"));
    }
    let mut details = shape::resource_details(&spec.resources, " per worker");
    if spec.processes_per_worker > 1 {
        details.push(format!("{} processes per worker", spec.processes_per_worker));
    }
    if !details.is_empty() {
        text += &format!(" ({})", details.join(", "));
    }
    match (&spec.required_level, &spec.preferred_level) {
        (Some(required), None) => text += &format!(", inside one {required}"),
        (None, Some(preferred)) => text += &format!(", inside one {preferred} if possible"),
        (Some(required), Some(preferred)) => {
            text += &format!(", inside one {required}, one {preferred} if possible");
        }
        (None, None) => {}
    }
    text + &spec.shape.as_ref().map_or_else(String::new, shape::text)
}

/// `12`, `12_3` for an array task, or `12_train_3` for a replica.
pub(super) fn label(job: &JobView) -> String {
    job.label.clone()
}

/// A warning about the job's idle GPUs.
fn unused(job: &JobView) -> Option<String> {
    let running = job.tasks.iter().filter(|task| task.phase == "running");
    let gpus: usize = running.flat_map(|task| &task.usage).map(|usage| usage.idle_gpus.len()).sum();
    (gpus > 0).then(|| format!("{} unused for over an hour", count(gpus as u64, "GPU")))
}

/// The user or program that owns the job.
pub(super) fn whose(job: &JobView) -> &str {
    job.person.as_deref().or(job.user.as_deref()).unwrap_or("-")
}

/// How long the job has been waiting or running, or how long it ran.
pub(super) fn time_ms(job: &JobView, now_ms: u64) -> u64 {
    let (from, to) = match (job.ended_unix_ms, job.running_unix_ms) {
        (Some(ended), Some(running)) => (running, ended),
        (Some(ended), None) => (job.queued_unix_ms, ended),
        (None, Some(running)) => (running, now_ms),
        (None, None) => (job.queued_unix_ms, now_ms),
    };
    to.saturating_sub(from)
}

/// `8`, or `2/8` if the attempt has fewer workers than requested.
pub(super) fn workers(job: &JobView) -> String {
    let (all, now) = (job.spec.workers as usize, job.tasks.len());
    let runs = matches!(job.state, "starting" | "running" | "stopping");
    // An array has no workers of its own: its tasks have them.
    if runs && now < all && job.array.is_none() { format!("{now}/{all}") } else { all.to_string() }
}

/// `node[1-8]`, or the reason in parentheses if the job is not running.
pub(super) fn where_or_why(job: &JobView, wide: bool) -> String {
    let waits = job.state == "queued" || job.ended_unix_ms.is_some();
    match (&job.reason, job.nodes.is_empty() || waits) {
        (Some(reason), true) if wide => format!("({reason})"),
        (Some(reason), true) => format!("({})", words::shortened(reason, 72)),
        _ => match unused(job) {
            Some(unused) => format!("{} ({unused})", words::host_list(&job.nodes)),
            None => words::host_list(&job.nodes),
        },
    }
}

/// The tolerance of the current attempt, or the requested one if the job has no attempt.
fn tolerance(job: &JobView) -> String {
    let has_attempt = ["starting", "running", "stopping"].contains(&job.state);
    let requested_ms = job.spec.tolerance_ms;
    let ms =
        if has_attempt { job.tolerance_ms.or(requested_ms.and(Some(0))) } else { requested_ms };
    ms.map(duration_text).unwrap_or_default()
}

/// `job show`.
pub(crate) fn show(job: &JobView, now_ms: u64, colour: bool) -> Printable {
    let spec = &job.spec;
    let title = format!("Job {}  {}", label(job), spec.name);
    let optional = |ms: Option<u64>| ms.map(duration_text).unwrap_or_default();
    let attempts = match (job.attempt, job.failures) {
        (0, _) => String::new(),
        (attempt, 0) => format!("{attempt}"),
        (attempt, failures) => format!("{attempt} ({failures} failed)"),
    };
    let mut pairs = vec![
        ("Reason", job.reason.clone().unwrap_or_default()),
        ("Failed tasks", failed_tasks(job)),
        ("Kind", spec.kind.clone()),
        ("Gang", gang(spec)),
        ("Nodes", words::host_list(&job.nodes)),
        ("Spare nodes", words::host_list(&job.spare_nodes)),
        ("Queue", format!("{}, tenant {}, priority {}", spec.queue, spec.tenant, spec.priority)),
        ("Team", spec.team.clone().unwrap_or_default()),
        ("Tenant's ID", job.tenant_job.clone().unwrap_or_default()),
        (
            "Account",
            job.account
                .iter()
                .filter(|_| job.account != spec.team)
                .map(|name| format!("{name} (label only)"))
                .collect(),
        ),
        (
            if spec.script.is_some() { "Arguments" } else { "Command" },
            words::command(&spec.command),
        ),
        ("Script", script_lines(spec, job.id)),
        ("Folder", spec.working_dir.clone().unwrap_or_default()),
        (
            "Submitted",
            match &job.user {
                Some(user) => format!("{} by {user}", words::utc(job.submitted_unix_ms)),
                None => words::utc(job.submitted_unix_ms),
            },
        ),
        ("Notice", optional(spec.notice_ms)),
        (
            "Failure notice",
            optional(spec.failure_notice_ms.map(|ms| ms.min(spec.notice_ms.unwrap_or(ms)))),
        ),
        ("Cache", spec.cache.iter().map(|file| &*file.from).collect::<Vec<_>>().join(", ")),
        ("Tolerance", tolerance(job)),
        ("Time limit", job.time_limit_text()),
        (
            "Checkpoint",
            match (job.checkpoint_unix_ms, spec.checkpoint_interval_ms) {
                (Some(ms), _) => format!("last saved {} ago", span(now_ms.saturating_sub(ms))),
                (None, Some(ms)) => format!("every {}", duration_text(ms)),
                (None, None) => String::new(),
            },
        ),
        (
            "On notice",
            match spec.checkpoint_on_notice {
                Some(true) => "saves a checkpoint".into(),
                _ => String::new(),
            },
        ),
        (
            "Restarts",
            match (spec.restarts, spec.checkpoint_resets_restarts) {
                (limit, true) => format!("up to {limit} after each checkpoint"),
                (0, false) => String::new(),
                (limit, false) => format!("up to {limit}"),
            },
        ),
        ("Port", job.tasks.first().and_then(|task| task.port).iter().map(u32::to_string).collect()),
        ("Idle start", optional(spec.idle_start_ms)),
        ("Logs", if spec.share_logs { "shared".into() } else { String::new() }),
        ("Attempt", attempts),
        ("Used", words::gpu_time(job.gpu_ms)),
        ("Allocated but idle", job.wasted_text().unwrap_or_default()),
        ("CPU time", job.usage.as_ref().map(|usage| span(usage.cpu_ms)).unwrap_or_default()),
        (
            "Peak memory",
            job.usage
                .as_ref()
                .map(|usage| words::memory(usage.peak_memory_mib))
                .unwrap_or_default(),
        ),
        ("Warning", unused(job).unwrap_or_default()),
    ];
    pairs.extend(job.cache_warnings.iter().map(|warning| ("Warning", warning.clone())));
    pairs.extend(super::progress::pairs(job));
    pairs.splice(3..3, spec.control.iter().flat_map(control_pairs));
    let pairs = with_state(state_line(job, now_ms, colour), pairs);
    let steps = steps::table([(label(job), job)].into_iter(), now_ms, colour);
    let goodput = goodput::of_job(job.goodput.as_ref(), colour);
    paragraphs([
        page(&title, &pairs, colour),
        roles::table(spec, colour),
        roles::replicas(job, MAX_TASK_LINES, colour),
        goodput,
        tasks(&job.tasks, colour),
        steps,
        story(job),
    ])
}

fn failed_tasks(job: &JobView) -> String {
    let Some(array) = job.array.as_ref().filter(|array| !array.failed_indexes.is_empty()) else {
        return String::new();
    };
    let indexes = words::ordinals(&array.failed_indexes);
    match array.failed - array.failed_indexes.len() as u32 {
        0 => indexes,
        more => format!("{indexes} and {more} more"),
    }
}

/// Appends the last lines of the worker that has failed the job.
pub(crate) fn with_last_lines(page: Printable, job: &JobView, lines: &[LogLineView]) -> Printable {
    let Some(LogLineView { rank, node, replica, .. }) = lines.first() else { return page };
    let part = match job.array.is_some() || !job.replicas.is_empty() {
        true => format!("{}_{replica}", label(job)),
        false => label(job),
    };
    let title = format!("Last lines of worker {rank} on {node}, from `rowen logs {part}`:");
    let lines = lines.iter().map(|line| format!("  {}", line.text.replace('\t', "    ")));
    paragraphs([page, Printable::lines([title].into_iter().chain(lines))])
}

/// Appends the steps of finished jobs to their list.
pub(crate) fn with_steps(list: Printable, jobs: &[JobView], colour: bool) -> Printable {
    paragraphs([list, steps::table(jobs.iter().map(|job| (label(job), job)), 0, colour)])
}

fn state_line(job: &JobView, now_ms: u64, colour: bool) -> Printable {
    let word = Tint::of_state(job.state).paint(job.state, colour);
    let time = span(time_ms(job, now_ms));
    word + match (job.state, job.exit_code, job.running_unix_ms) {
        ("failed", Some(code), Some(_)) if code != 0 => {
            format!(" with exit code {code}, ran {time}")
        }
        ("failed", Some(code), None) if code != 0 => {
            format!(" with exit code {code}, before all its tasks had started")
        }
        (_, Some(_), Some(_)) | ("stopping", _, Some(_)) => format!(", ran {time}"),
        (_, Some(_), None) if job.gpu_ms > 0 && job.attempt > 0 => {
            ", while waiting to start".to_owned()
        }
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
            row.extend(usage_cells(task.usage.as_ref()).map(number));
        }
        row
    };
    let rows = tasks.iter().take(MAX_TASK_LINES).map(row).collect();
    let mut header = vec!["RANK", "NODE", "GPUS", "PHASE", "EXIT"];
    header.extend(USAGE_HEADER.into_iter().filter(|_| is_measured));
    let table = columns(&header, rows, colour);
    match tasks.len().saturating_sub(MAX_TASK_LINES) {
        0 => table,
        more => {
            Printable::lines([table, format!("… and {more} more (use -o json to list all)").into()])
        }
    }
}

/// Offsets from the submission say more than times of day.
fn story(job: &JobView) -> Printable {
    let line = |event: &JobEventView| {
        let since = event.unix_ms.saturating_sub(job.submitted_unix_ms);
        let since = format!("+{}.{:03}s", since / 1_000, since % 1_000);
        format!("  {since:>12}  {}", event.what)
    };
    if job.events.is_empty() {
        return Printable::default();
    }
    Printable::lines(["Story".to_owned()].into_iter().chain(job.events.iter().map(line)))
}
