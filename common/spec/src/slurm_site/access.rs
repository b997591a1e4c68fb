//! Closes the queues of partitions whose access restrictions Rowen cannot enforce, and describes their state.
//!
//! A closed queue allows only the account `none`. Only a new queue is closed, because the list of an existing queue is the
//! operator's choice.

use std::collections::BTreeSet;

use super::{
    entry::Entry,
    queue::{Restriction, SiteQueue},
};
use crate::sbatch::values;

/// The spellings of Slurm's Boolean false.
pub(super) const NO: &[&str] = &["no", "down", "false", "0"];
/// The restrictions without a counterpart, with the values that restrict nothing.
pub(super) const UNENFORCED: [(&str, &[&str]); 7] = [
    ("AllocNodes", &["all", ""]),
    ("AllowGroups", &["all", ""]),
    ("AllowQos", &["all", ""]),
    ("DenyQos", &[""]),
    ("ReqResv", NO),
    ("RootOnly", NO),
    ("State", &["up"]),
];
const NOBODY: &str = "none";

/// The settings of a partition that require a closed queue. Its neutral settings must have been removed.
pub(super) fn unenforced(partition: &Entry) -> Vec<String> {
    let setting = |key: &str| Some(format!("{key}={}", partition.get(key)?));
    let is_zero = |time: &str| time.starts_with('0') && values::seconds(time) == Ok(None);
    let has_all = |list: &str| list.split(',').any(|name| name.trim().eq_ignore_ascii_case("all"));
    let denied = partition.get("DenyAccounts").filter(|_| partition.get("AllowAccounts").is_none());
    let keys = UNENFORCED
        .iter()
        .map(|(key, _)| *key)
        .chain(partition.get("MaxTime").is_some_and(is_zero).then_some("MaxTime"))
        .chain(denied.is_some_and(has_all).then_some("DenyAccounts"));
    keys.filter_map(setting).collect()
}

impl SiteQueue {
    /// Closes the queue if there are any `settings`.
    pub(super) fn close_for(&mut self, settings: &[String]) {
        if !settings.is_empty() {
            let accounts =
                std::mem::replace(&mut self.policy.allow_accounts, [NOBODY.into()].into());
            self.restriction = Some(Restriction { settings: settings.join(" "), accounts });
        }
    }

    /// Makes a restricted queue that already exists keep its allowed accounts and its tenant.
    pub fn keep_access(&mut self, allowed: &[String]) {
        if self.restriction.is_some() {
            self.policy.allow_accounts = allowed.iter().cloned().collect();
            self.tenant = None;
        }
    }

    /// Whether the queue of a restricted partition is closed or open, with the command that changes that.
    pub fn access_warning(&self) -> Option<String> {
        let Restriction { settings, accounts } = self.restriction.as_ref()?;
        let list = |names: &BTreeSet<String>| Vec::from_iter(names.iter().cloned()).join(",");
        let (name, allowed) = (&self.name, list(&self.policy.allow_accounts));
        let set = format!("rowen queue set {name} --allow-accounts");
        if allowed == NOBODY {
            let accounts = if accounts.is_empty() { "ACCOUNT,…".into() } else { list(accounts) };
            return Some(format!(
                "queue {name} is closed, because Rowen cannot enforce {settings}; to open it, run `{set} {accounts}`"
            ));
        }
        let allowed = if allowed.is_empty() { "all accounts" } else { &allowed };
        Some(format!(
            "queue {name} is open to {allowed}, although Rowen cannot enforce {settings}; to close it, run `{set} {NOBODY}`"
        ))
    }
}
