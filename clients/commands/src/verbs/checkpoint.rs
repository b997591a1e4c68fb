//! `checkpoint` and `heartbeat`: report that the calling task's gang has saved a checkpoint or is making progress. The
//! report is sent to the node's agent, at a URL that is private to the task.

use std::{process::ExitCode, time::Duration};

use anyhow::{Context, bail};
use reqwest::StatusCode;
use rowen_api::NOTICE_URL;
use tokio::runtime::Builder;

use crate::exit::{DONE, Outcome, UsageError};

/// A stuck agent must not block the job.
const HEARTBEAT_LIMIT: Duration = Duration::from_secs(5);

pub(super) fn run() -> Outcome {
    Builder::new_current_thread().enable_all().build()?.block_on(post(&task_url()?, "checkpoint"))
}

/// A failure is only a warning, so that an agent restart does not terminate a script that uses `set -e`.
pub(super) fn heartbeat() -> Outcome {
    let url = task_url()?;
    let send = async {
        let sent = tokio::time::timeout(HEARTBEAT_LIMIT, post(&url, "heartbeat")).await;
        sent.context("this node's agent is not responding")?
    };
    if let Err(error) = Builder::new_current_thread().enable_all().build()?.block_on(send) {
        rowen_terminal::note(&format!("warning: the heartbeat was not recorded: {error}"));
    }
    Ok(ExitCode::from(DONE))
}

fn task_url() -> Result<String, UsageError> {
    std::env::var(NOTICE_URL).map_err(|_| {
        UsageError(format!("{NOTICE_URL} is not set; run this command inside a Rowen task"))
    })
}

async fn post(url: &str, report: &str) -> Outcome {
    let response = crate::http_client::local()?.post(format!("{url}/{report}")).send().await;
    // The URL contains the task's secret, so it must not appear in the error.
    let response =
        response.map_err(reqwest::Error::without_url).context("cannot reach this node's agent")?;
    if response.status() != StatusCode::ACCEPTED {
        let why = response.bytes().await.map_err(reqwest::Error::without_url)?;
        bail!("the agent refused the {report}: {}", String::from_utf8_lossy(&why).trim());
    }
    Ok(ExitCode::from(DONE))
}
