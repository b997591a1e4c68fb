//! `ClusterService`: status, replicas, timing, clock and backups.

use std::{sync::Arc, time::Duration};

use rowen_api::v1;
use rowen_raft::task;
use rowen_state::{
    Cluster,
    command::Command,
    model::{ReplicaId, Reply},
    scheduler::{
        defaults::ClusterDefaults, nodes::Vouching, restored::RestoreCommand, sites::SiteRules,
    },
};
use tokio::sync::mpsc;
use tonic::{Request, Response, Status};

use super::shared::{Answers, answers, invalid};
use crate::{
    consensus::{log::Done, members, timing, versions},
    convert,
    identity::principal::principal,
    leader::{liveness::restore::Waits, set_clock, transfer},
    problem_kind::{Problem, messages},
    problems::maintenance,
    server::Server,
};

pub(crate) struct ClusterApi(pub(crate) Arc<Server>);

/// Least time between two messages of a watch.
const WATCH_PERIOD: Duration = Duration::from_millis(50);

impl v1::cluster_service_server::ClusterService for ClusterApi {
    async fn get_status(
        &self,
        request: Request<v1::GetStatusRequest>,
    ) -> Result<Response<v1::ClusterStatus>, Status> {
        let view = match request.get_ref().ask_replicas {
            true => self.0.read_at_leader(&request).await?, // only the leader knows how much of the log the others have
            false => self.0.read_for(&request).await?,
        };
        let (principal, asked) = (principal(&request)?, request.into_inner());
        let of_state = self.0.questions.scan(&principal, &view, convert::cluster_to_proto).await?;
        // This takes locks that heartbeats need, so it must not run at a low priority.
        let (server, walked) = (self.0.clone(), view.clone());
        let status = task::blocking(move || status(&server, &walked, of_state)).await;
        let mut status = status.map_err(|error| Status::internal(format!("status: {error}")))?;
        if !asked.skip_invariants {
            status.violations = self.0.questions.violations(&view, asked.list_problems).await?;
        }
        if asked.list_problems {
            let problems = crate::problems::list(&self.0.monitor, &view).await;
            status.problem_details = problems.all.iter().map(Problem::to_proto).collect();
            (status.problems, status.upkeep) =
                (messages(&problems.all), messages(&problems.upkeep));
        } else if !asked.skip_invariants || !view.commerce().market().prices.is_empty() {
            status.upkeep.extend(maintenance::agent_warnings_of_leader(&self.0.log).await);
        }
        if asked.ask_replicas {
            let versions = self
                .0
                .log
                .peers
                .versions_read(self.0.log.replica.id(), &self.0.log.replica.members())
                .await;
            let own = self.0.log.peers.survey(&self.0.log.replica).own;
            for (id, reads) in versions {
                if let Some(replica) = status.replicas.iter_mut().find(|r| r.id == id.0) {
                    let id = rowen_raft::ReplicaId(id.0);
                    let sample = if id == self.0.log.replica.id() {
                        own
                    } else {
                        self.0.log.peers.sample(id)
                    };
                    (replica.reads_version, replica.health) = (reads, sample.to_proto(&own));
                }
            }
        }
        Ok(view.answer(status))
    }

    type CollectDiagnosticsStream = Answers<v1::Diagnostics>;

    async fn collect_diagnostics(
        &self,
        request: Request<v1::DiagnosticsRequest>,
    ) -> Result<Response<Self::CollectDiagnosticsStream>, Status> {
        Ok(Response::new(super::diagnostics::collect(&self.0, &principal(&request)?)))
    }

    type WatchOccupancyStream = Answers<v1::Occupancy>;

