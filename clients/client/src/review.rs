//! Lets a caller review the effects of a change before the client sends it.
//!
//! While a reviewer is set, no request that changes the cluster is sent. The client asks the leader for a dry run of the
//! request instead, and sends the request only if the reviewer accepts the result.

use std::any::Any;

use rowen_api::v1::{guarded_request::Kind, *};

use crate::CallError;

/// Receives guarded requests and the result of their dry run. An error withholds the requests.
pub type Reviewer = Box<
    dyn Fn(&[GuardedRequest], Result<DryRunResponse, CallError>) -> anyhow::Result<()>
        + Send
        + Sync,
>;

/// A review that has not been accepted yet.
pub(crate) struct Review {
    pub(crate) reviewer: Reviewer,
    /// The requests that will be reviewed together. `None`: the next request is reviewed alone.
    pub(crate) batch: Option<Vec<GuardedRequest>>,
}

/// The form of `request` for a dry run, if its RPC has one.
pub(crate) fn guarded(request: &dyn Any) -> Option<GuardedRequest> {
    macro_rules! kinds {
        ($($kind:ident($request:ty),)*) => {$(
            if let Some(request) = request.downcast_ref::<$request>() {
                return Some(GuardedRequest { kind: Some(Kind::$kind(request.to_owned())) });
            }
        )*};
    }
    kinds! {
        CancelJob(CancelJobRequest),
        RequeueJob(RequeueJobRequest),
        ChangeJob(ChangeJobRequest),
        ChangeJobs(ChangeJobsRequest),
        SignalStep(SignalStepRequest),
        DrainNode(DrainNodeRequest),
        ForgetNode(ForgetNodeRequest),
        RepairNode(RepairNodeRequest),
        SetHealthPolicy(SetHealthPolicyRequest),
        ResetBreaker(ResetBreakerRequest),
        SetFabric(SetFabricRequest),
        SetHealth(SetHealthRequest),
        SetQueue(SetQueueRequest),
        RemoveQueue(RemoveQueueRequest),
        DeployFiller(DeployFillerRequest),
        ChangeFiller(ChangeFillerRequest),
        DrainFiller(DrainFillerRequest),
        RemoveFiller(RemoveFillerRequest),
        Reserve(ReserveRequest),
        CancelReservation(CancelReservationRequest),
        SetPowerLimit(SetPowerLimitRequest),
        DeclarePower(DeclarePowerRequest),
        EndLease(EndLeaseRequest),
        SetBuyer(SetBuyerRequest),
        Adjust(AdjustRequest),
        RecordPayment(RecordPaymentRequest),
        RemoveMember(RemoveMemberRequest),
        SetRules(SetRulesRequest),
        RevokeKey(RevokeKeyRequest),
        CancelBatch(CancelBatchRequest),
        DeleteStoredFile(DeleteStoredFileRequest),
        RemoveReplica(RemoveReplicaRequest),
        SetTiming(SetTimingRequest),
        SetClock(SetClockRequest),
        RevokeCertificates(RevokeCertificatesRequest),
        RemoveToken(RemoveTokenRequest),
        ReleaseUser(ReleaseUserRequest),
        RemoveSecret(RemoveSecretRequest),
        RevokeJoinToken(RevokeJoinTokenRequest),
    }
    None
}
