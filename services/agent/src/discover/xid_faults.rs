//! Tracks the XID errors that keep GPUs out of service, and combines them with the driver's recovery actions.
//!
//! The driver requests its action shortly after the XID. A memory error, for example, is reported as XID 48 and then
//! as "drain and reset", which lets running tasks finish. A new XID therefore only cordons its GPU until the driver has
//! had time to decide. That time is fixed, because the leader waits only a few seconds for the cause of a failed exit.
//! This module performs no I/O.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{
    events::FIRMWARE_TIMEOUT,
    gpu::Seen,
    nvml::Health,
    recovery::Action,
    xid::{Catalogue, Verdict},
};

/// The time that the driver has to request a recovery action after an XID.
const ACTION_MS: u64 = 2_000;
/// A fault lasts at least this long, so that it is still known when the leader decides why a job has failed.
const HOLD_MS: u64 = 8_000;

/// The XIDs for which GPUs are out of service.
pub(super) struct XidFaults {
    catalogue: Catalogue,
    /// By the UUID of the GPU.
    pub(super) faults: BTreeMap<String, Fault>,
    /// The driver may request an action after any XID, so it is polled again at this time.
    recheck_at_ms: u64,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Fault {
    xid: u64,
    /// Until then, the driver may still request an action for the latest XIDs.
    decide_at_ms: Option<u64>,
    /// Whether the driver's time for an action has passed at least once.
    is_confirmed: bool,
    /// Whether the GPU had no process at that time. The error has probably killed its program, so there is no work to finish.
    has_ended_work: bool,
    held_until_ms: u64,
}

impl XidFaults {
    pub(super) fn new(catalogue: Catalogue) -> Self {
        XidFaults { catalogue, faults: BTreeMap::new(), recheck_at_ms: 0 }
    }

    /// Processes one poll of the driver, and returns the state of each GPU. `event` is the UUID of a GPU and its new
    /// XID, or `None` if the driver has been quiet since the previous poll.
    pub(super) fn judge(
        &mut self,
        event: Option<(String, u64)>,
        gpus: Vec<Health>,
        now_ms: u64,
    ) -> Vec<Seen> {
        if event.is_some() {
            self.recheck_at_ms = now_ms + ACTION_MS;
        }
        for gpu in &gpus {
            self.update(gpu, now_ms);
            if let Some((_, xid)) = event.as_ref().filter(|(uuid, _)| *uuid == gpu.uuid) {
                self.record(gpu, *xid, now_ms);
            }
        }
        gpus.into_iter().map(|gpu| self.describe(gpu)).collect()
    }

    /// The time until the driver must be polled again, even without an event. `None` if nothing is pending.
    pub(super) fn next_poll_ms(&self, now_ms: u64) -> Option<u64> {
        let times = self.faults.values().filter_map(|fault| fault.decide_at_ms);
        times.chain([self.recheck_at_ms]).filter(|ms| *ms > now_ms).min().map(|ms| ms - now_ms)
    }

    /// Confirms or clears a GPU's earlier fault.
    fn update(&mut self, gpu: &Health, now_ms: u64) {
        let Some(fault) = self.faults.get_mut(&gpu.uuid) else { return };
        // The driver requests a reset only after three timeouts of the firmware.
        let is_sound = gpu.action == Some(Action::NONE) && fault.xid != FIRMWARE_TIMEOUT;
        let needs_reset = self.catalogue.verdict(fault.xid) == Verdict::UntilReset;
        if fault.decide_at_ms.take_if(|at_ms| now_ms >= *at_ms).is_some() {
            fault.is_confirmed = true;
            fault.has_ended_work |= !gpu.in_use;
        } else if now_ms >= fault.held_until_ms && (is_sound || !(needs_reset || gpu.in_use)) {
            self.faults.remove(&gpu.uuid);
        }
    }

    fn record(&mut self, gpu: &Health, xid: u64, now_ms: u64) {
        let verdict = self.catalogue.verdict(xid);
        let is_fault = match verdict {
            Verdict::Sound => false,
            // Corrected and fatal NVLink errors have the same numbers, so the driver decides, as for a new XID. If it requests an
            // action only later, the next poll reports that request.
            Verdict::UntilEmpty => {
                !(gpu.action == Some(Action::NONE) && self.catalogue.is_undecided(xid))
            }
            Verdict::UntilReset => true,
        };
        if is_fault {
            let fault =
                self.faults.entry(gpu.uuid.clone()).or_insert(Fault { xid, ..Fault::default() });
            if verdict == Verdict::UntilReset {
                fault.xid = xid;
            }
            // A stream of faults must not postpone the decision.
            fault.decide_at_ms.get_or_insert(now_ms + ACTION_MS);
            fault.held_until_ms = now_ms + HOLD_MS;
        }
    }

