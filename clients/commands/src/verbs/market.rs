//! `market` and its subcommands: show and change the rules that apply to all sales.

use std::time::Duration;

use clap::{Args, Subcommand};
use rowen_api::v1::{GetRulesRequest, Limit, MarketRules, SetRulesRequest};

use super::queue::Gpus;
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
    Set(Box<SetArgs>),
    /// Allow purchases again, for example after a restore.
    #[command(after_help = "Example:\n  rowen market open")]
    Open,
    /// Stop all purchases and extensions; existing leases continue.
    #[command(after_help = "Example:\n  rowen market close")]
    Close,
}

#[derive(Debug, Args)]
struct SetArgs {
    /// Seller name on invoices [default: Rowen]
    #[arg(long, value_name = "NAME")]
    seller: Option<String>,
    /// Time limit of the provisioning hook, `hand_over` [default: 1m]
    ///
    /// Nodes are closed to other workloads this long before a lease starts.
    #[arg(long, value_name = "TIME", value_parser = rowen_spec::duration)]
    hand_over: Option<Duration>,
    /// Time limit of the deprovisioning hook, `hand_back` [default: 1m]
    ///
    /// A gang waits at most this long for a node to be deprovisioned.
    #[arg(long, value_name = "TIME", value_parser = rowen_spec::duration)]
    hand_back: Option<Duration>,
    /// Whether the provisioning hook removes Rowen's agent [default: false]
    ///
    /// If true, a leased node that stops sending heartbeats is not considered failed.
    #[arg(long, value_name = "true|false")]
    removes_agent: Option<bool>,
    /// Replace a leased node after it has been down for this long [default: 15m]
    #[arg(long, value_name = "TIME", value_parser = rowen_spec::duration)]
    replace_after: Option<Duration>,
    /// Minimum price per GPU-hour, after all discounts [default: 0]
    #[arg(long, value_name = "DOLLARS", value_parser = rowen_spec::dollars)]
    floor: Option<u64>,
    /// Maximum total GPUs in current and future leases, or `all` [default: all]
    #[arg(long, value_name = "GPUS")]
    max_gpus: Option<Gpus>,
    /// Retention period of billing records [default: 3653d]
    #[arg(long, value_name = "TIME", value_parser = rowen_spec::duration)]
    keep: Option<Duration>,
    /// Queue in which buyers may run jobs without a lease, at the on-demand price [default: none]
    ///
    /// Pass an empty name to unset the queue.
    #[arg(long, value_name = "QUEUE")]
    queue: Option<String>,
    /// Longest grace period of a buyer's job in that queue [default: 5m]
    #[arg(long, value_name = "TIME", value_parser = rowen_spec::duration)]
    max_notice: Option<Duration>,
    /// Minimum term of a lease [new clusters: 10m].
    #[arg(long, value_name = "TIME", value_parser = rowen_spec::duration)]
    min_term: Option<Duration>,
    /// Maximum term of a lease, or `none` [new clusters: 366d].
    #[arg(long, value_name = "TIME", value_parser = time_limit)]
    max_term: Option<Limit>,
    /// How far ahead a reserved lease may start, or `none` [new clusters: 90d].
    #[arg(long, value_name = "TIME", value_parser = time_limit)]
    max_start: Option<Limit>,
    /// Nodes that are for sale, such as 'n[1-64]', or `all` [default: all].
    #[arg(long, value_name = "NODES")]
    nodes: Option<String>,
    /// Like --max-gpus, for spot leases [default: all].
    #[arg(long, value_name = "GPUS")]
    max_spot_gpus: Option<Gpus>,
    /// Like --max-gpus, for on-demand leases [default: all].
    #[arg(long, value_name = "GPUS")]
    max_on_demand_gpus: Option<Gpus>,
    /// Like --max-gpus, for reserved leases [default: all].
    #[arg(long, value_name = "GPUS")]
    max_reserved_gpus: Option<Gpus>,
    /// Require operator approval for leases that cost more than this, or `none` [new clusters: 100000].
    #[arg(long, value_name = "DOLLARS", value_parser = amount_limit)]
    approval_above: Option<Limit>,
    /// Whether on-demand and reserved sales leave room for the demand forecast [new clusters: true].
    #[arg(long, value_name = "true|false")]
    forecast: Option<bool>,
    /// Apply a new cluster's term, start, approval and forecast rules; other options override them.
    #[arg(long)]
    recommended: bool,
    /// A line below the seller name on invoices, such as an address or bank account (repeat for each line).
    #[arg(long, value_name = "LINE")]
    seller_address: Option<Vec<String>>,
    /// Time from the end of a month until its invoice is due [default: 30d].
    #[arg(long, value_name = "TIME", value_parser = rowen_spec::duration)]
    payment_term: Option<Duration>,
}

fn time_limit(text: &str) -> Result<Limit, String> {
    let time = (text != "none").then(|| rowen_spec::duration(text)).transpose()?;
    Ok(Limit { value: time.map(|time| time.as_millis() as u64) })
}

fn amount_limit(text: &str) -> Result<Limit, String> {
    Ok(Limit { value: (text != "none").then(|| rowen_spec::dollars(text)).transpose()? })
}

impl From<SetArgs> for SetRulesRequest {
    fn from(args: SetArgs) -> SetRulesRequest {
        let ms = |time: Option<Duration>| time.map(|time| time.as_millis() as u64);
        let limit = |gpus: Option<Gpus>| gpus.map(|gpus| Limit { value: gpus.0 });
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
            closed: None,
            min_term_ms: ms(args.min_term),
            max_term_ms: args.max_term,
            max_start_ms: args.max_start,
            nodes: args.nodes.map(|list| if list == "all" { String::new() } else { list }),
            max_spot_gpus: limit(args.max_spot_gpus),
            max_on_demand_gpus: limit(args.max_on_demand_gpus),
            max_reserved_gpus: limit(args.max_reserved_gpus),
            approval_above_micros: args.approval_above,
            uses_forecast: args.forecast,
            seller_address: args.seller_address.map(|lines| lines.join("\n")),
            payment_term_ms: ms(args.payment_term),
            max_notice_ms: ms(args.max_notice),
        };
        let no_max_gpus = args.max_gpus.is_some_and(|gpus| gpus.0.is_none());
        SetRulesRequest {
            request: None,
            rules: Some(rules),
            no_max_gpus,
            recommended: args.recommended,
        }
    }
}

/// `market …`. All subcommands print the rules.
pub(super) async fn run(session: &mut Session, args: MarketArgs) -> Outcome {
    if let Some(verb) = args.verb {
        let closed = |closed| SetRulesRequest {
            rules: Some(MarketRules { closed: Some(closed), ..MarketRules::default() }),
            ..SetRulesRequest::default()
        };
        let request = match verb {
            MarketVerb::Set(args) => (*args).into(),
            MarketVerb::Open => closed(false),
            MarketVerb::Close => closed(true),
        };
        session.client.set_rules(request).await?;
    }
    let rules = session.client.get_rules(GetRulesRequest {}).await?;
    session.print(&rules, |rules| output::rules(rules, session.out.colour))
}
