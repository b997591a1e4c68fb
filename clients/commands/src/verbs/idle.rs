//! `job idle`: lists the jobs that hold GPUs without using them.

use std::time::Duration;

use clap::Args;
use rowen_api::v1::ListIdleJobsRequest;
use rowen_client::Client;

use super::session::{Session, WatchArgs};
use crate::{exit::Outcome, output::idle::jobs};

/// `job idle`.
#[derive(Debug, Args)]
pub(crate) struct IdleArgs {
    /// Count a GPU as idle if it has had no load for this long; jobs that have been warned are always listed.
    #[arg(long = "for", value_name = "TIME", default_value = "10m", value_parser = rowen_spec::duration)]
    period: Duration,
    #[command(flatten)]
    watch: WatchArgs,
}

pub(super) async fn list(session: &mut Session, args: IdleArgs) -> Outcome {
    let request = ListIdleJobsRequest { min_idle_ms: (args.period.as_millis() as u64).max(1) };
    let (fetch, colour) =
        (async |client: &mut Client| client.list_idle_jobs(request).await, session.out.colour);
    session.list(args.watch.watch, fetch, |idle| jobs(idle, request.min_idle_ms, colour)).await
}
