//! `debug bundle`: collects the cluster's diagnostic information in one file for troubleshooting.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::path::PathBuf;

use anyhow::Context as _;
use clap::Subcommand;
use rowen_api::v1::{
    GetFabricRequest, GetStatusRequest, Job, JobState, ListFillersRequest, ListHealthRequest,
    ListJobsRequest, ListNodesRequest, ListQueuesRequest, ListReservationsRequest, WhyJobRequest,
};
use rowen_client::CallError;
use rowen_views::BundleView;
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::session::Session;
use crate::exit::Outcome;

/// `debug`.
#[derive(Debug, Subcommand)]
pub(crate) enum DebugVerb {
    /// Write the cluster state to a JSON file, omitting job environments and arguments.
    #[command(after_help = "Example:\n  rowen debug bundle bundle.json")]
    Bundle {
        /// File to write; it must not already exist.
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
}

/// For how many waiting jobs the bundle says why they wait.
const ASKED: usize = 20;
/// Stands in the place of everything that may be a secret.
const HIDDEN: &str = "(hidden)";

/// Writes the bundle. In the place of an answer that does not come stands the error: bundles are made when things are
/// broken.
pub(super) async fn bundle(session: &mut Session, file: &Path) -> Outcome {
    let client = &mut session.client;
    let mut found = Map::new();
    let mut keep = |name: &str, said: Value| found.insert(name.to_owned(), said);
    keep("client", json!({ "version": env!("CARGO_PKG_VERSION") }));
    let request = GetStatusRequest { ask_replicas: true, ..Default::default() };
    keep("status", said(client.get_status(request).await));
    keep("nodes", said(client.list_nodes(ListNodesRequest {}).await));
    keep("fabric", said(client.get_fabric(GetFabricRequest {}).await));
    keep("health", said(client.list_health(ListHealthRequest {}).await));
    keep("queues", said(client.list_queues(ListQueuesRequest {}).await));
    keep("calendar", said(client.list_reservations(ListReservationsRequest {}).await));
    let mut fillers = client.list_fillers(ListFillersRequest::default()).await;
    for filler in fillers.iter_mut().flat_map(|answer| &mut answer.fillers) {
        let Some(spec) = &mut filler.spec else { continue };
        hide(&mut spec.command, &mut spec.env);
        let probe = spec.readiness.iter_mut();
        probe.for_each(|probe| hide(&mut probe.exec, &mut BTreeMap::new()));
    }
    keep("fillers", said(fillers));
    let all = ListJobsRequest { all: true, ..Default::default() };
    let mut jobs = client.list_jobs(all).await;
    let waiting = jobs.iter().flat_map(|answer| &answer.jobs).filter(|job| waits(job));
    let waiting: Vec<u64> = waiting.take(ASKED).map(|job| job.id).collect();
    for job in jobs.iter_mut().flat_map(|answer| &mut answer.jobs) {
        job.spec.iter_mut().for_each(|spec| hide(&mut spec.command, &mut spec.env));
    }
    keep("jobs", said(jobs));
    for id in waiting {
        let request = WhyJobRequest { id: id.to_string() };
        keep(&format!("why {id}"), said(client.why_job(request).await));
    }
    let path = file.display();
    let cannot = || format!("cannot write {path}");
    let mut out = File::create_new(file).with_context(cannot)?;
    let text = rowen_terminal::Printable::document(&serde_json::to_string_pretty(&found)?);
    writeln!(out, "{text}").with_context(cannot)?;
    let said = format!(
        "Wrote {path}. Environment variables and command arguments are omitted; review the file before you share it."
    );
    session.done(&BundleView { file: path.to_string() }, &said)
}

fn said(answer: Result<impl Serialize, CallError>) -> Value {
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

/// Hides arguments and environments, and keeps the names of programs.
fn hide(command: &mut Vec<String>, env: &mut BTreeMap<String, String>) {
    if command.len() > 1 {
        command.truncate(1);
        command.push(HIDDEN.to_owned());
    }
    env.values_mut().for_each(|value| HIDDEN.clone_into(value));
}
