//! `job hold`, `release`, `set` and `signal`: modify or signal existing jobs.

use clap::{ArgGroup, Args};
use rowen_api::v1::{
    JobSettings, ReplicaRange, Signal, SignalStepRequest, change_jobs_request::Change,
    job_settings::TimeLimit,
};

use super::action::Action;
use super::bulk;
use super::choice::{JobIdsArgs, SetChoiceArgs, id_of};
use super::session::Session;
use super::settings::{Before, Subject};
use crate::exit::{Outcome, UsageError};

/// `job set`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("settings").required(true).multiple(true)))]
pub(crate) struct SetArgs {
    /// Job IDs, array tasks such as 12_3, or names that identify one active job.
    ///
    /// Instead of listing jobs, you can select active jobs with filters such as --me or --state. Filters match only
    /// your own jobs unless you pass --user.
    #[arg(value_name = "JOB")]
    ids: Vec<String>,
    /// New priority, from 0 to 1000; higher priorities are scheduled first.
    #[arg(short = 'p', long, value_name = "N", group = "settings")]
    priority: Option<u32>,
    /// New total time limit, such as 26h; use +2h to extend the limit or `none` to remove it.
    #[arg(short = 't', long, value_name = "TIME", value_parser = rowen_spec::time_limit, group = "settings")]
    time_limit: Option<TimeLimit>,
    /// Move a waiting job to this queue.
    #[arg(long, value_name = "NAME", group = "settings")]
    queue: Option<String>,
    /// New name of the job.
    #[arg(long, value_name = "NAME", group = "settings")]
    name: Option<String>,
    /// Maximum number of array tasks that run at once, or 0 for no limit.
    ///
    /// Tasks that are already running continue.
    #[arg(long, value_name = "N", group = "settings")]
    throttle: Option<u32>,
    /// New number or range of replicas for a role, such as train=4 or train=2-8.
    #[arg(long, value_name = "ROLE=MIN[-MAX]", value_parser = rowen_spec::replica_range, group = "settings")]
    replicas: Option<ReplicaRange>,
    /// Let the job restart in another site than the one where it ran; --any-site=false reverses this.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", group = "settings")]
    any_site: Option<bool>,
    /// New limit of restarts after failures, including those already used; applies to every array task and every role.
    #[arg(long, value_name = "N", group = "settings")]
    restarts: Option<u32>,
    /// New limit of restarts after hangs (`progress.restarts`), including those already used.
    #[arg(long, value_name = "N", group = "settings")]
    hang_restarts: Option<u32>,
    /// Filters that select active jobs instead of IDs. Without --user, they match only the caller's jobs.
    #[command(flatten)]
    choice: SetChoiceArgs,
}

/// `job signal`.
#[derive(Debug, Args)]
#[command(override_usage = "rowen job signal [OPTIONS] [JOB]... <SIGNAL>")]
pub(crate) struct SignalArgs {
    /// Signal the processes started by the job's command, instead of the command itself.
    #[arg(long)]
    children: bool,
    /// Signal only the tasks of the step with this number.
    #[arg(long, value_name = "N", conflicts_with = "children")]
    step: Option<u32>,
    /// The jobs, followed by the signal as the last argument.
    #[command(flatten)]
    jobs: JobIdsArgs,
}

/// `job hold`.
pub(super) async fn hold(session: &mut Session, args: JobIdsArgs) -> Outcome {
    bulk::apply(session, args, Action::new(Change::Hold(true))).await
}

/// `job release`.
pub(super) async fn release(session: &mut Session, args: JobIdsArgs) -> Outcome {
    bulk::apply(session, args, Action::new(Change::Hold(false))).await
}

/// `job set`.
pub(super) async fn set(session: &mut Session, args: SetArgs) -> Outcome {
    let SetArgs {
        ids,
        priority,
        time_limit,
        queue,
        name,
        throttle,
        replicas,
        any_site,
        restarts,
        hang_restarts,
        choice,
    } = args;
    // Reading each job would slow a bulk change.
    let before = match &ids[..] {
        [id] if session.out.is_text() && !id.contains('[') => {
            // After a rename, the old name no longer finds the job.
            let stable =
                if name.is_some() { id_of(&mut session.client, id).await.ok() } else { None };
            Subject::Job(stable.unwrap_or(id.clone())).before(session).await
        }
        _ => Before::default(),
    };
    let settings = Change::Set(JobSettings {
        name,
        queue,
        priority,
        time_limit,
        throttle,
        replicas,
        any_site,
        restarts,
        hang_restarts,
        ..Default::default()
    });
    bulk::apply(session, JobIdsArgs { ids, choice: choice.into() }, Action::new(settings)).await?;
    before.print(session).await
}

/// `job signal`.
pub(super) async fn signal(session: &mut Session, mut args: SignalArgs) -> Outcome {
    let signal_name = pop_signal(&mut args.jobs.ids)?;
    let number = rowen_spec::signal_number(&signal_name).map_err(UsageError)?;
    if let Some(step) = args.step {
        let [job] = &args.jobs.ids[..] else {
            return Err(UsageError(
                "--step needs exactly one job: rowen job signal 12 --step 0 USR1".into(),
            )
            .into());
        };
        let request = SignalStepRequest { request: None, job: job.clone(), step, signal: number };
        session.client.signal_step(request).await?;
        let view = serde_json::json!({ "job": job, "step": step, "signal": number });
        return session.done(&view, &format!("Sent {signal_name} to step {job}.{step}."));
    }
    let change = Change::Signal(Signal { number, to_children: args.children });
    bulk::apply(session, args.jobs, Action { signal_name, ..Action::new(change) }).await
}

/// Removes the signal name from the end of the arguments. A number is rejected, because it could also be a job ID.
fn pop_signal(words: &mut Vec<String>) -> Result<String, UsageError> {
    let last = words.pop().unwrap_or_default();
    if last.starts_with(char::is_alphabetic) {
        return Ok(last);
    }
    let signal = last.parse::<i32>().ok().and_then(|n| nix::sys::signal::Signal::try_from(n).ok());
    Err(UsageError(match signal.filter(|_| !words.is_empty()) {
        Some(signal) => format!(
            "{last} could be a job ID or a signal number; use the signal's name: rowen job signal {} {}",
            words.join(" "),
            signal.as_str().trim_start_matches("SIG")
        ),
        None => "the last argument must be a signal name: rowen job signal 12 USR1".to_owned(),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signal_number_is_rejected_with_the_right_command() {
        let error = pop_signal(&mut vec!["7".into(), "15".into()]).unwrap_err();
        assert!(error.0.ends_with("rowen job signal 7 TERM"), "{error}");
    }
}
