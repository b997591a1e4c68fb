//! Tracks the XID errors that keep GPUs out of service, and combines them with the driver's recovery actions.
//!
//! The driver requests its action shortly after the XID. A memory error, for example, is reported as XID 48 and then
//! as "drain and reset", which lets running tasks finish. A new XID therefore only cordons its GPU until the driver has
//! had time to decide. This module performs no I/O.

use std::collections::BTreeMap;

use super::{
    gpu::Seen,
    nvml::Health,
    recovery::Action,
    xid::{Catalogue, Verdict},
};

/// The XIDs for which GPUs are out of service.
pub(super) struct XidFaults {
    catalogue: Catalogue,
    /// By the UUID of the GPU.
    faults: BTreeMap<String, Fault>,
}

struct Fault {
    xid: u64,
    /// Whether the driver may still request an action for this XID.
    awaits_action: bool,
}

impl XidFaults {
    pub(super) fn new(catalogue: Catalogue) -> Self {
        XidFaults { catalogue, faults: BTreeMap::new() }
    }

    /// Processes one poll of the driver, and returns the state of each GPU. `event` is the UUID of a GPU and its new
    /// XID, or `None` if the driver has been quiet since the previous poll.
    pub(super) fn judge(&mut self, event: Option<(String, u64)>, gpus: Vec<Health>) -> Vec<Seen> {
        for gpu in &gpus {
            self.update(gpu, event.is_none());
            if let Some((_, xid)) = event.as_ref().filter(|(uuid, _)| *uuid == gpu.uuid) {
                self.record(gpu, *xid);
            }
        }
        gpus.into_iter().map(|gpu| self.describe(gpu)).collect()
    }

    /// Confirms or clears a GPU's earlier fault.
    fn update(&mut self, gpu: &Health, is_quiet: bool) {
        let Some(fault) = self.faults.get_mut(&gpu.uuid) else { return };
        let is_sound = gpu.action == Some(Action::NONE);
        let needs_reset = self.catalogue.verdict(fault.xid) == Verdict::UntilReset;
        if fault.awaits_action {
            fault.awaits_action = is_sound && !is_quiet;
        } else if is_sound || !(needs_reset || gpu.in_use) {
            self.faults.remove(&gpu.uuid);
        }
    }

    fn record(&mut self, gpu: &Health, xid: u64) {
        let (is_sound, earlier) = (gpu.action == Some(Action::NONE), self.faults.get(&gpu.uuid));
        let is_fault = match self.catalogue.verdict(xid) {
            Verdict::Sound => false,
            // Corrected and fatal NVLink errors have the same numbers, so the driver decides. If it requests an
            // action only later, the next poll reports that request.
            Verdict::UntilEmpty => {
                earlier.is_none() && !(is_sound && self.catalogue.is_nvlink(xid))
            }
            Verdict::UntilReset => true,
        };
        if is_fault {
            // A stream of faults must not postpone the decision.
            let awaits_action = is_sound && earlier.is_none();
            self.faults.insert(gpu.uuid.clone(), Fault { xid, awaits_action });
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
            match fault.awaits_action || action == Some(Action::DRAIN_AND_RESET) {
                true if cordon.is_empty() => cordon = reason,
                true => cordon = format!("{reason}; {cordon}"),
                false => trouble = reason,
            }
        }
        let (nvlink_domain, is_degraded) = (fabric.domain, fabric.is_degraded);
        Seen { uuid, trouble, load, cordon, nvlink_domain, is_degraded, minor, driver_version }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each poll has an XID or 0, the recovery action, and whether the GPU is in use.
    fn check(polls: &[(u64, Option<u64>, bool)], expect: &[&str]) {
        let mut faults = XidFaults::new(Catalogue::default());
        let states = polls.iter().map(|&(xid, action, in_use)| {
            let action = action.map(Action);
            let gpu = Health {
                trouble: action.and_then(Action::fault).unwrap_or_default(),
                cordon: action.and_then(Action::cordon).unwrap_or_default(),
                action,
                in_use,
                ..Health::default()
            };
            let seen = faults.judge((xid > 0).then(|| (String::new(), xid)), vec![gpu]).remove(0);
            match (seen.trouble.is_empty(), seen.cordon.is_empty()) {
                (false, _) => "stop",
                (true, false) => "cordon",
                (true, true) => "ok",
            }
        });
        assert_eq!(states.collect::<Vec<_>>(), expect, "{polls:?}");
    }

    #[test]
    fn without_recovery_actions_the_catalog_decides() {
        check(&[(31, None, true), (94, None, true)], &["ok", "ok"]);
        check(&[(48, None, false), (0, None, true), (0, None, false)], &["stop", "stop", "ok"]);
        check(&[(145, None, true)], &["stop"]);
        check(&[(95, None, true), (74, None, true), (0, None, false)], &["stop"; 3]);
    }

    #[test]
    fn drain_and_reset_overrides_the_xids_that_precede_it() {
        let (none, drain) = (Some(0), Some(4));
        for xid in [48, 156] {
            let errors =
                [(xid, none, true), (63, none, true), (154, drain, true), (0, drain, true)];
            check(&errors, &["cordon"; 4]);
            check(
                &[(xid, drain, true), (0, drain, false), (0, none, false)],
                &["cordon", "cordon", "ok"],
            );
        }
        check(&[(154, drain, true), (154, Some(1), true)], &["cordon", "stop"]);
    }

    #[test]
    fn an_xid_without_an_action_stops_tasks_at_the_next_quiet_poll() {
        let none = Some(0);
        check(&[(95, none, true), (0, none, true), (0, none, false)], &["cordon", "stop", "ok"]);
        check(&[(119, none, true), (119, none, true)], &["cordon", "stop"]);
        check(&[(145, none, true), (74, none, true), (0, none, true)], &["ok"; 3]);
    }
}
