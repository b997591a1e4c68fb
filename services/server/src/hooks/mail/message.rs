//! Composes the arguments and the environment that Slurm gives to its `MailProg`. It performs no I/O.

use std::collections::BTreeSet;

use rowen_state::messages::{Reader, Words};
use rowen_state::{
    Cluster,
    model::{JobId, UserKind, reasons::Why},
    scheduler::{
        jobs::{Job, JobState, MAIL_USER, Mail, MailEvent, is_recipient_list},
        roles::Roles,
    },
};
use rowen_topology::hostlist;

const MAX_NAME_CHARS: usize = 200;
/// Linux refuses to start a program with a variable of 128 KiB.
const MAX_VALUE_CHARS: usize = 16 << 10;

pub(super) struct Message {
    pub(super) job: JobId,
    pub(super) subject: String,
    pub(super) recipients: String,
    pub(super) variables: Vec<(&'static str, String)>,
}

impl Message {
    /// Returns `None` if the job has no valid recipient. `array` is the array of which `job` is a task.
    pub(super) fn new(view: &Cluster, mail: &Mail, job: &Job, array: Option<&Job>) -> Option<Self> {
        let attribute = |name: &str| job.spec.run.slurm.get(name).cloned();
        let user = view.user_of_job(job);
        // The name of a token or certificate is not that of a mailbox, but a tenant's Unix users are not the site's.
        let is_local = user.kind != UserKind::Person && user.tenant.is_none();
        let submitter = attribute("SLURM_JOB_USER").filter(|_| is_local);
        // A buyer chooses the names of its members, which are therefore not the site's mailboxes.
        let mailbox =
            user.tenant.as_ref().filter(|_| user.kind == UserKind::Member).unwrap_or(&user.name);
        let recipients = attribute(MAIL_USER).or(submitter).unwrap_or_else(|| mailbox.clone());
        if !is_recipient_list(&recipients) {
            return None;
        }
        let name = plain(&attribute("SLURM_JOB_NAME").unwrap_or_else(|| job.spec.name.clone()));
        let (id, state, kind) = (job.own_id, state(mail, job), kind(mail.event));
        let mut variables = vec![
            ("ROWEN_JOB_ID", job.id.0.to_string()),
            ("ROWEN_TENANT", job.spec.tenant.clone()),
            ("SLURM_CLUSTER_NAME", "rowen".to_owned()),
            ("SLURM_JOBID", id.to_string()),
            ("SLURM_JOB_ID", id.to_string()),
            ("SLURM_JOB_ACCOUNT", job.spec.accounted_to().to_owned()),
            ("SLURM_JOB_MAIL_TYPE", kind.to_owned()),
            ("SLURM_JOB_NAME", name.clone()),
            ("SLURM_JOB_NODELIST", nodes(view, job)),
            (
                "SLURM_JOB_NUM_NODES",
                job.spec.roles().map_or(job.spec.workers, Roles::workers).to_string(),
            ),
            ("SLURM_JOB_PARTITION", job.spec.queue.clone()),
            ("SLURM_JOB_RESTART_COUNT", mail.attempt.saturating_sub(1).to_string()),
            ("SLURM_JOB_STATE", state.to_owned()),
            ("SLURM_JOB_USER", user.name),
        ];
        let optional = [
            ("SLURM_JOB_COMMENT", attribute("comment")),
            ("SLURM_JOB_QOS", attribute("SLURM_JOB_QOS").as_deref().map(plain)),
            ("SLURM_JOB_START_TIME", mail.bound_ms.map(|ms| (ms / 1_000).to_string())),
            ("SLURM_JOB_WORK_DIR", job.spec.working_dir.clone()),
            ("SLURM_ARRAY_JOB_ID", array.map(|one| one.own_id.to_string())),
            ("SLURM_ARRAY_JOB_ID", job.array.is_some().then(|| id.to_string())),
            ("SLURM_ARRAY_TASK_ID", job.task_of.map(|task| task.index.to_string())),
        ];
        variables.extend(optional.into_iter().filter_map(|(name, value)| Some((name, value?))));

        let title = match array.zip(job.task_of) {
            Some((array, task)) => {
                format!("Array Task Job_id={}_{} ({id})", array.own_id, task.index)
            }
            None if job.array.is_some() => format!("Array Summary Job_id={id}_* ({id})"),
            None => format!("Job_id={id}"),
        };
        let mut subject = format!("Slurm {title} Name={name} {kind}");
        if let Some((label, variable, since_ms)) = period(mail, job) {
            let time = duration(mail.at_ms.saturating_sub(since_ms));
            subject += &format!(", {label} time {time}");
            variables.push((variable, time));
        }
        let rows =
            (mail.event == MailEvent::Idle).then(|| [job].into_iter().chain(view.tasks_of(job.id)));
        let warned = rows
            .into_iter()
            .flatten()
            .find_map(|row| Some((row, row.idle_warning.as_deref()?.note()?)));
        if let Some((job, note)) = warned {
            subject += &job
                .part_name()
                .filter(|_| job.id != mail.job)
                .map_or(String::new(), |part| format!(", task {part}"));
            let words = Words::new(view, Reader::Tenant(&job.spec.tenant));
            subject += &format!(", {}", words.event(Some(job), &note).sentence);
        }
        if matches!(mail.event, MailEvent::End | MailEvent::Fail) {
            let code = job.exit_code;
            subject += &match &job.array {
                Some(_) if view.task_counts(job).is_some_and(|counts| counts.completed > 0) => {
                    format!(", {}, ExitCode [0-{code}]", if code == 0 { state } else { "Mixed" })
                }
                Some(_) => format!(", {state}, MaxExitCode [{code}]"),
                None => format!(", {state}, ExitCode {code}"),
            };
            variables.extend([
                ("SLURM_JOB_END_TIME", (mail.at_ms / 1_000).to_string()),
                ("SLURM_JOB_EXIT_CODE", (i64::from(code) << 8).to_string()), // a status of wait(2)
                ("SLURM_JOB_EXIT_CODE2", format!("{code}:0")),
                ("SLURM_JOB_EXIT_CODE_MAX", code.to_string()),
            ]);
        }
        variables.iter_mut().for_each(|(_, value)| *value = one_line(value));
        Some(Message { job: job.id, subject, recipients, variables })
    }
}

fn kind(event: MailEvent) -> &'static str {
    match event {
        MailEvent::Begin => "Began",
        MailEvent::End => "Ended",
        MailEvent::Fail => "Failed",
        MailEvent::Requeue => "Requeued",
        MailEvent::InvalidDependency => "Invalid dependency",
        MailEvent::Limit50 => "Reached 50% of time limit",
        MailEvent::Limit80 => "Reached 80% of time limit",
        MailEvent::Limit90 => "Reached 90% of time limit",
        MailEvent::Limit => "Reached time limit",
        MailEvent::Idle => "Idle",
    }
}

