//! Recognizes a replica of release 0.5.0 or earlier, which this client does not support.
//!
//! This is the only place that does so. The text that it searches for is frozen, because it describes those releases.

use std::any::Any;

use rowen_api::v1::{
    DeployFillerRequest, ErrorParts, ListLimitsRequest, SetQueueRequest, SetTimingRequest,
    SubmitJobRequest,
};
use tonic::{Code, Request, Status, metadata::MetadataValue};

use crate::{headers::Channel, services};

const TOO_OLD: &str = "the cluster runs Rowen 0.5.0 or earlier, which this client does not support; \
    upgrade the cluster, or use a client of the cluster's release";

/// Whether a request has settings that an old replica would drop without an error.
pub(crate) fn has_settings(request: &dyn Any) -> bool {
    request.is::<SubmitJobRequest>()
        || request.is::<DeployFillerRequest>()
        || request.is::<SetQueueRequest>()
        || request.is::<SetTimingRequest>()
}

/// Fails only if the replica is too old, which it shows by lacking an RPC of 0.6.0. The request that follows reports
/// any other error itself.
pub(crate) async fn check(channel: Channel) -> Result<(), Status> {
    let mut request = Request::new(ListLimitsRequest::default());
    // A supported replica rejects this value at once, without consulting the leader or counting any job.
    request.metadata_mut().insert(rowen_api::READ_KEY, MetadataValue::from_static("none"));
    match services::queues(channel).list_limits(request).await {
        Err(status) if is_too_old(&status) => Err(status),
        _ => Ok(()),
    }
}

/// Replaces an old replica's rejection of an unknown RPC with an error that says what to do.
pub(crate) fn explain(status: Status) -> Status {
    if is_too_old(&status) { Status::failed_precondition(TOO_OLD) } else { status }
}

/// Later releases mark the same rejection with `is_unknown_rpc`.
fn is_too_old(status: &Status) -> bool {
    let message = status.message();
    status.code() == Code::PermissionDenied
        && (message.starts_with("this replica has no call")
            || message.ends_with(" is not allowed to anybody"))
        && !ErrorParts::of(status).is_unknown_rpc
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unmarked_unknown_rpc_means_an_old_replica() {
        let check = |status: Status, expect: bool| {
            assert_eq!(explain(status).message() == TOO_OLD, expect);
        };
        let unknown = || Status::permission_denied("this replica has no call /x; use a client");
        let marked = ErrorParts { is_unknown_rpc: true, ..ErrorParts::default() };
        check(unknown(), true);
        check(Status::permission_denied("/x is not allowed to anybody"), true);
        check(marked.attach(unknown()), false);
        check(Status::permission_denied("a viewer may not cancel jobs"), false);
    }
}
