//! A control plane whose catalog the test sets, and which records what gateways send.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::{StreamExt as _, stream::BoxStream};
use rowen_api::v1::{
    batch_service_server::{BatchService, BatchServiceServer},
    gateway_service_server::{GatewayService, GatewayServiceServer},
    *,
};
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Response, Status};

#[derive(Default)]
pub(crate) struct State {
    pub(crate) catalog: CatalogUpdate,
    pub(crate) has_no_leader: bool,
    pub(crate) rejects_gateway: bool,
    /// Whether reports are applied but answered with an error.
    pub(crate) loses_acknowledgements: bool,
    pub(crate) reports: Vec<ReportTokensRequest>,
    pub(crate) syncs: Vec<SyncGatewayRequest>,
    pub(crate) response: SyncGatewayResponse,
    pub(crate) updates: u64,
    /// How far the cluster's clock is ahead.
    pub(crate) ahead_ms: u64,
    pub(crate) invoice: Vec<InvoiceRow>,
}

#[derive(Clone, Default)]
pub(crate) struct Cluster(pub(crate) Arc<Mutex<State>>);

impl Cluster {
    /// Returns the address.
    pub(crate) async fn serve(&self) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let server = tonic::transport::Server::builder()
            .add_service(GatewayServiceServer::new(self.clone()))
            .add_service(BatchServiceServer::new(self.clone()));
        let accepted = TcpListenerStream::new(listener)
            .inspect(|it| it.as_ref().unwrap().set_nodelay(true).unwrap());
        tokio::spawn(server.serve_with_incoming(accepted));
        address
    }

    fn leader(&self) -> Result<std::sync::MutexGuard<'_, State>, Status> {
        Some(self.0.lock().unwrap())
            .filter(|it| !it.has_no_leader)
            .ok_or(Status::unavailable("no leader"))
    }
}

impl GatewayService for Cluster {
    type WatchCatalogStream = BoxStream<'static, Result<CatalogUpdate, Status>>;

    async fn watch_catalog(
        &self,
        _: Request<WatchCatalogRequest>,
    ) -> Result<Response<Self::WatchCatalogStream>, Status> {
        let updates = futures::stream::unfold(self.clone(), |cluster| async move {
            tokio::time::sleep(Duration::from_millis(20)).await;
            let update = cluster.leader().map(|mut state| {
                state.updates += 1;
                // The index becomes visible to the test as the creation time of the model.
                state.catalog.models[0].created_unix_ms = state.updates * 1_000;
                let (index, unix_ms) = (state.updates, rowen_client::now_ms() + state.ahead_ms);
                separate(CatalogUpdate { index, unix_ms, is_reset: true, ..state.catalog.clone() })
            });
            Some((update, cluster))
        });
        Ok(Response::new(updates.boxed()))
    }

    async fn sync_gateway(
        &self,
        request: Request<SyncGatewayRequest>,
    ) -> Result<Response<SyncGatewayResponse>, Status> {
        let mut state = self.leader()?;
        if state.rejects_gateway {
            return Err(Status::already_exists("another process has this ID"));
        }
        state.syncs.push(request.into_inner());
        Ok(Response::new(state.response.clone()))
    }

    async fn report_tokens(
        &self,
        request: Request<ReportTokensRequest>,
    ) -> Result<Response<ReportTokensResponse>, Status> {
        let (mut state, report) = (self.leader()?, request.into_inner());
        if state.reports.last().is_none_or(|last| last.number < report.number) {
            state.reports.push(report);
        }
        if state.loses_acknowledgements {
            return Err(Status::unavailable("lost"));
        }
        Ok(Response::new(ReportTokensResponse { reported: state.reports.last().unwrap().number }))
    }

    async fn read_token_charges(
        &self,
        _: Request<GetInvoiceRequest>,
    ) -> Result<Response<ReadTokenChargesResponse>, Status> {
        Ok(Response::new(ReadTokenChargesResponse { rows: self.leader()?.invoice.clone() }))
    }
}

/// The cluster has no batches, and its store has a fixed identity.
impl BatchService for Cluster {
    async fn poll_batches(
        &self,
        _: Request<PollBatchesRequest>,
    ) -> Result<Response<PollBatchesResponse>, Status> {
        let store = Some(StoreIdentity { cluster: "c".into(), store: 1, ..Default::default() });
        Ok(Response::new(PollBatchesResponse { store, ..Default::default() }))
    }

    async fn change_batches(
        &self,
        _: Request<ChangeBatchesRequest>,
    ) -> Result<Response<ChangeBatchesResponse>, Status> {
        Err(Status::invalid_argument("batches cannot change"))
    }

    async fn read_batches(
        &self,
        _: Request<ListBatchesRequest>,
    ) -> Result<Response<ListBatchesResponse>, Status> {
        Ok(Response::new(Default::default()))
    }

    async fn read_batch_files(
        &self,
        _: Request<ListBatchFilesRequest>,
    ) -> Result<Response<ListBatchFilesResponse>, Status> {
        Ok(Response::new(Default::default()))
    }
}

/// Moves the instances, which tests edit inside their fillers, to the list in which a replica sends them.
fn separate(mut update: CatalogUpdate) -> CatalogUpdate {
    for model in &mut update.models {
        for filler in &mut model.fillers {
            for instance in std::mem::take(&mut filler.instances) {
                update.instances.push(rowen_api::v1::ServedInstance {
                    model: model.name.clone(),
                    tenant: filler.tenant.clone(),
                    instance: Some(instance),
                });
            }
        }
    }
    CatalogUpdate { separate_instances: true, ..update }
}
