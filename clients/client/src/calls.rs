//! The typed methods of [`Client`], one for each RPC that users can call.
//!
//! A streaming method retries until the stream opens. The caller handles a stream that breaks later.

use std::time::Duration;

use rowen_api::v1::*;
use tokio::sync::mpsc;
use tokio_stream::{StreamExt as _, wrappers::ReceiverStream};
use tonic::Streaming;

use crate::{Call, CallError, Client, services};

/// How long a gateway's exchange is retried. The gateway starts another one with newer figures.
const SYNC_PATIENCE: Duration = Duration::from_secs(1);
/// How long a gateway's other calls are retried.
const GATEWAY_PATIENCE: Duration = Duration::from_secs(3);

/// Defines one method per row. A mutating RPC names its request ID field after the request type.
macro_rules! calls {
    ($($service:ident { $($rpc:ident($request:ty $(, $id:ident)?) -> $response:ty;)* })*) => {
        impl Client {$($(
            #[doc = concat!("Calls the `", stringify!($rpc), "` RPC, with retries.")]
            $(#[doc = concat!("Generates a request ID if `", stringify!($id), "` is absent.")])?
            pub fn $rpc(&mut self, request: $request) -> Call<'_, $response> {
                let send = |channel, request| async move {
                    services::$service(channel).$rpc(request).await
                };
                calls!(@send self, request, send $(, $id)?)
            }
        )*)*}
    };
    (@send $client:ident, $request:ident, $send:ident) => { $client.call($request, $send) };
    (@send $client:ident, $request:ident, $send:ident, $id:ident) => {
        $client.change($request, |request| Some(&mut request.$id), $send)
    };
}

