//! `buyer set`, `list`, `paid` and `correct`: manage buyers and their balances.

use clap::{Args, Subcommand};
use rowen_api::v1::ListBuyersRequest;
use rowen_spec::requests::{AdjustmentRequest, BuyerRequest};
use rowen_views::BuyerChangedView;

use super::session::Session;
use crate::exit::Outcome;
use crate::output::market as output;

/// Subcommands of `rowen buyer`.
#[derive(Debug, Subcommand)]
pub(crate) enum BuyerVerb {
    /// Allow a tenant to buy leases, or change a buyer's settings.
    ///
    /// Settings that you omit keep their current values. `--rpm`, `--tpm` and `--concurrency` apply to all of the
    /// buyer's API keys together.
    #[command(after_help = "Example:\n  rowen buyer set acme --credit 50000")]
    Set {
        /// Name of the tenant.
        #[arg(value_name = "TENANT")]
        tenant: String,
        #[command(flatten)]
        settings: BuyerRequest,
    },
    /// List buyers with their credit limits and the amounts that they owe.
    #[command(visible_alias = "ls", after_help = "Example:\n  rowen buyer list")]
    List,
    /// Record a payment, which frees the same amount of credit.
    #[command(after_help = "Example:\n  rowen buyer paid acme 12000 --reason wire-transfer")]
    Paid(AmountArgs),
    /// Add a correction to this month's invoice; a negative amount is a refund.
    #[command(after_help = "Example:\n  rowen buyer correct acme -120 --reason outage")]
    Correct(AmountArgs),
}

/// An amount for a buyer.
#[derive(Debug, Args)]
pub(crate) struct AmountArgs {
    /// Name of the buyer.
    #[arg(value_name = "TENANT")]
    tenant: String,
    #[command(flatten)]
    adjustment: AdjustmentRequest,
}

/// `buyer …`.
pub(super) async fn run(session: &mut Session, verb: BuyerVerb) -> Outcome {
    match verb {
        BuyerVerb::Set { tenant, settings } => {
            let request = settings.message(&tenant, None);
            let (credit, approve) = (request.credit_micros, request.approved_micros);
            let index = session.client.set_buyer(request).await?.index;
            let limit = credit.map_or(String::new(), |micros| {
                format!(" with a credit limit of {}", output::money(micros))
            });
            let next = match approve {
                Some(micros) => {
                    format!("Approved one purchase of up to {}.", output::money(micros))
                }
                None => format!(
                    "To give it access, run `rowen token create NAME --role buyer --tenant {tenant}`."
                ),
            };
            let said = format!("Set buyer {tenant}{limit}. {next}");
            session.done(&BuyerChangedView::new(&tenant, index), &said)
        }
        BuyerVerb::List => {
            let listed = session.client.list_buyers(ListBuyersRequest {}).await?;
            session.print(&listed, |listed| output::buyers(&listed.buyers, session.out.colour))
        }
        BuyerVerb::Paid(args) => adjust(session, args, true).await,
        BuyerVerb::Correct(args) => adjust(session, args, false).await,
    }
}

async fn adjust(
    session: &mut Session,
    AmountArgs { tenant, adjustment }: AmountArgs,
    is_payment: bool,
) -> Outcome {
    let request = adjustment.message(&tenant, is_payment, None);
    let amount = request.amount_micros;
    let index = session.client.adjust(request).await?.index;
    let what = if is_payment { "payment" } else { "correction" };
    session.done(
        &BuyerChangedView::new(&tenant, index),
        &format!("Recorded a {what} of {} for {tenant}.", output::money(amount)),
    )
}
