//! The price book, and the cost calculation for a period. All amounts are in micro-dollars, and all times of day are in
//! UTC.

use std::collections::{BTreeMap, BTreeSet};

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    commerce::market::{Market, line},
    model::{FieldError, LeaseKind, Since, reasons::Problem, rules},
    scheduler::{
        accounting::HOUR_MS,
        jobs::spec::{DAY_MS, MAX_NOTICE_MS},
        queues::Windows,
    },
};

/// A whole in basis points, which are hundredths of a percent.
const WHOLE_BP: u64 = 10_000;
/// The highest price of a GPU-hour: ten thousand dollars.
const MAX_PRICE_MICROS: u64 = 10_000_000_000;

/// A discount for long leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Discount {
    /// The minimum total duration of a lease's windows.
    pub term_ms: u64,
    /// The discount, in hundredths of a percent.
    pub bp: u16,
}

/// A line of the price book. It is never changed. A later line with the same model, kind, notice, hours and site follows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Price {
    /// The GPU model.
    pub model: String,
    /// The kind of lease.
    pub kind: LeaseKind,
    /// The notice of a spot lease. 0 for other kinds.
    pub notice_ms: u64,
    /// The price applies from the first of these hours of the day until the second, and overrides a price without
    /// hours.
    pub hours: Option<(u8, u8)>,
    /// It applies to leased time from then on, unix time.
    pub from_ms: u64,
    /// The price of a GPU-hour. 0 withdraws the offer.
    pub micros: u64,
    /// Discounts by term. The largest one counts that a lease qualifies for.
    pub discounts: Vec<Discount>,
    /// When it was announced. Apply sets it, and quotes from before then do not use the price.
    pub set_ms: Since<4, u64>,
    /// It corrects a mistake: earlier quotes for the same model and kind can no longer be bought.
    pub voids_quotes: Since<4, bool>,
    /// If not empty, the price applies only to leases in this site, where it overrides the prices without a site.
    pub site: Since<6, String>,
}

impl Price {
    /// A price for all hours from now on, without discounts.
    pub fn flat(model: String, kind: LeaseKind, notice_ms: u64, micros: u64) -> Price {
        Price {
            model,
            kind,
            notice_ms,
            hours: None,
            from_ms: 0,
            micros,
            discounts: Vec::new(),
            set_ms: Since(0),
            voids_quotes: Since(false),
            site: Since::default(),
        }
    }

    pub(crate) fn validate(&self) -> Result<(), FieldError> {
        line("model", &self.model, 128)?;
        rules::range("per_gpu_hour", self.micros, 0, MAX_PRICE_MICROS)?;
        rules::range("from", self.from_ms, 0, u64::MAX / 4)?;
        match self.kind {
            LeaseKind::Spot => rules::time("notice", self.notice_ms, 1_000, MAX_NOTICE_MS)?,
            _ if self.notice_ms > 0 => {
                return Err(FieldError::invalid("notice", Problem::SpotLeasesOnly));
            }
            _ => {}
        }
        if self.hours.is_some_and(|(from, to)| from > 23 || to > 23 || from == to) {
            return Err(FieldError::invalid("hours", Problem::InvalidHours));
        }
        rules::range("discount", self.discounts.len() as u64, 0, 16)?;
        match self.discounts.iter().all(|one| (1..WHOLE_BP).contains(&one.bp.into())) {
            true => Ok(()),
            false => Err(FieldError::invalid("discount", Problem::InvalidDiscount)),
        }
    }

    fn covers(&self, hour: u8) -> bool {
        self.hours.is_none_or(|(from, to)| (hour + 24 - from) % 24 < (to + 24 - from) % 24)
    }
}

impl Market {
    /// Whether a price correction has voided the quotes for a model and kind that were given at `quoted_ms`.
    pub(crate) fn is_voided(&self, what: (&str, LeaseKind), quoted_ms: u64) -> bool {
        let mut later = self.prices.iter().rev().take_while(|price| *price.set_ms > quoted_ms);
        later.any(|price| *price.voids_quotes && (&*price.model, price.kind) == what)
    }

    /// The prices that hold at a time, in the order in which they began to hold.
    pub fn prices_at(&self, at_ms: u64) -> Vec<&Price> {
        self.announced_for(at_ms, u64::MAX)
    }

    /// The tariffs of a lease with these windows, each with the time from which it applies. The first applies from 0.
    /// Only the prices that had been announced by `known_ms` count.
    pub(crate) fn tariffs(
        &self,
        (what, site): ((&str, LeaseKind, u64), &str),
        windows: Windows,
        term_ms: u64,
        known_ms: u64,
    ) -> Vec<(u64, Tariff)> {
        let first_ms = windows.first_ms.max(known_ms);
        let changes = self.prices.iter().filter(|price| {
            (first_ms + 1..windows.end_ms()).contains(&price.from_ms)
                && (&*price.model, price.kind, price.notice_ms) == what
        });
        let changes: BTreeSet<u64> = changes.map(|price| price.from_ms).collect();
        let at = |at_ms| Tariff::of(&self.announced_for(at_ms, known_ms), what, site, term_ms);
        let mut tariffs = vec![(0, at(first_ms))];
        tariffs.extend(changes.into_iter().map(|at_ms| (at_ms, at(at_ms))));
        tariffs.dedup_by(|later, earlier| later.1 == earlier.1);
        tariffs
    }

