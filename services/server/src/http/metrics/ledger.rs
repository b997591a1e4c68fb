//! Exports the totals of the daily ledger.
//!
//! The values are gauges, because a measurement moves time to another class, and a refund takes tokens back.

use rowen_state::{
    Cluster,
    scheduler::accounting::{Ledger, Measure},
};

use super::Metrics;

impl Metrics {
    pub(super) fn ledger(&mut self, view: &Cluster) {
        let total = Ledger::total(view);
        let mut export = |name, help, label, unit: f64, rows: &[(&str, Measure)]| {
            let row = |(value, measure): &(&str, Measure)| {
                (vec![(label, (*value).to_owned())], total[*measure] as f64 / unit)
            };
            self.gauge(name, help, rows.iter().map(row));
        };
        let classes = [
            "active",
            "wasted",
            "unmeasured",
            "filler_ready",
            "filler_changing",
            "leased",
            "hourly",
            "held",
            "free",
            "down",
        ];
        let classes: Vec<_> = classes.into_iter().zip(Measure::CLASSES).collect();
        export(
            "ledger_gpu_seconds",
            "All GPU time since the ledger began, by class",
            "class",
            1e3,
            &classes,
        );
        let tokens = [
            ("input", Measure::InputTokens),
            ("cached", Measure::CachedTokens),
            ("output", Measure::OutputTokens),
        ];
        export(
            "ledger_tokens",
            "Tokens served since the ledger began, by type",
            "type",
            1.0,
            &tokens,
        );
        let costs = [("delay", Measure::DelayGpuMs), ("lost", Measure::LostGpuMs)];
        export(
            "ledger_cost_gpu_seconds",
            "GPU time that jobs lost to fillers and leases since the ledger began",
            "kind",
            1e3,
            &costs,
        );
    }
}