    fn describe(&self, gpu: Health) -> Seen {
        let Health {
            uuid,
            mut trouble,
            mut cordon,
            fabric,
            action,
            load,
            minor,
            driver_version,
            ..
        } = gpu;
        if let Some(fault) = self.faults.get(&uuid).filter(|_| trouble.is_empty()) {
            let reason = self.catalogue.trouble(fault.xid);
            let lets_tasks_finish = match action {
                Some(Action::NONE) => !fault.is_confirmed,
                Some(Action::DRAIN_AND_RESET) => !fault.has_ended_work,
                _ => false,
            };
            match lets_tasks_finish {
                true if cordon.is_empty() => cordon = reason,
                true => cordon = format!("{reason}; {cordon}"),
                false => trouble = reason,
            }
        }
        let (nvlink_domain, is_degraded) = (fabric.domain, fabric.is_degraded);
        let lacks_imex = action == Some(Action::RECOVER_IMEX);
        Seen {
            uuid,
            trouble,
            load,
            cordon,
            lacks_imex,
            nvlink_domain,
            is_degraded,
            minor,
            driver_version,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The polls are a second apart. Each has an XID or 0, the recovery action, and whether the GPU is in use.
    fn check(polls: &[(u64, Option<u64>, bool)], expect: &[&str]) {
        let mut faults = XidFaults::new(Catalogue::default());
        let states = (0..).zip(polls).map(|(second, &(xid, action, in_use))| {
            let action = action.map(Action);
            let gpu = Health {
                trouble: action.and_then(Action::fault).unwrap_or_default(),
                cordon: action.and_then(Action::cordon).unwrap_or_default(),
                action,
                in_use,
                ..Health::default()
            };
            let seen = faults
                .judge((xid > 0).then(|| (String::new(), xid)), vec![gpu], second * 1_000)
                .remove(0);
            match (seen.trouble.is_empty(), seen.cordon.is_empty()) {
                (false, _) => "stop",
                (true, false) => "cordon",
                (true, true) => "ok",
            }
        });
        assert_eq!(states.collect::<Vec<_>>(), expect, "{polls:?}");
    }

    /// After the `first` poll, `last` repeats. `expect` has the states before the decision, after it, and after the hold.
    fn check_end(
        first: (u64, Option<u64>, bool),
        last: (u64, Option<u64>, bool),
        expect: [&str; 3],
    ) {
        let polls = [vec![first], vec![last; 8]].concat();
        check(&polls, &[vec![expect[0]; 2], vec![expect[1]; 6], vec![expect[2]]].concat());
    }

    #[test]
    fn without_recovery_actions_the_catalog_decides() {
        check(&[(31, None, true), (94, None, true)], &["ok", "ok"]);
        check_end((48, None, false), (0, None, false), ["stop", "stop", "ok"]);
        check_end((48, None, true), (0, None, true), ["stop"; 3]);
        check_end((95, None, true), (0, None, false), ["stop"; 3]);
        check(&[(145, None, true)], &["stop"]);
        check(&[(79, None, false)], &["stop"]);
    }

    #[test]
    fn drain_and_reset_overrides_the_xids_that_precede_it() {
        let (none, drain) = (Some(0), Some(4));
        for xid in [48, 156] {
            let errors = [
                (xid, none, true),
                (63, none, true),
                (154, drain, true),
                (0, drain, true),
                (0, drain, false),
            ];
            check(&errors, &["cordon"; 5]);
        }
        check(&[(154, drain, true), (154, Some(1), true)], &["cordon", "stop"]);
        check(&[(154, Some(5), true)], &["cordon"]);
    }

    #[test]
    fn drain_and_reset_is_fatal_if_the_program_has_died() {
        let drain = Some(4);
        check_end((48, Some(0), true), (0, drain, false), ["cordon", "stop", "cordon"]);
        let (busy, idle) = ((0, drain, true), (0, drain, false));
        let polls = [(48, drain, true), busy, busy, (48, drain, true), idle, idle];
        check(&polls, &["cordon", "cordon", "cordon", "cordon", "cordon", "stop"]);
    }

    #[test]
    fn an_xid_without_an_action_stops_tasks_after_two_seconds() {
        let none = Some(0);
        for xid in [48, 79, 95] {
            check_end((xid, none, true), (0, none, false), ["cordon", "stop", "ok"]);
            check_end((xid, none, true), (45, none, true), ["cordon", "stop", "ok"]);
        }
        check_end((119, none, true), (0, none, false), ["cordon", "stop", "stop"]);
        check(&[(162, none, true), (165, None, true), (186, none, true)], &["ok"; 3]);
        check(&[(145, none, true), (74, none, true), (0, none, true)], &["ok"; 3]);
    }

    #[test]
    fn later_xids_do_not_postpone_the_next_poll() {
        let mut faults = XidFaults::new(Catalogue::default());
        let mut poll = |xid: Option<u64>, now_ms| {
            let gpu = Health { action: Some(Action::NONE), ..Health::default() };
            faults.judge(xid.map(|xid| (String::new(), xid)), vec![gpu], now_ms);
            faults.next_poll_ms(now_ms)
        };
        assert_eq!(poll(None, 0), None);
        assert_eq!(poll(Some(95), 0), Some(2_000));
        assert_eq!(poll(Some(45), 1_500), Some(500));
        assert_eq!(poll(None, 2_000), Some(1_500));
        assert_eq!(poll(None, 3_500), None);
    }
}
