//! The control plane's replicas, timing, clock, backups and diagnostics.

use axum::body::Body;
use futures::TryStreamExt as _;
use rowen_api::v1;
use rowen_spec::requests::TimingRequest;
use rowen_views::{
    ClockView, ClusterView, ReplicaChangedView, RestoreConfirmedView, TimingChangedView,
};
use schemars::JsonSchema;
use serde::Deserialize;

use crate::{
    api::Api,
    call::Call,
    error::{Error, Result, reject_empty},
    input::Json,
    output::{Download, Lines},
};

pub(super) fn add(api: &mut Api) {
    api.tag = "Cluster";
    api.add("GET /v1/cluster", "Show the replicas", get_cluster);
    api.add(
        "DELETE /v1/cluster/replicas/{replica}",
        "Remove a replica permanently",
        remove_replica,
    );
    api.add(
        "POST /v1/cluster/leader",
        "Transfer leadership to another replica",
        transfer_leadership,
    );
    api.add("PATCH /v1/cluster/timing", "Change the settings of failure detection", set_timing);
    api.add("POST /v1/cluster/clock", "Advance the cluster's clock", set_clock);
    api.add(
        "POST /v1/cluster/restore/confirm",
        "Confirm that the cluster from before a restore is stopped",
        confirm_restore,
    );
    api.add("POST /v1/cluster/backup", "Download a backup", download_backup);
    api.add(
        "GET /v1/cluster/diagnostics",
        "Stream each replica's recent log and metrics",
        stream_diagnostics,
    );
}

async fn get_cluster(call: Call, (): (), (): ()) -> Result<Json<ClusterView>> {
    let request =
        v1::GetStatusRequest { ask_replicas: true, skip_invariants: true, list_problems: false };
    Ok(Json(ClusterView::new(call.cluster().get_status(request).await?.get_ref())))
}

async fn remove_replica(call: Call, (): (), (): ()) -> Result<Json<ReplicaChangedView>> {
    let id = call.name.parse().map_err(|_| Error::invalid("replica", "must be a replica's ID"))?;
    let removed = call
        .cluster()
        .remove_replica(v1::RemoveReplicaRequest { request: call.request.clone(), id })
        .await?;
    Ok(Json(ReplicaChangedView { replica: id, index: Some(removed.get_ref().index), leader: None }))
}

/// A change of the leader.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct LeaderRequest {
    /// The ID of the new leader. The default is the most up-to-date replica.
    to: u64,
}

async fn transfer_leadership(
    call: Call,
    (): (),
    Json(body): Json<LeaderRequest>,
) -> Result<Json<ReplicaChangedView>> {
    let done =
        call.cluster().transfer_leadership(v1::TransferLeadershipRequest { to: body.to }).await?;
    Ok(Json(ReplicaChangedView {
        replica: done.get_ref().to,
        index: None,
        leader: done.get_ref().leader,
    }))
}

async fn set_timing(
    call: Call,
    (): (),
    Json(body): Json<TimingRequest>,
) -> Result<Json<TimingChangedView>> {
    Ok(Json(TimingChangedView::new(
        call.cluster().set_timing(body.message(call.request.clone())).await?.get_ref(),
    )))
}

/// A correction of the cluster's clock, which cannot be undone.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ClockRequest {
    /// The time to advance to. The system clocks of most replicas must have reached it.
    unix_ms: u64,
}

async fn set_clock(call: Call, (): (), Json(body): Json<ClockRequest>) -> Result<Json<ClockView>> {
    let done =
        call.cluster().set_clock(v1::SetClockRequest { now_ms: body.unix_ms }).await?.into_inner();
    Ok(Json(ClockView { index: done.index, by_ms: done.by_ms }))
}

/// A confirmation that shortens the wait of a restored backup's jobs.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ConfirmRestoreRequest {
    /// Must be true. It states that the old replicas, and the nodes that were added after the backup, are stopped. If one is
    /// still running, two attempts of a job may run at once.
    i_checked: bool,
    /// Lets every job wait for the nodes of all sites. Set it if a job may have moved to another site since the backup.
    #[serde(default)]
    all_sites: bool,
}

async fn confirm_restore(
    call: Call,
    (): (),
    Json(body): Json<ConfirmRestoreRequest>,
) -> Result<Json<RestoreConfirmedView>> {
    if !body.i_checked {
        return Err(Error::invalid(
            "i_checked",
            "must be true; first stop the old replicas and the newer nodes",
        ));
    }
    let request =
        v1::ConfirmRestoreRequest { request: call.request.clone(), all_sites: body.all_sites };
    Ok(Json(call.cluster().confirm_restore(request).await?.into_inner().into()))
}

/// Options for a backup.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct BackupRequest {
    /// Include the replica's keys, encrypted with this passphrase. A restore needs these keys.
    passphrase: Option<String>,
}

async fn download_backup(call: Call, (): (), Json(body): Json<BackupRequest>) -> Result<Download> {
    body.passphrase.iter().try_for_each(|text| reject_empty("passphrase", text))?;
    // A restore ignores the whitespace around the text of its passphrase file.
    let passphrase = body.passphrase.unwrap_or_default().trim_ascii().into();
    let chunks = call.cluster().backup(v1::BackupRequest { passphrase }).await?.into_inner();
    let body = Body::from_stream(chunks.map_ok(|chunk| chunk.data));
    Ok(Download { name: "rowen.backup".into(), kind: "application/octet-stream", body })
}

async fn stream_diagnostics(call: Call, (): (), (): ()) -> Result<Lines<v1::Diagnostics>> {
    Ok(Lines::new(
        call.cluster()
            .collect_diagnostics(v1::DiagnosticsRequest {})
            .await?
            .into_inner()
            .err_into(),
    ))
}
