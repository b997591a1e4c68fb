//! `inventory`: shows the GPUs that can be sold.

use std::time::Duration;

use clap::Args;
use rowen_api::v1::GetInventoryRequest;
use rowen_client::Client;
use rowen_views::InventoryView;

use super::session::{Session, WatchArgs};
use crate::exit::Outcome;
use crate::output::inventory::show;

/// `inventory`.
#[derive(Debug, Args)]
pub(crate) struct InventoryArgs {
    /// Durations for which the GPUs must be free.
    #[arg(
        long = "for",
        value_name = "TIME,...",
        value_parser = rowen_spec::duration,
        value_delimiter = ',',
        default_value = "1h,6h,1d,7d"
    )]
    times: Vec<Duration>,
    /// Grace period that a buyer receives before the GPUs are reclaimed.
    ///
    /// A job that needs the GPUs waits at most this long.
    #[arg(long, value_name = "TIME", value_parser = rowen_spec::duration, default_value = "2m")]
    notice: Duration,
    #[command(flatten)]
    watch: WatchArgs,
}

/// `inventory`.
pub(super) async fn run(session: &mut Session, args: InventoryArgs) -> Outcome {
    let ms = |time: &Duration| time.as_millis() as u64;
    let request = GetInventoryRequest {
        for_ms: args.times.iter().map(ms).collect(),
        notice_ms: ms(&args.notice),
    };
    let fetch = async |client: &mut Client| {
        Ok(InventoryView::new(&client.get_inventory(request.clone()).await?, request.notice_ms))
    };
    let style = session.out.style();
    session.list(args.watch.watch, fetch, |view| show(view, style)).await
}
