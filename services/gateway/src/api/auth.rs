//! Finds the caller of a request by its API key. It checks no limits on valid keys.

use std::{
    net::IpAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use http::{HeaderMap, HeaderValue, header};
use sha2::{Digest as _, Sha256};

use super::strangers::Strangers;
use crate::{
    catalog::{Caller, live::LiveCatalog},
    clock::Clock,
    contact::Contact,
    failure::Failure,
    sync::lock,
};

/// By this time after its start, a gateway has received a catalog or has loaded the saved one, if it can do either.
const STARTUP_MS: u64 = 3_000;

/// Checks API keys, and limits the requests that have no valid key.
pub(crate) struct Authenticator {
    clock: Arc<Clock>,
    contact: Arc<Contact>,
    catalog: Arc<LiveCatalog>,
    strangers: Mutex<Strangers>,
}

impl Authenticator {
    pub(crate) fn new(
        clock: Arc<Clock>,
        contact: Arc<Contact>,
        catalog: Arc<LiveCatalog>,
    ) -> Authenticator {
        Authenticator { clock, contact, catalog, strangers: Mutex::default() }
    }

    /// Lets a request wait for the first catalog of a gateway that has just started, instead of failing.
    pub(crate) async fn await_catalog(&self) {
        while self.clock.uptime_ms() < STARTUP_MS && self.catalog.read().version.is_none() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Finds the key in either kind of header. An address that sends too many invalid keys gets 429 instead of 401.
    pub(crate) fn authenticate(
        &self,
        headers: &HeaderMap,
        peer: IpAddr,
    ) -> Result<Caller, Failure> {
        self.identify(headers).map_err(|failure| {
            if failure.status != 401 || lock(&self.strangers).admit(peer, self.clock.uptime_ms()) {
                return failure;
            }
            let message =
                "too many requests without a valid API key from this address; check the key";
            Failure::new(429, "too_many_invalid_keys", message).retry_after(Duration::from_secs(1))
        })
    }

    fn identify(&self, headers: &HeaderMap) -> Result<Caller, Failure> {
        let bearer = headers.get(header::AUTHORIZATION).and_then(|value| {
            let (scheme, secret) = value.as_bytes().split_at_checked(7)?;
            scheme.eq_ignore_ascii_case(b"bearer ").then_some(secret)
        });
        let secrets = [bearer, headers.get("x-api-key").map(HeaderValue::as_bytes)];
        if let Some(failure) = self.contact.rejection() {
            return Err(failure);
        }
        let catalog = self.catalog.read();
        if catalog.version.is_none() {
            let message = "the gateway has not reached its cluster yet; try again shortly";
            return Err(Failure::new(503, "not_ready", message).retry_after(Duration::from_secs(1)));
        }
        let find = |secret: &[u8]| catalog.keys.get(&Sha256::digest(secret.trim_ascii())[..]);
        let key = secrets.into_iter().flatten().find_map(find);
        let Some((key, tenant)) =
            key.and_then(|key| Some((key, catalog.tenants.get(&key.tenant)?)))
        else {
            let message = match secrets {
                [None, None] => {
                    "no API key was sent; set the header `Authorization: Bearer KEY` or `x-api-key`"
                }
                _ => "the API key is unknown or revoked; create one with `rowen key create`",
            };
            return Err(Failure::new(401, "invalid_api_key", message));
        };
        if tenant.is_suspended {
            return Err(Failure::suspended());
        }
        if key.is_suspended {
            let message = "the API key is suspended after a restore; ask the operator to run `rowen key confirm`";
            return Err(Failure::new(403, "key_suspended", message));
        }
        if key.expires_unix_ms.is_some_and(|at_ms| at_ms <= self.clock.unix_ms()) {
            let message = match key.teams.is_empty() {
                true => "the API key has expired; extend it with `rowen key set --expires`",
                false => {
                    "the API key has expired, or its owner has not logged in for 30 days; create another with `rowen key create`"
                }
            };
            return Err(Failure::new(401, "key_expired", message));
        }
        Ok(Caller { key: key.clone(), tenant: tenant.clone() })
    }
}
