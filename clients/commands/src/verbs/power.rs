//! `power`, `power declare` and `power set`: manage power limits.

use clap::{Args, Subcommand};
use rowen_api::v1::GetPowerRequest;
use rowen_client::Client;
use rowen_spec::requests::{PowerLimitRequest, PowerRatingRequest};

use super::session::{Session, WatchArgs};
use crate::exit::{Outcome, UsageError};
use crate::output::power as output;

/// `power`: shows the limits and the draw, or runs a subcommand.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct PowerArgs {
    #[command(subcommand)]
    verb: Option<PowerVerb>,
    #[command(flatten)]
    watch: WatchArgs,
}

#[derive(Debug, Subcommand)]
enum PowerVerb {
    /// Declare the watts of the nodes with a GPU model.
    #[command(
        after_help = "Example:\n  rowen power declare H100 --host 2.4kW --idle-gpu 80W --busy-gpu 700W"
    )]
    Declare(PowerRatingRequest),
    /// Set or remove the limit of a site or a power domain.
    ///
    /// Only preemptible work waits or stops for a limit, so a limit does not protect a circuit breaker.
    #[command(after_help = "Example:\n  rowen power set site=east 4.5MW --start 16:00 --for 3h")]
    Set(PowerLimitRequest),
}

/// `power …`.
pub(super) async fn run(session: &mut Session, args: PowerArgs) -> Outcome {
    let fetch = async |client: &mut Client| client.get_power(GetPowerRequest {}).await;
    let colour = session.out.colour;
    let changed = match args.verb {
        None => {
            return session
                .list(args.watch.watch, fetch, |status| output::show(status, colour))
                .await;
        }
        Some(PowerVerb::Declare(rating)) => {
            session.client.declare_power(rating.message(None).map_err(UsageError::of_flag)?).await?
        }
        Some(PowerVerb::Set(limit)) => session.client.set_power_limit(limit.message(None)).await?,
    };
    let status = fetch(&mut session.client).await?;
    session.done(&changed, &output::show(&status, colour))
}
