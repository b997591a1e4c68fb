//! Invites, changes and removes the members of a buyer, and replaces their tokens.

use std::sync::Arc;

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    Cluster,
    access::{BuyerMember, Role, SecretHash, Token},
    commerce::Commerce,
    model::{
        Earlier, KeyId, Outcome, Principal, Reply, Since, Standing, User, UserKind,
        reasons::{Absent, Counted, Refusal},
        rules::{self, clip},
    },
    scheduler::jobs::spec::DAY_MS,
};

/// The most members of one buyer, including those who are only invited.
const MEMBERS: usize = 100;
const INVITATION_MS: u64 = 7 * DAY_MS;

/// A change that a buyer makes to its own access.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "TeamCommand")]
pub struct MemberCommand {
    /// The buyer.
    pub tenant: String,
    /// The change.
    pub change: MemberChange,
}

/// The change of a [`MemberCommand`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "TeamChange")]
pub enum MemberChange {
    /// Adds a member, or invites one again, and withdraws its earlier invitation.
    Invite {
        /// The member.
        member: String,
        /// Makes the member an administrator. An administrator stays one.
        is_admin: bool,
        /// The hash of the invitation's secret.
        secret: SecretHash,
    },
    /// Exchanges an invitation for a token. An invitation by name also revokes the member's earlier tokens.
    Accept {
        /// The hash of the invitation's secret.
        invitation: SecretHash,
        /// The hash of the token's secret.
        secret: SecretHash,
    },
    /// Replaces all tokens, browser sessions and invitations of a member with one token, and withdraws the open
    /// invitations that it has created.
    Rotate {
        /// The member.
        member: String,
        /// The hash of the token's secret.
        secret: SecretHash,
    },
    /// Grants or revokes the role of administrator.
    SetAdmin {
        /// The member.
        member: String,
        /// The new setting.
        is_admin: bool,
    },
    /// Removes a member with its tokens, its API keys, SSH keys and secrets, and the open invitations that it has created.
    Remove(String),
    /// Sets whether gateways may store the buyer's Responses.
    StoreResponses(bool),
}

impl MemberCommand {
    /// The lifetime of a member's token.
    pub const TOKEN_MS: u64 = 90 * DAY_MS;

    pub(crate) fn apply(
        &self,
        cluster: &mut Cluster,
        by: &Principal,
        outcome: &mut Outcome,
    ) -> Result<Reply, Refusal> {
        let tenant = &*self.tenant;
        let buyer = cluster
            .commerce
            .buyer_named(tenant)
            .filter(|_| by.tenant().is_none_or(|own| own == tenant));
        let buyer = buyer.ok_or_else(|| Absent::Buyer(clip(tenant.to_owned())))?.id;
        let actor = self.authorize(cluster, by)?;
        if !matches!(self.change, MemberChange::Remove(_) | MemberChange::StoreResponses(false)) {
            cluster.commerce.check_buyer(tenant)?;
        }
        let mut roster = Roster { cluster, tenant };
        match &self.change {
            MemberChange::Invite { member, is_admin, secret } => {
                roster.invite(member, *is_admin, *secret, actor)?
            }
            MemberChange::Accept { invitation, secret } => roster.accept(invitation, *secret)?,
            MemberChange::Rotate { member, secret } => {
                roster.find(member)?;
                roster.issue(member, *secret)?;
                roster.revoke(|hash, token| token.member() == Some(member) && hash != secret);
                roster.withdraw_invitations(member);
            }
            MemberChange::SetAdmin { member, is_admin } => {
                roster.find(member)?;
                if !is_admin {
                    roster.demote(member, by)?;
                }
                roster.entry(member).is_admin = *is_admin;
            }
            MemberChange::Remove(member) => {
                roster.remove(member, by)?;
                Commerce::revoke_ssh_keys(cluster, buyer, member, outcome);
            }
            MemberChange::StoreResponses(is_on) => {
                let buyer = cluster.commerce.buyers.get_mut(buyer).expect("looked up above");
                *buyer.stores_no_responses = !is_on;
                *buyer.responses_epoch = buyer.responses_epoch.wrapping_add((!is_on).into());
            }
        }
        cluster.derived.access_hash = cluster.access.hash(cluster.meta.version);
        Ok(Reply::Done)
    }

