//! Converts tokens and the audit events that replicas exchange.

use rowen_api::v1;
use rowen_state::{
    access::{Binding, Token},
    command::Witnessed,
    model::RequestId,
};

use super::on_wire;

/// The secret is not part of it. The state has only its hash.
pub(crate) fn token_to_proto(token: &Token) -> v1::Token {
    v1::Token {
        name: token.name.clone(),
        role: token.role.as_str().into(),
        tenant: on_wire(token.tenant.clone()),
        expires_unix_ms: token.expires_ms,
        user: on_wire(token.user.clone()),
        daily_cap_micros: *token.daily_cap_micros,
    }
}

pub(crate) fn binding_to_proto(binding: &Binding) -> v1::User {
    v1::User {
        name: binding.user.clone(),
        tenant: on_wire(binding.tenant.clone()),
        unix_user: binding.unix_name().to_owned(),
        issuer: binding.issuer.clone(),
        subject: binding.subject.clone(),
    }
}

/// What a replica sends the leader for the audit.
pub(crate) fn witness_request(id: RequestId, all: Vec<Witnessed>) -> v1::WitnessRequest {
    let RequestId { client, seq } = id;
    let witnessed =
        |Witnessed { who, what, outcome, times }| v1::Witnessed { who, what, outcome, times };
    v1::WitnessRequest {
        request: Some(v1::RequestId { client, seq }),
        all: all.into_iter().map(witnessed).collect(),
    }
}

/// What the leader gets from another replica.
pub(crate) fn witnessed_from_proto(all: Vec<v1::Witnessed>) -> Vec<Witnessed> {
    let witnessed =
        |v1::Witnessed { who, what, outcome, times }| Witnessed { who, what, outcome, times };
    all.into_iter().map(witnessed).collect()
}
