//! `market` and its subcommands: show and change the rules that apply to all sales.

use clap::{Args, Subcommand};
use rowen_api::v1::{GetRulesRequest, MarketRules, SetRulesRequest};
use rowen_spec::requests::RulesRequest;

use super::session::Session;
use crate::exit::Outcome;
use crate::output::market as output;

/// `market`: shows the rules, or runs a subcommand.
#[derive(Debug, Args)]
pub(crate) struct MarketArgs {
    #[command(subcommand)]
    verb: Option<MarketVerb>,
}

#[derive(Debug, Subcommand)]
enum MarketVerb {
    /// Change market rules.
    ///
    /// Rules that you omit keep their current values. Existing leases keep the time settings that applied when they
    /// were bought.
    #[command(
        arg_required_else_help = true,
        after_help = "Example:\n  rowen market set --floor 1.20 --max-gpus 512"
    )]
    Set(Box<RulesRequest>),
    /// Allow purchases again, for example after a restore.
    #[command(after_help = "Example:\n  rowen market open")]
    Open,
    /// Stop all purchases and extensions; existing leases continue.
    #[command(after_help = "Example:\n  rowen market close")]
    Close,
}

/// `market …`. All subcommands print the rules.
pub(super) async fn run(session: &mut Session, args: MarketArgs) -> Outcome {
    if let Some(verb) = args.verb {
        let closed = |closed| SetRulesRequest {
            rules: Some(MarketRules { closed: Some(closed), ..MarketRules::default() }),
            ..SetRulesRequest::default()
        };
        let request = match verb {
            MarketVerb::Set(args) => args.message(None),
            MarketVerb::Open => closed(false),
            MarketVerb::Close => closed(true),
        };
        session.client.set_rules(request).await?;
    }
    let rules = session.client.get_rules(GetRulesRequest {}).await?;
    session.print(&rules, |rules| output::rules(rules, session.out.colour))
}