    /// Returns the member who makes the request. The server has checked the caller's token, but the caller may have
    /// been demoted or removed since then.
    fn authorize(&self, cluster: &Cluster, by: &Principal) -> Result<Option<String>, Refusal> {
        let actor = cluster.access.acting_member(by)?;
        let is_allowed = match (&self.change, &actor) {
            (MemberChange::Accept { .. }, _) | (_, Some((_, true))) => true,
            (MemberChange::Rotate { member, .. }, Some((name, _))) => member == name,
            (MemberChange::StoreResponses(_), None) => true,
            _ => by.standing == Standing::RunsIt,
        };
        is_allowed.then(|| actor.map(|(name, _)| name)).ok_or(Refusal::NotAdministrator)
    }

    /// The text of the audit log.
    pub(crate) fn summary(&self) -> String {
        let tenant = &self.tenant;
        let role = |is_admin: &bool| if *is_admin { "administrator" } else { "member" };
        match &self.change {
            MemberChange::Invite { member, is_admin, .. } => {
                format!("invite {member} as {} of {tenant}", role(is_admin))
            }
            MemberChange::Accept { invitation, .. } => {
                format!("accept invitation {}", invitation_name(tenant, invitation))
            }
            MemberChange::Rotate { member, .. } => {
                format!("rotate the token of {member} of {tenant}")
            }
            MemberChange::SetAdmin { member, is_admin } => {
                format!("make {member} {} of {tenant}", role(is_admin))
            }
            MemberChange::Remove(member) => format!("remove member {member} of {tenant}"),
            MemberChange::StoreResponses(true) => format!("allow stored responses for {tenant}"),
            MemberChange::StoreResponses(false) => format!("forbid stored responses for {tenant}"),
        }
    }
}

/// One buyer's members. The first step of each change is the last that can fail.
struct Roster<'a> {
    cluster: &'a mut Cluster,
    tenant: &'a str,
}

