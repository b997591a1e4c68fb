//! `market`, `market set`: the rules of all sales.

use std::time::Duration;

use clap::{Args, Subcommand};
use rowen_api::v1::{GetRulesRequest, Limit, MarketRules, SetRulesRequest};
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
    Set(Box<SetArgs>),
    /// Allow purchases again, for example after a restore.
    Open,
    /// Stop all purchases and extensions. Existing leases continue.
    Close,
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
    /// The minimum term of a lease [new clusters: 10m].
    #[arg(long, value_name = "TIME", value_parser = files::duration)]
    min_term: Option<Duration>,
    /// The maximum term of a lease, or `none` [new clusters: 366d].
    #[arg(long, value_name = "TIME", value_parser = time_limit)]
    max_term: Option<Limit>,
    /// How far ahead a reserved lease may start, or `none` [new clusters: 90d].
    #[arg(long, value_name = "TIME", value_parser = time_limit)]
    max_start: Option<Limit>,
    /// The nodes that are for sale, such as 'n[1-64]', or `all` [default: all].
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
    /// A buyer needs your approval for a lease that costs more, or `none` [new clusters: 100000].
    #[arg(long, value_name = "DOLLARS", value_parser = amount_limit)]
    approval_above: Option<Limit>,
    /// Whether on-demand and reserved sales leave room for the demand forecast [new clusters: true].
    #[arg(long, value_name = "true|false")]
    forecast: Option<bool>,
    /// Use the terms, start, approval and forecast rules of a new cluster. Other flags override them.
    #[arg(long)]
    recommended: bool,
    /// A line below your name on invoices, such as an address or a bank account. Repeat it for each line.
    #[arg(long, value_name = "LINE")]
    seller_address: Option<Vec<String>>,
    /// The time from the end of a month until its invoice is due [default: 30d].
    #[arg(long, value_name = "TIME", value_parser = files::duration)]
    payment_term: Option<Duration>,
}

fn time_limit(text: &str) -> Result<Limit, String> {
    let time = (text != "none").then(|| files::duration(text)).transpose()?;
    Ok(Limit { value: time.map(|time| time.as_millis() as u64) })
}

fn amount_limit(text: &str) -> Result<Limit, String> {
    Ok(Limit { value: (text != "none").then(|| files::dollars(text)).transpose()? })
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
        let mut request = match verb {
            MarketVerb::Set(args) => (*args).into(),
            MarketVerb::Open => closed(false),
            MarketVerb::Close => closed(true),
        };
        request.request = session.client.request_id();
        session.client.call(request, |ch, r| async move { market(ch).set_rules(r).await }).await?;
    }
    let rules = session
        .client
        .call(GetRulesRequest {}, |ch, r| async move { market(ch).get_rules(r).await })
        .await?;
    session.print(&rules, |rules| output::rules(rules, session.out.colour))
}
