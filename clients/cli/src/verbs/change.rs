//! `job hold`, `release`, `set` and `signal`: modify or signal existing jobs.

use clap::{ArgGroup, Args};
use rowen_api::v1::{
    ChangeJobRequest, JobSettings, Signal, change_job_request::Change, job_settings::TimeLimit,
};
use rowen_client::jobs;

use super::choice::{JobIdsArgs, QueuedTasks, SetChoiceArgs, id_of};
use super::session::Session;
use crate::exit::{Outcome, UsageError};
use crate::files;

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
    #[arg(short = 't', long, value_name = "TIME", value_parser = time_limit, group = "settings")]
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
    /// The jobs, followed by the signal as the last argument.
    #[command(flatten)]
    jobs: JobIdsArgs,
}

fn time_limit(text: &str) -> Result<TimeLimit, String> {
    if text == "none" {
        return Ok(TimeLimit::TimeLimitMs(0));
    }
    match files::duration(text.trim_start_matches('+'))?.as_millis() as u64 {
        0 => Err("write a time above 0, or `none`".to_owned()),
        ms if text.starts_with('+') => Ok(TimeLimit::MoreTimeMs(ms)),
        ms => Ok(TimeLimit::TimeLimitMs(ms)),
    }
}

/// `job hold`.
pub(super) async fn hold(session: &mut Session, args: JobIdsArgs) -> Outcome {
    change(session, args, Change::Hold(true), "is on hold").await
}

/// `job release`.
pub(super) async fn release(session: &mut Session, args: JobIdsArgs) -> Outcome {
    change(session, args, Change::Hold(false), "is released").await
}

/// `job set`.
pub(super) async fn set(session: &mut Session, args: SetArgs) -> Outcome {
    let SetArgs { ids, priority, time_limit, queue, name, throttle, choice } = args;
    let settings = Change::Set(JobSettings { name, queue, priority, time_limit, throttle });
    change(session, JobIdsArgs { ids, choice: choice.into() }, settings, "is changed").await
}

/// `job signal`.
pub(super) async fn signal(session: &mut Session, mut args: SignalArgs) -> Outcome {
    // A number is not taken for a signal, because it could as well be a job.
    let name = args.jobs.ids.pop().filter(|name| name.starts_with(char::is_alphabetic));
    let name =
        name.ok_or_else(|| UsageError("name the signal last: rowen job signal 12 USR1".into()))?;
    let signal = Signal {
        number: files::signal_number(&name).map_err(UsageError)?,
        to_children: args.children,
    };
    change(session, args.jobs, Change::Signal(signal), &format!("gets {name}")).await
}

async fn change(session: &mut Session, args: JobIdsArgs, change: Change, done: &str) -> Outcome {
    let one = async |session: &mut Session, id: &String| {
        let known = match change {
            Change::Set(JobSettings { name: Some(_), .. }) => {
                id_of(&mut session.client, id).await?
            }
            _ => id.clone(),
        };
        let request = ChangeJobRequest {
            request: session.client.request_id(),
            id: known,
            change: Some(change.clone()),
        };
        let send = |ch, r| async move { jobs(ch).change_job(r).await };
        let index = session.client.call(request, send).await?.index;
        session.changed("job", id, index, &format!("Job {id} {done}."))
    };
    let queued = match change {
        Change::Hold(_) => QueuedTasks::AsArray,
        _ => QueuedTasks::OneByOne,
    };
    let meant = args.choice.live(&mut session.client, args.ids, queued).await?;
    meant.each(session, one).await
}
