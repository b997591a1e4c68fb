//! The limits on the use of hosted models that keys, teams and tenants have.

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::model::{FieldError, rules};

pub(crate) const MAX_PER_MINUTE: u64 = 1_000_000_000_000;

/// Per-minute limits that all gateways enforce together. `None` means that there is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RateLimits {
    /// The number of requests per minute.
    pub requests_per_minute: Option<u64>,
    /// The number of input and output tokens per minute.
    pub tokens_per_minute: Option<u64>,
}

impl RateLimits {
    pub(crate) fn validate(&self) -> Result<(), FieldError> {
        let requests = self.requests_per_minute.unwrap_or(1);
        rules::range("requests_per_minute", requests, 1, MAX_PER_MINUTE)?;
        rules::range("tokens_per_minute", self.tokens_per_minute.unwrap_or(1), 1, MAX_PER_MINUTE)
    }
}
