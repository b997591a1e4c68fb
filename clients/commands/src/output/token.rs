//! Formats tokens, users, members and secrets.

use rowen_api::v1::{Accounts, JoinToken, Member, Secret, Token, User};
use rowen_terminal::Printable;
use rowen_views::SecretRemovedView;

use super::table::{columns, word};
use crate::moment;

/// One line a token.
pub(crate) fn list(tokens: &[Token], colour: bool) -> Printable {
    let row = |token: &Token| {
        let tenant = if token.tenant.is_empty() { "-" } else { &token.tenant };
        vec![
            word(&token.name),
            word(match token.daily_cap_micros {
                Some(cap) => format!("{} ({}/day)", token.role, super::market::money(cap)),
                None => token.role.clone(),
            }),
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

/// One line for each join token.
pub(crate) fn join_tokens(tokens: &[JoinToken], colour: bool) -> Printable {
    let row = |token: &JoinToken| {
        let others = if token.rejoin { "(down nodes)" } else { "-" };
        let replaces = if token.replaces.is_empty() { others } else { &token.replaces };
        let (joins, expires) = (token.joins.to_string(), moment::both(token.expires_unix_ms));
        [token.name.as_str(), &token.role, replaces, &joins, &expires].map(word).into()
    };
    columns(
        &["NAME", "ROLE", "REPLACES", "JOINS", "EXPIRES"],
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

/// One line for each Unix account and each assigned ID, and the range of IDs.
pub(crate) fn accounts(all: &Accounts, colour: bool) -> Printable {
    let named = all.accounts.iter().map(|account| match account.tenant.as_str() {
        "" => [account.name.clone(), "users without a tenant".into()],
        tenant => [account.name.clone(), format!("tenant {tenant}")],
    });
    let assigned = all.ids.iter().map(|one| [one.id.to_string(), one.holder.clone()]);
    let next = all.next_id.map_or("none is left".into(), |id| format!("{id} is next"));
    let range = [format!("{}-{}", all.first_id, all.last_id), format!("(assigned IDs: {next})")];
    let rows = named.chain(assigned).chain([range]).map(|row| row.map(word).into());
    columns(&["ACCOUNT OR ID", "USED BY"], rows.collect(), colour)
}

/// One line for each member of a buyer.
pub(crate) fn members(members: &[Member], colour: bool) -> Printable {
    if members.is_empty() {
        return "No members: an operator can add the first one with `rowen member invite NAME --admin`.".into();
    }
    let row = |member: &Member| {
        let role = if member.is_admin { "administrator" } else { "member" };
        let inviter = if member.invited_by.is_empty() { "(operator)" } else { &member.invited_by };
        let expires = member.expires_unix_ms.map_or("-".into(), moment::both);
        [&member.name, role, &member.state, inviter, &expires].map(word).into()
    };
    columns(
        &["NAME", "ROLE", "STATE", "INVITED BY", "EXPIRES"],
        members.iter().map(row).collect(),
        colour,
    )
}

/// `secret remove`.
pub(crate) fn secret_removed(
    SecretRemovedView { secret, used_by, .. }: &SecretRemovedView,
) -> Printable {
    const SHOWN: usize = 20;
    let mut lines = vec![format!("Removed secret {secret}.")];
    if !used_by.is_empty() {
        let mut users = used_by[..used_by.len().min(SHOWN)].join(", ");
        if used_by.len() > SHOWN {
            users += " and others"; // The server's list is limited too.
        }
        lines.push(format!("It is still used by {users}."));
        lines.push(format!("Their new tasks fail until you run `rowen secret set {secret}`."));
    }
    Printable::lines(lines)
}

/// One line a secret.
pub(crate) fn secrets(secrets: &[Secret], colour: bool) -> Printable {
    if secrets.is_empty() {
        return "No secrets: set one with `rowen secret set NAME`.".into();
    }
    let row = |secret: &Secret| vec![word(&secret.name), word(moment::both(secret.set_unix_ms))];
    columns(&["NAME", "SET"], secrets.iter().map(row).collect(), colour)
}
