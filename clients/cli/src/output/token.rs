//! Formats tokens, users and secrets.

use rowen_api::v1::{Secret, Token, User};
use rowen_terminal::Printable;

use super::table::{columns, word};
use crate::moment;

/// One line a token.
pub(crate) fn list(tokens: &[Token], colour: bool) -> Printable {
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

/// One line for each user who has signed in.
pub(crate) fn users(users: &[User], colour: bool) -> Printable {
    let row = |user: &User| {
        let tenant = if user.tenant.is_empty() { "-" } else { &user.tenant };
        [&user.name, tenant, &user.unix_user, &user.issuer, &user.subject].map(word).into()
    };
    let heads = ["USER", "TENANT", "UNIX USER", "ISSUER", "SUBJECT"];
    columns(&heads, users.iter().map(row).collect(), colour)
}

/// One line a secret.
pub(crate) fn secrets(secrets: &[Secret], colour: bool) -> Printable {
    if secrets.is_empty() {
        return "No secrets: set one with `rowen secret set NAME`.".into();
    }
    let row = |secret: &Secret| vec![word(&secret.name), word(moment::both(secret.set_unix_ms))];
    columns(&["NAME", "SET"], secrets.iter().map(row).collect(), colour)
}
