//! `invoice` and `usage export`: print invoices and billing records.

use std::process::ExitCode;

use clap::{Args, Subcommand, ValueEnum};
use rowen_api::v1::{GetInvoiceRequest, ReadBillingRequest};
use rowen_terminal::{Exact, Printable, export, line};
use rowen_views::invoice::{FocusVersion, focus, page};

use super::session::Session;
use crate::exit::{DONE, Outcome};
use crate::output::invoice as output;

/// `invoice`.
#[derive(Debug, Args)]
pub(crate) struct InvoiceArgs {
    /// Buyer to show the invoice for; buyers can omit this option.
    #[arg(long, value_name = "TENANT")]
    tenant: Option<String>,
    /// Month to show, in UTC, for example 2026-12 [default: the current month to date]
    #[arg(long, value_name = "YYYY-MM")]
    month: Option<String>,
    /// Print CSV in this version of FOCUS, the FinOps Foundation's billing format.
    #[arg(long, value_name = "VERSION")]
    focus: Option<Version>,
    /// Print a complete invoice as an HTML page, with amounts in cents, the due date and payments.
    #[arg(long, conflicts_with = "focus")]
    html: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Version {
    /// The version that most tools can load.
    #[value(name = "1.2")]
    V1_2,
    /// The latest version.
    #[value(name = "1.4")]
    V1_4,
}

/// Subcommands of `rowen usage`.
#[derive(Debug, Subcommand)]
pub(crate) enum UsageVerb {
    /// Print billing records, oldest first, with one CloudEvent per line.
    #[command(after_help = "Example:\n  rowen usage export --tenant acme --after 1000")]
    Export {
        /// Print only this buyer's records.
        #[arg(long, value_name = "TENANT")]
        tenant: Option<String>,
        /// Print only records after this number, which is an event's `data.record` [default: 0]
        #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
        after: u64,
    },
}

/// `invoice`.
pub(super) async fn invoice(session: &mut Session, args: InvoiceArgs) -> Outcome {
    let request = GetInvoiceRequest {
        tenant: args.tenant.unwrap_or_default(),
        month: args.month.unwrap_or_default(),
    };
    let invoice = session.client.get_invoice(request).await?;
    match args.focus {
        Some(version) => {
            let version =
                if version == Version::V1_2 { FocusVersion::V1_2 } else { FocusVersion::V1_4 };
            line(&Printable::lines(focus(&invoice, version).lines())).map(|()| ExitCode::from(DONE))
        }
        None if args.html => {
            export(&page(&invoice), Exact::InFilesAndPipes).map(|()| ExitCode::from(DONE))
        }
        None => session.print(&invoice, |invoice| output::show(invoice, session.out.style())),
    }
}

/// `usage …`.
pub(super) async fn usage(
    session: &mut Session,
    UsageVerb::Export { tenant, after }: UsageVerb,
) -> Outcome {
    let mut request = ReadBillingRequest { tenant: tenant.unwrap_or_default(), after };
    loop {
        let page = session.client.read_billing(request.clone()).await?;
        if page.events.is_empty() {
            return Ok(ExitCode::from(DONE));
        }
        line(&Printable::lines(&page.events))?;
        request.after = page.last;
    }
}
