//! `PodService`: the state that `rowen-kube` reads, and the changes that it requests.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use rowen_api::v1::{
    self,
    change_pods_request::{Block, Change, Complete, Finish, Resize, Submit, submit::Spec},
};
use rowen_state::{
    command::Command,
    model::{AllocationId, FillerId, JobId},
    scheduler::pods::PodCommand,
};
use tonic::{Request, Response, Status};

use super::{
    job,
    shared::{invalid, sent},
};
use crate::{
    auth,
    convert::{self, pods},
    identity::principal::{Principal, principal},
    server::Server,
};

/// The longest wait for a change. It is shorter than the time after which a client tries another replica.
const WAIT: Duration = Duration::from_secs(1);

pub(super) struct PodApi(pub(super) Arc<Server>);

impl v1::pod_service_server::PodService for PodApi {
    async fn get_pod_state(
        &self,
        request: Request<v1::GetPodStateRequest>,
    ) -> Result<Response<v1::PodState>, Status> {
        let principal = principal(&request)?;
        let view = self.0.log.read().await?;
        if let Some(leading) = self.0.leader.leading() {
            leading.pod_rounds.fetch_add(1, Relaxed);
            let mut known = crate::mutex::lock(&leading.has_gpu_policy);
            *known = request.get_ref().has_gpu_policy.or(*known);
        }
        let agents =
            self.0.leader.leading().map(|leading| leading.sessions.runs_pods()).unwrap_or_default();
        Ok(Response::new(
            self.0
                .questions
                .scan(&principal, &view, move |view| pods::state(view, &agents))
                .await?,
        ))
    }

    async fn await_change(
        &self,
        request: Request<v1::AwaitChangeRequest>,
    ) -> Result<Response<v1::AwaitChangeResponse>, Status> {
        let (mut views, after) = (self.0.log.feed.views.clone(), request.get_ref().after_index);
        let changed = async { views.wait_for(|view| view.applied() > after).await.is_ok() };
        let _ = tokio::time::timeout(WAIT, changed).await;
        Ok(Response::new(v1::AwaitChangeResponse {}))
    }

    async fn change_pods(
        &self,
        request: Request<v1::ChangePodsRequest>,
    ) -> Result<Response<v1::ChangePodsResponse>, Status> {
        let principal = principal(&request)?;
        let v1::ChangePodsRequest { request, change } = request.into_inner();
        let id = convert::request_id(request).map_err(invalid)?;
        let change = sent("change", change)?;
        auth::pods::check_change(&self.0, &principal, &change).await?;
        let command = match change {
            Change::Submit(submit) => self.submission(&principal, submit)?,
            Change::Nodes(nodes) => Command::Pods(pods::set_nodes(&self.0.log.view(), nodes)),
            Change::Assign(assign) => {
                let all: Result<_, _> =
                    assign.assignments.into_iter().map(pods::assignment).collect();
                Command::Pods(PodCommand::Assign(all.map_err(invalid)?))
            }
            Change::Complete(Complete { job, attempt }) => {
                Command::Pods(PodCommand::Complete { job: JobId(job), attempt })
            }
            Change::Block(Block { job, attempt }) => {
                Command::Pods(PodCommand::Block { job: JobId(job), attempt })
            }
            Change::Marks(all) => {
                Command::Pods(PodCommand::Mark(all.marks.into_iter().map(pods::mark).collect()))
            }
            Change::Finish(Finish { job, attempt, exit_code }) => {
                Command::Pods(PodCommand::Finish { job: JobId(job), attempt, exit_code })
            }
            Change::Resize(Resize { filler, max_instances, stop }) => {
                let stop = stop.into_iter().map(AllocationId).collect();
                Command::Pods(PodCommand::Resize {
                    filler: FillerId(filler),
                    max: max_instances,
                    stop,
                })
            }
        };
        let done = self.0.log.propose(&principal, id, command).await?;
        Ok(Response::new(v1::ChangePodsResponse { index: done.index }))
    }
}

impl PodApi {
    /// The caller acts for a tenant. A buyer's pods are limited like the buyer's own jobs.
    fn check_billed(&self, tenant: &str, queue: Option<&str>) -> Result<(), Status> {
        let view = self.0.log.view();
        if view.commerce().buyer_named(tenant).is_none()
            || queue.is_some_and(|queue| job::is_open_to_buyer(&view, tenant, queue))
        {
            return Ok(());
        }
        let what = queue.map_or("fillers".into(), |queue| format!("queue {queue}"));
        Err(Status::permission_denied(format!(
            "tenant {tenant} is a buyer, and would not be billed for {what}; use a queue for buyers"
        )))
    }

    fn submission(&self, principal: &Principal, submit: Submit) -> Result<Command, Status> {
        let group = Some(pods::group_from_proto(sent("group", submit.group)?).map_err(invalid)?);
        let class = |at: usize| sent("classes", submit.classes.get(at).copied()).map(Some);
        Ok(match sent("spec", submit.spec)? {
            Spec::Job(spec) => {
                let mut spec = job::checked(&self.0, principal, Some(spec))?;
                self.check_billed(&spec.tenant, Some(&spec.queue))?;
                // A rejection would leave the pods pending for a value that their namespace's rule has chosen.
                self.0.log.view().cap_to_queue(&mut spec);
                if !submit.outlives_pods {
                    spec.control.checkpoint_on_notice.get_or_insert(false);
                }
                if spec.roles().is_none() {
                    *spec.shape.nodes.pod_class = class(0)?;
                }
                for (at, role) in spec.roles_mut().enumerate() {
                    *role.shape.nodes.pod_class = class(at)?;
                }
                *spec.run.pods = group;
                match submit.replaces {
                    0 => Command::SubmitJob(spec),
                    job => Command::Pods(PodCommand::Replace(JobId(job), Box::new(spec))),
                }
            }
            Spec::Filler(spec) => {
                let mut spec = convert::filler_spec_from_proto(spec).map_err(invalid)?;
                (*spec.serving.pods, *spec.serving.pod_class) = (group, class(0)?);
                self.check_billed(&spec.tenant, None)?;
                spec.validate().map_err(invalid)?;
                Command::DeployFiller(spec)
            }
        })
    }
}