calls! {
    jobs {
        submit_job(SubmitJobRequest, request) -> SubmitJobResponse;
        plan_job(PlanJobRequest) -> PlanJobResponse;
        what_if(WhatIfRequest) -> WhatIfResponse;
        describe_queues(DescribeQueuesRequest) -> DescribeQueuesResponse;
        get_job(GetJobRequest) -> Job;
        why_job(WhyJobRequest) -> WhyJobResponse;
        cancel_job(CancelJobRequest, request) -> CancelJobResponse;
        requeue_job(RequeueJobRequest, request) -> RequeueJobResponse;
        change_job(ChangeJobRequest, request) -> ChangeJobResponse;
        change_jobs(ChangeJobsRequest, request) -> Streaming<ChangeJobsResponse>;
        watch_job(WatchJobRequest) -> Streaming<Job>;
        read_logs(ReadLogsRequest) -> Streaming<LogLine>;
        list_ended_jobs(ListEndedJobsRequest) -> Streaming<Job>;
    }
    sessions {
        signal_step(SignalStepRequest, request) -> SignalStepResponse;
    }
    nodes {
        list_nodes(ListNodesRequest) -> ListNodesResponse;
        get_node(GetNodeRequest) -> Node;
        cordon_node(CordonNodeRequest, request) -> CordonNodeResponse;
        drain_node(DrainNodeRequest, request) -> DrainNodeResponse;
        undrain_node(UndrainNodeRequest, request) -> UndrainNodeResponse;
        forget_node(ForgetNodeRequest, request) -> ForgetNodeResponse;
        get_guests(GetGuestsRequest) -> Guests;
        report_feeder(ReportFeederRequest) -> ReportFeederResponse;
        get_health_policy(GetHealthPolicyRequest) -> HealthPolicy;
        set_health_policy(SetHealthPolicyRequest, request) -> HealthChanged;
        get_health_status(GetHealthStatusRequest) -> HealthStatus;
        get_node_health(GetNodeHealthRequest) -> NodeHealth;
        reset_breaker(ResetBreakerRequest, request) -> HealthChanged;
        repair_node(RepairNodeRequest, request) -> HealthChanged;
        test_node(TestNodeRequest, request) -> HealthChanged;
        trust_node(TrustNodeRequest, request) -> HealthChanged;
    }
    fabric {
        get_fabric(GetFabricRequest) -> GetFabricResponse;
        set_fabric(SetFabricRequest, request) -> SetFabricResponse;
        set_health(SetHealthRequest, request) -> SetHealthResponse;
        list_health(ListHealthRequest) -> ListHealthResponse;
    }
    cluster {
        get_status(GetStatusRequest) -> ClusterStatus;
        collect_diagnostics(DiagnosticsRequest) -> Streaming<Diagnostics>;
        watch_occupancy(WatchOccupancyRequest) -> Streaming<Occupancy>;
        admit_replica(AdmitReplicaRequest, request) -> AdmitReplicaResponse;
        remove_replica(RemoveReplicaRequest, request) -> RemoveReplicaResponse;
        transfer_leadership(TransferLeadershipRequest) -> TransferLeadershipResponse;
        set_timing(SetTimingRequest, request) -> SetTimingResponse;
        confirm_restore(ConfirmRestoreRequest, request) -> ConfirmRestoreResponse;
        backup(BackupRequest) -> Streaming<BackupChunk>;
    }
    join {
        add_join_token(AddJoinTokenRequest, request) -> AddJoinTokenResponse;
        list_join_tokens(ListJoinTokensRequest) -> ListJoinTokensResponse;
        revoke_join_token(RevokeJoinTokenRequest, request) -> RevokeJoinTokenResponse;
        join_node(JoinNodeRequest) -> JoinNodeResponse;
        join_gateway(JoinNodeRequest) -> JoinNodeResponse;
        join_login_node(JoinNodeRequest) -> JoinNodeResponse;
        join_replica(JoinReplicaRequest) -> JoinReplicaResponse;
        renew_certificate(RenewCertificateRequest) -> RenewCertificateResponse;
    }
    pods {
        get_pod_state(GetPodStateRequest) -> PodState;
        await_change(AwaitChangeRequest) -> AwaitChangeResponse;
        change_pods(ChangePodsRequest, request) -> ChangePodsResponse;
    }
    queues {
        set_queue(SetQueueRequest, request) -> SetQueueResponse;
        list_queues(ListQueuesRequest) -> ListQueuesResponse;
        list_limits(ListLimitsRequest) -> ListLimitsResponse;
        get_ledger(GetLedgerRequest) -> LedgerReport;
        get_report(GetReportRequest) -> UsageReport;
        remove_queue(RemoveQueueRequest, request) -> RemoveQueueResponse;
    }
    teams {
        set_team(SetTeamRequest, request) -> TeamChanged;
        list_teams(ListTeamsRequest) -> ListTeamsResponse;
        remove_team(RemoveTeamRequest, request) -> TeamChanged;
        change_team_members(ChangeTeamMembersRequest, request) -> TeamChanged;
        set_default_team(SetDefaultTeamRequest, request) -> TeamChanged;
    }
    fillers {
        deploy_filler(DeployFillerRequest, request) -> DeployFillerResponse;
        list_fillers(ListFillersRequest) -> ListFillersResponse;
        get_filler(GetFillerRequest) -> Filler;
        drain_filler(DrainFillerRequest, request) -> DrainFillerResponse;
        remove_filler(RemoveFillerRequest, request) -> RemoveFillerResponse;
        read_instance_logs(ReadInstanceLogsRequest) -> Streaming<LogLine>;
        change_filler(ChangeFillerRequest, request) -> ChangeFillerResponse;
        get_endpoints(GetEndpointsRequest) -> Endpoints;
        read_filler_story(ReadFillerStoryRequest) -> FillerStory;
    }
    calendar {
        reserve(ReserveRequest, request) -> ReserveResponse;
        list_reservations(ListReservationsRequest) -> ListReservationsResponse;
        cancel_reservation(CancelReservationRequest, request) -> CancelReservationResponse;
        get_inventory(GetInventoryRequest) -> GetInventoryResponse;
        get_power(GetPowerRequest) -> PowerStatus;
        declare_power(DeclarePowerRequest, request) -> PowerChanged;
        set_power_limit(SetPowerLimitRequest, request) -> PowerChanged;
    }
    market {
        set_price(SetPriceRequest, request) -> Traded;
        list_prices(ListPricesRequest) -> ListPricesResponse;
        set_rules(SetRulesRequest, request) -> Traded;
        replace_market_secret(ReplaceMarketSecretRequest, request) -> MarketSecretReplaced;
        get_rules(GetRulesRequest) -> MarketRules;
        set_buyer(SetBuyerRequest, request) -> Traded;
        set_buyer_status(SetBuyerStatusRequest, request) -> Traded;
        list_buyers(ListBuyersRequest) -> ListBuyersResponse;
        adjust(AdjustRequest, request) -> Traded;
        record_payment(RecordPaymentRequest, request) -> RecordPaymentResponse;
        list_offers(ListOffersRequest) -> ListOffersResponse;
        get_quote(GetQuoteRequest) -> GetQuoteResponse;
        buy_lease(BuyLeaseRequest, request) -> Traded;
        list_leases(ListLeasesRequest) -> ListLeasesResponse;
        get_lease(GetLeaseRequest) -> Lease;
        extend_lease(ExtendLeaseRequest, request) -> Traded;
        end_lease(EndLeaseRequest, request) -> Traded;
        preview_lease(PreviewLeaseRequest) -> Lease;
        change_lease_keys(ChangeLeaseKeysRequest, request) -> Traded;
        get_invoice(GetInvoiceRequest) -> Invoice;
        read_billing(ReadBillingRequest) -> ReadBillingResponse;
    }
    models {
        list_models(ListModelsRequest) -> ListModelsResponse;
        set_token_price(SetTokenPriceRequest, request) -> Traded;
        ration_model(RationModelRequest, request) -> Traded;
        set_alias(SetAliasRequest, request) -> Traded;
        reserve_throughput(ReserveThroughputRequest, request) -> Traded;
        create_key(CreateKeyRequest, request) -> CreatedKey;
        list_keys(ListKeysRequest) -> ListKeysResponse;
        get_key(GetKeyRequest) -> ApiKey;
        set_key(SetKeyRequest, request) -> ApiKey;
        revoke_key(RevokeKeyRequest, request) -> ApiKey;
        confirm_keys(ConfirmKeysRequest, request) -> ConfirmKeysResponse;
        list_batches(ListBatchesRequest) -> ListBatchesResponse;
        cancel_batch(CancelBatchRequest, request) -> Batch;
        list_stored_files(ListStoredFilesRequest) -> ListStoredFilesResponse;
        delete_stored_file(DeleteStoredFileRequest, request) -> StoredFile;
        export_batch_files(ListBatchFilesRequest) -> ListBatchFilesResponse;
    }
    batches {
        poll_batches(PollBatchesRequest) -> PollBatchesResponse;
        change_batches(ChangeBatchesRequest) -> ChangeBatchesResponse;
        read_batches(ListBatchesRequest) -> ListBatchesResponse;
        read_batch_files(ListBatchFilesRequest) -> ListBatchFilesResponse;
    }
    members {
        list_members(ListMembersRequest) -> ListMembersResponse;
        invite_member(InviteMemberRequest, request) -> MemberChanged;
        rotate_token(RotateTokenRequest, request) -> MemberChanged;
        set_member(SetMemberRequest, request) -> MemberChanged;
        remove_member(RemoveMemberRequest, request) -> MemberChanged;
        set_privacy(SetPrivacyRequest, request) -> Privacy;
    }
    gateways {
        read_token_charges(GetInvoiceRequest) -> ReadTokenChargesResponse;
    }
    dry_runs {
        dry_run(DryRunRequest) -> DryRunResponse;
    }
    console {
        create_link(CreateLinkRequest) -> Link;
        list_idle_jobs(ListIdleJobsRequest) -> IdleJobs;
    }
    access {
        who_am_i(WhoAmIRequest) -> WhoAmIResponse;
        add_token(AddTokenRequest, request) -> AddTokenResponse;
        list_tokens(ListTokensRequest) -> ListTokensResponse;
        remove_token(RemoveTokenRequest, request) -> RemoveTokenResponse;
        get_login(GetLoginRequest) -> GetLoginResponse;
        login(LoginRequest, request) -> LoginResponse;
        logout(LogoutRequest, request) -> LogoutResponse;
        revoke_certificates(RevokeCertificatesRequest, request) -> RevokeCertificatesResponse;
        read_audit(ReadAuditRequest) -> Streaming<AuditLines>;
        set_secret(SetSecretRequest, request) -> SetSecretResponse;
        list_secrets(ListSecretsRequest) -> ListSecretsResponse;
        remove_secret(RemoveSecretRequest, request) -> RemoveSecretResponse;
        list_users(ListUsersRequest) -> ListUsersResponse;
        release_user(ReleaseUserRequest, request) -> ReleaseUserResponse;
        get_log_sharing(GetLogSharingRequest) -> LogSharing;
        set_log_sharing(SetLogSharingRequest, request) -> LogSharing;
        get_accounts(GetAccountsRequest) -> Accounts;
        set_accounts(SetAccountsRequest, request) -> Accounts;
    }
}

