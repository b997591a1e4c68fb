//! Streams the replicas of a job to one of its tasks, which needs no gRPC client for that.

use std::convert::Infallible;

use axum::{
    body::Body,
    extract::{Path, State},
    http::StatusCode,
};
use futures::stream;
use rowen_api::{
    TASK_KEY,
    v1::{WatchJobRequest, job_service_client::JobServiceClient},
};
use tonic::{Code, Request};

use super::{
    auth::{Askers, Refused},
    relay::Upstream,
};

const UNAVAILABLE: Refused =
    (StatusCode::SERVICE_UNAVAILABLE, "the control plane is unavailable; try again\n");

/// Responds with one JSON list on each line: the current one, and another after each change. The response ends when
/// the leader changes.
pub(super) async fn watch(
    State((askers, upstream)): State<(Askers, Upstream)>,
    Path((secret, id)): Path<(String, String)>,
) -> Result<Body, Refused> {
    let (asker, _) = askers.find(&secret)?;
    let full = (
        StatusCode::TOO_MANY_REQUESTS,
        "this task has too many pending requests; wait for one to finish\n",
    );
    let permit = asker.waits.clone().try_acquire_owned().map_err(|_| full)?;
    let mut request = Request::new(WatchJobRequest { id });
    request.metadata_mut().insert(TASK_KEY, asker.identity().parse().expect("numbers are ASCII"));
    // A task that stops reading must not use up the window of a shared connection.
    let mut client = JobServiceClient::new(upstream.channel(true).ok_or(UNAVAILABLE)?);
    let jobs = client.watch_job(request).await.map_err(|status| match status.code() {
        Code::NotFound | Code::InvalidArgument => (StatusCode::NOT_FOUND, "there is no such job\n"),
        _ => UNAVAILABLE,
    })?;
    let lines = stream::unfold((jobs.into_inner(), permit), |(mut jobs, permit)| async move {
        let line = serde_json::to_string(&jobs.message().await.ok()??.replicas).ok()? + "\n";
        Some((Ok::<_, Infallible>(line), (jobs, permit)))
    });
    Ok(Body::from_stream(lines))
}