    /// The prices for a time, as they had been announced by `known_ms`.
    fn announced_for(&self, at_ms: u64, known_ms: u64) -> Vec<&Price> {
        let mut newest = BTreeMap::new();
        let applies = |(_, one): &(usize, &Price)| one.from_ms <= at_ms && *one.set_ms <= known_ms;
        for (at, price) in self.prices.iter().enumerate().filter(applies) {
            let known =
                newest.entry((&price.model, price.kind, price.notice_ms, price.hours, &price.site));
            known
                .and_modify(|known| *known = (price.from_ms, at).max(*known))
                .or_insert((price.from_ms, at));
        }
        let mut held: Vec<(u64, usize)> = newest.into_values().collect();
        held.sort_unstable();
        held.into_iter().map(|(_, at)| &self.prices[at]).filter(|price| price.micros > 0).collect()
    }
}

/// A lease's price per GPU-hour, for each hour of the day.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tariff {
    /// The price in the price book, and the price after the discount. Both are 0 in hours that have no price.
    pub by_hour: [(u64, u64); 24],
}

impl Tariff {
    /// The tariff of a lease in `site` whose windows have `term_ms` together.
    /// `prices` are those of [`Market::prices_at`].
    pub fn of(
        prices: &[&Price],
        (model, kind, notice_ms): (&str, LeaseKind, u64),
        site: &str,
        term_ms: u64,
    ) -> Tariff {
        let fits = |price: &&&Price| {
            (&*price.model, price.kind, price.notice_ms) == (model, kind, notice_ms)
                && (price.site.is_empty() || *price.site == site)
        };
        let at = |hour: usize| {
            let all = prices.iter().filter(fits).filter(|price| price.covers(hour as u8));
            let Some(price) =
                all.max_by_key(|price| (!price.site.is_empty(), price.hours.is_some()))
            else {
                return (0, 0);
            };
            let earned = price.discounts.iter().filter(|one| one.term_ms <= term_ms);
            let bp = u64::from(earned.map(|one| one.bp).max().unwrap_or(0));
            (price.micros, price.micros * (WHOLE_BP - bp) / WHOLE_BP)
        };
        Tariff { by_hour: std::array::from_fn(at) }
    }

    /// How many milliseconds of these spans fall under each pair of prices.
    pub fn split(&self, spans: impl Iterator<Item = (u64, u64)>) -> BTreeMap<(u64, u64), u64> {
        let mut by_hour = [0; 24];
        for (from_ms, to_ms) in spans {
            for (hour, ms) in (0..).zip(&mut by_hour) {
                let until = |at_ms: u64| {
                    at_ms / DAY_MS * HOUR_MS
                        + (at_ms % DAY_MS).saturating_sub(hour * HOUR_MS).min(HOUR_MS)
                };
                *ms += until(to_ms) - until(from_ms);
            }
        }
        let mut split = BTreeMap::new();
        for (prices, ms) in self.by_hour.into_iter().zip(by_hour).filter(|(_, ms)| *ms > 0) {
            *split.entry(prices).or_default() += ms;
        }
        split
    }

    /// The price of this many GPUs for these spans, and the lowest and highest price of a GPU-hour within them.
    pub fn cost(&self, gpus: u32, spans: impl Iterator<Item = (u64, u64)>) -> (u128, (u64, u64)) {
        let split = self.split(spans);
        let each = split.iter().map(|((_, price), ms)| {
            micros(u128::from(gpus) * u128::from(*ms) * u128::from(*price))
        });
        let prices = || split.keys().map(|(_, price)| *price);
        (each.sum(), (prices().min().unwrap_or(0), prices().max().unwrap_or(0)))
    }
}

/// Turns GPU-milliseconds times the price of a GPU-hour into micro-dollars, rounded down.
pub fn micros(priced_ms: u128) -> u128 {
    priced_ms / u128::from(HOUR_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn price(micros: u64, from_ms: u64, hours: Option<(u8, u8)>) -> Price {
        let discounts = vec![Discount { term_ms: 30 * DAY_MS, bp: 1_000 }];
        Price {
            model: "H100".into(),
            kind: LeaseKind::Reserved,
            notice_ms: 0,
            hours,
            from_ms,
            micros,
            discounts,
            set_ms: Since(0),
            voids_quotes: Since(false),
            site: Since::default(),
        }
    }

    fn tariff(prices: &[Price], at_ms: u64, term_ms: u64) -> Tariff {
        let market = Market { prices: prices.to_vec(), ..Market::default() };
        Tariff::of(&market.prices_at(at_ms), ("H100", LeaseKind::Reserved, 0), "", term_ms)
    }

    #[test]
    fn a_price_is_followed_by_the_next_and_the_night_goes_before_the_day() {
        let book = [
            price(3_670_000, 0, None),
            price(1_390_000, 0, Some((22, 6))),
            price(4_000_000, 50, None),
            price(0, 90, Some((22, 6))),
        ];
        let at = |at_ms, term_ms| {
            [21, 22, 5, 6].map(|hour| tariff(&book, at_ms, term_ms).by_hour[hour].1)
        };
        assert_eq!(at(49, 1), [3_670_000, 1_390_000, 1_390_000, 3_670_000]);
        assert_eq!(at(50, 1), [4_000_000, 1_390_000, 1_390_000, 4_000_000]);
        assert_eq!(at(90, 30 * DAY_MS), [3_600_000; 4]);
    }

    #[test]
    fn a_span_is_cut_where_the_price_changes() {
        let tariff = tariff(&[price(3_670_000, 0, None), price(1_390_000, 0, Some((22, 6)))], 0, 1);
        let span = (21 * HOUR_MS + HOUR_MS / 2, DAY_MS + 23 * HOUR_MS);
        let cost = 8 * (9 * 1_390_000 + 16 * 3_670_000 + 3_670_000 / 2);
        assert_eq!(tariff.cost(8, [span].into_iter()), (cost, (1_390_000, 3_670_000)));
        assert_eq!(tariff.cost(1, [(0, 1)].into_iter()).0, 0, "less than a micro-dollar");
    }
}
