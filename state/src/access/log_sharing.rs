//! Records whether the cluster and each tenant share the logs of their jobs. The server enforces the choice.

use std::{collections::BTreeSet, sync::Arc};

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    Cluster,
    model::{FieldError, rules},
};

/// The most tenants that can share their logs.
const TENANTS: u64 = 16_384;

/// Who has chosen to share logs. By default, only a job's user and operators read its logs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogSharing {
    /// Everybody who can view a job or a filler can read its logs.
    pub is_cluster_wide: bool,
    /// The tenants whose users read the logs of all the tenant's jobs and fillers.
    pub tenants: BTreeSet<String>,
}

impl LogSharing {
    /// Whether a reader who is confined to `tenant`, or to none, can read the logs of all that it can view.
    pub fn includes(&self, tenant: Option<&str>) -> bool {
        self.is_cluster_wide || tenant.is_some_and(|tenant| self.tenants.contains(tenant))
    }
}

/// A change to [`LogSharing`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareLogs {
    /// The tenant whose choice changes, or `None` for the cluster's.
    pub tenant: Option<String>,
    /// The new choice.
    pub is_on: bool,
}

impl ShareLogs {
    pub(crate) fn apply(&self, cluster: &mut Cluster) -> Result<(), FieldError> {
        if let Some(tenant) = &self.tenant {
            rules::name("tenant", tenant)?;
            let known = &cluster.access.log_sharing.tenants;
            let is_added = self.is_on && !known.contains(tenant);
            rules::range("tenants", known.len() as u64 + u64::from(is_added), 0, TENANTS)?;
        }
        let sharing = &mut *Arc::make_mut(&mut cluster.access).log_sharing;
        match &self.tenant {
            None => sharing.is_cluster_wide = self.is_on,
            Some(tenant) if self.is_on => _ = sharing.tenants.insert(tenant.clone()),
            Some(tenant) => _ = sharing.tenants.remove(tenant),
        }
        cluster.derived.access_hash = cluster.access.hash(cluster.meta.version);
        Ok(())
    }

    /// The text of the audit log.
    pub(crate) fn summary(&self) -> String {
        let verb = if self.is_on { "share" } else { "stop sharing" };
        match &self.tenant {
            Some(tenant) => format!("{verb} the logs of tenant {tenant}"),
            None => format!("{verb} all logs"),
        }
    }
}

impl Cluster {
    /// Who shares logs.
    pub fn log_sharing(&self) -> &LogSharing {
        &self.access.log_sharing
    }
}