/// The job's state at the time of the event.
fn state(mail: &Mail, job: &Job) -> &'static str {
    match mail.event {
        MailEvent::Requeue | MailEvent::InvalidDependency => "PENDING",
        MailEvent::End | MailEvent::Fail => match (job.state, job.reason.why()) {
            (JobState::Completed, _) => "COMPLETED",
            (JobState::Cancelled, _) => "CANCELLED",
            (_, Some(Why::TimeLimit { .. })) => "TIMEOUT",
            _ => "FAILED",
        },
        _ => "RUNNING",
    }
}

/// The period that the event ends: its label, its variable and its start. The summary of an array has none.
fn period(mail: &Mail, job: &Job) -> Option<(&'static str, &'static str, u64)> {
    match mail.event {
        _ if job.array.is_some() => None,
        MailEvent::InvalidDependency => None,
        MailEvent::Begin => Some(("Queued", "SLURM_JOB_QUEUED_TIME", mail.queued_ms)),
        _ => Some(("Run", "SLURM_JOB_RUN_TIME", mail.bound_ms.unwrap_or(mail.at_ms))),
    }
}

fn nodes(view: &Cluster, job: &Job) -> String {
    let allocation = job.allocation.and_then(|id| view.allocations().get(id));
    let tasks = allocation.map_or(&job.last_tasks, |allocation| &allocation.tasks);
    let names: BTreeSet<String> =
        tasks.iter().filter_map(|task| Some(view.nodes().get(task.node)?.name.clone())).collect();
    hostlist::compress(&Vec::from_iter(names))
}

fn duration(ms: u64) -> String {
    let seconds = ms / 1_000;
    let clock = format!("{:02}:{:02}:{:02}", seconds / 3_600 % 24, seconds / 60 % 60, seconds % 60);
    match seconds / 86_400 {
        0 => clock,
        days => format!("{days}-{clock}"),
    }
}

/// Replaces every character that a mail header or a shell could interpret. Some mail programs are scripts that pass
/// the subject to a shell.
fn plain(text: &str) -> String {
    let keep = |c: char| if c.is_ascii_alphanumeric() || ".,:+-@".contains(c) { c } else { '_' };
    text.chars().take(MAX_NAME_CHARS).map(keep).collect()
}

fn one_line(text: &str) -> String {
    text.chars().take(MAX_VALUE_CHARS).map(|c| if c.is_control() { ' ' } else { c }).collect()
}
