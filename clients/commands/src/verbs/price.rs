//! `price set` and `price list`: manage lease prices. The list also contains the token prices.

use std::time::Duration;

use clap::{Args, Subcommand};
use rowen_api::v1::{Discount, Hours, ListPricesRequest, Price, SetPriceRequest};
use rowen_spec::Moment;
use rowen_state::LeaseKind;
use rowen_views::PriceChangedView;

use super::session::Session;
use crate::exit::{Outcome, UsageError};
use crate::output::{market as output, model};

/// The notice of a spot price that names none.
const NOTICE: Duration = Duration::from_secs(120);

/// A shorter discount term that is written in minutes was probably meant in months.
const SHORTEST_IN_MINUTES: Duration = Duration::from_secs(3_600);

/// Subcommands of `rowen price`.
#[derive(Debug, Subcommand)]
pub(crate) enum PriceVerb {
    /// Add a price.
    ///
    /// The new price supersedes the previous one with the same model, kind, grace period and hours. Existing leases
    /// keep their prices. For the prices of hosted models, use `rowen model price`.
    #[command(after_help = "Example:\n  rowen price set H100 --kind on-demand --per-gpu-hour 3.67")]
    Set(SetArgs),
    /// List current and upcoming prices of leases and hosted models.
    #[command(visible_alias = "ls", after_help = "Example:\n  rowen price list")]
    List {
        /// Include superseded prices.
        #[arg(short = 'a', long)]
        all: bool,
    },
}

/// `price set`.
#[derive(Debug, Args)]
pub(crate) struct SetArgs {
    /// GPU model.
    #[arg(value_name = "MODEL")]
    model: String,
    /// Kind of lease: spot, on-demand or reserved.
    #[arg(long, value_name = "KIND")]
    kind: LeaseKind,
    /// Price per GPU-hour in dollars, or 0 to stop selling this offer.
    #[arg(long, value_name = "DOLLARS", value_parser = rowen_spec::dollars)]
    per_gpu_hour: u64,
    /// Grace period that the buyer receives before a spot lease is preempted [default: 2m]
    #[arg(long, value_name = "TIME", value_parser = rowen_spec::duration)]
    notice: Option<Duration>,
    /// Hours of the day in which the price applies, in UTC, for example 22-6 [default: all day]
    ///
    /// A price with hours takes precedence over an all-day price.
    #[arg(long, value_name = "FROM-TO", value_parser = hours)]
    hours: Option<Hours>,
    /// Apply the price to time leased from this point on, such as 2027-01-01 00:00 (UTC) or +7d [default: now].
    #[arg(long, value_name = "TIME", value_parser = rowen_spec::moment)]
    from: Option<Moment>,
    /// Discount for leases of at least this term, for example 30d=10% (repeatable).
    #[arg(long, value_name = "TERM=PERCENT", value_parser = discount)]
    discount: Vec<Discount>,
    /// Invalidate all earlier quotes for this model and kind, for example after a pricing mistake.
    #[arg(long)]
    void_quotes: bool,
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

async fn set(session: &mut Session, args: SetArgs) -> Outcome {
    if args.notice.is_some() && args.kind != LeaseKind::Spot {
        return Err(UsageError(
            "--notice: only spot leases can be preempted; omit this option".into(),
        )
        .into());
    }
    let notice = args.notice.or((args.kind == LeaseKind::Spot).then_some(NOTICE));
    let price = Price {
        gpu_model: args.model,
        kind: args.kind.as_str().into(),
        notice_ms: notice.map_or(0, |notice| notice.as_millis() as u64),
        hours: args.hours,
        from_unix_ms: args.from.map_or(0, |from| from.unix_ms),
        gpu_hour_micros: args.per_gpu_hour,
        discounts: args.discount,
        state: String::new(),
    };
    let (model, said) = (price.gpu_model.clone(), output::price_set(&price));
    let request =
        SetPriceRequest { request: None, price: Some(price), void_quotes: args.void_quotes };
    let index = session.client.set_price(request).await?.index;
    session.done(&PriceChangedView::new(&model, index), &said)
}

fn hours(text: &str) -> Result<Hours, String> {
    let hour = |text: &str| {
        text.strip_suffix(":00").unwrap_or(text).parse::<u32>().ok().filter(|hour| *hour <= 24)
    };
    let both = text
        .split_once('-')
        .and_then(|(from, to)| Some(Hours { from: hour(from)? % 24, to: hour(to)? % 24 }));
    both.ok_or_else(|| format!("{text:?} is not a range of whole hours; use a range such as 22-6"))
}

fn discount(text: &str) -> Result<Discount, String> {
    let wrong = || {
        format!("{text:?} is not a term and a percentage; use a value such as 30d=10% or 1y=22.5%")
    };
    let (term, percent) = text.split_once('=').ok_or_else(wrong)?;
    let millionths =
        percent.strip_suffix('%').and_then(|percent| rowen_spec::millionths(percent).ok());
    let basis_points =
        millionths.filter(|all| all % 10_000 == 0).and_then(|all| u32::try_from(all / 10_000).ok());
    let in_months = || {
        format!(
            "{term} is not a term: m means minutes, and there is no unit for months; use days or years, such as 90d or 1y"
        )
    };
    let term = match rowen_spec::duration(term) {
        Ok(parsed) if parsed < SHORTEST_IN_MINUTES && term.ends_with('m') => {
            return Err(in_months());
        }
        Err(_) if term.contains("mo") => return Err(in_months()),
        parsed => parsed?,
    };
    Ok(Discount { term_ms: term.as_millis() as u64, basis_points: basis_points.ok_or_else(wrong)? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_term_in_months_is_not_read_as_minutes() {
        for text in ["3m=10%", "12m=25%", "36m=40%", "1mo=5%", "6months=5%"] {
            assert!(discount(text).unwrap_err().contains("90d"), "{text}");
        }
        assert!(discount("30s=5%").is_ok() && discount("90m=5%").is_ok());
        assert_eq!(
            discount("30d=.5%"),
            Ok(Discount { term_ms: 30 * 86_400_000, basis_points: 50 })
        );
    }

    #[test]
    fn an_amount_that_the_shell_has_cut_is_rejected() {
        // These are what remains of $2.50, $50000 and $105.
        for text in [".50", "0000", "05"] {
            assert!(rowen_spec::dollars(text).unwrap_err().contains("shell"), "{text}");
        }
        assert_eq!(
            ["0", "0.50", "$2.50", "$.5"].map(|text| rowen_spec::dollars(text).unwrap()),
            [0, 500_000, 2_500_000, 500_000]
        );
    }
}
