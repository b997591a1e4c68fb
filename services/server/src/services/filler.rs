//! `FillerService`: deploys fillers (inference services on idle GPUs), lists them, and reads their logs.

mod sources;
mod story;

use std::sync::Arc;

use rowen_api::v1;
use rowen_state::{
    Cluster,
    command::Command,
    model::{Feature, FillerId, NodeId, Reply, codec},
    scheduler::{
        fillers::{Filler, FillerEdit},
        jobs::{AttemptNodes, FillerSpec},
        nodes::Allocation,
    },
};
use tonic::{Request, Response, Status};

use super::{
    logs::{self, Source, check_stream},
    shared::{Answers, invalid, sent},
};
use crate::{
    consensus::log::Done,
    convert,
    http::endpoints::{self, no_filler},
    identity::{
        principal::{Principal, principal},
        rights::{HIDDEN, Kind},
    },
    leader::market_secret,
    questions::pool::Cost,
    server::Server,
    storage::archive::archive_status,
};

pub(super) struct FillerApi(pub(super) Arc<Server>);

impl v1::filler_service_server::FillerService for FillerApi {
    async fn deploy_filler(
        &self,
        request: Request<v1::DeployFillerRequest>,
    ) -> Result<Response<v1::DeployFillerResponse>, Status> {
        let principal = principal(&request)?;
        let request = request.into_inner();
        let id = convert::request_id(request.request).map_err(invalid)?;
        let mut spec = sent("spec", request.spec)?;
        convert::spell_models(&self.0.log.view(), spec.resources.as_mut(), []);
        // The state cannot tell an `idle` of five minutes from the default, but the user expects instances to stop then.
        if let Some(autoscale) = spec.serve.as_mut().and_then(|serve| serve.autoscale.as_mut())
            && autoscale.idle_ms > 0
        {
            autoscale.keep_warm.get_or_insert(false);
        }
        let mut spec = convert::filler_spec_from_proto(spec).map_err(invalid)?;
        spec.validate().map_err(invalid)?;
        if spec.serving.serve.is_some() {
            market_secret::ensure_secret(&self.0.log).await?;
        }
        let secret_owner = principal.in_log(&self.0.log.view()).secret_owner();
        let warnings = sources::resolve(&self.0, &secret_owner, &mut spec).await?;
        let command = match request.canary {
            false => Command::DeployFiller(spec),
            true => {
                let filler = self.named(&spec.name).await?;
                Command::ChangeFiller { filler, edit: FillerEdit::Canary(Box::new(spec)) }
            }
        };
        let Done { index, reply } = self.0.log.propose(&principal, id, command).await?;
        let Reply::Filler(id) = reply else {
            return Err(Status::internal("unexpected reply when deploying the filler"));
        };
        Ok(Response::new(v1::DeployFillerResponse { id: id.0, index, warnings }))
    }

    async fn list_fillers(
        &self,
        request: Request<v1::ListFillersRequest>,
    ) -> Result<Response<v1::ListFillersResponse>, Status> {
        let (principal, view) = (principal(&request)?, self.0.read_for(&request).await?);
        let (kind, brief) = (principal.kind(), request.get_ref().brief);
        let list = move |view: &Cluster| {
            view.fillers().values().map(|filler| shown(view, kind, filler, brief)).collect()
        };
        let fillers = self.0.questions.scan(&principal, &view, list).await?;
        Ok(view.answer(v1::ListFillersResponse { fillers, index: view.applied() }))
    }

    async fn get_filler(
        &self,
        request: Request<v1::GetFillerRequest>,
    ) -> Result<Response<v1::Filler>, Status> {
        let (principal, view) = (principal(&request)?, self.0.read_for(&request).await?);
        let (name, kind) = (request.into_inner().name, principal.kind());
        let show = move |view: &Cluster| {
            let filler = view.filler_named(&name).ok_or_else(|| no_filler(&name));
            filler.map(|filler| shown(view, kind, filler, false))
        };
        Ok(view.answer(self.0.questions.scan(&principal, &view, show).await??))
    }

    async fn drain_filler(
        &self,
        request: Request<v1::DrainFillerRequest>,
    ) -> Result<Response<v1::DrainFillerResponse>, Status> {
        let principal = principal(&request)?;
        let request = request.into_inner();
        let id = convert::request_id(request.request).map_err(invalid)?;
        let filler = self.named(&request.name).await?;
        let done = self.0.log.propose(&principal, id, Command::DrainFiller(filler)).await?;
        Ok(Response::new(v1::DrainFillerResponse { index: done.index }))
    }

