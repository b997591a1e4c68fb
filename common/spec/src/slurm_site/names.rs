//! Converts the names of Slurm partitions and accounts to queue names, tenant names and node labels.

use rowen_state::scheduler::{queues::QueueSpec, teams::DEFAULT_TEAM};

use super::entry::Entry;
use crate::{FileError, sbatch::site_name};

const PARTITION_PREFIX: &str = "partition.";
/// The label of the nodes that belong to a partition without access restrictions.
pub(super) const OPEN_LABEL: &str = "open-partition";
/// The label of the nodes whose partitions are all closed, or open only to some groups or accounts.
pub const CLOSED_LABEL: &str = "closed-partition";

/// The counterpart of Slurm's accounts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccountsAs {
    /// Teams, whose limits apply in every queue.
    Teams,
    /// Tenants, each with a queue that has its limits.
    Tenants,
}

/// The key of the label that marks the nodes of a partition. A node has one such label per partition.
pub fn partition_label(partition: &str) -> String {
    format!("{PARTITION_PREFIX}{}", site_name(partition))
}

pub(super) fn is_partition_label(key: &str) -> bool {
    key.starts_with(PARTITION_PREFIX)
}

/// Like [`site_name`], but fails if the result is not a valid name.
pub(super) fn checked(entry: &Entry, key: &str, name: &str) -> Result<String, FileError> {
    let converted = site_name(name);
    match QueueSpec::named(&converted).validate() {
        Ok(()) => Ok(converted),
        Err(_) => {
            let fix = "rename it to 1 to 63 ASCII letters and digits";
            Err(entry.error(key, format!("cannot convert the name {name:?}; {fix}")))
        }
    }
}

/// The name of an account's team. The team `default` is for the users who are in no account.
pub(super) fn team(account: &str) -> String {
    let name = site_name(account);
    if name == DEFAULT_TEAM { format!("account-{name}") } else { name }
}
