//! Builds one item of the list of effects.

use rowen_api::v1::DryRunEffect;

pub(super) fn effect(kind: &str, name: impl ToString, message: String) -> DryRunEffect {
    DryRunEffect { kind: kind.to_owned(), name: name.to_string(), message, ..Default::default() }
}
