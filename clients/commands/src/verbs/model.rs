//! `model list`, `price`, `alias`, `ration` and `reserve`: manage the models that gateways serve.

use clap::{Args, Subcommand};
use rowen_api::v1::{
    Limit, ListModelsRequest, RateLimits, RationModelRequest, ReserveThroughputRequest,
    SetAliasRequest, SetTokenPriceRequest, Throughput,
};
use rowen_client::{Client, now_ms};
use rowen_spec::requests::{TokenPriceRequest, limits};
use rowen_terminal::note;
use rowen_views::ModelChangedView;

use super::batch::{self, BatchVerb};
use super::session::{Session, WatchArgs};
use super::settings::Subject;
use crate::exit::{Outcome, UsageError};
use crate::output::{OutputFormat, model as output};

/// Subcommands of `rowen model`.
#[derive(Debug, Subcommand)]
pub(crate) enum ModelVerb {
    /// List hosted models with their state and prices.
    #[command(visible_alias = "ls", after_help = "Example:\n  rowen model list")]
    List(WatchArgs),
    /// Set a model's prices, in dollars per million tokens.
    ///
    /// Buyers can call only models that have a price. A price can be 0. The new prices replace all previous prices of
    /// the model, including its cached price and flex discount.
    #[command(after_help = "Example:\n  rowen model price smollm2 --input 0.10 --output 0.40")]
    Price(TokenPriceArgs),
    /// Give a model another name, or move that name to another model.
    ///
    /// Requests for the alias are answered, limited and billed as requests for the model. An alias hides a model with
    /// the same name, so clients can move to new weights without a change.
    #[command(after_help = "Example:\n  rowen model alias chat smollm2")]
    Alias(AliasArgs),
    /// Limit each tenant's use of a model during a shortage.
    ///
    /// The limits apply to all keys of a tenant together, in addition to each key's own limits. They replace the
    /// model's previous ration, so a limit that you omit is removed.
    #[command(after_help = "Example:\n  rowen model ration smollm2 --tpm 50000")]
    Ration(RationArgs),
    /// Sell reserved throughput of a model to a buyer.
    ///
    /// Gateways serve this many tokens per minute before other requests. The buyer pays the hourly fee whether or not it
    /// uses them, and pays for the tokens that it uses. A new reservation replaces the buyer's previous one.
    #[command(
        after_help = "Example:\n  rowen model reserve smollm2 --tenant acme --tpm 100k --per-hour 4"
    )]
    Reserve(ReserveArgs),
    /// Manage batches of inference requests and their files.
    #[command(subcommand, arg_required_else_help = true)]
    Batch(BatchVerb),
}

/// `model reserve`.
#[derive(Debug, Args)]
pub(crate) struct ReserveArgs {
    /// Name of the model.
    #[arg(value_name = "MODEL")]
    model: String,
    /// Name of the buyer.
    #[arg(long, value_name = "TENANT")]
    tenant: String,
    /// Number of input and output tokens per minute, such as 100k or 1M.
    #[arg(long, value_name = "N", value_parser = limits::per_minute, required_unless_present = "off")]
    tpm: Option<Limit>,
    /// Fee for each hour.
    #[arg(long, value_name = "DOLLARS", value_parser = rowen_spec::dollars, required_unless_present = "off")]
    per_hour: Option<u64>,
    /// How many of the filler's minimum instances the reservation needs.
    #[arg(long, value_name = "N", default_value_t = 1)]
    instances: u32,
    /// Filler that keeps those instances [default: the only filler of the model]
    #[arg(long, value_name = "FILLER")]
    filler: Option<String>,
    /// End the reservation.
    #[arg(long, conflicts_with_all = ["tpm", "per_hour", "instances", "filler"])]
    off: bool,
}

/// `model price`.
#[derive(Debug, Args)]
pub(crate) struct TokenPriceArgs {
    /// Name of the model, as in a filler's `serve.model`.
    #[arg(value_name = "MODEL")]
    model: String,
    #[command(flatten)]
    price: TokenPriceRequest,
    /// Output format.
    // This replaces the global option, whose long form is `--output`.
    #[arg(id = "output", short = 'o', value_name = "FORMAT", default_value = "table")]
    _format: OutputFormat,
}

/// `model alias`.
#[derive(Debug, Args)]
pub(crate) struct AliasArgs {
    /// Name that clients send.
    #[arg(value_name = "ALIAS")]
    alias: String,
    /// Name of the model that answers.
    #[arg(value_name = "MODEL", required_unless_present = "off")]
    model: Option<String>,
    /// Remove the alias.
    #[arg(long, conflicts_with = "model")]
    off: bool,
}

