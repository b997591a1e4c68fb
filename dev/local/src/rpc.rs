//! A simple client for a local cluster, with one method for each RPC that the demo and the benchmarks use.
//!
//! Except for log reads, calls are not retried, so the caller sees every failure.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Result, bail};
use rowen_api::v1;
use rowen_api::v1::cluster_service_client::ClusterServiceClient;
use rowen_api::v1::fabric_service_client::FabricServiceClient;
use rowen_api::v1::filler_service_client::FillerServiceClient;
use rowen_api::v1::job_service_client::JobServiceClient;
use rowen_api::v1::market_service_client::MarketServiceClient;
use rowen_api::v1::model_service_client::ModelServiceClient;
use rowen_api::v1::node_service_client::NodeServiceClient;
use rowen_api::v1::queue_service_client::QueueServiceClient;
use rowen_client::{random_id, whole};
use rowen_tls::Connector;
use rowen_views::{has_ended, job_state};
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

/// Tries to read a log whole: an agent may be away for a while.
const READS: u32 = 40;

/// Connects when first used, and again after the control plane was restarted.
pub struct Rpc {
    channel: Channel,
    client: String,
    seq: AtomicU64,
}

impl Rpc {
    /// A client of the cluster at `addr`, without TLS.
    pub fn connect(addr: &str) -> Rpc {
        Rpc::over(&Connector::default(), addr)
    }

    /// A client that connects with a certificate.
    pub fn over(connector: &Connector, addr: &str) -> Rpc {
        let endpoint = Endpoint::from_shared(format!("http://{addr}"))
            .expect("an address is a valid authority")
            .connect_timeout(Duration::from_secs(1))
            .timeout(Duration::from_secs(600))
            .tcp_nodelay(true);
        let channel = connector.connect_lazy(&endpoint);
        Rpc { channel, client: random_id(), seq: AtomicU64::new(0) }
    }

    /// A request id that was not used before.
    pub fn request_id(&self) -> v1::RequestId {
        let seq = self.seq.fetch_add(1, Ordering::Relaxed) + 1;
        v1::RequestId { client: self.client.clone(), seq }
    }

    /// Prices, leases and bills.
    pub fn market(&self) -> MarketServiceClient {
        MarketServiceClient::new(self.channel.clone())
    }

    /// Hosted models and API keys.
    pub fn models(&self) -> ModelServiceClient {
        ModelServiceClient::new(self.channel.clone())
    }

    /// Makes a tenant a buyer with this credit limit, or changes the limit.
    pub async fn set_buyer(&self, tenant: &str, credit_micros: u64) -> Result<(), Status> {
        let (tenant, credit_micros) = (tenant.to_owned(), Some(credit_micros));
        let request = v1::SetBuyerRequest { tenant, credit_micros, ..Default::default() };
        self.market().set_buyer(request).await?;
        Ok(())
    }

    /// Adds a model's token price to the price book.
    pub async fn set_token_price(&self, price: v1::TokenPrice) -> Result<(), Status> {
        let request =
            v1::SetTokenPriceRequest { request: Some(self.request_id()), price: Some(price) };
        self.models().set_token_price(request).await?;
        Ok(())
    }

    /// Creates an API key for a buyer.
    pub async fn create_key(
        &self,
        tenant: &str,
        name: &str,
        settings: v1::KeySettings,
    ) -> Result<v1::CreatedKey, Status> {
        let request = v1::CreateKeyRequest {
            team: String::new(),
            request: Some(self.request_id()),
            tenant: tenant.to_owned(),
            name: name.to_owned(),
            settings: Some(settings),
        };
        Ok(self.models().create_key(request).await?.into_inner())
    }

    /// A buyer's invoice for the current month.
    pub async fn invoice(&self, tenant: &str) -> Result<v1::Invoice, Status> {
        let request = v1::GetInvoiceRequest { tenant: tenant.to_owned(), month: String::new() };
        Ok(self.market().get_invoice(request).await?.into_inner())
    }

    fn job_service(&self) -> JobServiceClient {
        JobServiceClient::new(self.channel.clone()).max_decoding_message_size(64 << 20)
    }

    /// Where the GPU time since yesterday went.
    pub async fn ledger(&self) -> Result<v1::LedgerReport, Status> {
        let request = v1::GetLedgerRequest { since: "yesterday".into(), ..Default::default() };
        let mut client = v1::queue_service_client::QueueServiceClient::new(self.channel.clone());
        Ok(client.get_ledger(request).await?.into_inner())
    }

