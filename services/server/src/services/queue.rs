//! `QueueService`: sets, lists and removes queues, and reports their usage.

use std::sync::Arc;

use rowen_api::v1;
use rowen_state::{
    command::Command,
    model::counted_user,
    scheduler::{
        queues::HALF_LIFE_MS,
        teams::{Member, Teams},
    },
};
use tonic::{Request, Response, Status};

use super::{
    queue_warnings,
    shared::{changed, invalid, sent},
};
use crate::{
    convert,
    goodput::report::report,
    identity::{account, principal::principal},
    problems::guarantees,
    questions::pool::Cost,
    server::Server,
};

pub(super) struct QueueApi(pub(super) Arc<Server>);

impl v1::queue_service_server::QueueService for QueueApi {
    async fn set_queue(
        &self,
        request: Request<v1::SetQueueRequest>,
    ) -> Result<Response<v1::SetQueueResponse>, Status> {
        let principal = principal(&request)?;
        let request = request.into_inner();
        let id = convert::request_id(request.request).map_err(invalid)?;
        let mut spec = sent("spec", request.spec)?;
        let models = spec.by_model.iter_mut().map(|quota| &mut quota.gpu_model);
        convert::spell_models(&self.0.log.view(), None, models);
        // An existing queue keeps the fields that the request omits.
        if let Some(old) = self.0.log.view().queue_named(&spec.name) {
            spec.max_tolerance_ms = spec.max_tolerance_ms.or(old.spec.tolerance_limit_ms());
            spec.replica_value
                .get_or_insert(v1::ReplicaValue { micros: *old.spec.replica_value_micros });
            spec.policy.get_or_insert_with(|| convert::queue_policy_to_proto(&old.spec.policy));
            spec.limits.get_or_insert_with(|| convert::limits::limits_to_proto(&old.spec.limits));
            spec.members.get_or_insert_with(|| v1::MemberList {
                names: old.spec.members.iter().cloned().collect(),
            });
        }
        let spec = convert::queue_spec_from_proto(spec).map_err(invalid)?;
        spec.validate().map_err(invalid)?;
        let view = self.0.log.view();
        if let Some(tenant) =
            spec.tenant.as_deref().filter(|new| view.tenant_of_queue(&spec.name) != Some(new))
        {
            account::check_tenant(&view, tenant)?;
        }
        let is_unknown = |member: &&String| matches!(Member::of(member), Member::Team(name) if Teams::of(&view).named(name).is_none());
        let unknown = spec
            .members
            .iter()
            .filter(is_unknown)
            .map(|member| format!("{member} names no team yet"));
        // The natural way to list a team would list a user instead.
        let namesakes =
            spec.members.iter().filter(|member| Teams::of(&view).named(member).is_some());
        let namesakes = namesakes
            .map(|name| format!("the member {name} is a user; for the team, write team:{name}"));
        let mut warnings: Vec<String> = unknown.chain(namesakes).collect();
        warnings.extend(queue_warnings::about(
            &view,
            view.queue_named(&spec.name).map(|old| &old.spec),
            &spec,
        ));
        let has_guarantee = spec.quotas().any(|(_, quota)| quota.guarantee_gpus > 0);
        drop(view);
        let done = self.0.log.propose(&principal, id, Command::SetQueue(spec)).await?;
        if has_guarantee {
            warnings.extend(guarantees::excess(&*changed(&self.0, &principal, done.index).await?));
        }
        Ok(Response::new(v1::SetQueueResponse { index: done.index, warnings }))
    }

    async fn list_queues(
        &self,
        request: Request<v1::ListQueuesRequest>,
    ) -> Result<Response<v1::ListQueuesResponse>, Status> {
        let view = self.0.read_for(&request).await?;
        Ok(view.answer(v1::ListQueuesResponse {
            queues: self
                .0
                .questions
                .scan(&principal(&request)?, &view, convert::queues_to_proto)
                .await?,
            half_life_ms: HALF_LIFE_MS,
            index: view.applied(),
        }))
    }

    async fn list_limits(
        &self,
        request: Request<v1::ListLimitsRequest>,
    ) -> Result<Response<v1::ListLimitsResponse>, Status> {
        let principal = principal(&request)?;
        let view = self.0.read_for(&request).await?;
        let (tenant, asked) = (principal.tenant().map(str::to_owned), request.into_inner());
        if !asked.queue.is_empty() && view.queue_named(&asked.queue).is_none() && tenant.is_none() {
            return Err(Status::not_found(format!("there is no queue {}", asked.queue)));
        }
        let own = counted_user(&principal.in_log(&view).job_user(&view)).into_owned();
        let rows = move |view: &_| {
            let of_teams =
                tenant.is_none().then(|| convert::limits::team_limit_usage(view, &asked, &own));
            (
                convert::limits::limit_usage(view, &asked, tenant.as_deref(), &own),
                of_teams.unwrap_or_default(),
            )
        };
        let (limits, team_limits) = self.0.questions.scan(&principal, &view, rows).await?;
        Ok(view.answer(v1::ListLimitsResponse {
            limits,
            team_limits,
            index: principal.shown_index(view.applied()),
        }))
    }

    async fn get_report(
        &self,
        request: Request<v1::GetReportRequest>,
    ) -> Result<Response<v1::UsageReport>, Status> {
        let principal = principal(&request)?;
        let view = self.0.read_for(&request).await?;
        let request = request.into_inner();
        let rows = if request.cached {
            self.0.questions.recent_goodput(&view).await?
        } else {
            let state = Arc::clone(&view);
            self.0.questions.ask(&principal, Cost::Long, move || state.goodput_rows()).await?.into()
        };
        let report = report(&rows, &request, principal.tenant(), &view).map_err(invalid)?;
        Ok(view.answer(report))
    }

    async fn get_ledger(
        &self,
        request: Request<v1::GetLedgerRequest>,
    ) -> Result<Response<v1::LedgerReport>, Status> {
        let (principal, view) = (principal(&request)?, self.0.read_for(&request).await?);
        let (state, own) = (Arc::clone(&view), principal.tenant().map(str::to_owned));
        let report = move || crate::ledger::report(&state, request.get_ref(), own.as_deref());
        Ok(view
            .answer(self.0.questions.ask(&principal, Cost::Long, report).await?.map_err(invalid)?))
    }

    async fn remove_queue(
        &self,
        request: Request<v1::RemoveQueueRequest>,
    ) -> Result<Response<v1::RemoveQueueResponse>, Status> {
        let principal = principal(&request)?;
        let request = request.into_inner();
        let id = convert::request_id(request.request).map_err(invalid)?;
        let command = Command::RemoveQueue(request.name);
        let done = self.0.log.propose(&principal, id, command).await?;
        Ok(Response::new(v1::RemoveQueueResponse { index: done.index }))
    }
}
