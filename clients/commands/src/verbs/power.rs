//! `power`, `power declare` and `power set`: manage power limits.

use clap::{Args, Subcommand};
use rowen_api::v1::{GetPowerRequest, SetPowerLimitRequest};
use rowen_client::{Client, now_ms};
use rowen_spec::requests::{PowerLimitRequest, PowerRatingRequest};
use rowen_terminal::note;
use rowen_views::words;

use super::session::{Session, WatchArgs};
use super::settings::Subject;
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
    let mut before = None;
    let (changed, old) = match args.verb {
        None => {
            return session
                .list(args.watch.watch, fetch, |status| output::show(status, colour))
                .await;
        }
        Some(PowerVerb::Declare(rating)) => {
            let request = rating.message(None).map_err(UsageError::of_flag)?;
            let old = Subject::Power.before(session).await;
            (session.client.declare_power(request).await?, old)
        }
        Some(PowerVerb::Set(limit)) => {
            let request = limit.message(None).map_err(UsageError::of_flag)?;
            warn_of_period(&request);
            before = Some(fetch(&mut session.client).await?.limits);
            let old = Subject::Power.before(session).await;
            (session.client.set_power_limit(request).await?, old)
        }
    };
    let status = fetch(&mut session.client).await?;
    if before.as_ref() == Some(&status.limits) {
        note("no limit has changed; check the name and the period");
    }
    session.done(&changed, &output::show(&status, colour))?;
    old.print(session).await
}

/// A time of day means its next occurrence, which surprises an operator who enters an event that has begun.
fn warn_of_period(request: &SetPowerLimitRequest) {
    const DAY_MS: u64 = 86_400_000;
    let (start_ms, now_ms) = (request.start_unix_ms, now_ms());
    let length = |ms| if start_ms == 0 { now_ms } else { start_ms }.saturating_add(ms);
    let Some(end_ms) = request.end_unix_ms.or(request.duration_ms.map(length)) else { return };
    if end_ms <= now_ms {
        note(&format!("warning: the period ended at {}; check its date", words::utc(end_ms)));
    } else if (start_ms..end_ms).contains(&(now_ms + DAY_MS)) && end_ms - start_ms < DAY_MS {
        note(
            "the period starts at the next occurrence of that time; if it has already begun, add the date",
        );
    }
}
