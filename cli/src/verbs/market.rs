//! `market`, `market set`: the rules of all sales.

use std::time::Duration;

use clap::{Args, Subcommand};
use rowen_api::v1::{GetRulesRequest, MarketRules, SetRulesRequest};
use rowen_client::market;

use super::queue::Gpus;
use super::session::Session;
use crate::exit::Outcome;
use crate::files;
use crate::output::market as output;

/// `market`: the rules, or a verb.
#[derive(Debug, Args)]
pub(crate) struct MarketArgs {
    #[command(subcommand)]
    verb: Option<MarketVerb>,
}

#[derive(Debug, Subcommand)]
enum MarketVerb {
    /// Change some rules. Leases keep the times that they were bought with.
    #[command(arg_required_else_help = true)]
    Set(SetArgs),
}

#[derive(Debug, Args)]
struct SetArgs {
    /// Your name on invoices.
    #[arg(long, value_name = "NAME")]
    seller: Option<String>,
    /// The time limit of the command `hand_over`. Nodes are closed to others so long before a lease.
    #[arg(long, value_name = "TIME", value_parser = files::duration)]
    hand_over: Option<Duration>,
    /// The time limit of the command `hand_back`. A gang waits no longer for a node.
    #[arg(long, value_name = "TIME", value_parser = files::duration)]
    hand_back: Option<Duration>,
    /// Whether the hand-over removes Rowen's agent. A leased node that is not heard has then not failed.
    #[arg(long, value_name = "true|false")]
    removes_agent: Option<bool>,
    /// Replace a leased node that has failed for so long.
    #[arg(long, value_name = "TIME", value_parser = files::duration)]
    replace_after: Option<Duration>,
    /// Sell no GPU-hour for less, whatever the discounts.
    #[arg(long, value_name = "DOLLARS", value_parser = files::dollars)]
    floor: Option<u64>,
    /// The most GPUs of all present and planned leases together, or `all`.
    #[arg(long, value_name = "GPUS")]
    max_gpus: Option<Gpus>,
    /// Keep billing records for so long.
    #[arg(long, value_name = "TIME", value_parser = files::duration)]
    keep: Option<Duration>,
    /// The queue in which buyers may run jobs without a lease, at the on-demand price. An empty name takes it away.
    #[arg(long, value_name = "QUEUE")]
    queue: Option<String>,
}

/// `market …`. Both print the rules.
pub(super) async fn run(session: &mut Session, args: MarketArgs) -> Outcome {
    if let Some(MarketVerb::Set(args)) = args.verb {
        let ms = |time: Option<Duration>| time.map(|time| time.as_millis() as u64);
        let rules = MarketRules {
            seller: args.seller,
            hand_over_ms: ms(args.hand_over),
            hand_back_ms: ms(args.hand_back),
            removes_agent: args.removes_agent,
            replace_after_ms: ms(args.replace_after),
            floor_micros: args.floor,
            max_gpus: args.max_gpus.and_then(|gpus| gpus.0),
            keep_ms: ms(args.keep),
            queue: args.queue,
        };
        let no_max_gpus = args.max_gpus.is_some_and(|gpus| gpus.0.is_none());
        let request = SetRulesRequest {
            request: session.client.request_id(),
            rules: Some(rules),
            no_max_gpus,
        };
        session.client.call(request, |ch, r| async move { market(ch).set_rules(r).await }).await?;
    }
    let rules = session
        .client
        .call(GetRulesRequest {}, |ch, r| async move { market(ch).get_rules(r).await })
        .await?;
    session.print(&rules, |rules| output::rules(rules, session.out.colour))
}
