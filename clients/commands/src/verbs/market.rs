//! `market` and its subcommands: show and change the rules that apply to all sales.

use clap::{Args, Subcommand};
use rowen_api::v1::{GetRulesRequest, MarketRules, ReplaceMarketSecretRequest, SetRulesRequest};
use rowen_spec::requests::RulesRequest;

use super::session::Session;
use super::settings::{Before, Subject};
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
    /// Replace the secret from which Rowen derives keys, for example after the Raft log or a backup was exposed.
    ///
    /// Leases get new internal SSH keys, open quotes become invalid, and hosted models get new engine keys through a
    /// rolling restart. Stored Responses stay readable, and existing leases keep their host keys.
    #[command(after_help = "Example:\n  rowen market replace-secret")]
    ReplaceSecret,
}

/// `market …`. All subcommands but `replace-secret` print the rules.
pub(super) async fn run(session: &mut Session, args: MarketArgs) -> Outcome {
    let mut before = Before::default();
    if let Some(verb) = args.verb {
        let closed = |closed| SetRulesRequest {
            rules: Some(MarketRules { closed: Some(closed), ..MarketRules::default() }),
            ..SetRulesRequest::default()
        };
        let request = match verb {
            MarketVerb::Set(args) => args.message(None),
            MarketVerb::Open => closed(false),
            MarketVerb::Close => closed(true),
            MarketVerb::ReplaceSecret => return replace_secret(session).await,
        };
        before = Subject::Market.before(session).await;
        let changed = session.client.set_rules(request).await?;
        changed
            .warnings
            .iter()
            .for_each(|warning| rowen_terminal::note(&format!("warning: {warning}")));
    }
    let rules = session.client.get_rules(GetRulesRequest {}).await?;
    session.print(&rules, |rules| output::rules(rules, session.out.colour))?;
    before.print(session).await
}

async fn replace_secret(session: &mut Session) -> Outcome {
    let replaced =
        session.client.replace_market_secret(ReplaceMarketSecretRequest::default()).await?;
    replaced
        .warnings
        .iter()
        .for_each(|warning| rowen_terminal::note(&format!("warning: {warning}")));
    let mut text = "The market has a new secret.".to_owned();
    if !replaced.restarted_fillers.is_empty() {
        let names = replaced.restarted_fillers.join(", ");
        text += &format!(
            " A rolling restart replaces the engine keys of {names}; see `rowen filler list`."
        );
    }
    session.done(&replaced, &text)
}
