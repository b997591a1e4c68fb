//! Sends the log of a job to the tab that shows the job.

use std::time::Duration;

use axum::response::sse::Event;
use futures::StreamExt as _;
use rowen_api::v1;
use serde_json::json;
use tokio::{sync::mpsc, time::sleep};
use tonic::Status;

use crate::{
    pages::logs::shown_rank,
    visit::{Result, Visit},
};

const TAIL_LINES: u32 = 500;
const CHUNK_PAUSE: Duration = Duration::from_millis(200);
const RETRY_PAUSE: Duration = Duration::from_secs(2);

pub(super) fn event(name: &str, data: impl Into<serde_json::Value>) -> Event {
    Event::default().event(name).data(data.into().to_string())
}

/// Does nothing unless the page is a job's. Never returns.
pub(super) async fn send(visit: &Visit, target: &str, sender: &mpsc::Sender<Event>) {
    if let Ok(visit) = visit.revisit(target).await
        && let ["jobs", id] = visit.segments()[..]
        && visit.may("read-jobs")
    {
        // A leader change interrupts the streams. The log is then sent again from its tail.
        while let Err(error) = follow(&visit, id, sender).await {
            let _ = sender.send(event("log-note", error.message())).await;
            sleep(RETRY_PAUSE).await;
        }
    }
    std::future::pending().await
}

/// Sends the attempt that the page names, or else each attempt until the job has ended.
async fn follow(visit: &Visit, id: &str, sender: &mpsc::Sender<Event>) -> Result<()> {
    if let Some(attempt) = visit.parsed("attempt", str::parse)? {
        return send_attempt(visit, id, (attempt, visit.count("rank")?.unwrap_or(0)), sender).await;
    }
    let mut states =
        visit.call.jobs().watch_job(v1::WatchJobRequest { id: id.to_owned() }).await?.into_inner();
    let mut sent = (0, 0);
    while let Some(job) = states.message().await? {
        let wanted = (job.attempt, shown_rank(visit, &job)?);
        if job.attempt > 0 && wanted != sent {
            sent = wanted;
            send_attempt(visit, id, sent, sender).await?;
        }
    }
    Ok(())
}

async fn send_attempt(
    visit: &Visit,
    id: &str,
    (attempt, rank): (u32, u32),
    sender: &mpsc::Sender<Event>,
) -> Result<()> {
    let request = v1::ReadLogsRequest {
        id: id.to_owned(),
        rank: Some(rank),
        attempt,
        follow: true,
        pieces: true,
        tail_lines: TAIL_LINES,
        ..Default::default()
    };
    let mut chunks =
        visit.call.jobs().read_logs(request).await?.into_inner().ready_chunks(TAIL_LINES as usize);
    let mut is_first = true;
    while let Some(chunk) = chunks.next().await {
        let mut lines = Vec::new();
        for line in chunk {
            let line = line?;
            let text = String::from_utf8_lossy(&line.text);
            if line.stream == "rowen" {
                return Err(Status::unavailable(line.failure.clone()).into());
            }
            lines.push(json!({ "stream": line.stream, "text": text, "goes_on": line.goes_on }));
        }
        // The tab keeps its lines until there are new ones.
        let _ = sender.send(event(if is_first { "log-start" } else { "log" }, lines)).await;
        is_first = false;
        sleep(CHUNK_PAUSE).await;
    }
    if is_first {
        let _ = sender.send(event("log-start", json!([]))).await;
    }
    Ok(())
}
