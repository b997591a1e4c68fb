//! `fabric health list` and `set`: show and change the health of GPUs and links.

use clap::Subcommand;
use rowen_api::v1::ListHealthRequest;
use rowen_spec::requests::FaultRequest;
use rowen_views::{HealthChangedView, HealthView};

use super::session::Session;
use crate::exit::{Outcome, UsageError};
use crate::output::health::show;
use crate::output::words;

/// Subcommands of `rowen fabric health`.
#[derive(Debug, Subcommand)]
pub(crate) enum HealthVerb {
    /// List faulty GPUs and links, when they failed, and the remaining capacity of their domains.
    #[command(visible_alias = "ls", after_help = "Example:\n  rowen fabric health list")]
    List,
    /// Mark GPUs or links as faulty or working.
    #[command(
        after_help = "Example:\n  rowen fabric health set down gpu:node7/3 --reason overheating"
    )]
    Set(FaultRequest),
}

pub(super) async fn run(session: &mut Session, verb: HealthVerb) -> Outcome {
    match verb {
        HealthVerb::List => list(session).await,
        HealthVerb::Set(args) => set(session, args).await,
    }
}

async fn list(session: &mut Session) -> Outcome {
    let view = HealthView::new(&session.client.list_health(ListHealthRequest {}).await?);
    let colour = session.out.colour;
    session.print(&view, |view| show(view, colour))
}

async fn set(session: &mut Session, args: FaultRequest) -> Outcome {
    let request = args.message(None).map_err(UsageError::of_flag)?;
    let (parts, first) = (request.parts.len(), request.parts[0].clone());
    let index = session.client.set_health(request).await?.index;
    let view = HealthChangedView { index, parts };
    session.print(&view, |view| {
        let parts = words::count(view.parts as u64, "part");
        let trusted = match (first.left_milli, first.mended) {
            (1_000, false) => {
                "; jobs use it again after it has stayed healthy for a while (or immediately with --mended)"
            }
            _ => "",
        };
        format!("{parts} {}{trusted}.", args.state)
    })
}
