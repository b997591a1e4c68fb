//! Remembers the certificates that callers have presented to a replica, so that their expiry and issuer can be
//! reported.
//!
//! The record is only for monitoring. It is made before the caller has proved that it has the certificate's key.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
};

use crate::{Certificate, IssuerId, Role};

/// More identities than this are not recorded.
const MAX_CALLERS: usize = 100_000;

/// A certificate that the cluster's CA has signed, and its latest use.
#[derive(Clone, Debug)]
pub struct Presented {
    /// The certificate, which may have expired.
    pub certificate: Arc<Certificate>,
    /// The Unix time of its latest handshake.
    pub at_s: u64,
    /// The CA that has issued it.
    pub issuer: IssuerId,
}

/// The latest certificate of each identity.
#[derive(Debug, Default)]
pub(crate) struct Callers(Mutex<BTreeMap<(Role, String), Presented>>);

impl Callers {
    pub(crate) fn record(&self, presented: Presented) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let identity = &presented.certificate.identity;
        let key = (identity.role, identity.name.clone());
        if key.0 != Role::Replica && (all.len() < MAX_CALLERS || all.contains_key(&key)) {
            all.insert(key, presented);
        }
    }

    pub(crate) fn matching(&self, is_wanted: &dyn Fn(&Presented) -> bool) -> Vec<Presented> {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.values().filter(|one| is_wanted(one)).cloned().collect()
    }
}