    async fn remove_filler(
        &self,
        request: Request<v1::RemoveFillerRequest>,
    ) -> Result<Response<v1::RemoveFillerResponse>, Status> {
        let principal = principal(&request)?;
        let request = request.into_inner();
        let id = convert::request_id(request.request).map_err(invalid)?;
        let filler = self.named(&request.name).await?;
        if principal.is_pod_scheduler() {
            let view = self.0.log.view();
            crate::auth::pods::check_filler(&self.0, &principal, view.fillers().get(filler))?;
        }
        let done = self.0.log.propose(&principal, id, Command::RemoveFiller(filler)).await?;
        Ok(Response::new(v1::RemoveFillerResponse { index: done.index }))
    }

    async fn change_filler(
        &self,
        request: Request<v1::ChangeFillerRequest>,
    ) -> Result<Response<v1::ChangeFillerResponse>, Status> {
        use v1::change_filler_request::Change;
        let principal = principal(&request)?;
        let request = request.into_inner();
        let id = convert::request_id(request.request).map_err(invalid)?;
        let mut edit = match sent("change", request.change)? {
            Change::Promote(_) => FillerEdit::Promote,
            Change::Rollback(_) => FillerEdit::Rollback,
            Change::Restart(_) => FillerEdit::Restart,
            Change::Scale(to) => FillerEdit::Scale { max: to.max_instances, min: to.min_instances },
        };
        let filler = self.named(&request.name).await?;
        let mut warnings = Vec::new();
        if edit == FillerEdit::Restart {
            (edit, warnings) = self.restart(filler).await?;
        }
        let done =
            self.0.log.propose(&principal, id, Command::ChangeFiller { filler, edit }).await?;
        Ok(Response::new(v1::ChangeFillerResponse { index: done.index, warnings }))
    }

    async fn get_endpoints(
        &self,
        request: Request<v1::GetEndpointsRequest>,
    ) -> Result<Response<v1::Endpoints>, Status> {
        self.0.read_for(&request).await?;
        let found = endpoints::next(&self.0, &principal(&request)?, request.get_ref()).await?;
        Ok(Response::new(found))
    }

    async fn read_filler_story(
        &self,
        request: Request<v1::ReadFillerStoryRequest>,
    ) -> Result<Response<v1::FillerStory>, Status> {
        let (principal, view) = (principal(&request)?, self.0.read_for(&request).await?);
        let asked = request.into_inner();
        let filler = view.filler_named(&asked.name).ok_or_else(|| no_filler(&asked.name))?.id;
        let (server, state) = (self.0.clone(), Arc::clone(&view));
        let read = move || story::read(&server, &state, filler, &asked);
        Ok(view.answer(self.0.questions.ask(&principal, Cost::Long, read).await??))
    }

    type ReadInstanceLogsStream = Answers<v1::LogLine>;

    /// Only operators deploy fillers, so others can read their logs only if the cluster or the tenant shares logs.
    async fn read_instance_logs(
        &self,
        request: Request<v1::ReadInstanceLogsRequest>,
    ) -> Result<Response<Self::ReadInstanceLogsStream>, Status> {
        let principal = principal(&request)?;
        let view = self.0.log.read().await?; // agents are connected to the leader only
        let asked = request.into_inner();
        let is_own =
            |filler: &&Filler| principal.tenant().is_none_or(|tenant| tenant == filler.spec.tenant);
        let filler = view.filler_named(&asked.name).filter(is_own);
        let filler = filler.ok_or_else(|| no_filler(&asked.name))?;
        if !principal.reads_all_logs(&view) {
            self.0.audit.denied(principal.to_string(), "read the logs of a filler".into());
            return Err(Status::permission_denied(
                "only operators can read the logs of a filler; a tenant can share them with `rowen tenant share-logs on`",
            ));
        }
        Ok(Response::new(logs::read(
            &self.0,
            &principal,
            sources(&self.0, &view, filler, &principal, &asked)?,
        )?))
    }
}

/// A filler as the caller may see it. Only operators deploy fillers, so only they see its commands and its variables' values.
fn shown(view: &Cluster, kind: Kind, filler: &Filler, brief: bool) -> v1::Filler {
    let mut shown = convert::filler_to_proto(view, filler, brief);
    if let Some(spec) = shown.spec.as_mut().filter(|_| kind != Kind::Operator) {
        spec.env.values_mut().for_each(|value| HIDDEN.clone_into(value));
        spec.command = vec![HIDDEN.into()];
        if let Some(probe) = spec.readiness.as_mut().filter(|probe| !probe.exec.is_empty()) {
            probe.exec = vec![HIDDEN.into()];
        }
    }
    shown
}

