//! The `scontrol` commands that change jobs and nodes.

use std::collections::BTreeSet;

use anyhow::{Context as _, bail, ensure};
use rowen_api::v1::{
    ChangeJobRequest, CordonNodeRequest, DrainNodeRequest, GetJobRequest, JobSettings, JobState,
    RequeueJobRequest, UndrainNodeRequest, change_job_request, change_jobs_request::Change,
};
use tokio::signal::unix::{SignalKind, signal};

use super::settings;
use crate::{
    Command, Outcome,
    jobs::{self, Filter, INVALID_ID, Selector},
    record::{Record, State, records},
    scancel,
};

/// How often `requeuehold` stops a job again that has restarted before it was held.
const RESTARTS: u32 = 3;

/// The jobs for a change that always applies to all components. A later component is accepted only together with its job.
fn targets(words: &[String]) -> anyhow::Result<Vec<String>> {
    let (whole, components): (Vec<_>, Vec<_>) =
        selectors(words)?.into_iter().partition(|id| id.later_component().is_none());
    let targets: Vec<String> = whole.iter().flat_map(Selector::targets).collect();
    if let Some(job) =
        components.iter().flat_map(Selector::targets).find(|id| !targets.contains(id))
    {
        bail!("cannot change one component of job {job}; to change the whole job, specify {job}");
    }
    Ok(targets)
}

fn selectors(words: &[String]) -> anyhow::Result<Vec<Selector>> {
    let without_key = |word: &String| {
        word.split_once('=')
            .filter(|(key, _)| key.eq_ignore_ascii_case("jobid"))
            .map_or(word.as_str(), |(_, ids)| ids)
            .to_owned()
    };
    let ids = Selector::parse(&words.iter().map(without_key).collect::<Vec<_>>())?;
    ensure!(!ids.is_empty(), "too few arguments: specify a job ID");
    Ok(ids)
}

async fn apply(command: &mut Command, ids: &[String], change: Change) -> Outcome {
    let failures = scancel::apply(&mut command.client, ids, change).await?;
    for failure in &failures {
        let (id, why) = (&failure.id, &failure.message);
        command.say(&match is_unknown_job(failure) {
            true => format!("error: {INVALID_ID} for job {id}"),
            false => format!("error: cannot update job {id}: {why}"),
        });
    }
    Ok((!failures.is_empty()).into())
}

/// Whether a change failed because its job does not exist. It can also name a node or a partition that does not exist.
fn is_unknown_job(failure: &rowen_api::v1::ChangeJobResult) -> bool {
    // The lookup of a job fails before a command is proposed, and so without a reason code.
    failure.code == tonic::Code::NotFound as i32
        && matches!(failure.reason_code.as_str(), "" | "no_such_job")
}

pub(super) async fn hold(command: &mut Command, words: &[String], is_held: bool) -> Outcome {
    let (mut ids, mut others) = (Vec::new(), Vec::new());
    for word in words {
        match word.split_once('=') {
            Some((key, name)) if ["name", "jobname"].contains(&&*key.to_ascii_lowercase()) => {
                ids.extend(pending_named(command, name).await?)
            }
            _ => others.push(word.clone()),
        }
    }
    if ids.is_empty() || !others.is_empty() {
        // The components start together, so holding one holds them all.
        ids.extend(selectors(&others)?.iter().flat_map(Selector::targets));
    }
    apply(command, &ids, Change::Hold(is_held)).await
}

/// The pending jobs and arrays with a name. As in `scancel`, only an operator selects the jobs of other users.
async fn pending_named(command: &mut Command, name: &str) -> anyhow::Result<Vec<String>> {
    let rights = command.client.who_am_i(Default::default()).await?.rights;
    let filter = Filter {
        is_mine: !rights.iter().any(|right| right == "operate"),
        names: vec![name.to_owned()],
        states: Some(vec![State::Pending]),
        ..Filter::default()
    };
    let jobs = jobs::active(&mut command.client, filter.choice(), true).await?;
    let selected = filter.apply(records(&jobs), Record::state);
    let ids: BTreeSet<u64> = selected.iter().map(Record::array_id).collect();
    ensure!(!ids.is_empty(), "no pending job is named {name:?}");
    Ok(ids.iter().map(u64::to_string).collect())
}

