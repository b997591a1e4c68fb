//! The one-time sign-in links that the leader has issued. Time is passed as an argument.

use rowen_state::access::SecretHash;
use sha2::{Digest as _, Sha256};

use crate::identity::principal::Principal;

const LIFETIME_MS: u64 = 5 * 60_000;

/// Who created a link.
pub(crate) struct Grant {
    pub(crate) principal: Principal,
    /// The creator's token, which the browser then uses. A creator with a certificate has none.
    pub(crate) token: Option<String>,
}

/// Each caller has at most one link.
#[derive(Default)]
pub(crate) struct Links(Vec<(SecretHash, u64, Grant)>);

impl Links {
    pub(crate) fn add(&mut self, code: &str, grant: Grant, now_ms: u64) {
        self.0.retain(|(_, end_ms, other)| {
            now_ms < *end_ms && other.principal.name != grant.principal.name
        });
        self.0.push((Sha256::digest(code).into(), now_ms + LIFETIME_MS, grant));
    }

    /// Removes a link, and returns it with the time at which it expires.
    pub(crate) fn take(&mut self, code: &str, now_ms: u64) -> Option<(Grant, u64)> {
        let hash: SecretHash = Sha256::digest(code).into();
        let (_, end_ms, grant) = self.0.swap_remove(self.0.iter().position(|link| link.0 == hash)?);
        (now_ms < end_ms).then_some((grant, end_ms))
    }

    /// Returns a link that could not be redeemed, unless its creator has a newer one.
    pub(crate) fn put_back(&mut self, code: &str, grant: Grant, end_ms: u64) {
        if self.0.iter().all(|(.., other)| other.principal.name != grant.principal.name) {
            self.0.push((Sha256::digest(code).into(), end_ms, grant));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_works_once_until_it_expires_or_is_replaced() {
        let mut links = Links::default();
        for (code, name) in [("old", "ann"), ("new", "ann"), ("late", "bob")] {
            links.add(code, Grant { principal: Principal::own(name), token: None }, 0);
        }
        assert!(links.take("old", 1).is_none());
        let (grant, end_ms) = links.take("new", 1).unwrap();
        links.put_back("new", grant, end_ms);
        assert_eq!(links.take("new", LIFETIME_MS - 1).unwrap().0.principal.name, "ann");
        assert!(links.take("new", 1).is_none());
        assert!(links.take("late", LIFETIME_MS).is_none());
    }
}
