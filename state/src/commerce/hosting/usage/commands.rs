//! Bills each numbered report of a gateway exactly once.
//!
//! A gateway sends its reports in order and resends a report until it is acknowledged. A line that cannot be billed is
//! therefore skipped: rejecting the report would block all later ones.

use rowen_planted::{Bug, planted};

use crate::{
    Cluster,
    commerce::{
        Commerce,
        hosting::{
            ApiKey, REPORT_LINES, TokenReport, TokenUse,
            usage::{Gateway, OpenSum, SumId, name_hash},
        },
        market::{TokenCounts, TokenSum, line, tokens::PICOS_PER_MICRO},
    },
    model::{Earlier, months::month_start_ms, reasons::Refusal, rules},
    scheduler::{
        accounting::{HOUR_MS, Ledger, Line, Measure},
        guests::GuestTotals,
        jobs::spec::DAY_MS,
    },
};

/// An older report is acknowledged but not billed, because its gateway's last number may have been forgotten.
const REPORT_AGE_MS: u64 = 35 * DAY_MS;
/// The most gateways whose last number is kept. A new gateway replaces the one that has been idle longest.
const GATEWAYS: usize = 65_536;
/// The highest plausible count in one line. With the limit on prices, it keeps all amounts far below their maximum.
const MAX_COUNT: u64 = 10_000_000_000;

impl Commerce {
    /// Returns the number of the gateway's last applied report.
    pub(crate) fn report_tokens(
        cluster: &mut Cluster,
        report: &TokenReport,
    ) -> Result<u64, Refusal> {
        line("gateway", &report.gateway, 128)?;
        rules::range("gateway", report.gateway.len() as u64, 1, 128)?;
        rules::range("lines", report.lines.len() as u64, 0, REPORT_LINES as u64)?;
        rules::range("refunds", report.refunds.len() as u64, 0, REPORT_LINES as u64)?;
        let (reported, now_ms) = (cluster.commerce.reported(&report.gateway), cluster.meta.now_ms);
        if report.number < reported || report.number == reported && !planted(Bug::ReportTwice) {
            return Ok(reported);
        }
        if reported == 0 && cluster.commerce.hosted.gateways.len() >= GATEWAYS {
            let idlest = cluster.commerce.hosted.gateways.values().min_by_key(|one| one.applied_ms);
            cluster.commerce.hosted.gateways.remove(idlest.expect("the table is full").id);
        }
        let id = name_hash(&report.gateway);
        cluster
            .commerce
            .hosted
            .gateways
            .insert(id, Gateway { id, reported: report.number, applied_ms: now_ms });
        let used_ms = report.at_ms.min(now_ms);
        if now_ms < used_ms + REPORT_AGE_MS {
            // The invoice of an earlier month is final, so its late tokens are billed in the first hour of this month.
            let billed_ms = used_ms.max(month_start_ms(now_ms));
            Self::bill_lines(cluster, &report.lines, used_ms, billed_ms, None);
            report
                .refunds
                .iter()
                .for_each(|line| _ = Self::refund_line(cluster, line, used_ms, billed_ms));
        }
        Ok(report.number)
    }

    /// For the use of a batch, `batch_price` is the position of its price among the model's prices.
    pub(crate) fn bill_lines(
        cluster: &mut Cluster,
        lines: &[TokenUse],
        used_ms: u64,
        billed_ms: u64,
        batch_price: Option<usize>,
    ) {
        let billed = lines.iter().filter_map(|line| {
            Some((
                line.model.as_str(),
                Self::bill_line(cluster, line, used_ms, billed_ms, batch_price)?,
            ))
        });
        let billed: Vec<(&str, u128)> = billed.collect();
        GuestTotals::earn(cluster, &billed);
    }

    /// Returns the billed amount in trillionths of a dollar, or `None` if the line is skipped or is a personal key's.
    fn bill_line(
        cluster: &mut Cluster,
        line: &TokenUse,
        used_ms: u64,
        billed_ms: u64,
        batch_price: Option<usize>,
    ) -> Option<u128> {
        let counts = &line.counts;
        let highest = counts.by_type().into_iter().fold(counts.requests, u64::max);
        (1..=MAX_COUNT).contains(&highest).then_some(())?;
        Self::record_tokens(cluster, line, used_ms, u64::saturating_add);
        let Some(buyer) = cluster.commerce.buyer_named(&line.tenant).map(|buyer| buyer.id) else {
            let key = Self::personal_key(cluster, line)?;
            key.spend(counts, 0, used_ms);
            key.add_to_day(counts, 0, used_ms);
            return None;
        };
        let priced_ms = if *line.priced_ms > 0 { *line.priced_ms } else { used_ms };
        let billed = || Some(cluster.commerce.market.billed_price(&line.model, priced_ms)?.0);
        let at = batch_price.or_else(billed)?;
        let (price, is_batch) =
            (&cluster.commerce.market.token_prices[&line.model][at], batch_price.is_some());
        let key = cluster.commerce.hosted.keys.get(line.key).filter(|key| key.buyer == buyer);
        let id = SumId {
            is_batch: is_batch.into(),
            ..SumId::of((buyer, line), at, billed_ms, cluster.meta.now_ms)
        };
        if !cluster.commerce.hosted.sums.contains(id) {
            let sum = TokenSum {
                from_ms: id.from_ms,
                model: line.model.clone(),
                key: line.key,
                key_name: key.map(|key| key.name.clone()).unwrap_or_default(),
                is_flex: line.is_flex,
                counts: TokenCounts::default(),
                list: price.rates,
                price: price.rates_of(line.is_flex || is_batch),
                is_batch: id.is_batch,
            };
            cluster.commerce.hosted.sums.insert(id, OpenSum { id, sum });
        }
        let sum = &mut cluster.commerce.hosted.sums.get_mut(id).expect("inserted above").sum;
        let before = sum.picos();
        sum.counts.add(counts);
        let picos = sum.picos() - before;
        *cluster.commerce.buyers.get_mut(buyer).expect("looked up above").open_token_picos += picos;
        if key.is_some() {
            let key = cluster.commerce.hosted.keys.get_mut(line.key).expect("looked up above");
            key.spend(counts, picos, used_ms);
            if Earlier::SalesStatistics.is_in(cluster.meta.version) {
                key.add_to_day(counts, picos, used_ms);
            }
        }
        Some(picos)
    }