pub(super) async fn requeue(command: &mut Command, words: &[String], holds: bool) -> Outcome {
    // A job that requeues itself can receive SIGTERM before this command returns, and must still see it succeed.
    let _ignored =
        crate::variable("SLURM_JOB_ID").map(|_| signal(SignalKind::terminate())).transpose()?;
    for id in targets(words)? {
        requeue_one(command, &id, !holds).await?;
        if !holds {
            continue;
        }
        let ids = [id];
        // The job can stop and restart between the two calls.
        for _ in 0..RESTARTS {
            let failures = scancel::apply(&mut command.client, &ids, Change::Hold(true)).await?;
            if !failures.iter().any(|failure| failure.reason_code == "job_started") {
                break;
            }
            requeue_one(command, &ids[0], false).await?;
        }
        if apply(command, &ids, Change::Hold(true)).await? != 0 {
            return Ok(1);
        }
    }
    Ok(0)
}

async fn requeue_one(command: &mut Command, id: &str, finished: bool) -> anyhow::Result<()> {
    let request = RequeueJobRequest { id: id.into(), finished, ..Default::default() };
    match command.client.requeue_job(request).await {
        Ok(done) if done.new_id > 0 => {
            command.say(&format!("job {id} had finished, and runs again as job {}", done.new_id))
        }
        Ok(_) => {}
        Err(error) if error.is_not_found() => bail!("{INVALID_ID} for job {id}"),
        Err(error) => {
            // A program that is warned of a preemption asks for a requeue that is already under way.
            let job =
                command.client.get_job(GetJobRequest { id: id.into(), at_leader: true }).await?;
            let code = job.why.as_ref().map_or("", |why| &why.code);
            let is_final =
                ["cancelled", "completed", "time_limit", "worker_failed"].contains(&code);
            let restarts = job.spec.as_ref().is_some_and(|spec| {
                (!spec.no_requeue || code == "requeued") && spec.kind != "interactive"
            });
            let is_denied = matches!(&error, rowen_client::CallError::Refused { status } if status.code() == tonic::Code::PermissionDenied);
            if job.state() != JobState::Stopping || is_final || !restarts || is_denied {
                return Err(error.into());
            }
        }
    }
    Ok(())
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
        return update_jobs(command, &targets(&[ids])?, settings::parse(&pairs)?).await;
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
    for name in crate::host_file::expand(&list)? {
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

async fn update_jobs(command: &mut Command, ids: &[String], new: JobSettings) -> Outcome {
    if new.after.is_none() {
        return apply(command, ids, Change::Set(new)).await;
    }
    let mut code = 0;
    for id in ids {
        let change = Some(change_job_request::Change::Set(new.clone()));
        let request = ChangeJobRequest { request: None, id: id.clone(), change };
        if let Err(error) = command.client.change_job(request).await {
            command.say(&format!("error: cannot update job {id}: {error}"));
            code = 1;
        }
    }
    Ok(code)
}

#[cfg(test)]
mod tests {
    use rowen_api::v1::ChangeJobResult;
    use tonic::Code;

    use super::is_unknown_job;

    #[test]
    fn a_missing_partition_is_not_an_unknown_job() {
        let check = |code: Code, reason: &str| {
            let message = "there is no queue bigjobs".into();
            let failure = ChangeJobResult {
                code: code.into(),
                reason_code: reason.into(),
                message,
                ..Default::default()
            };
            is_unknown_job(&failure)
        };
        assert!(check(Code::NotFound, "") && check(Code::NotFound, "no_such_job"));
        assert!(!check(Code::NotFound, "no_such_queue") && !check(Code::PermissionDenied, ""));
    }
}
