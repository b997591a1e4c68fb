//! `debug bundle`: collects the cluster's diagnostic information in one file for troubleshooting.

mod redact;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use clap::Subcommand;
use rowen_api::v1::{
    Diagnostics, DiagnosticsRequest, GetFabricRequest, GetHealthStatusRequest, GetStatusRequest,
    Job, JobState, ListFillersRequest, ListHealthRequest, ListJobsRequest, ListJobsResponse,
    ListNodesRequest, ListQueuesRequest, ListReservationsRequest, WhyJobRequest,
};
use rowen_client::{CallError, Client};
use rowen_views::BundleView;
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::session::Session;
use crate::exit::Outcome;

/// `debug`.
#[derive(Debug, Subcommand)]
pub(crate) enum DebugVerb {
    /// Write the cluster state, recent logs and metrics to a JSON file, omitting secrets.
    #[command(after_help = "Example:\n  rowen debug bundle bundle.json")]
    Bundle {
        /// File to write; it must not already exist.
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
}

/// The number of waiting jobs for which the bundle has the reason.
const EXPLAINED_JOBS: usize = 20;
/// The number of jobs in one call. A call that takes too long is restarted, so a single call could never finish.
const JOBS_PER_CALL: u32 = 500;
/// How long to wait for the diagnostics of the next replica. The server gives up on a replica sooner.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(15);

/// Writes the bundle. Bundles are made during incidents, so a query that fails is replaced by its error.
pub(super) async fn bundle(session: &mut Session, file: &Path) -> Outcome {
    let mut found = Map::new();
    found.insert("client".into(), json!({ "version": env!("CARGO_PKG_VERSION") }));
    let request =
        GetStatusRequest { ask_replicas: true, list_problems: true, ..Default::default() };
    let mut status = session.client.get_status(request).await;
    let mut notes = String::new();
    if let Err(error) = &status {
        let mut stale = session.client.stale();
        if let Ok(local) = stale.get_status(request).await {
            found.insert("stale".into(), json!({ "error": error.to_string() }));
            notes += " No leader responded, so the state may be outdated.";
            (session.client, status) = (stale, Ok(local));
        }
    }
    found.insert("status".into(), to_json(status));
    session.client.on_index(|_| {}); // One note about `--read` is enough.
    let replicas = diagnostics(&mut session.client).await;
    if let Err(error) = &replicas {
        notes += &format!(" It has no logs, metrics or audit lines: {error}.");
    }
    found.insert("replicas".into(), to_json(replicas));
    add_state(&mut session.client, &mut found).await;
    let secret_names = add_jobs(&mut session.client, &mut found).await;
    let mut found = Value::Object(found);
    redact::credentials(&mut found, &secret_names);

    let path = file.display();
    let cannot = || format!("cannot write {path}");
    let out = File::options().write(true).create_new(true).mode(0o600).open(file);
    let text = rowen_terminal::Printable::document(&serde_json::to_string_pretty(&found)?);
    let written = writeln!(out.with_context(cannot)?, "{text}");
    written.inspect_err(|_| drop(fs::remove_file(file))).with_context(cannot)?;
    let message = format!(
        "Wrote {path}.{notes} Environment variables and command arguments are omitted; review the file before you share it."
    );
    session.done(&BundleView { file: path.to_string() }, &message)
}

/// The recent logs and the metrics of each replica, and the newest audit lines.
async fn diagnostics(client: &mut Client) -> Result<Vec<Diagnostics>, CallError> {
    let mut stream = client.collect_diagnostics(DiagnosticsRequest {}).await?;
    let mut replicas = Vec::new();
    loop {
        let error = match tokio::time::timeout(REPLICA_TIMEOUT, stream.message()).await {
            Ok(Ok(Some(replica))) => {
                replicas.push(replica);
                continue;
            }
            Ok(Ok(None)) => return Ok(replicas),
            Ok(Err(status)) => status.message().to_owned(),
            Err(elapsed) => elapsed.to_string(),
        };
        let errors = vec![format!("the remaining replicas are missing: {error}")];
        replicas.push(Diagnostics { errors, ..Default::default() });
        return Ok(replicas);
    }
}

async fn add_state(client: &mut Client, found: &mut Map<String, Value>) {
    let mut keep = |name: &str, value: Value| found.insert(name.to_owned(), value);
    keep("nodes", to_json(client.list_nodes(ListNodesRequest {}).await));
    keep("fabric", to_json(client.get_fabric(GetFabricRequest {}).await));
    keep("health", to_json(client.list_health(ListHealthRequest {}).await));
    keep("checks", to_json(client.get_health_status(GetHealthStatusRequest::default()).await));
    keep("queues", to_json(client.list_queues(ListQueuesRequest {}).await));
    keep("calendar", to_json(client.list_reservations(ListReservationsRequest {}).await));
    let mut fillers = client.list_fillers(ListFillersRequest::default()).await;
    for filler in fillers.iter_mut().flat_map(|answer| &mut answer.fillers) {
        filler.spec.iter_mut().for_each(redact::filler);
    }
    keep("fillers", to_json(fillers));
}

/// Returns the job names that were derived from a command line.
async fn add_jobs(client: &mut Client, found: &mut Map<String, Value>) -> BTreeSet<String> {
    let (mut list, error) = all_jobs(async |request| client.list_jobs(request).await).await;
    let specs = list.jobs.iter_mut().filter_map(|job| job.spec.as_mut());
    let secret_names = specs.filter_map(redact::job).collect();
    let mut section = to_json(Ok(&list));
    if let Some(error) = error {
        section["error"] = error.to_string().into();
    }
    found.insert("jobs".into(), section);
    for job in list.jobs.iter().filter(|job| waits(job)).take(EXPLAINED_JOBS) {
        let request = WhyJobRequest { id: job.id.to_string() };
        found.insert(format!("why {}", job.id), to_json(client.why_job(request).await));
    }
    secret_names
}

/// Lists the jobs page by page. After an error, returns the jobs of the earlier pages with it.
async fn all_jobs(
    mut list: impl AsyncFnMut(ListJobsRequest) -> Result<ListJobsResponse, CallError>,
) -> (ListJobsResponse, Option<CallError>) {
    let mut all = ListJobsResponse::default();
    loop {
        let after_id = all.jobs.last().map_or(0, |job| job.id);
        let request =
            ListJobsRequest { all: true, after_id, limit: JOBS_PER_CALL, ..Default::default() };
        let page = match list(request).await {
            Ok(page) => page,
            Err(error) => return (all, Some(error)),
        };
        let is_last = page.jobs.len() != JOBS_PER_CALL as usize;
        (all.index, all.cluster_version) = (page.index, page.cluster_version);
        all.jobs.extend(page.jobs);
        if is_last {
            return (all, None);
        }
    }
}

fn to_json(answer: Result<impl Serialize, CallError>) -> Value {
    match answer {
        Ok(answer) => {
            serde_json::to_value(answer).unwrap_or_else(|error| Value::String(error.to_string()))
        }
        Err(error) => json!({ "error": error.to_string() }),
    }
}

fn waits(job: &Job) -> bool {
    matches!(job.state(), JobState::Queued | JobState::Holding)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(ids: impl Iterator<Item = u64>) -> Result<ListJobsResponse, CallError> {
        let jobs = ids.map(|id| Job { id, ..Default::default() }).collect();
        Ok(ListJobsResponse { jobs, ..Default::default() })
    }

    #[tokio::test]
    async fn every_job_is_listed_once() {
        let size = u64::from(JOBS_PER_CALL);
        for count in [0, size, 2 * size + 1] {
            let paged = all_jobs(async |asked| {
                page((asked.after_id + 1..=count).take(asked.limit as usize))
            });
            let (list, error) = paged.await;
            assert!(error.is_none() && list.jobs.iter().map(|job| job.id).eq(1..=count));
        }
    }

    #[tokio::test]
    async fn an_error_keeps_the_earlier_pages() {
        let first_only = async |asked: ListJobsRequest| match asked.after_id {
            0 => page(1..=asked.limit.into()),
            _ => Err(tonic::Status::unavailable("no leader").into()),
        };
        let (list, error) = all_jobs(first_only).await;
        assert!(error.is_some() && list.jobs.len() == JOBS_PER_CALL as usize);
    }
}
