//! `rowen bench billing`: measures the size of the state while API keys are used in every hour for months.
//!
//! It applies the gateways' reports to one core in virtual time, and keeps the billing store in memory.

use std::collections::BTreeMap;

use anyhow::{Context, Result, anyhow};
use rowen_experiment::{Check, Figure, Report};
use rowen_server::Core;
use rowen_state::{
    command::{Command, Entry},
    commerce::{
        Commerce,
        hosting::{BudgetPeriod, Hosting, KeyChange, REPORT_LINES, TokenReport, TokenUse},
        market::{BuyerSpec, TokenCounts, TokenPrice, TokenRates, Trade},
    },
    model::KeyId,
    scheduler::accounting::HOUR_MS,
};

use super::common::Common;
use crate::sim::START_MS;

const KEYS_PER_BUYER: u64 = 100;
/// Each key uses this many output tokens in every hour, at a millionth of a dollar each.
const TOKENS: u64 = 3_000;

/// Arguments of `rowen bench billing`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Number of API keys that are used in every hour.
    #[arg(long, default_value_t = 1_000, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=REPORT_LINES as u64))]
    keys: u64,
    /// Number of days to simulate.
    #[arg(long, default_value_t = 90, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=3_650))]
    days: u64,
    #[command(flatten)]
    pub(super) common: Common,
}

struct Seller {
    core: Core,
    store: BTreeMap<u64, Vec<u8>>,
}

pub(super) fn measure(args: &Args) -> Result<Report> {
    let mut seller = Seller { core: Core::newest(), store: BTreeMap::new() };
    let (lines, hours) = (seller.create_keys(args.keys)?, args.days * 24);
    let mut largest_bytes = 0;
    for hour in 1..=hours {
        let at_ms = START_MS + hour * HOUR_MS;
        seller.apply(at_ms, Command::Tick)?;
        let report = TokenReport {
            refunds: Default::default(),
            gateway: "g".into(),
            number: hour,
            at_ms,
            lines: lines.clone(),
        };
        seller.apply(at_ms, Hosting::Report(report).into())?;
        // The size depends on how full the next segment is, so every hour of the last day is sampled.
        if hour + 24 > hours {
            largest_bytes = largest_bytes.max(seller.core.cluster().to_snapshot()?.len());
        }
    }
    let store_bytes: usize = seller.store.values().map(Vec::len).sum();
    let case = format!("keys={} days={}", args.keys, args.days);
    let figures = vec![
        Figure::new("snapshot", &*case, largest_bytes as f64 / 1e6, "MB").at_most(10.0),
        Figure::new("billing_store", case, store_bytes as f64 / 1e6, "MB"),
    ];
    let (billed, used) = (seller.invoiced_micros()?, i128::from(args.keys * hours * TOKENS));
    let checks = vec![Check {
        name: "the invoices bill every token once".into(),
        ok: billed == used,
        detail: format!("{billed} tokens billed, {used} used"),
    }];
    Ok(Report::new("bench billing", 1, figures, checks))
}

impl Seller {
    fn apply(&mut self, at_ms: u64, command: Command) -> Result<()> {
        let entry = Entry { at_ms, principal: "bench".into(), request: None, command };
        let step = self.core.apply_entry(self.core.cluster().applied() + 1, &entry);
        self.store.extend(step.segment.map(|file| (file.first, file.bytes)));
        step.answer.map(drop).map_err(|refusal| anyhow!("a command was rejected: {refusal:?}"))
    }

    /// Returns the lines of an hour's report.
    fn create_keys(&mut self, keys: u64) -> Result<Vec<TokenUse>> {
        let rates = TokenRates { output_micros: 1_000_000, ..TokenRates::default() };
        let price = TokenPrice { model: "chat".into(), rates, ..TokenPrice::default() };
        self.apply(START_MS, Hosting::SetPrice(price).into())?;
        let counts = TokenCounts { requests: 10, output_tokens: TOKENS, ..TokenCounts::default() };
        let mut lines = Vec::new();
        for at in 0..keys {
            let tenant = format!("buyer{}", at / KEYS_PER_BUYER);
            if at.is_multiple_of(KEYS_PER_BUYER) {
                let buyer = BuyerSpec { tenant: tenant.clone(), credit_micros: 0, kinds: vec![] };
                self.apply(START_MS, Command::Trade(Box::new(Trade::SetBuyer(buyer))))?;
            }
            let mut sha256 = [0; 32];
            sha256[..8].copy_from_slice(&at.to_le_bytes());
            let (name, hint, settings) = (format!("key{at}"), String::new(), KeyChange::default());
            let create =
                Hosting::CreateKey { tenant: tenant.clone(), name, sha256, hint, settings };
            self.apply(START_MS, create.into())?;
            let (key, model) = (KeyId(at + 1), "chat".into());
            lines.push(TokenUse {
                priced_ms: Default::default(),
                key,
                tenant,
                model,
                is_flex: false,
                counts,
            });
        }
        Ok(lines)
    }

    /// The total of all invoices of all buyers.
    fn invoiced_micros(&self) -> Result<i128> {
        let cluster = self.core.cluster();
        let read = |first, range: std::ops::Range<usize>| {
            Some(self.store.get(&first)?.get(range)?.to_vec())
        };
        let mut total = 0;
        for (buyer, _) in cluster.commerce().buyers().iter() {
            let mut from_ms = BudgetPeriod::Month.start_ms(START_MS);
            while from_ms <= cluster.now_ms() {
                let invoice = Commerce::invoice(cluster, buyer, from_ms, &read)
                    .context("an invoice failed")?;
                total += invoice.total_micros();
                from_ms = invoice.to_ms;
            }
        }
        Ok(total)
    }
}