impl Client {
    /// Lists jobs and joins all pages into one response. A retry starts again at the first page.
    pub fn list_jobs(&mut self, request: ListJobsRequest) -> Call<'_, ListJobsResponse> {
        self.call(request, services::list_jobs)
    }

    /// Like [`Client::list_jobs`], but returns the pages as they arrive.
    pub fn list_job_pages(
        &mut self,
        request: ListJobsRequest,
    ) -> Call<'_, Streaming<ListJobsResponse>> {
        self.call(request, |channel, request| async move {
            services::jobs(channel).list_jobs(request).await
        })
    }

    /// Advances the cluster clock, with retries. The request is idempotent, so it has no ID.
    pub fn set_clock(&mut self, request: SetClockRequest) -> Call<'_, SetClockResponse> {
        let send =
            |channel, request| async move { services::cluster(channel).set_clock(request).await };
        self.change(request, |_| None, send)
    }

    /// Watches a job across leader changes, and returns its first state that satisfies `is_reached`.
    pub async fn watch_until(
        &mut self,
        id: &str,
        mut is_reached: impl FnMut(&Job) -> bool,
    ) -> Result<Job, CallError> {
        loop {
            let mut changes = self.watch_job(WatchJobRequest { id: id.to_owned() }).await?;
            loop {
                match changes.message().await {
                    Ok(Some(job)) if is_reached(&job) => return Ok(job),
                    Ok(Some(_)) => {}
                    Err(status) if !crate::may_pass(&status) => return Err(status.into()),
                    _ => break,
                }
            }
        }
    }

    /// Starts or resumes a session on any replica, with retries. Returns both directions of the call.
    pub fn enter(
        &mut self,
        open: OpenSession,
    ) -> Call<'_, (mpsc::Sender<EnterRequest>, Streaming<EnterResponse>)> {
        let send = |channel, open| async move {
            let (sender, later) = mpsc::channel(4);
            let first = EnterRequest { kind: Some(enter_request::Kind::Open(open)) };
            let requests = tokio_stream::once(first).chain(ReceiverStream::new(later));
            Ok(services::sessions(channel)
                .enter(requests)
                .await?
                .map(|responses| (sender, responses)))
        };
        self.call(open, send)
    }

    /// Submits several jobs, with retries. Generates a request ID for each job that has none.
    pub fn submit_jobs(&mut self, mut request: SubmitJobsRequest) -> Call<'_, SubmitJobsResponse> {
        for job in request.jobs.iter_mut().filter(|job| job.request.is_none()) {
            job.request = self.request_id();
        }
        let send =
            |channel, request| async move { services::jobs(channel).submit_jobs(request).await };
        self.call(request, send)
    }

    /// Opens the catalog stream on any replica, with retries for 3 seconds. If the stream breaks or stalls, call
    /// [`Client::next_replica`] before you open it again.
    pub fn watch_catalog(
        &mut self,
        request: WatchCatalogRequest,
    ) -> Call<'_, Streaming<CatalogUpdate>> {
        let send = |channel, request| async move {
            services::gateways(channel).watch_catalog(request).await
        };
        self.call_within(GATEWAY_PATIENCE, request, send)
    }

    /// Exchanges rate limit use, demand and load with the leader, with retries for 1 second.
    pub fn sync_gateway(&mut self, request: SyncGatewayRequest) -> Call<'_, SyncGatewayResponse> {
        let send = |channel, request| async move {
            services::gateways(channel).sync_gateway(request).await
        };
        self.call_within(SYNC_PATIENCE, request, send)
    }

    /// Sends a usage report to the leader, with retries for 3 seconds. The report's number prevents duplicates.
    pub fn report_tokens(
        &mut self,
        request: ReportTokensRequest,
    ) -> Call<'_, ReportTokensResponse> {
        let send = |channel, request| async move {
            services::gateways(channel).report_tokens(request).await
        };
        self.call_within(GATEWAY_PATIENCE, request, send)
    }
}