/// The logs that are `asked` for: of one instance, of those that run, or else of the one that failed or ended last.
fn sources(
    server: &Server,
    view: &Cluster,
    filler: &Filler,
    principal: &Principal,
    asked: &v1::ReadInstanceLogsRequest,
) -> Result<Vec<Source>, Status> {
    check_stream(&asked.stream)?;
    let live = view.instances_of(filler);
    // The filler may have had another tenant when an instance was started.
    let is_own = |one: &&Allocation| principal.tenant().is_none_or(|own| own == one.tenant);
    let mut known: Vec<(u64, Vec<NodeId>)> = live
        .filter(is_own)
        .filter_map(|one| Some((one.owner.number()?, one.nodes().collect())))
        .collect();
    known.retain(|(number, _)| [0, *number].contains(&asked.instance));
    let have_ended = known.is_empty();
    let failure = filler.failure.as_ref();
    if have_ended {
        let last = failure.map_or(filler.last_number, |failure| failure.number);
        let number = if asked.instance > 0 { asked.instance } else { last };
        let key = Cluster::instance_key(filler.id, number);
        if let Some(bytes) = server.log.replica.archive().get(&key).map_err(archive_status)? {
            let AttemptNodes(nodes) = codec::decode(&bytes).map_err(archive_status)?;
            known.push((number, nodes));
        } else if let Some(failure) = failure.filter(|failure| failure.number == number) {
            known.push((number, vec![failure.node]));
        }
    }
    if known.is_empty() {
        let name = &filler.spec.name;
        return Err(Status::not_found(match asked.instance {
            0 => format!("no instance of {name} has run"),
            number => format!(
                "instance: {name} has no instance {number}; run `rowen filler story {name}` to \
                 list its instances"
            ),
        }));
    }
    known.retain(|(_, nodes)| asked.worker.is_none_or(|worker| (worker as usize) < nodes.len()));
    if let Some(worker) = asked.worker.filter(|_| known.is_empty()) {
        return Err(Status::not_found(format!(
            "worker: the instance has no worker {worker}; workers are numbered from 0"
        )));
    }
    let source = |(number, nodes): (u64, Vec<NodeId>)| {
        let is_failed =
            |node: &NodeId| failure.is_some_and(|one| (one.number, one.node) == (number, *node));
        let rank = asked.worker.unwrap_or(nodes.iter().position(is_failed).unwrap_or(0) as u32);
        let node = nodes[rank as usize];
        let log = v1::ReadLog {
            read: 0, // set when the agent is asked
            gpu_span_ms: 0,
            repository: None,
            owner: Some(v1::Owner {
                kind: v1::OwnerKind::Filler.into(),
                id: filler.id.0,
                name: filler.spec.name.clone(),
                part: number,
            }),
            rank,
            tenant: principal.tenant().unwrap_or_default().to_owned(),
            stream: asked.stream.clone(),
            follow: asked.follow && !have_ended,
            tail_lines: asked.tail_lines,
            since_unix_ms: asked.since_unix_ms,
            pieces: asked.pieces,
            gaps: asked.gaps,
            session: String::new(),
        };
        Source::new(view, u32::try_from(number).unwrap_or(u32::MAX), node, log)
    };
    Ok(known.into_iter().map(source).collect())
}

impl FillerApi {
    /// A restart that resolves the filler's sources again, and its warnings.
    async fn restart(&self, id: FillerId) -> Result<(FillerEdit, Vec<String>), Status> {
        let spec = {
            let view = self.0.log.view();
            // For 0.6.0: its cluster version cannot store new versions in a restart.
            let filler = view.fillers().get(id).filter(|_| view.has(Feature::SourceVersions));
            filler.map(|filler| FillerSpec::clone(&filler.spec))
        };
        let Some(mut spec) = spec.filter(|spec| !spec.serving.cache.is_empty()) else {
            return Ok((FillerEdit::Restart, Vec::new()));
        };
        let secret_owner = spec.serving.secrets.owner.clone();
        let warnings = sources::resolve(&self.0, &secret_owner, &mut spec).await?;
        Ok((FillerEdit::RestartWith(spec.serving.cache), warnings))
    }

    async fn named(&self, name: &str) -> Result<FillerId, Status> {
        let view = self.0.log.read().await?;
        view.filler_named(name).map(|filler| filler.id).ok_or_else(|| no_filler(name))
    }
}
