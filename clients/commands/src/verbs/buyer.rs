//! `buyer set`, `list`, `paid` and `correct`: manage buyers and their balances.

use clap::{Args, Subcommand};
use rowen_api::v1::{AdjustRequest, Limit, ListBuyersRequest, SetBuyerRequest};
use rowen_state::LeaseKind;
use rowen_views::BuyerChangedView;

use super::limits::{self, RateArgs};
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
        /// Credit limit: the most that the buyer may owe (required for a new buyer).
        ///
        /// Leases that have not been billed yet count against the limit. Use 0 to block further purchases.
        #[arg(long, value_name = "DOLLARS", value_parser = rowen_spec::dollars)]
        credit: Option<u64>,
        /// Kinds of leases that the buyer may buy [default: all]
        #[arg(long, value_name = "KIND,...", value_delimiter = ',')]
        kinds: Vec<LeaseKind>,
        /// Approve one purchase of up to this amount that exceeds `market set --approval-above`.
        #[arg(long, value_name = "DOLLARS", value_parser = rowen_spec::dollars)]
        approve: Option<u64>,
        /// A line of the buyer's address on invoices (repeat for each line).
        #[arg(long, value_name = "LINE")]
        address: Option<Vec<String>>,
        #[command(flatten)]
        rates: RateArgs,
        /// Maximum number of inference requests in progress, or `none` [default: none]
        #[arg(long, value_name = "N|none", value_parser = limits::per_minute)]
        concurrency: Option<Limit>,
        /// Share of an overloaded model, relative to other buyers [default: 1]
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000))]
        weight: Option<u32>,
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
    /// Amount in dollars.
    #[arg(value_name = "DOLLARS", allow_negative_numbers = true, value_parser = signed)]
    amount: i64,
    /// Reason for the payment or correction, visible to the buyer.
    #[arg(long, value_name = "TEXT")]
    reason: String,
}

/// `buyer …`.
pub(super) async fn run(session: &mut Session, verb: BuyerVerb) -> Outcome {
    match verb {
        BuyerVerb::Set { tenant, credit, kinds, approve, address, rates, concurrency, weight } => {
            let kinds = kinds.into_iter().map(|kind| kind.as_str().to_owned()).collect();
            let request = SetBuyerRequest {
                request: None,
                tenant: tenant.clone(),
                credit_micros: credit,
                kinds,
                approved_micros: approve,
                address: address.map(|lines| lines.join("\n")),
                requests_per_minute: rates.rpm,
                tokens_per_minute: rates.tpm,
                concurrency,
                weight,
            };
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
    AmountArgs { tenant, amount, reason }: AmountArgs,
    is_payment: bool,
) -> Outcome {
    let request = AdjustRequest {
        request: None,
        tenant: tenant.clone(),
        amount_micros: amount,
        is_payment,
        reason,
    };
    let index = session.client.adjust(request).await?.index;
    let what = if is_payment { "payment" } else { "correction" };
    session.done(
        &BuyerChangedView::new(&tenant, index),
        &format!("Recorded a {what} of {} for {tenant}.", output::money(amount)),
    )
}

fn signed(text: &str) -> Result<i64, String> {
    let (sign, plain) = text.strip_prefix('-').map_or((1, text), |plain| (-1, plain));
    i64::try_from(rowen_spec::dollars(plain)?)
        .map(|micros| sign * micros)
        .map_err(|_| format!("{text} is too large"))
}
