//! `checkpoint`: reports that the calling task's gang has saved a checkpoint. The report is sent to the node's agent,
//! at a URL that is private to the task.

use std::process::ExitCode;

use anyhow::{Context, bail};
use reqwest::StatusCode;
use rowen_api::NOTICE_URL;
use tokio::runtime::Builder;

use crate::exit::{DONE, Outcome, UsageError};

pub(super) fn run() -> Outcome {
    let Ok(url) = std::env::var(NOTICE_URL) else {
        let text = format!("{NOTICE_URL} is not set; run this command inside a Rowen task");
        return Err(UsageError(text).into());
    };
    Builder::new_current_thread().enable_all().build()?.block_on(post(&format!("{url}/checkpoint")))
}

async fn post(url: &str) -> Outcome {
    let response = crate::http_client::local()?.post(url).send().await;
    // The URL contains the task's secret, so it must not appear in the error.
    let response =
        response.map_err(reqwest::Error::without_url).context("cannot reach this node's agent")?;
    if response.status() != StatusCode::ACCEPTED {
        let why = response.bytes().await.map_err(reqwest::Error::without_url)?;
        bail!("the agent refused the checkpoint: {}", String::from_utf8_lossy(&why).trim());
    }
    Ok(ExitCode::from(DONE))
}
