//! Submits a changed copy of a job. Its exported variables and the credentials of its files never leave the server.

use std::{collections::BTreeMap, sync::Arc};

use rowen_api::v1;
use rowen_state::{
    Cluster,
    scheduler::jobs::{JobSpec, Text},
};
use tonic::Status;

use super::{JobApi, lookup, tenant::Seen};
use crate::{
    consensus::log::refusal_status, convert, identity::principal::Principal, server::Server,
    services::shared::sent,
};

pub(crate) fn template(
    server: &Server,
    seen: &Seen<'_>,
    id: &str,
) -> Result<v1::JobTemplate, Status> {
    let (spec, lacks_inputs) = original(server, seen, id)?;
    let script = text(seen.view, spec.run.script.as_ref());
    Ok(v1::JobTemplate {
        spec: Some(v1::JobSpec {
            script,
            ..convert::job_spec_to_proto(seen.view, &spec, seen.words())
        }),
        lacks_inputs,
        exported_variables: exported(seen.view, &spec).len() as u32,
    })
}

pub(crate) async fn submit(
    server: &Arc<Server>,
    principal: &Principal,
    request: v1::CopyJobRequest,
) -> Result<v1::SubmitJobResponse, Status> {
    let (view, mut submission) =
        (server.log.read().await?, sent("submission", request.submission)?);
    let (old, _) = original(server, &Seen { view: &view, principal }, &request.id)?;
    let new = sent("spec", submission.spec.as_mut())?;
    new.slurm.retain(|key, _| match &**key {
        "SLURM_JOB_NAME" => new.name == old.name,
        "SLURM_JOB_PARTITION" => new.queue == old.queue,
        "SLURM_JOB_ACCOUNT" => {
            new.tenant == old.accounted_to() && new.team == old.team.as_deref().unwrap_or_default()
        }
        _ => true,
    });
    new.environment = exported(&view, &old);
    new.cache = old.run.cache.iter().map(convert::cache::file_to_proto).collect();
    JobApi(server.clone()).submit(principal, submission).await
}

/// The job's template, and whether it lacks its inputs.
fn original(server: &Server, seen: &Seen<'_>, id: &str) -> Result<(JobSpec, bool), Status> {
    let job = lookup::find(server.log.replica.archive(), seen, id)?;
    // The copy belongs to the caller, so even an operator would run it with the wrong user and secrets.
    if seen.view.user_of_job(&job) != seen.principal.user {
        return Err(Status::permission_denied("only the job's user can copy it"));
    }
    if job.task_of.is_some() {
        return Err(Status::invalid_argument(
            "id: is a part of a job; copy the whole job or array",
        ));
    }
    let mut spec = job.template().map_err(|refusal| refusal_status(&refusal, seen.words()))?;
    *spec.control.any_dependency = false;
    let spec_gpus = spec.gpus();
    // The copy gets the default for its own queue and size.
    let by_default = *seen.view.policies(&spec.queue).without_accounts().checkpoint_on_notice_gpus;
    spec.control.checkpoint_on_notice.take_if(|saves| *saves && spec_gpus <= u64::from(by_default));
    spec.run.slurm.remove("SLURM_JOB_DEPENDENCY");
    Ok((spec, job.lacks_inputs()))
}

fn exported(view: &Cluster, spec: &JobSpec) -> BTreeMap<String, String> {
    let all = text(view, spec.run.environment.as_ref());
    let pairs = all.split('\0').filter_map(|pair| pair.split_once('='));
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

fn text(view: &Cluster, text: Option<&Text>) -> String {
    match text {
        Some(Text::Stored(id)) => view.text(*id).map(ToString::to_string).unwrap_or_default(),
        Some(Text::Whole(text)) => text.clone(),
        None => String::new(),
    }
}