    async fn watch_occupancy(
        &self,
        request: Request<v1::WatchOccupancyRequest>,
    ) -> Result<Response<Self::WatchOccupancyStream>, Status> {
        let view = self.0.read_for(&request).await?;
        let (server, principal) = (self.0.clone(), principal(&request)?);
        let mut views = self.0.log.feed.views.clone();
        views.mark_changed();
        let (sender, receiver) = mpsc::channel(1);
        task::spawn(async move {
            while views.changed().await.is_ok() {
                let view = views.borrow_and_update().clone();
                let occupancy = server.questions.scan(&principal, &view, convert::occupancy).await;
                if sender.send(occupancy).await.is_err() {
                    return;
                }
                tokio::time::sleep(WATCH_PERIOD).await;
            }
        });
        Ok(view.answer(answers(receiver)))
    }

    async fn admit_replica(
        &self,
        request: Request<v1::AdmitReplicaRequest>,
    ) -> Result<Response<v1::AdmitReplicaResponse>, Status> {
        let principal = principal(&request)?;
        let v1::AdmitReplicaRequest { request, addr, reads_version } = request.into_inner();
        let id = convert::request_id(request).map_err(invalid)?;
        members::record(&self.0.log).await?;
        versions::admits(&self.0.log, reads_version)?;
        // A retry of the same request receives the ID that its first attempt was given.
        if id.as_ref().is_none_or(|id| self.0.log.view().response_to(id).is_none()) {
            members::abandon_join(&self.0.log, &principal, &addr).await?;
        }
        let command = Command::AdmitReplica { id: None, addr };
        let Done { index, reply } = self.0.log.propose(&principal, id, command).await?;
        let Reply::Replica(id) = reply else {
            return Err(Status::internal("unexpected reply when admitting the replica"));
        };
        Ok(Response::new(v1::AdmitReplicaResponse {
            id: id.0,
            index,
            replicas: convert::replicas_to_proto(&self.0.log.replica),
            cluster: self.0.log.replica.cluster().to_string(),
        }))
    }

    async fn remove_replica(
        &self,
        request: Request<v1::RemoveReplicaRequest>,
    ) -> Result<Response<v1::RemoveReplicaResponse>, Status> {
        let principal = principal(&request)?;
        let v1::RemoveReplicaRequest { request, id: replica } = request.into_inner();
        let id = convert::request_id(request).map_err(invalid)?;
        let index = members::remove(&self.0.log, &principal, id, ReplicaId(replica)).await?;
        Ok(Response::new(v1::RemoveReplicaResponse { index, has_left: true }))
    }

    async fn transfer_leadership(
        &self,
        request: Request<v1::TransferLeadershipRequest>,
    ) -> Result<Response<v1::TransferLeadershipResponse>, Status> {
        let principal = principal(&request)?;
        transfer::run(&self.0.log, &self.0.audit, &principal, request.into_inner().to)
            .await
            .map(Response::new)
    }

    async fn set_timing(
        &self,
        request: Request<v1::SetTimingRequest>,
    ) -> Result<Response<v1::SetTimingResponse>, Status> {
        let principal = principal(&request)?;
        let v1::SetTimingRequest { request, change } = request.into_inner();
        let id = convert::request_id(request).map_err(invalid)?;
        let _alone = self.0.changing_timing.lock().await;
        if self.0.log.read().await?.meta().timing.is_none() {
            timing::begin_now(&self.0.log).await?;
            self.0.log.read().await?; // the view contains the timing from here on
        }
        let timing = timing::in_force(&self.0.log, &self.0.log.view());
        let change = change.unwrap_or_default();
        let timing = convert::changed_timing(timing, &change);
        timing.validate().map_err(invalid)?;
        // A rejected request must change no setting, so everything is validated before the first proposal.
        let switch = change.witnesses.map(|is_on| Command::Vouching(Vouching::SetEnabled(is_on)));
        let sites = SiteRules {
            local_witnesses: change.local_witnesses,
            local_restarts: change.local_restarts,
        };
        let sites = (sites != Default::default()).then_some(Command::Sites(sites));
        let defaults = ClusterDefaults {
            tolerance_ms: change.default_tolerance_ms,
            failure_notice_ms: change.default_failure_notice_ms,
            keep_warm: change.default_keep_warm,
        };
        defaults.validate().map_err(invalid)?;
        let defaults = (defaults != Default::default()).then_some(Command::SetDefaults(defaults));
        let command = Command::SetTiming { timing, granted: None };
        let mut index = self.0.log.propose(&principal, id, command).await?.index;
        for switch in switch.into_iter().chain(sites).chain(defaults) {
            index = self.0.log.propose(&principal, None, switch).await?.index;
        }
        let timing = Some(convert::timing_to_proto(timing));
        let witnesses = change.witnesses.unwrap_or_else(|| self.0.log.view().uses_witnesses());
        let view = self.0.log.read().await?;
        let sites = Some(convert::site_settings(&view));
        let defaults = Some(convert::cluster_defaults(&view));
        Ok(Response::new(v1::SetTimingResponse { index, timing, witnesses, sites, defaults }))
    }

