//! Decides whether a port's error counter is rising too quickly, without I/O.

use std::collections::VecDeque;

use rowen_topology::Health::{self, Degraded, Down};

const MINUTE_MS: u64 = 60_000;
/// A fault lasts this long after the last error that exceeded the limit.
pub(super) const HOLD_MS: u64 = 10 * MINUTE_MS;

/// The limits are the defaults of NVIDIA's NVSentinel. Its rule for `rnr_nak_retry_err` is omitted, because any
/// application can raise that counter by posting no receive buffers.
pub(super) const RULES: [Rule; 7] = [
    Rule { name: "link_downed", bits: 8, limit: 0, minutes: 1, health: Down },
    Rule { name: "local_link_integrity_errors", bits: 4, limit: 0, minutes: 1, health: Down },
    Rule { name: "excessive_buffer_overrun_errors", bits: 4, limit: 0, minutes: 1, health: Down },
    Rule { name: "symbol_error", bits: 16, limit: 120, minutes: 60, health: Down },
    Rule { name: "link_error_recovery", bits: 8, limit: 5, minutes: 1, health: Degraded },
    Rule { name: "port_rcv_errors", bits: 16, limit: 600, minutes: 1, health: Degraded },
    Rule { name: "port_xmit_discards", bits: 16, limit: 6_000, minutes: 1, health: Degraded },
];

/// A port has `health` if the counter `name` rises by more than `limit` within `minutes`.
pub(super) struct Rule {
    pub(super) name: &'static str,
    /// The counter's width. It stops at its maximum instead of wrapping.
    bits: u32,
    limit: u64,
    minutes: u64,
    pub(super) health: Health,
}

impl Rule {
    fn maximum(&self) -> u64 {
        (1 << self.bits) - 1
    }

    pub(super) fn fault(&self) -> String {
        let Rule { name, limit, minutes, .. } = self;
        match limit {
            0 => format!("counted {name}"),
            _ => format!("counted more than {limit} {name} in {minutes} min"),
        }
    }
}

/// The recent history of one counter.
#[derive(Default)]
pub(super) struct Counter {
    last: Option<u64>,
    /// The time and size of each increase within the rule's period.
    increases: VecDeque<(u64, u64)>,
    faulty_until_ms: u64,
}

impl Counter {
    /// Records a reading, and returns whether the counter has just become saturated.
    pub(super) fn observe(&mut self, rule: &Rule, value: u64, now_ms: u64) -> bool {
        let last = self.last.replace(value);
        // The errors in the first reading may be months old. A lower value means that the counter was reset to zero.
        let increase = last.map_or(0, |last| value.checked_sub(last).unwrap_or(value));
        if increase > 0 {
            self.increases.retain(|(at_ms, _)| now_ms < at_ms + rule.minutes * MINUTE_MS);
            self.increases.push_back((now_ms, increase));
            let total = self.increases.iter().map(|(_, count)| *count).fold(0, u64::saturating_add);
            if total > rule.limit {
                self.faulty_until_ms = now_ms + HOLD_MS;
            }
        }
        value == rule.maximum() && last != Some(value)
    }

    /// A counter that saturated during a fault cannot show a recovery, so the fault lasts until it is reset.
    pub(super) fn is_stuck(&self, rule: &Rule) -> bool {
        let ended_in_fault = |(at_ms, _): &(u64, u64)| *at_ms < self.faulty_until_ms;
        self.last == Some(rule.maximum()) && self.increases.back().is_some_and(ended_in_fault)
    }

    pub(super) fn is_faulty(&self, now_ms: u64) -> bool {
        now_ms < self.faulty_until_ms
    }
}
