//! Buffers this replica's pending audit events: denied requests, and actions that have no log entry of their own, such
//! as backups. `audit/delivery.rs` passes them to the leader.

use std::{collections::BTreeMap, sync::Mutex};

use rowen_state::command::Witnessed;

use crate::{identity::principal::Principal, mutex::lock};

/// How many different denials are listed before the rest is counted together: of unknown callers, and of known ones.
const TOGETHER: (usize, usize) = (32, 256);

/// Counts what happened since the last delivery. Equal deeds are one line of the audit, so that a caller who is denied
/// again and again cannot fill the log.
#[derive(Debug, Default)]
pub(crate) struct AuditOutbox(Mutex<BTreeMap<Deed, u64>>);

/// Who did it, what, and whether it was `denied` or `done`.
type Deed = (String, String, &'static str);

impl AuditOutbox {
    /// A request was denied.
    pub(crate) fn denied(&self, who: String, what: String) {
        let mut all = lock(&self.0);
        let is_nobody = |who: &str| who.starts_with("nobody@");
        let alike = all.keys().filter(|(other, ..)| is_nobody(other) == is_nobody(&who)).count();
        let room = if is_nobody(&who) { TOGETHER.0 } else { TOGETHER.1 };
        let deed = (who, what, "denied");
        let deed = match alike < room || all.contains_key(&deed) {
            true => deed,
            false => ("others".into(), "more than could be told apart".into(), "denied"),
        };
        *all.entry(deed).or_default() += 1;
    }

    /// A request that a dry run can rehearse was denied. A rehearsal is not recorded, because nothing was attempted.
    pub(crate) fn denied_change(&self, who: &Principal, what: &str) {
        if who.rehearsal.is_none() {
            self.denied(who.to_string(), what.to_owned());
        }
    }

    /// Something was done that has no log entry of its own.
    pub(crate) fn done(&self, who: &Principal, what: &str) {
        let mut all = lock(&self.0);
        *all.entry((who.to_string(), what.to_owned(), "done")).or_default() += 1;
    }

    /// Empties the outbox.
    pub(crate) fn take(&self) -> Vec<Witnessed> {
        let all = std::mem::take(&mut *lock(&self.0));
        let witnessed = |((who, what, outcome), times): (Deed, u64)| Witnessed {
            who,
            what,
            outcome: outcome.into(),
            times,
        };
        all.into_iter().map(witnessed).collect()
    }
}
