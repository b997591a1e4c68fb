//! The people who act for a buyer. A member's credentials are ordinary tokens, and its API keys are ordinary keys.
//!
//! Buyers choose the names of their members, so a member is its own kind of user. It can never become the person, or
//! run as the Unix user, who has the same name.

use std::collections::BTreeMap;

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    access::{Access, Role, Token},
    model::{Principal, Standing, User, UserKind, reasons::Absent},
};

/// A person or a service that a buyer has invited.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "TeamMember")]
pub struct BuyerMember {
    /// Whether it manages the other members and all API keys.
    pub is_admin: bool,
    /// When it first accepted an invitation.
    pub joined_ms: Option<u64>,
    /// The member who created its latest invitation. `None`: an operator did.
    pub invited_by: Option<String>,
}

/// The members of each buyer, by tenant and name.
pub(crate) type Members = BTreeMap<String, BTreeMap<String, BuyerMember>>;

impl Token {
    /// Whether it stores an invitation, and is not a credential.
    pub fn is_invitation(&self) -> bool {
        let prefix = self.tenant.as_deref().map(Token::invitation_prefix);
        prefix.is_some_and(|prefix| self.name.starts_with(&prefix))
    }

    /// The member that holds this token, or that it invites. The user who has the buyer's own name is the same user
    /// with or without a membership.
    pub fn member(&self) -> Option<&str> {
        let is_own_name = self.role == Role::Buyer && self.user == self.tenant;
        self.user.as_deref().filter(|_| *self.is_member || is_own_name)
    }
}

impl Access {
    /// The members of a buyer, ordered by name.
    pub fn members(&self, tenant: &str) -> impl Iterator<Item = (&String, &BuyerMember)> {
        self.members.get(tenant).into_iter().flatten()
    }

    /// One member of a buyer.
    pub fn member(&self, tenant: &str, name: &str) -> Option<&BuyerMember> {
        self.members.get(tenant)?.get(name)
    }

    /// Whether a token belongs to an administrator. A token that an operator has created never does, because its
    /// holder could otherwise outlast its expiry.
    pub fn is_admin(&self, token: &Token) -> bool {
        let owner = token.tenant.as_deref().zip(token.user.as_deref()).filter(|_| *token.is_member);
        owner.and_then(|(tenant, name)| self.member(tenant, name)).is_some_and(|one| one.is_admin)
    }

    /// The member who makes a request, if any. Fails if that member was removed after the request was authorized.
    pub(crate) fn acting_member(&self, by: &Principal) -> Result<Option<(String, bool)>, Absent> {
        let Standing::Tenant(tenant) = &by.standing else { return Ok(None) };
        let User { kind, name, .. } = User::parse(Some(tenant), &by.user);
        let is_admin = self.member(tenant, &name).map(|member| member.is_admin);
        match kind {
            UserKind::Member if is_admin.is_none() => Err(Absent::Member(name)),
            UserKind::Member => Ok(is_admin.map(|is_admin| (name, is_admin))),
            UserKind::Person if name == *tenant => Ok(is_admin.map(|is_admin| (name, is_admin))),
            _ => Ok(None),
        }
    }
}
