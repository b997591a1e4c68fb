//! `checkpoint`: reports that the calling task's gang has saved a checkpoint. The report is sent to the node's agent,
//! at a URL that is private to the task.

use std::process::ExitCode;

use anyhow::{Context, bail};
use bytes::Bytes;
use http::{Request, StatusCode};
use http_body_util::{BodyExt, Empty};
use hyper_util::{client::legacy::Client, rt::TokioExecutor};
use rowen_agent::env::NOTICE_URL;
use tokio::runtime::Builder;

use crate::exit::{DONE, Outcome, UsageError};

pub(super) fn run() -> Outcome {
    let Ok(url) = std::env::var(NOTICE_URL) else {
        let text = format!("{NOTICE_URL}: is not set; run this command inside a task of Rowen");
        return Err(UsageError(text).into());
    };
    Builder::new_current_thread().enable_all().build()?.block_on(say(&format!("{url}/checkpoint")))
}

async fn say(url: &str) -> Outcome {
    let request = Request::post(url).body(Empty::<Bytes>::new()).context(NOTICE_URL)?;
    let client = Client::builder(TokioExecutor::new()).build_http();
    let answer = client.request(request).await.context("the agent of this node does not answer")?;
    if answer.status() != StatusCode::ACCEPTED {
        let why = answer.into_body().collect().await?.to_bytes();
        bail!("the agent refused the checkpoint: {}", String::from_utf8_lossy(&why).trim());
    }
    Ok(ExitCode::from(DONE))
}
