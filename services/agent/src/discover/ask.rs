//! Runs `probe-gpus` from the agent and parses its output.

use std::{path::Path, pin::pin, process::Stdio, time::Duration};

use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::{
    allocation,
    gpu::{Discovery, Usage},
};
use crate::process;

/// Loading the driver on a machine with many GPUs takes seconds.
pub(crate) const PROBE_LIMIT: Duration = Duration::from_secs(60);

/// Discovers this machine's GPUs by running `<exe> probe-gpus`.
pub async fn discover(exe: &Path) -> Discovery {
    let none = |why| Discovery { note: Some(format!("no GPU: {why}")), ..Discovery::default() };
    crate::driver_root::refresh().await;
    ask(exe, &[]).await.unwrap_or_else(none)
}

/// Hides all GPUs from this process except those in `list`, which is the `CUDA_VISIBLE_DEVICES` of a Slurm job.
pub async fn confine(exe: &Path, list: &str) -> anyhow::Result<()> {
    allocation::restrict(list);
    allocation::resolve(list, discover(exe).await, ask(exe, &["list"]).await.ok())
}

/// Returns the current usage of each GPU.
pub(crate) async fn usage(exe: &Path) -> Result<Vec<Usage>, String> {
    ask(exe, &["usage"]).await
}

/// Runs `<exe> probe-gpus WORDS`, and parses its output.
async fn ask<T: DeserializeOwned>(exe: &Path, words: &[&str]) -> Result<T, String> {
    let mut command = allocation::probe(exe);
    command.args(words);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let probe =
        command.spawn().map_err(|error| format!("{} could not be run: {error}", exe.display()))?;
    let pid = probe.id();
    let mut output = pin!(probe.wait_with_output());
    let output = match timeout(PROBE_LIMIT, &mut output).await {
        Ok(output) => output,
        Err(_) => {
            pid.into_iter().for_each(|pid| process::kill_now(pid as i32));
            // A process that hangs in the driver survives SIGKILL. Waiting for its exit keeps the caller from starting
            // a second probe.
            let _ = output.await;
            return Err(format!("GPU discovery timed out after {} s", PROBE_LIMIT.as_secs()));
        }
    };
    let output = output.map_err(|error| format!("{} could not be run: {error}", exe.display()))?;
    serde_json::from_slice(&output.stdout).map_err(|_| {
        let said = String::from_utf8_lossy(&output.stderr);
        let last = said.lines().last().unwrap_or("no error output");
        format!("GPU discovery failed with {}: {last}", output.status)
    })
}