impl Roster<'_> {
    fn invite(
        &mut self,
        name: &str,
        is_admin: bool,
        secret: SecretHash,
        by: Option<String>,
    ) -> Result<(), Refusal> {
        rules::name("member", name)?;
        let is_new = self.find(name).is_err();
        if is_new && self.cluster.access.members(self.tenant).count() >= MEMBERS {
            return Err(Refusal::too_many(Counted::Members, MEMBERS));
        }
        if is_new
            && name != self.tenant
            && Commerce::unfinished_jobs_of(self.cluster, self.tenant, name) > 0
        {
            return Err(Refusal::MemberHasJobs(name.to_owned()));
        }
        let token = self.token(invitation_name(self.tenant, &secret), name, INVITATION_MS);
        self.cluster.add_token(secret, &token)?;
        self.revoke(|hash, old| {
            old.is_invitation() && old.member() == Some(name) && *hash != secret
        });
        let member = self.entry(name);
        (member.is_admin, member.invited_by) = (member.is_admin || is_admin, by);
        Ok(())
    }

    /// An invitation without a member's name is for the buyer's own user, who becomes an administrator.
    fn accept(&mut self, invitation: &SecretHash, secret: SecretHash) -> Result<(), Refusal> {
        let is_ours =
            |one: &&Token| one.is_invitation() && one.tenant.as_deref() == Some(self.tenant);
        let found = self.cluster.token(invitation).filter(is_ours);
        let found = found.and_then(|one| Some((one.member()?.to_owned(), *one.is_member)));
        let absent = || Absent::Token(invitation_name(self.tenant, invitation));
        let (name, is_named) = found.ok_or_else(absent)?;
        self.issue(&name, secret)?;
        self.revoke(|hash, old| {
            hash == invitation || (is_named && old.member() == Some(&name) && *hash != secret)
        });
        self.entry(&name).is_admin |= !is_named;
        Ok(())
    }

    fn issue(&mut self, name: &str, secret: SecretHash) -> Result<(), Refusal> {
        let token_name = format!("member-{name:.40}-{}", suffix(&secret));
        self.cluster.add_token(secret, &self.token(token_name, name, MemberCommand::TOKEN_MS))?;
        let now_ms = self.cluster.now_ms();
        self.entry(name).joined_ms.get_or_insert(now_ms);
        Ok(())
    }

    /// Withdraws the invitations whose links an administrator knows. Only an operator may leave a buyer without one.
    fn demote(&mut self, name: &str, by: &Principal) -> Result<(), Refusal> {
        let is_last = (self.cluster.access.members(self.tenant))
            .filter(|(_, one)| one.is_admin && one.joined_ms.is_some())
            .map(|(name, _)| name)
            .eq([name]);
        if by.standing != Standing::RunsIt && is_last {
            return Err(Refusal::LastAdministrator(name.to_owned()));
        }
        self.withdraw_invitations(name);
        Ok(())
    }

    fn withdraw_invitations(&mut self, name: &str) {
        let members = self.cluster.access.members(self.tenant);
        let invited = members.filter(|(_, one)| one.invited_by.as_deref() == Some(name));
        let invited: Vec<String> = invited.map(|(name, _)| name.clone()).collect();
        self.revoke(|_, token| {
            token.is_invitation()
                && *token.is_member
                && invited.iter().any(|one| token.member() == Some(one))
        });
    }

    fn remove(&mut self, name: &str, by: &Principal) -> Result<(), Refusal> {
        self.find(name)?;
        self.demote(name, by)?;
        self.revoke(|_, token| token.member() == Some(name));
        let buyer =
            self.cluster.commerce.buyer_named(self.tenant).expect("`apply` looked it up").id;
        let keys =
            self.cluster.commerce.keys_of(buyer).filter(|key| key.member.as_deref() == Some(name));
        let own: Vec<(KeyId, bool)> = keys.map(|key| (key.id, key.revoked_ms.is_none())).collect();
        for (id, is_live) in own {
            let has_batch =
                self.cluster.commerce.batches().active.values().any(|batch| batch.key == id);
            if is_live && has_batch && self.cluster.has(Earlier::MemberLimits) {
                let key = self.cluster.commerce.hosted.keys.get_mut(id).expect("just listed");
                *key.finishes_batches = true;
            }
            // Revoking a key can make the cluster forget the oldest revoked key.
            if self.cluster.commerce.keys().contains(id) {
                Commerce::revoke_key(self.cluster, id, by)
                    .expect("an administrator can revoke each key");
            }
        }
        // The next member with this name must not inherit the secrets.
        let user = User::new(Some(self.tenant), UserKind::Member, name).text(Some(self.tenant));
        let owner =
            Principal { standing: Standing::Tenant(self.tenant.into()), user, ..by.clone() };
        let secrets = self
            .cluster
            .secrets_of(&owner.secret_owner())
            .map(|one| one.id.name.clone())
            .collect::<Vec<_>>();
        for secret in secrets {
            self.cluster.remove_secret(&secret, &owner).expect("just listed");
        }
        let members = &mut Arc::make_mut(&mut self.cluster.access).members;
        members.get_mut(self.tenant).expect("looked up above").remove(name);
        Ok(())
    }

    fn find(&self, name: &str) -> Result<&BuyerMember, Absent> {
        let member = self.cluster.access.member(self.tenant, name);
        member.ok_or_else(|| Absent::Member(clip(name.to_owned())))
    }

    fn entry(&mut self, name: &str) -> &mut BuyerMember {
        let members = &mut Arc::make_mut(&mut self.cluster.access).members;
        members.entry(self.tenant.to_owned()).or_default().entry(name.to_owned()).or_default()
    }

    fn token(&self, name: String, member: &str, lifetime_ms: u64) -> Token {
        Token {
            name,
            role: Role::Buyer,
            tenant: Some(self.tenant.to_owned()),
            expires_ms: self.cluster.now_ms() + lifetime_ms,
            user: Some(member.to_owned()),
            is_member: Since(true),
            daily_cap_micros: Since(None),
        }
    }

    /// Removes the tokens of this tenant that match.
    fn revoke(&mut self, matches: impl Fn(&SecretHash, &Token) -> bool) {
        let tokens = &mut Arc::make_mut(&mut self.cluster.access).tokens;
        tokens
            .retain(|hash, one| one.tenant.as_deref() != Some(self.tenant) || !matches(hash, one));
    }
}

/// Removes all members, tokens and secrets of a tenant.
pub(crate) fn disband(cluster: &mut Cluster, tenant: &str) {
    Roster { cluster, tenant }.revoke(|_, _| true);
    Arc::make_mut(&mut cluster.access).members.remove(tenant);
    cluster.derived.access_hash = cluster.access.hash(cluster.meta.version);
    cluster.remove_secrets_of_tenant(tenant);
}

fn invitation_name(tenant: &str, secret: &SecretHash) -> String {
    Token::invitation_prefix(tenant) + &suffix(secret)
}

/// It has 12 digits, because 8 would mark the token as a login.
fn suffix(secret: &SecretHash) -> String {
    secret[..6].iter().map(|byte| format!("{byte:02x}")).collect()
}
