//! The `scontrol` commands that change jobs and nodes.

use anyhow::{Context as _, bail, ensure};
use rowen_api::v1::{
    CordonNodeRequest, DrainNodeRequest, GetJobRequest, JobSettings, JobState, RequeueJobRequest,
    UndrainNodeRequest, change_jobs_request::Change, job_settings::TimeLimit,
};
use rowen_spec::sbatch::{job_name, site_name, values};
use rowen_topology::hostlist;
use tokio::signal::unix::{SignalKind, signal};

use crate::{
    Command, Outcome,
    jobs::{INVALID_ID, Selector},
    scancel,
};

fn targets(words: &[String]) -> anyhow::Result<Vec<String>> {
    let without_key = |word: &String| {
        word.split_once('=')
            .filter(|(key, _)| key.eq_ignore_ascii_case("jobid"))
            .map_or(word.as_str(), |(_, ids)| ids)
            .to_owned()
    };
    let ids = Selector::parse(&words.iter().map(without_key).collect::<Vec<_>>())?;
    ensure!(!ids.is_empty(), "too few arguments: specify a job ID");
    Ok(ids.iter().flat_map(Selector::targets).collect())
}

async fn apply(command: &mut Command, ids: &[String], change: Change) -> Outcome {
    let failures = scancel::apply(&mut command.client, ids, change).await?;
    for failure in &failures {
        let why = if failure.code == tonic::Code::NotFound as i32 {
            INVALID_ID
        } else {
            &failure.message
        };
        command.say(&format!("error: {why} for job {}", failure.id));
    }
    Ok((!failures.is_empty()).into())
}

pub(super) async fn hold(command: &mut Command, words: &[String], is_held: bool) -> Outcome {
    apply(command, &targets(words)?, Change::Hold(is_held)).await
}

pub(super) async fn requeue(command: &mut Command, words: &[String], holds: bool) -> Outcome {
    // A job that requeues itself can receive SIGTERM before this command returns, and must still see it succeed.
    let _ignored =
        crate::variable("SLURM_JOB_ID").map(|_| signal(SignalKind::terminate())).transpose()?;
    for id in targets(words)? {
        let request = RequeueJobRequest { id: id.clone(), finished: !holds, ..Default::default() };
        match command.client.requeue_job(request).await {
            Ok(done) if done.new_id > 0 => command
                .say(&format!("job {id} had finished, and runs again as job {}", done.new_id)),
            Ok(_) => {}
            Err(error) if error.is_not_found() => bail!("{INVALID_ID} for job {id}"),
            Err(error) => {
                // A program that is warned of a preemption asks for a requeue that is already under way.
                let job = command
                    .client
                    .get_job(GetJobRequest { id: id.clone(), at_leader: true })
                    .await?;
                let is_final = job
                    .why
                    .as_ref()
                    .is_some_and(|why| ["cancelled", "time_limit"].contains(&why.code.as_str()));
                let restarts = job
                    .spec
                    .as_ref()
                    .is_some_and(|spec| !spec.no_requeue && spec.kind != "interactive");
                let is_denied = matches!(&error, rowen_client::CallError::Refused { status } if status.code() == tonic::Code::PermissionDenied);
                if job.state() != JobState::Stopping || is_final || !restarts || is_denied {
                    return Err(error.into());
                }
            }
        }
        if holds && apply(command, &[id], Change::Hold(true)).await? != 0 {
            return Ok(1);
        }
    }
    Ok(0)
}

pub(super) async fn update(command: &mut Command, words: &[String]) -> Outcome {
    // `job 12` means the same as `job=12`.
    let words = match words {
        [key, value, rest @ ..] if !key.contains('=') => {
            [&[format!("{key}={value}")], rest].concat()
        }
        words => words.to_vec(),
    };
    let pair = |word: &String| {
        word.split_once('=').map(|(key, value)| (key.to_ascii_lowercase(), value.to_owned()))
    };
    let pairs = words
        .iter()
        .map(|word| pair(word).with_context(|| format!("Invalid input: {word}; use Key=Value")));
    let mut pairs = pairs.collect::<anyhow::Result<Vec<_>>>()?;
    let mut take = |keys: &[&str]| {
        pairs.iter().position(|(key, _)| keys.contains(&key.as_str())).map(|at| pairs.remove(at).1)
    };
    if let Some(ids) = take(&["jobid", "job"]) {
        return apply(command, &targets(&[ids])?, Change::Set(settings(&pairs)?)).await;
    }
    let list = take(&["nodename", "node"])
        .context("only jobs and nodes can be updated; use JobId=ID or NodeName=LIST")?;
    let (state, reason) = (
        take(&["state"]).unwrap_or_default().to_ascii_lowercase(),
        take(&["reason"]).unwrap_or_default(),
    );
    pairs.first().map_or(Ok(()), |(key, _)| {
        Err(anyhow::anyhow!("Update of this parameter is not supported: {key}"))
    })?;
    for name in hostlist::expand(&list)? {
        let (client, request, reason) = (&mut command.client, None, reason.clone());
        match state.as_str() {
            "drain" | "down" if reason.is_empty() => {
                bail!("You must specify a reason when DOWNING or DRAINING a node")
            }
            // Slurm's drain lets running jobs finish, which Rowen calls a cordon.
            "drain" => _ = client.cordon_node(CordonNodeRequest { request, name, reason }).await?,
            "down" => _ = client.drain_node(DrainNodeRequest { request, name, reason }).await?,
            "resume" | "idle" | "undrain" => {
                _ = client.undrain_node(UndrainNodeRequest { request, name }).await?
            }
            _ => bail!("Invalid node state specified; use DRAIN, DOWN or RESUME"),
        }
    }
    Ok(0)
}

fn settings(pairs: &[(String, String)]) -> anyhow::Result<JobSettings> {
    ensure!(!pairs.is_empty(), "No changes specified");
    let mut settings = JobSettings::default();
    for (key, value) in pairs {
        let number = || value.parse().with_context(|| format!("Invalid {key} value: {value}"));
        let ms = |text: &str| {
            let seconds = values::seconds(text).map_err(anyhow::Error::msg)?;
            anyhow::Ok(seconds.unwrap_or(0).next_multiple_of(60) * 1_000)
        };
        match (key.as_str(), value.strip_prefix('+')) {
            ("jobname" | "name", _) => settings.name = Some(job_name(value)),
            ("partition", _) => settings.queue = Some(site_name(value)),
            ("priority", _) => settings.priority = Some(number()?),
            ("arraytaskthrottle", _) => settings.throttle = Some(number()?),
            ("timelimit", Some(more)) => {
                settings.time_limit = Some(TimeLimit::MoreTimeMs(ms(more)?))
            }
            ("timelimit+", _) => settings.time_limit = Some(TimeLimit::MoreTimeMs(ms(value)?)),
            ("timelimit", None) => settings.time_limit = Some(TimeLimit::TimeLimitMs(ms(value)?)),
            _ => bail!("Update of this parameter is not supported: {key}"),
        }
    }
    Ok(settings)
}
