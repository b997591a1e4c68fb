//! Remembers the certificates that callers have presented to a replica, so that their expiry and issuer can be
//! reported.
//!
//! The record is only for monitoring. It is made before the caller has proved that it has the certificate's key.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use crate::{Certificate, IssuerId, Role};

/// More identities than this are not recorded.
const MAX_CALLERS: usize = 100_000;
/// An agent that is rejected tries each replica again within this time.
const RETRY: Duration = Duration::from_secs(20);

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

/// The evidence from the handshakes of clients.
#[derive(Debug, Default)]
pub(crate) struct Callers {
    /// The latest certificate of each identity.
    presented: Mutex<BTreeMap<(Role, String), Presented>>,
    /// When a client at each address last failed because of its CA. Such a client usually rejects the replica's
    /// certificate before it presents its own, so its name is unknown.
    other_ca: Mutex<BTreeMap<IpAddr, Instant>>,
}

impl Callers {
    pub(crate) fn record_other_ca(&self, addr: IpAddr) {
        let mut all = self.other_ca.lock().unwrap_or_else(PoisonError::into_inner);
        if all.len() < MAX_CALLERS {
            all.insert(addr, Instant::now());
        }
    }

    pub(crate) fn with_other_ca(&self) -> Vec<IpAddr> {
        let mut all = self.other_ca.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, at| at.elapsed() <= RETRY);
        all.keys().copied().collect()
    }

    pub(crate) fn record(&self, presented: Presented) {
        let mut all = self.presented.lock().unwrap_or_else(PoisonError::into_inner);
        let identity = &presented.certificate.identity;
        let key = (identity.role, identity.name.clone());
        if key.0 != Role::Replica && (all.len() < MAX_CALLERS || all.contains_key(&key)) {
            all.insert(key, presented);
        }
    }

    pub(crate) fn matching(&self, is_wanted: &dyn Fn(&Presented) -> bool) -> Vec<Presented> {
        let all = self.presented.lock().unwrap_or_else(PoisonError::into_inner);
        all.values().filter(|one| is_wanted(one)).cloned().collect()
    }
}
