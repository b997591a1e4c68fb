//! Checks that each acknowledged usage report is billed exactly once. The check observes only the buyer's balance and the
//! responses that gateways received, and never the report numbers that the state stores.

use std::collections::{BTreeMap, BTreeSet};

use rowen_state::{
    Cluster,
    command::Command,
    commerce::hosting::{Hosting, TokenReport},
};

use crate::workload::{
    clients::Operation,
    hosting::{MODEL, TENANT},
};

/// The log index at which each report was billed, by gateway and number.
#[derive(Debug, Default)]
pub(crate) struct Bills(BTreeMap<(String, u64), u64>);

/// Returns the usage report in a command, if it has one.
pub(crate) fn report_in(command: &Command) -> Option<&TokenReport> {
    let Command::Hosting(hosting) = command else { return None };
    let Hosting::Report(report) = &**hosting else { return None };
    Some(report)
}

impl Bills {
    /// Checks how one entry changed the buyer's balance.
    pub(crate) fn go_on(
        &mut self,
        before: &Cluster,
        after: &Cluster,
        command: &Command,
    ) -> Option<String> {
        let owed = |cluster: &Cluster| {
            cluster.commerce().buyer_named(TENANT).map_or(0, |buyer| buyer.owes_micros())
        };
        let (billed, index) = (owed(after) - owed(before), after.applied());
        let Some(report) = report_in(command) else {
            return (billed != 0)
                .then(|| format!("#{index} is not a report, but billed {billed} micro-dollars"));
        };
        let (id, name) = (id_of(report), format!("report {} of {}", report.number, report.gateway));
        let Some(cost) = cost_micros(after, report) else {
            self.0.entry(id).or_insert(index); // A restore has lost the price, so the report has no correct bill.
            return None;
        };
        if billed == 0 {
            return None;
        }
        if let Some(earlier) = self.0.insert(id, index) {
            return Some(format!("{name} was billed at #{earlier} and again at #{index}"));
        }
        (billed != cost)
            .then(|| format!("{name} costs {cost} micro-dollars, but #{index} billed {billed}"))
    }

    /// Forgets the bills that a restore to log index `index` has undone.
    pub(crate) fn go_back(&mut self, index: u64) {
        self.0.retain(|_, billed| *billed <= index);
    }

    /// Returns one result for each acknowledged report: a description if it was never billed. A report that was
    /// acknowledged between a backup and its restore may be lost.
    pub(crate) fn unbilled(&self, operations: &[Operation]) -> Vec<Option<String>> {
        let ids = |such: fn(&Operation) -> bool| -> BTreeSet<(String, u64)> {
            let commands = operations.iter().filter(|one| such(one)).filter_map(Operation::command);
            commands.filter_map(report_in).map(id_of).collect()
        };
        let (acknowledged, lost) = (ids(|one| one.answer.is_some()), ids(|one| one.lost));
        let check = |id: &(String, u64)| {
            (!self.0.contains_key(id))
                .then(|| format!("report {} of {} was acknowledged but never billed", id.1, id.0))
        };
        acknowledged.difference(&lost).map(check).collect()
    }
}

fn id_of(report: &TokenReport) -> (String, u64) {
    (report.gateway.clone(), report.number)
}

/// Returns the cost at the price that applied when the tokens were used. The workload's flex tier costs half.
fn cost_micros(cluster: &Cluster, report: &TokenReport) -> Option<i128> {
    let rates =
        cluster.commerce().market().token_price(MODEL, report.at_ms.min(cluster.now_ms()))?.rates;
    let costs = report.lines.iter().map(|line| {
        let picos = line.counts.input_tokens * rates.input_micros
            + line.counts.cached_tokens * rates.cached_micros
            + line.counts.output_tokens * rates.output_micros;
        i128::from(picos / if line.is_flex { 2_000_000 } else { 1_000_000 })
    });
    Some(costs.sum())
}