    /// What the cluster says of itself.
    pub async fn status(&self) -> Result<v1::ClusterStatus, Status> {
        let mut client = ClusterServiceClient::new(self.channel.clone());
        Ok(client.get_status(v1::GetStatusRequest::default()).await?.into_inner())
    }

    /// The same without checking the invariants, which takes longer the more jobs there are. This one can be polled.
    pub async fn brief_status(&self) -> Result<v1::ClusterStatus, Status> {
        let request = v1::GetStatusRequest { skip_invariants: true, ..Default::default() };
        Ok(ClusterServiceClient::new(self.channel.clone()).get_status(request).await?.into_inner())
    }

    /// Who has which GPU, again with each change.
    pub async fn watch_occupancy(&self) -> Result<tonic::Streaming<v1::Occupancy>, Status> {
        let mut client =
            ClusterServiceClient::new(self.channel.clone()).max_decoding_message_size(64 << 20);
        Ok(client.watch_occupancy(v1::WatchOccupancyRequest {}).await?.into_inner())
    }

    /// All nodes.
    pub async fn nodes(&self) -> Result<Vec<v1::Node>, Status> {
        let mut client = NodeServiceClient::new(self.channel.clone());
        Ok(client.list_nodes(v1::ListNodesRequest {}).await?.into_inner().nodes)
    }

    /// The fabric, if there is one.
    pub async fn fabric(&self) -> Result<Option<v1::Fabric>, Status> {
        let mut client = FabricServiceClient::new(self.channel.clone());
        Ok(client.get_fabric(v1::GetFabricRequest {}).await?.into_inner().fabric)
    }

    /// Replaces the fabric.
    pub async fn set_fabric(&self, fabric: v1::Fabric) -> Result<()> {
        let mut client = FabricServiceClient::new(self.channel.clone());
        let request = v1::SetFabricRequest {
            request: Some(self.request_id()),
            fabric: Some(fabric),
            keep_nodes: false,
        };
        client.set_fabric(request).await?;
        Ok(())
    }

    /// Adds a queue, or changes the one of that name.
    pub async fn set_queue(&self, spec: v1::QueueSpec) -> Result<(), Status> {
        let mut client = QueueServiceClient::new(self.channel.clone());
        let request = v1::SetQueueRequest { request: Some(self.request_id()), spec: Some(spec) };
        client.set_queue(request).await?;
        Ok(())
    }

    /// Submits a job; its id.
    pub async fn submit(&self, spec: v1::JobSpec) -> Result<u64, Status> {
        self.submit_as(self.request_id(), spec).await
    }

    /// Submits a job under a request id of the caller's, who may send it again.
    pub async fn submit_as(
        &self,
        request: v1::RequestId,
        spec: v1::JobSpec,
    ) -> Result<u64, Status> {
        let request = v1::SubmitJobRequest { request: Some(request), spec: Some(spec) };
        Ok(self.job_service().submit_job(request).await?.into_inner().id)
    }

    /// Where a job would go.
    pub async fn plan(&self, spec: v1::JobSpec) -> Result<v1::PlanJobResponse, Status> {
        Ok(self.job_service().plan_job(v1::PlanJobRequest { spec: Some(spec) }).await?.into_inner())
    }

    /// One job.
    pub async fn job(&self, id: u64) -> Result<v1::Job, Status> {
        Ok(self
            .job_service()
            .get_job(v1::GetJobRequest { id: id.to_string(), at_leader: false })
            .await?
            .into_inner())
    }

    /// All jobs that the state still has, ended ones too.
    pub async fn jobs(&self) -> Result<Vec<v1::Job>, Status> {
        let request = v1::ListJobsRequest { all: true, ..Default::default() };
        let pages = self.job_service().list_jobs(request).await?.into_inner();
        Ok(whole(pages).await?.jobs)
    }

    /// Why a job waits.
    pub async fn why(&self, id: u64) -> Result<v1::WhyJobResponse, Status> {
        Ok(self.job_service().why_job(v1::WhyJobRequest { id: id.to_string() }).await?.into_inner())
    }

    /// Previews a change.
    pub async fn what_if(&self, change: v1::Change) -> Result<v1::WhatIfResponse, Status> {
        let request = v1::WhatIfRequest { changes: vec![change] };
        Ok(self.job_service().what_if(request).await?.into_inner())
    }

