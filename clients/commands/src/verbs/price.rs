//! `price set` and `price list`: manage lease prices. The list also contains the token prices.

use clap::Subcommand;
use rowen_api::v1::ListPricesRequest;
use rowen_spec::requests::PriceRequest;
use rowen_views::PriceChangedView;

use super::session::Session;
use super::settings::Subject;
use crate::exit::{Outcome, UsageError};
use crate::output::{market as output, model};

/// Subcommands of `rowen price`.
#[derive(Debug, Subcommand)]
pub(crate) enum PriceVerb {
    /// Add a price.
    ///
    /// The new price supersedes the previous one with the same model, kind, grace period, hours and site. Existing leases
    /// keep their prices. For the prices of hosted models, use `rowen model price`.
    #[command(after_help = "Example:\n  rowen price set H100 --kind on-demand --per-gpu-hour 3.67")]
    Set(PriceRequest),
    /// List current and upcoming prices of leases and hosted models.
    #[command(visible_alias = "ls", after_help = "Example:\n  rowen price list")]
    List {
        /// Include superseded prices.
        #[arg(short = 'a', long)]
        all: bool,
    },
}

/// `price …`.
pub(super) async fn run(session: &mut Session, verb: PriceVerb) -> Outcome {
    match verb {
        PriceVerb::Set(args) => set(session, args).await,
        PriceVerb::List { all } => {
            let listed = session.client.list_prices(ListPricesRequest { all }).await?;
            let text = model::price_book(&listed, session.out.colour);
            match session.out.is_csv() {
                true => session.done(&output::price_rows(&listed), &text),
                false => session.done(&listed, &text),
            }
        }
    }
}

async fn set(session: &mut Session, args: PriceRequest) -> Outcome {
    let request = args.message(None).map_err(UsageError::of_flag)?;
    let price = request.price.clone().unwrap_or_default();
    let before = Subject::Price(price.clone()).before(session).await;
    let index = session.client.set_price(request).await?.index;
    session.done(&PriceChangedView::new(&price.gpu_model, index), &output::price_set(&price))?;
    before.print(session).await
}
