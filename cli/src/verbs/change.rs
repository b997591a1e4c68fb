//! `job hold`, `release`, `set` and `signal`.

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
    /// Job ids, tasks of arrays like 12_3, or names that only one live job has.
    #[arg(value_name = "JOB")]
    ids: Vec<String>,
    /// 0 to 1000, higher goes first.
    #[arg(short = 'p', long, value_name = "N", group = "settings")]
    priority: Option<u32>,
    /// The whole time limit: 26h. +2h adds to it, and `none` takes it away.
    #[arg(short = 't', long, value_name = "TIME", value_parser = time_limit, group = "settings")]
    time_limit: Option<TimeLimit>,
    /// Move a job that waits to this queue.
    #[arg(long, value_name = "NAME", group = "settings")]
    queue: Option<String>,
    /// The new name.
    #[arg(long, value_name = "NAME", group = "settings")]
    name: Option<String>,
    /// How many tasks of an array may run at once, or 0 for no limit. Running tasks continue.
    #[arg(long, value_name = "N", group = "settings")]
    throttle: Option<u32>,
    /// Instead of ids: all live jobs of which this is true. Without --user they are your own.
    #[command(flatten)]
    choice: SetChoiceArgs,
}

/// `job signal`.
#[derive(Debug, Args)]
#[command(override_usage = "rowen job signal [OPTIONS] [JOB]... <SIGNAL>")]
pub(crate) struct SignalArgs {
    /// Signal the processes that the job's command has started, and not the command itself.
    #[arg(long)]
    children: bool,
    /// The jobs, and the signal as the last word.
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