/// `model ration`.
#[derive(Debug, Args)]
pub(crate) struct RationArgs {
    /// Name of the model.
    #[arg(value_name = "MODEL")]
    model: String,
    /// Maximum number of requests per minute, or `none` for no limit.
    #[arg(long, value_name = "N|none", value_parser = limits::per_minute)]
    rpm: Option<Limit>,
    /// Maximum number of input and output tokens per minute, such as 100k or 1M, or `none` for no limit.
    #[arg(long, value_name = "N|none", value_parser = limits::per_minute)]
    tpm: Option<Limit>,
    /// Remove the ration.
    #[arg(long, conflicts_with_all = ["rpm", "tpm"])]
    off: bool,
}

/// `model …`.
pub(super) async fn run(session: &mut Session, verb: ModelVerb) -> Outcome {
    match verb {
        ModelVerb::List(args) => {
            let style = session.out.style();
            let fetch = async |client: &mut Client| client.list_models(ListModelsRequest {}).await;
            session.list(args.watch, fetch, |listed| output::list(&listed.models, style)).await
        }
        ModelVerb::Batch(verb) => batch::run(session, verb).await,
        ModelVerb::Price(args) => price(session, args).await,
        ModelVerb::Alias(args) => alias(session, args).await,
        ModelVerb::Ration(args) => ration(session, args).await,
        ModelVerb::Reserve(args) => reserve(session, args).await,
    }
}

async fn price(session: &mut Session, args: TokenPriceArgs) -> Outcome {
    let mut price = args.price.price(&args.model)?;
    if price.from_unix_ms <= now_ms() {
        price.from_unix_ms = 0;
    }
    let text = output::price_set(&price);
    let before = Subject::TokenPrice(price.clone()).before(session).await;
    let request = SetTokenPriceRequest { request: None, price: Some(price) };
    let changed = session.client.set_token_price(request).await?;
    changed.warnings.iter().for_each(|warning| note(&format!("warning: {warning}")));
    session.done(&ModelChangedView::new(args.model, changed.index), &text)?;
    before.print(session).await
}

async fn alias(session: &mut Session, AliasArgs { alias, model, .. }: AliasArgs) -> Outcome {
    let text = match &model {
        Some(model) => format!("Requests for {alias} now go to {model}."),
        None => format!("Removed the alias {alias}."),
    };
    let before = Subject::Alias(alias.clone()).before(session).await;
    let request = SetAliasRequest { request: None, alias: alias.clone(), model };
    let changed = session.client.set_alias(request).await?;
    changed.warnings.iter().for_each(|warning| note(&format!("warning: {warning}")));
    session.done(&ModelChangedView::new(alias, changed.index), &text)?;
    before.print(session).await
}

async fn ration(session: &mut Session, RationArgs { model, rpm, tpm, off }: RationArgs) -> Outcome {
    if !off && rpm.is_none() && tpm.is_none() {
        return Err(UsageError("nothing to change; use --rpm, --tpm or --off".into()).into());
    }
    let value = |limit: Option<Limit>| limit.and_then(|limit| limit.value);
    let limits = RateLimits { requests_per_minute: value(rpm), tokens_per_minute: value(tpm) };
    let limits = Some(limits).filter(|limits| *limits != RateLimits::default());
    let text = match limits {
        Some(_) => format!("Rationed {model}: each tenant gets {}.", output::rates(limits)),
        None => format!("{model} is not rationed now."),
    };
    let before = Subject::Ration(model.clone()).before(session).await;
    let request = RationModelRequest { request: None, model: model.clone(), limits };
    let changed = session.client.ration_model(request).await?;
    changed.warnings.iter().for_each(|warning| note(&format!("warning: {warning}")));
    session.done(&ModelChangedView::new(model, changed.index), &text)?;
    before.print(session).await
}

async fn reserve(session: &mut Session, args: ReserveArgs) -> Outcome {
    let ReserveArgs { model, tenant, instances, .. } = args;
    let (tokens_per_minute, hour_micros) =
        (args.tpm.and_then(|tpm| tpm.value).unwrap_or(0), args.per_hour.unwrap_or(0));
    let text = match tokens_per_minute {
        0 => format!("Ended the reserved throughput of {model} for {tenant}."),
        _ => format!(
            "Reserved {tokens_per_minute} tokens per minute of {model} for {tenant}, at {} per hour.",
            crate::output::market::money(hour_micros)
        ),
    };
    let throughput =
        Some(Throughput { model: model.clone(), tokens_per_minute, instances, hour_micros });
    let filler = args.filler.unwrap_or_default();
    let before = Subject::Buyer(tenant.clone()).before(session).await;
    let request = ReserveThroughputRequest { request: None, tenant, throughput, filler };
    let changed = session.client.reserve_throughput(request).await?;
    changed.warnings.iter().for_each(|warning| note(&format!("warning: {warning}")));
    session.done(&ModelChangedView::new(model, changed.index), &text)?;
    before.print(session).await
}
