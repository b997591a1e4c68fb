//! `model list`, `price` and `ration`: manage the models that gateways serve.

use clap::{Args, Subcommand};
use rowen_api::v1::{
    Limit, ListModelsRequest, RateLimits, RationModelRequest, SetTokenPriceRequest, TokenPrice,
};
use rowen_client::{Client, now_ms};
use rowen_spec::Moment;
use rowen_terminal::note;
use rowen_views::ModelChangedView;

use super::limits::{self, RateArgs};
use super::session::{Session, WatchArgs};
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
    /// Gateways serve only models that have a price. A price can be 0. The new prices replace all previous prices of
    /// the model, including its cached price and flex discount.
    #[command(after_help = "Example:\n  rowen model price smollm2 --input 0.10 --output 0.40")]
    Price(TokenPriceArgs),
    /// Limit each tenant's use of a model during a shortage.
    ///
    /// The limits apply to all keys of a tenant together, in addition to each key's own limits. They replace the
    /// model's previous ration, so a limit that you omit is removed.
    #[command(after_help = "Example:\n  rowen model ration smollm2 --tpm 50000")]
    Ration(RationArgs),
}

/// `model price`.
#[derive(Debug, Args)]
pub(crate) struct TokenPriceArgs {
    /// Name of the model, as in a filler's `serve.model`.
    #[arg(value_name = "MODEL")]
    model: String,
    /// Price of a million input tokens.
    #[arg(long, value_name = "DOLLARS", value_parser = limits::token_price, required_unless_present = "withdraw")]
    input: Option<u64>,
    /// Price of a million output tokens.
    #[arg(id = "output_price", long = "output", value_name = "DOLLARS", value_parser = limits::token_price, required_unless_present = "withdraw")]
    output: Option<u64>,
    /// Price of a million input tokens that are served from a prompt cache [default: the input price]
    #[arg(long, value_name = "DOLLARS", value_parser = limits::token_price)]
    cached: Option<u64>,
    /// Discount for requests in the `flex` service tier, in percent [default: 50]
    #[arg(long, value_name = "PERCENT", value_parser = limits::percentage)]
    flex_discount: Option<u32>,
    /// Apply the change from this point on, such as 2027-01-01 00:00 (UTC) or +7d [default: now].
    #[arg(long, value_name = "TIME", value_parser = rowen_spec::moment)]
    from: Option<Moment>,
    /// Stop selling the model.
    #[arg(long, conflicts_with_all = ["input", "output_price", "cached", "flex_discount"])]
    withdraw: bool,
    /// Output format.
    // This replaces the global option, whose long form is `--output`.
    #[arg(id = "output", short = 'o', value_name = "FORMAT", default_value = "table")]
    _format: OutputFormat,
}

/// `model ration`.
#[derive(Debug, Args)]
pub(crate) struct RationArgs {
    /// Name of the model.
    #[arg(value_name = "MODEL")]
    model: String,
    #[command(flatten)]
    rates: RateArgs,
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
        ModelVerb::Price(args) => price(session, args).await,
        ModelVerb::Ration(args) => ration(session, args).await,
    }
}

async fn price(session: &mut Session, args: TokenPriceArgs) -> Outcome {
    let price = TokenPrice {
        model: args.model.clone(),
        input_micros: args.input.unwrap_or(0),
        cached_micros: args.cached.or(args.input).unwrap_or(0),
        output_micros: args.output.unwrap_or(0),
        flex_discount_basis_points: args.flex_discount.unwrap_or(5_000),
        from_unix_ms: args.from.map(|from| from.unix_ms).filter(|ms| *ms > now_ms()).unwrap_or(0),
        is_withdrawn: args.withdraw,
        state: String::new(),
    };
    let text = output::price_set(&price);
    let request = SetTokenPriceRequest { request: None, price: Some(price) };
    let changed = session.client.set_token_price(request).await?;
    changed.warnings.iter().for_each(|warning| note(&format!("warning: {warning}")));
    session.done(&ModelChangedView::new(args.model, changed.index), &text)
}

async fn ration(session: &mut Session, RationArgs { model, rates, off }: RationArgs) -> Outcome {
    if !off && rates.rpm.is_none() && rates.tpm.is_none() {
        return Err(UsageError("nothing to change; use --rpm, --tpm or --off".into()).into());
    }
    let value = |limit: Option<Limit>| limit.and_then(|limit| limit.value);
    let limits =
        RateLimits { requests_per_minute: value(rates.rpm), tokens_per_minute: value(rates.tpm) };
    let limits = Some(limits).filter(|limits| *limits != RateLimits::default());
    let text = match limits {
        Some(_) => format!("Rationed {model}: each tenant gets {}.", output::rates(limits)),
        None => format!("{model} is not rationed now."),
    };
    let request = RationModelRequest { request: None, model: model.clone(), limits };
    let changed = session.client.ration_model(request).await?;
    changed.warnings.iter().for_each(|warning| note(&format!("warning: {warning}")));
    session.done(&ModelChangedView::new(model, changed.index), &text)
}
