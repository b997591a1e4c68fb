//! The subcommands of `rowen buyer`, which manage buyers and their balances.

use clap::Subcommand;
use rowen_api::v1::{ListBuyersRequest, SetBuyerStatusRequest};
use rowen_spec::requests::{
    AdjustmentRequest, BuyerRequest, PaymentMessage, PaymentRequest, PrivacyRequest,
};
use rowen_terminal::note;
use rowen_views::{BuyerChangedView, PaymentRecordedView, words};

use super::session::Session;
use super::settings::Subject;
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
    ///
    /// With `--reference`, you can safely repeat the command. For a prepaid buyer, set the credit limit to 0.
    #[command(after_help = "Example:\n  rowen buyer paid acme 12000 --reference wire-2041")]
    Paid {
        /// Name of the buyer.
        #[arg(value_name = "TENANT")]
        tenant: String,
        #[command(flatten)]
        payment: PaymentRequest,
    },
    /// Add a correction to this month's invoice; a negative amount is a refund.
    #[command(after_help = "Example:\n  rowen buyer correct acme -120 --reason outage")]
    Correct {
        /// Name of the buyer.
        #[arg(value_name = "TENANT")]
        tenant: String,
        #[command(flatten)]
        adjustment: AdjustmentRequest,
    },
    /// Stop a buyer until you resume it, without deleting anything.
    ///
    /// Its API keys, tokens and SSH servers stop working, its jobs are stopped and held, its batches and fees pause, and
    /// it cannot buy anything. Its leases continue and are billed, unless you end them.
    #[command(after_help = "Example:\n  rowen buyer suspend acme")]
    Suspend {
        /// Name of the buyer.
        #[arg(value_name = "TENANT")]
        tenant: String,
        /// Also end its leases, and waive the rest of their terms; this cannot be undone.
        #[arg(long)]
        end_leases: bool,
    },
    /// End a buyer's suspension.
    #[command(after_help = "Example:\n  rowen buyer resume acme")]
    Resume {
        /// Name of the buyer.
        #[arg(value_name = "TENANT")]
        tenant: String,
    },
    /// Close a buyer's account permanently, and delete its stored content.
    ///
    /// This ends its leases, jobs and reserved throughput, revokes its keys and tokens, and deletes its members, secrets,
    /// batches, files and stored Responses. Its invoices, receipts and balance stay.
    #[command(after_help = "Example:\n  rowen buyer close acme")]
    Close {
        /// Name of the buyer.
        #[arg(value_name = "TENANT")]
        tenant: String,
    },
    /// Choose what gateways may store for a buyer. Buyers can run this command themselves.
    #[command(after_help = "Example:\n  rowen buyer privacy --store-responses off")]
    Privacy {
        /// Name of the buyer; buyers can omit it.
        #[arg(value_name = "TENANT")]
        tenant: Option<String>,
        #[command(flatten)]
        settings: PrivacyRequest,
    },
}

/// `buyer …`.
pub(super) async fn run(session: &mut Session, verb: BuyerVerb) -> Outcome {
    match verb {
        BuyerVerb::Set { tenant, settings } => {
            let request = settings.message(&tenant, None);
            let (credit, approve) = (request.credit_micros, request.approved_micros);
            let before = Subject::Buyer(tenant.clone()).before(session).await;
            let rowen_api::v1::Traded { index, warnings, .. } =
                session.client.set_buyer(request).await?;
            warnings
                .iter()
                .for_each(|warning| rowen_terminal::note(&format!("warning: {warning}")));
            let limit = credit.map_or(String::new(), |micros| {
                format!(" with a credit limit of {}", output::money(micros))
            });
            let next = match approve {
                Some(micros) => {
                    format!("Approved one purchase of up to {}.", output::money(micros))
                }
                None => format!(
                    "To give it access, run `rowen member invite NAME --admin --tenant {tenant}`."
                ),
            };
            let said = format!("Set buyer {tenant}{limit}. {next}");
            session.done(&BuyerChangedView::new(&tenant, index), &said)?;
            before.print(session).await
        }
        BuyerVerb::List => {
            let listed = session.client.list_buyers(ListBuyersRequest {}).await?;
            if session.out.is_text() {
                listed
                    .buyers
                    .iter()
                    .filter_map(words::low_credit)
                    .for_each(|warning| note(&warning));
            }
            session.print(&listed, |listed| output::buyers(&listed.buyers, session.out.colour))
        }
        BuyerVerb::Paid { tenant, payment } => pay(session, tenant, payment).await,
        BuyerVerb::Correct { tenant, adjustment } => {
            let request = adjustment.message(&tenant, None);
            let amount = output::money(request.amount_micros);
            let index = session.client.adjust(request).await?.index;
            session.done(
                &BuyerChangedView::new(&tenant, index),
                &format!("Recorded a correction of {amount} for {tenant}."),
            )
        }
        BuyerVerb::Suspend { tenant, end_leases } => {
            let said = format!(
                "Suspended buyer {tenant}. To undo that, run `rowen buyer resume {tenant}`."
            );
            set_status(session, tenant, ("suspended", end_leases), &said).await
        }
        BuyerVerb::Resume { tenant } => {
            let said = format!("Resumed buyer {tenant}.");
            set_status(session, tenant, ("active", false), &said).await
        }
        BuyerVerb::Close { tenant } => {
            let said = format!("Closed buyer {tenant}. Its invoices and balance stay.");
            set_status(session, tenant, ("closed", true), &said).await
        }
        BuyerVerb::Privacy { tenant, settings } => {
            let privacy = session
                .client
                .set_privacy(settings.message(&tenant.unwrap_or_default(), None))
                .await?;
            let said = match privacy.stores_responses {
                true => format!("Gateways may store the Responses of {}.", privacy.tenant),
                false => format!(
                    "Gateways no longer store the Responses of {}, and delete the stored ones.",
                    privacy.tenant
                ),
            };
            session.done(&privacy, &said)
        }
    }
}

async fn set_status(
    session: &mut Session,
    tenant: String,
    (status, end_leases): (&str, bool),
    said: &str,
) -> Outcome {
    let request = SetBuyerStatusRequest {
        request: None,
        tenant: tenant.clone(),
        status: status.into(),
        end_leases,
    };
    let changed = session.client.set_buyer_status(request).await?;
    changed.warnings.iter().for_each(|warning| note(&format!("warning: {warning}")));
    session.done(&BuyerChangedView::new(&tenant, changed.index), said)
}

async fn pay(session: &mut Session, buyer: String, payment: PaymentRequest) -> Outcome {
    let kind = if payment.amount_micros < 0 { "refund" } else { "payment" };
    let amount = output::money(payment.amount_micros.saturating_abs());
    let (index, is_repeated) = match payment.message(&buyer, None)? {
        PaymentMessage::Plain(request) => (session.client.adjust(request).await?.index, false),
        PaymentMessage::Referenced(request) => {
            let recorded = session.client.record_payment(request).await?;
            recorded.warnings.iter().for_each(|warning| note(&format!("warning: {warning}")));
            (recorded.index, recorded.is_repeated)
        }
    };
    let said = match is_repeated {
        true => format!(
            "This {kind} of {amount} for {buyer} was already recorded. Nothing has changed."
        ),
        false => format!("Recorded a {kind} of {amount} for {buyer}."),
    };
    session.done(&PaymentRecordedView { buyer, index, is_repeated }, &said)
}
