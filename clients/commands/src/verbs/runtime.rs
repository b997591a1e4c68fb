//! The multi-threaded runtime and shutdown signals for subcommands that run a server or many processes.

use std::future::Future;
use std::time::Duration;

use anyhow::Context as _;
use futures::future::{BoxFuture, LocalBoxFuture};
use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};

use crate::exit::Outcome;

/// How long work on other threads may go on when the verb is done.
const LAST_WORK: Duration = Duration::from_secs(2);

/// Runs a verb on all cores.
pub(super) fn on_all_cores(work: impl Future<Output = Outcome>) -> Outcome {
    block_on(Box::pin(work))
}

fn block_on(work: LocalBoxFuture<'_, Outcome>) -> Outcome {
    let runtime = Builder::new_multi_thread().enable_all().build()?;
    let outcome = runtime.block_on(work);
    // A thread that hangs in a disk or a driver must not keep the next one from starting.
    runtime.shutdown_timeout(LAST_WORK);
    outcome
}

/// A future that ends with the first SIGTERM or Ctrl-C.
pub(super) fn interrupted() -> anyhow::Result<BoxFuture<'static, ()>> {
    let mut terminate = signal(SignalKind::terminate()).context("cannot listen for SIGTERM")?;
    let mut interrupt = signal(SignalKind::interrupt()).context("cannot listen for SIGINT")?;
    Ok(Box::pin(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    }))
}

/// Reads a daemon's size option. An implausible size only causes a warning, so that an existing service still starts.
pub(super) fn size_bytes(
    flag: &str,
    size: rowen_spec::Size,
    plausible_mib: std::ops::RangeInclusive<u64>,
) -> u64 {
    if let Some(problem) = size.missing_unit(plausible_mib) {
        rowen_terminal::note(&format!("warning: {flag}: {problem}"));
    }
    size.bytes
}
