//! Tokens on the screen.

use rowen_api::v1::Token;

use super::table::{columns, word};
use crate::moment;

/// One line a token.
pub(crate) fn list(tokens: &[Token], colour: bool) -> String {
    let row = |token: &Token| {
        let tenant = if token.tenant.is_empty() { "-" } else { &token.tenant };
        vec![
            word(&token.name),
            word(&token.role),
            word(tenant),
            word(if token.user.is_empty() { "-" } else { &token.user }),
            word(moment::both(token.expires_unix_ms)),
        ]
    };
    columns(
        &["NAME", "ROLE", "TENANT", "USER", "EXPIRES"],
        tokens.iter().map(row).collect(),
        colour,
    )
}
