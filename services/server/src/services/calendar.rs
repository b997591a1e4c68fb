//! `CalendarService`: reservations, power limits and future GPU availability.

use std::sync::Arc;

use rowen_api::v1;
use rowen_placement::Basis;
use rowen_state::{
    command::Command,
    scheduler::power::{LimitChange, PowerCommand, PowerRating},
};
use tonic::{Request, Response, Status};

use super::shared::{invalid, planned, sent};
use crate::{
    convert, identity::principal::principal, power, problems::maintenance::Upkeep,
    questions::pool::Cost, server::Server,
};

pub(super) struct CalendarApi(pub(super) Arc<Server>);

impl v1::calendar_service_server::CalendarService for CalendarApi {
    async fn reserve(
        &self,
        request: Request<v1::ReserveRequest>,
    ) -> Result<Response<v1::ReserveResponse>, Status> {
        let principal = principal(&request)?;
        let request = request.into_inner();
        let id = convert::request_id(request.request).map_err(invalid)?;
        let spec = sent("spec", request.spec)?;
        let spec =
            convert::reservation_spec_from_proto(&self.0.log.view(), spec).map_err(invalid)?;
        spec.validate().map_err(invalid)?;
        let done = self.0.log.propose(&principal, id, Command::Reserve(spec)).await?;
        Ok(Response::new(v1::ReserveResponse { index: done.index }))
    }

    async fn list_reservations(
        &self,
        request: Request<v1::ListReservationsRequest>,
    ) -> Result<Response<v1::ListReservationsResponse>, Status> {
        let view = self.0.read_for(&request).await?;
        let all = view.reservations().values();
        Ok(view.answer(v1::ListReservationsResponse {
            reservations: all.map(|one| convert::reservation_to_proto(&view, one)).collect(),
            unix_ms: view.now_ms(),
            index: view.applied(),
            clock_task: Upkeep::of(&self.0.monitor, &view)
                .clock()
                .map(|one| one.message())
                .unwrap_or_default(),
        }))
    }

    async fn cancel_reservation(
        &self,
        request: Request<v1::CancelReservationRequest>,
    ) -> Result<Response<v1::CancelReservationResponse>, Status> {
        let principal = principal(&request)?;
        let request = request.into_inner();
        let id = convert::request_id(request.request).map_err(invalid)?;
        let command = Command::CancelReservation(request.name);
        let done = self.0.log.propose(&principal, id, command).await?;
        Ok(Response::new(v1::CancelReservationResponse { index: done.index }))
    }

    async fn get_inventory(
        &self,
        request: Request<v1::GetInventoryRequest>,
    ) -> Result<Response<v1::GetInventoryResponse>, Status> {
        let principal = principal(&request)?;
        let view = self.0.read_for(&request).await?;
        let request = request.into_inner();
        convert::check_inventory_request(&request).map_err(invalid)?;
        let count = move |basis: Basis<'_>| convert::inventory_to_proto(basis, &request);
        let found = planned(&self.0, &principal, (&view, Cost::Short), count).await?;
        Ok(view.answer(v1::GetInventoryResponse {
            surplus: found,
            power_limits: power::limits(&view),
            unix_ms: view.now_ms(),
            index: view.applied(),
        }))
    }

    async fn get_power(
        &self,
        request: Request<v1::GetPowerRequest>,
    ) -> Result<Response<v1::PowerStatus>, Status> {
        let (principal, view) = (principal(&request)?, self.0.read_for(&request).await?);
        let leading = self.0.leader.leading().filter(|_| !view.power().is_empty());
        let status = move |view: &rowen_state::Cluster| {
            let nodes = leading.map(|leading| leading.sessions.gpu_watts()).unwrap_or_default();
            power::status(view, &power::measure(view, &nodes))
        };
        Ok(view.answer(self.0.questions.scan(&principal, &view, status).await?))
    }

    async fn declare_power(
        &self,
        request: Request<v1::DeclarePowerRequest>,
    ) -> Result<Response<v1::PowerChanged>, Status> {
        let (principal, request) = (principal(&request)?, request.into_inner());
        let id = convert::request_id(request.request).map_err(invalid)?;
        let v1::PowerRating { gpu_model, host_watts, idle_gpu_watts, busy_gpu_watts } =
            sent("rating", request.rating)?;
        let command = PowerCommand::Declare(
            gpu_model,
            PowerRating { host_watts, idle_gpu_watts, busy_gpu_watts },
        );
        let index = self.0.log.propose(&principal, id, Command::Power(command)).await?.index;
        Ok(Response::new(v1::PowerChanged { index }))
    }

    async fn set_power_limit(
        &self,
        request: Request<v1::SetPowerLimitRequest>,
    ) -> Result<Response<v1::PowerChanged>, Status> {
        let (principal, request) = (principal(&request)?, request.into_inner());
        let id = convert::request_id(request.request).map_err(invalid)?;
        if request.end_unix_ms.is_some() && request.duration_ms.is_some() {
            return Err(Status::invalid_argument("duration: cannot be combined with `end`"));
        }
        let from_ms = match request.start_unix_ms {
            0 => self.0.log.read().await?.now_ms(),
            start_ms => start_ms,
        };
        let change = LimitChange {
            domain: request.domain.parse().map_err(invalid)?,
            name: request.name,
            watts: request.watts,
            start_ms: request.start_unix_ms,
            end_ms: request
                .end_unix_ms
                .or(request.duration_ms.map(|ms| from_ms.saturating_add(ms))),
            ramp_ms: request.ramp_ms,
            replaces: request.replace,
        };
        if change.replaces
            && let Some(end_ms) = change.end_ms
            && end_ms <= self.0.log.clock()?.now_ms()
        {
            return Err(Status::invalid_argument(
                "end: has passed, so `replace` would only remove the other periods; correct the period, or set the limit to `none` to remove them",
            ));
        }
        let index = self
            .0
            .log
            .propose(&principal, id, Command::Power(PowerCommand::Limit(change)))
            .await?
            .index;
        Ok(Response::new(v1::PowerChanged { index }))
    }
}