    /// Ends a job.
    pub async fn cancel(&self, id: u64) -> Result<(), Status> {
        let request = v1::CancelJobRequest { request: Some(self.request_id()), id: id.to_string() };
        self.job_service().cancel_job(request).await?;
        Ok(())
    }

    /// A job, again with each change.
    pub async fn watch(&self, id: u64) -> Result<tonic::Streaming<v1::Job>, Status> {
        Ok(self
            .job_service()
            .watch_job(v1::WatchJobRequest { id: id.to_string() })
            .await?
            .into_inner())
    }

    /// The job as it is when `enough` first holds of it; a lost stream is opened again.
    pub async fn wait_job(
        &self,
        id: u64,
        limit: Duration,
        enough: impl Fn(&v1::Job) -> bool,
    ) -> Result<v1::Job> {
        let mut last = None;
        let wait = async {
            loop {
                if let Ok(mut stream) = self.watch(id).await {
                    while let Ok(Some(job)) = stream.message().await {
                        if enough(&job) {
                            return job;
                        }
                        last = Some(job);
                    }
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        if let Ok(job) = tokio::time::timeout(limit, wait).await {
            return Ok(job);
        }
        let Some(last) = last else {
            bail!("received no update for job {id} in {} s", limit.as_secs());
        };
        bail!(
            "job {id} is still {} (attempt {}) after {} s: {}{}",
            job_state(last.state()),
            last.attempt,
            limit.as_secs(),
            last.reason,
            self.story(id).await
        )
    }

    /// All that happened to a job, each event on a line of its own.
    pub async fn story(&self, id: u64) -> String {
        let events = self.job(id).await.map(|job| job.events).unwrap_or_default();
        events.iter().map(|event| format!("\n  {} ms: {}", event.at_ms, event.what)).collect()
    }

    /// All that the workers of the newest attempt have written to standard output.
    pub async fn output(&self, id: u64) -> Result<Vec<String>, Status> {
        for _ in 0..READS {
            if let Some(lines) = self.whole_output(id).await? {
                return Ok(lines);
            }
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
        Err(Status::unavailable(format!("cannot read the log of job {id} from one of its nodes")))
    }

    /// None: a part of it cannot be read now.
    async fn whole_output(&self, id: u64) -> Result<Option<Vec<String>>, Status> {
        let request = v1::ReadLogsRequest {
            id: id.to_string(),
            stream: "stdout".into(),
            ..Default::default()
        };
        let mut stream = self.job_service().read_logs(request).await?.into_inner();
        let mut lines = Vec::new();
        while let Some(line) = stream.message().await? {
            if !line.stream.starts_with("stdout") {
                return Ok(None); // what the control plane says of a log
            }
            lines.push(String::from_utf8_lossy(&line.text).into_owned());
        }
        Ok(Some(lines))
    }

    /// Creates a filler, or changes the one of that name; its id.
    pub async fn deploy(&self, spec: v1::FillerSpec) -> Result<u64, Status> {
        let mut client = FillerServiceClient::new(self.channel.clone());
        let request = v1::DeployFillerRequest {
            request: Some(self.request_id()),
            spec: Some(spec),
            canary: false,
        };
        Ok(client.deploy_filler(request).await?.into_inner().id)
    }

    /// Removes a filler.
    pub async fn remove_filler(&self, name: &str) -> Result<(), Status> {
        let request =
            v1::RemoveFillerRequest { request: Some(self.request_id()), name: name.into() };
        FillerServiceClient::new(self.channel.clone()).remove_filler(request).await?;
        Ok(())
    }

    /// Returns a filler's endpoints when their version differs from `version`, or after a minute.
    pub async fn endpoints(&self, name: &str, version: &str) -> Result<v1::Endpoints, Status> {
        let request =
            v1::GetEndpointsRequest { name: name.into(), version: version.into(), wait_ms: 60_000 };
        Ok(FillerServiceClient::new(self.channel.clone())
            .get_endpoints(request)
            .await?
            .into_inner())
    }

    /// All fillers with their instances.
    pub async fn fillers(&self) -> Result<Vec<v1::Filler>, Status> {
        let mut client = FillerServiceClient::new(self.channel.clone());
        Ok(client.list_fillers(v1::ListFillersRequest::default()).await?.into_inner().fillers)
    }
}

/// Whether the job will not change any more.
pub fn ended(job: &v1::Job) -> bool {
    has_ended(job.state())
}