    async fn set_clock(
        &self,
        request: Request<v1::SetClockRequest>,
    ) -> Result<Response<v1::SetClockResponse>, Status> {
        let principal = principal(&request)?;
        set_clock::run(&self.0.log, &principal, request.into_inner()).await.map(Response::new)
    }

    async fn confirm_restore(
        &self,
        request: Request<v1::ConfirmRestoreRequest>,
    ) -> Result<Response<v1::ConfirmRestoreResponse>, Status> {
        let principal = principal(&request)?;
        let v1::ConfirmRestoreRequest { request, all_sites } = request.into_inner();
        let id = convert::request_id(request).map_err(invalid)?;
        let command = Command::Restore(RestoreCommand::Confirm { is_by_site: !all_sites });
        let index = self.0.log.propose(&principal, id, command).await?.index;
        let describe = move |view: &Cluster| v1::ConfirmRestoreResponse {
            index,
            wait_ms: Waits::of(view).map(|waits| waits.left_ms(view)),
            awaited_nodes: view.unknown_nodes().map(|node| node.name.clone()).collect(),
        };
        let view = self.0.log.read().await?;
        self.0.questions.scan(&principal, &view, describe).await.map(Response::new)
    }

    type BackupStream = Answers<v1::BackupChunk>;

    async fn backup(
        &self,
        request: Request<v1::BackupRequest>,
    ) -> Result<Response<Self::BackupStream>, Status> {
        let principal = principal(&request)?;
        let read = self.0.read_for(&request).await?;
        let receiver =
            super::backup::start(&self.0, &principal, read.clone(), request.into_inner()).await?;
        Ok(read.answer(answers(receiver)))
    }
}

fn status(server: &Server, view: &Cluster, of_state: v1::ClusterStatus) -> v1::ClusterStatus {
    let (metrics, id) = (server.log.replica.metrics(), server.log.replica.id().0);
    let mut replicas = convert::replicas_to_proto(&server.log.replica);
    for (replica, member) in replicas.iter_mut().zip(server.log.replica.members()) {
        let pending = members::pending(view, &member).filter(|_| replica.id == member.member.id.0);
        replica.pending = pending.map_or("", members::Pending::name).to_owned();
    }
    let upgrade = server.log.pending_upgrade();
    let is_blocked = upgrade.is_some() && !server.log.awaited_replicas().is_empty();
    if server.leader.leading().is_none() && !is_blocked {
        // Raft may have elected it a moment ago, but it takes no commands yet.
        replicas.iter_mut().filter(|one| one.id == id).for_each(|one| one.leader = false);
    }
    v1::ClusterStatus {
        replica: id,
        replicas,
        term: metrics.term,
        wal_syncs: metrics.sync_count,
        checkpoint: server.log.feed.state_hashes.agreed(),
        timing: Some(convert::timing_to_proto(timing::in_force(&server.log, view))),
        upkeep: upgrade.into_iter().chain(crate::problems::upkeep(&server.monitor, view)).collect(),
        has_gpu_policy: server
            .leader
            .leading()
            .and_then(|own| *crate::mutex::lock(&own.has_gpu_policy)),
        ..of_state
    }
}