    /// Adds a line to the ledger, or subtracts it.
    fn record_tokens(
        cluster: &mut Cluster,
        used: &TokenUse,
        used_ms: u64,
        combine: fn(u64, u64) -> u64,
    ) {
        let key =
            cluster.commerce.hosted.keys.get(used.key).filter(|key| key.tenant == used.tenant);
        let tenant = cluster
            .commerce
            .buyer_named(&used.tenant)
            .map(|_| used.tenant.clone())
            .unwrap_or_default();
        let line = key
            .and_then(|key| key.personal_line(cluster))
            .unwrap_or(Line { tenant, ..Line::default() });
        let TokenCounts { requests, input_tokens, cached_tokens, output_tokens } = used.counts;
        Ledger::change(cluster, line, used_ms, |sums| {
            for (measure, count) in [
                (Measure::Requests, requests),
                (Measure::InputTokens, input_tokens),
                (Measure::CachedTokens, cached_tokens),
                (Measure::OutputTokens, output_tokens),
            ] {
                sums[measure] = combine(sums[measure], count);
            }
        });
    }

    fn personal_key<'c>(cluster: &'c mut Cluster, line: &TokenUse) -> Option<&'c mut ApiKey> {
        let keys = &mut cluster.commerce.hosted.keys;
        keys.get(line.key).filter(|key| key.team.is_some() && key.tenant == line.tenant)?;
        keys.get_mut(line.key)
    }

    /// Takes tokens out of the open sums. The tokens that are already in a record are refunded with a correction.
    fn refund_line(
        cluster: &mut Cluster,
        line: &TokenUse,
        used_ms: u64,
        billed_ms: u64,
    ) -> Option<()> {
        let mut rest =
            Some(line.counts).filter(|it| it.by_type().iter().all(|n| *n <= MAX_COUNT))?;
        Self::record_tokens(cluster, line, used_ms, u64::saturating_sub);
        let Some(buyer) = cluster.commerce.buyer_named(&line.tenant).map(|buyer| buyer.id) else {
            return Self::personal_key(cluster, line)
                .map(|key| key.refund(line.counts, 0, used_ms));
        };
        let (at, price) = cluster.commerce.market.billed_price(&line.model, *line.priced_ms)?;
        let rates = price.rates_of(line.is_flex);
        let newest = SumId::of((buyer, line), at, billed_ms, cluster.meta.now_ms);
        let from_ms = newest.from_ms.saturating_sub(HOUR_MS);
        for id in [newest, SumId::of((buyer, line), at, from_ms, cluster.meta.now_ms)] {
            let Some(open) = cluster.commerce.hosted.sums.get_mut(id) else { continue };
            let before = open.sum.picos();
            open.sum.counts.take(&mut rest);
            *cluster.commerce.buyers.get_mut(buyer)?.open_token_picos -= before - open.sum.picos();
            if open.sum.counts == TokenCounts::default() {
                cluster.commerce.hosted.sums.remove(id);
            }
        }
        if let Some(key) =
            cluster.commerce.hosted.keys.get_mut(line.key).filter(|key| key.buyer == buyer)
        {
            key.refund(line.counts, rates.picos(&line.counts), used_ms);
        }
        let micros = rates.picos(&rest).div_ceil(PICOS_PER_MICRO) as i64;
        let reason = format!("Answers of {:.200} that an update interrupted", line.model);
        (micros > 0).then(|| Self::book_correction(cluster, buyer, -micros, reason))
    }

    /// Forgets the gateways whose applied reports are all too old to be billed again. The extra hour covers a report
    /// whose time was ahead of the cluster's clock.
    pub(crate) fn forget_idle_gateways(cluster: &mut Cluster) {
        let is_idle =
            |one: &&Gateway| one.applied_ms + REPORT_AGE_MS + HOUR_MS <= cluster.meta.now_ms;
        let idle: Vec<u128> =
            cluster.commerce.hosted.gateways.values().filter(is_idle).map(|one| one.id).collect();
        for id in idle {
            cluster.commerce.hosted.gateways.remove(id);
        }
    }
}
