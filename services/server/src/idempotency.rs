//! Scopes request IDs to their sender, and detects the reuse of an idempotency key for a different request.

use rowen_api::{IDEMPOTENCY_PREFIX, REASON_KEY};
use rowen_state::{
    Cluster,
    model::{Reply, RequestId, reasons::Refusal},
};
use sha2::{Digest as _, Sha256};
use tonic::{Status, metadata::MetadataValue};

use crate::identity::principal::Principal;

/// The ID under which the log deduplicates a request. Tenants may choose equal client IDs, and users may choose equal
/// idempotency keys, but none may receive another's response.
pub(crate) fn scoped(
    view: &Cluster,
    principal: &Principal,
    RequestId { client, seq }: RequestId,
) -> Result<RequestId, Status> {
    let tenant = principal.tenant().map(|tenant| format!("{tenant}\n")).unwrap_or_default();
    let keyed = client.strip_prefix(IDEMPOTENCY_PREFIX).and_then(|rest| rest.split_once(':'));
    let Some((key, rest)) = keyed else {
        return Ok(RequestId { client: tenant + &client, seq });
    };
    let key = hex::encode(&Sha256::digest(format!("{:?}\n{key}", principal.user))[..12]);
    let prefix = format!("{tenant}{IDEMPOTENCY_PREFIX}{key}:");
    // A bulk request appends a job to the fingerprint.
    let fingerprint = |rest: &str| rest.split(':').next().map(str::to_owned);
    let earlier = view.request_client(&prefix).map(|client| &client[prefix.len()..]);
    if earlier.is_some_and(|earlier| fingerprint(earlier) != fingerprint(rest)) {
        let mut status = Status::failed_precondition(
            "this idempotency key was already used for a different request; use a new key",
        );
        status
            .metadata_mut()
            .insert(REASON_KEY, MetadataValue::from_static("idempotency_key_reused"));
        return Err(status);
    }
    Ok(RequestId { client: prefix + rest, seq })
}

/// The response to an earlier request with the same idempotency key. Callers check this before they resolve job names,
/// because a name may have changed its meaning since then. `view` must be a linearizable read.
pub(crate) fn replay(
    view: &Cluster,
    principal: &Principal,
    request: Option<&RequestId>,
) -> Result<Option<Result<Reply, Refusal>>, Status> {
    match request.filter(|request| request.client.starts_with(IDEMPOTENCY_PREFIX)) {
        Some(request) => Ok(view.response_to(&scoped(view, principal, request.clone())?)),
        None => Ok(None),
    }
}

/// `KIND-` and 128 random bits: the id of a client that sends one request to the log, however often it tries.
pub(crate) fn random_id(kind: &str) -> Result<String, getrandom::Error> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes)?;
    Ok(format!("{kind}-{:032x}", u128::from_le_bytes(bytes)))
}
