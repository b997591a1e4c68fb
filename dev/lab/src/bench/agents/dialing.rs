//! Runs the connection attempts of simulated agents on threads of their own.
//!
//! Real agents each have their own CPU. On one runtime, a thousand TLS handshakes would delay every vouch and heartbeat
//! of the other agents by seconds, until their heartbeat timeouts expired.

use std::{future::poll_fn, sync::LazyLock};

use anyhow::{Context as _, Result};
use futures::future::BoxFuture;
use tokio::{
    runtime::{Builder, Handle, Runtime},
    sync::{Semaphore, watch},
    task::JoinSet,
};

/// Limits the agents that look for a leader at once. More would delay each other beyond the connection timeout, and
/// would never succeed.
static PERMITS: Semaphore = Semaphore::const_new(1_024);
static THREADS: LazyLock<Runtime> =
    LazyLock::new(|| Builder::new_multi_thread().build().expect("threads can be started"));

/// Runs an agent's connection to its end: in the caller's task while a leader has welcomed it, and otherwise apart.
pub(super) async fn drive(
    mut link: BoxFuture<'static, Result<()>>,
    mut is_welcomed: watch::Receiver<bool>,
) -> Result<()> {
    loop {
        let (permit, mut welcome) = (PERMITS.acquire().await?, is_welcomed.clone());
        let home = Handle::current();
        let dial = async move {
            let _permit = permit;
            let attempts = poll_fn(|context| {
                // The connection's socket and background tasks belong to the caller's runtime.
                let _home = home.enter();
                link.as_mut().poll(context)
            });
            tokio::select! {
                end = attempts => Err(end),
                _ = welcome.wait_for(|is_welcomed| *is_welcomed) => Ok(link),
            }
        };
        let mut task = JoinSet::new();
        task.spawn_on(dial, THREADS.handle());
        link = match task.join_next().await.context("no task was spawned")?? {
            Ok(link) => link,
            Err(end) => return end,
        };
        tokio::select! {
            end = &mut link => return end,
            _ = is_welcomed.wait_for(|is_welcomed| !is_welcomed) => {}
        }
    }
}
