//! The tokens that this gateway has served and that the catalog's amounts do not include yet.
//!
//! Use enters the next report as it is delivered, and counts against budgets until the log has applied that report.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use jiff::{Timestamp, tz::TimeZone};
use rowen_api::v1::{TokenCounts, TokenUse};

use crate::{
    accounts::funds::{Funds, Payer},
    pricing::tariff::add_counts,
};

/// A report has at most this many lines.
pub(crate) const REPORT_LINES: usize = 10_000;
const DAY_MS: u64 = 86_400_000;

/// Identifies a line of a report.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Account {
    pub(crate) key: u64,
    pub(crate) tenant: Arc<str>,
    pub(crate) model: Arc<str>,
    pub(crate) is_flex: bool,
    /// The start of the price at which the requests were admitted.
    pub(crate) priced_ms: u64,
}

impl Account {
    pub(crate) fn payers(&self) -> [Payer; 2] {
        [Payer::Key(self.key), Payer::Tenant(self.tenant.clone())]
    }

    fn line(&self, counts: TokenCounts) -> TokenUse {
        let (tenant, model) = (self.tenant.to_string(), self.model.to_string());
        let (key, is_flex, priced_unix_ms) = (self.key, self.is_flex, self.priced_ms);
        TokenUse { key, tenant, model, is_flex, counts: Some(counts), priced_unix_ms }
    }
}

/// Use that has not been applied. Amounts are in trillionths of a dollar.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    open: BTreeMap<Account, (TokenCounts, u128)>,
    /// The tokens that have turned out to be free.
    refunds: BTreeMap<Account, TokenCounts>,
    /// The report number and the amount of each line that has been reported.
    reported: VecDeque<(u64, Account, u128)>,
    pub(crate) funds: Funds,
    /// The start of the month in whose invoice the open use will appear. It advances shortly before the month does.
    pub(crate) month_ms: u64,
}

impl Ledger {
    /// Adds tokens that cost `picos`, of which `reserved` were reserved.
    pub(crate) fn add(
        &mut self,
        account: &Account,
        counts: TokenCounts,
        picos: u128,
        reserved: u128,
    ) {
        let (line, amount) = self.open.entry(account.clone()).or_default();
        add_counts(line, counts);
        *amount += picos;
        for payer in account.payers() {
            let held = self.funds.held(&payer);
            (held.spent, held.reserved) = (held.spent + picos, held.reserved - reserved);
        }
    }

    /// Takes back tokens that were added. The money is available again when the catalog shows that.
    pub(crate) fn refund(&mut self, account: &Account, counts: TokenCounts) {
        if counts != TokenCounts::default() {
            add_counts(self.refunds.entry(account.clone()).or_default(), counts);
        }
    }

    /// Counts a line of a report that an earlier process has left.
    pub(crate) fn restore(&mut self, number: u64, account: Account, picos: u128) {
        account.payers().iter().for_each(|payer| self.funds.held(payer).spent += picos);
        self.reported.insert(
            self.reported.partition_point(|line| line.0 <= number),
            (number, account, picos),
        );
    }

    /// Removes and returns the lines of the report with this number.
    pub(crate) fn cut(&mut self, number: u64) -> Vec<TokenUse> {
        let lines = std::iter::from_fn(|| self.open.pop_first()).take(REPORT_LINES);
        let lines = lines.map(|(account, (counts, picos))| {
            let line = account.line(counts);
            self.reported.push_back((number, account, picos));
            line
        });
        lines.collect()
    }

    /// Removes and returns the refunds of a report. Call it after [`Self::cut`], so that none precedes its tokens.
    pub(crate) fn cut_refunds(&mut self) -> Vec<TokenUse> {
        let refunds = std::iter::from_fn(|| self.refunds.pop_first());
        let count = if self.open.is_empty() { REPORT_LINES } else { 0 };
        refunds.take(count).map(|(account, counts)| account.line(counts)).collect()
    }

    /// Notes that the catalog includes all reports up to `number`.
    pub(crate) fn applied(&mut self, number: u64) {
        let count = self.reported.partition_point(|line| line.0 <= number);
        for (_, account, picos) in self.reported.drain(..count) {
            account.payers().iter().for_each(|payer| self.funds.held(payer).spent -= picos);
        }
    }
}

/// The start of the UTC `day` or `month` that contains `now_ms`.
pub(crate) fn period_start_ms(period: &str, now_ms: u64) -> u64 {
    let day = now_ms / DAY_MS;
    if period == "day" {
        return day * DAY_MS;
    }
    let now = Timestamp::from_millisecond(now_ms as i64).unwrap_or_default();
    (day + 1).saturating_sub(TimeZone::UTC.to_datetime(now).day() as u64) * DAY_MS
}

/// The start of the month after the one that contains `now_ms`.
pub(crate) fn next_month_ms(now_ms: u64) -> u64 {
    period_start_ms("month", period_start_ms("month", now_ms) + 31 * DAY_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn months_start_on_the_first() {
        // 1 February 2024 is day 19,754, and that February has 29 days.
        let check = |day: u64, expect: u64| {
            assert_eq!(period_start_ms("month", day * DAY_MS + 5), expect * DAY_MS);
        };
        check(19_753, 19_723);
        check(19_754, 19_754);
        check(19_782, 19_754);
        check(19_783, 19_783);
    }

    #[test]
    fn use_counts_until_its_report_is_applied() {
        let account =
            Account { key: 1, tenant: "t".into(), model: "m".into(), is_flex: false, priced_ms: 0 };
        let mut ledger = Ledger::default();
        ledger.add(&account, TokenCounts::default(), 5, 0);
        assert_eq!(ledger.cut(7).len(), 1);
        ledger.add(&account, TokenCounts::default(), 2, 0);
        ledger.applied(6);
        assert_eq!(account.payers().map(|payer| ledger.funds.held(&payer).spent), [7, 7]);
        ledger.applied(7);
        assert_eq!(account.payers().map(|payer| ledger.funds.held(&payer).spent), [2, 2]);
    }
}
