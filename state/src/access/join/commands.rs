//! Manages join tokens, and decides which machine may join under which name. The server issues the certificates.

use std::sync::Arc;

use rowen_planted::{Bug, planted};
use rowen_topology::NodeRecord;

use crate::{
    Cluster,
    access::{
        Admits, Enrollment, JoinToken, Joining, SecretHash,
        join::Joins,
        tokens::{MAX_TOKEN_MS, REVOKED, TOKENS},
    },
    model::{
        Answer, Outcome, Reply,
        reasons::{Absent, Counted, Refusal},
        rules::{self, clip},
    },
    scheduler::nodes::Liveness,
};

/// The maximum number of node names that are bound to keys.
const ENROLLMENTS: usize = 65_536;

impl Cluster {
    /// Whether a machine has had this node name, so that another one can take it only as a replacement.
    pub fn is_node_name_used(&self, name: &str) -> bool {
        self.enrollment(name).is_some()
            || self.revoked_until_s(&format!("agent/{name}")).is_some()
            || self.node_named(name).is_some_and(|node| node.liveness != Liveness::Unknown)
    }

    pub(crate) fn joining(&mut self, command: &Joining, outcome: &mut Outcome) -> Answer {
        match command {
            Joining::AddToken(secret, token) => self.add_join_token(secret, token),
            Joining::RevokeToken(name) => self.revoke_join_token(name),
            Joining::Node(secret, node, key) => self.join_node(secret, node, *key, outcome),
            Joining::Replica(secret, addr) => self.join_replica(secret, addr),
            Joining::Service(secret, service, name, key) => {
                self.join_service(secret, *service, name, *key)
            }
        }
    }

    fn add_join_token(&mut self, secret: &SecretHash, token: &JoinToken) -> Answer {
        let now_ms = self.meta.now_ms;
        rules::name("name", &token.name)?;
        rules::time("expires", token.expires_ms.saturating_sub(now_ms), 1, MAX_TOKEN_MS)?;
        if self.join_tokens().any(|other| other.name == token.name) {
            return Err(Refusal::TokenExists(token.name.clone()));
        }
        if self.join_tokens().count() >= TOKENS {
            return Err(Refusal::too_many(Counted::Tokens, TOKENS));
        }
        if self.join_token(secret).is_some() {
            return Err(Refusal::SecretExists);
        }
        Ok(self.change_joins(|joins| {
            joins.tokens.retain(|_, other| now_ms < other.expires_ms);
            joins.tokens.insert(*secret, token.clone());
        }))
    }

    fn revoke_join_token(&mut self, name: &str) -> Answer {
        if !self.join_tokens().any(|token| token.name == name) {
            return Err(Absent::Token(clip(name.to_owned())).into());
        }
        Ok(self.change_joins(|joins| joins.tokens.retain(|_, token| token.name != name)))
    }

    fn join_node(
        &mut self,
        secret: &SecretHash,
        node: &NodeRecord,
        new: Enrollment,
        outcome: &mut Outcome,
    ) -> Answer {
        let (name, identity) = (&node.name, format!("agent/{}", node.name));
        let token = self.join_token(secret).ok_or(Refusal::WrongJoinToken)?;
        let (is_guest, was_guest) =
            (token.admits == Admits::Guests, self.access.joins.guests.contains(name));
        if is_guest != was_guest
            && (self.is_node_name_used(name) || self.node_named(name).is_some())
        {
            return Err(Refusal::NodeNameUsed(name.clone()));
        }
        let replaces = match &token.admits {
            Admits::Nodes => planted(Bug::NameTakenOver),
            Admits::ReturningNodes | Admits::Guests => {
                self.rejoin_obstacle(name, new.issued_s).is_none()
            }
            Admits::Replacement(only) if only == name => {
                token.joins == 0 || planted(Bug::ReplacementReused)
            }
            _ => return Err(Refusal::WrongJoinToken),
        };
        let same = self.enrollment(name).filter(|old| old.key == new.key);
        if (self.is_node_name_used(name) && same.is_none() && !replaces)
            || self.is_revoked(&identity, same.unwrap_or(new).issued_s)
        {
            return Err(Refusal::NodeNameUsed(name.clone()));
        }
        if self.enrollment(name).is_none() && self.access.joins.nodes.len() >= ENROLLMENTS {
            return Err(Refusal::too_many(Counted::Enrollments, ENROLLMENTS));
        }
        if replaces && self.access.revoked.len() >= REVOKED {
            return Err(Refusal::too_many(Counted::Revoked, REVOKED));
        }
        // Each visit of a guest can have other resources.
        if self.node_named(name).is_none() || is_guest && !self.fabric.nodes.contains(node) {
            let mut fabric = (*self.fabric).clone();
            fabric.nodes.retain(|other| other.name != *name);
            // Nodes join in any order, but host lists should read n[1-10].
            let before = fabric
                .nodes
                .iter()
                .rposition(|one| (one.name.len(), &one.name) < (name.len(), name));
            fabric.nodes.insert(before.map_or(0, |at| at + 1), node.clone());
            let access = self.access.clone();
            if is_guest && !was_guest {
                Arc::make_mut(&mut self.access).joins.guests.insert(name.clone());
            }
            self.set_fabric(&fabric, outcome).inspect_err(|_| self.access = access)?;
            self.tend_all_soon();
        }
        if same.is_some() {
            return Ok(Reply::Done);
        }
        if replaces {
            Arc::make_mut(&mut self.access)
                .revoked
                .insert(identity, new.issued_s.saturating_sub(1));
        }
        Ok(self.change_joins(|joins| {
            joins.nodes.insert(name.clone(), new);
            joins.tokens.entry(*secret).and_modify(|token| token.joins += 1);
        }))
    }

    fn join_service(
        &mut self,
        secret: &SecretHash,
        service: super::Service,
        name: &str,
        new: Enrollment,
    ) -> Answer {
        let token =
            self.join_token(secret).filter(|token| token.admits == Admits::Service(service));
        let is_unused = token.ok_or(Refusal::WrongJoinToken)?.joins == 0;
        let identity = service.identity(name);
        let old = self.service_enrollment(&identity);
        // The machine repeats its request if it misses the response.
        if old.is_some_and(|old| old.key == new.key && !self.is_revoked(&identity, old.issued_s))
            && !is_unused
        {
            return Ok(Reply::Done);
        }
        if !is_unused || self.is_revoked(&identity, new.issued_s) {
            return Err(Refusal::WrongJoinToken);
        }
        if old.is_none() && self.access.joins.services.len() >= ENROLLMENTS {
            return Err(Refusal::too_many(Counted::Enrollments, ENROLLMENTS));
        }
        if old.is_some() {
            if self.access.revoked.len() >= REVOKED {
                return Err(Refusal::too_many(Counted::Revoked, REVOKED));
            }
            Arc::make_mut(&mut self.access)
                .revoked
                .insert(identity, new.issued_s.saturating_sub(1));
        }
        Ok(self.change_joins(|joins| {
            joins.services.insert(service.identity(name), new);
            joins.tokens.entry(*secret).and_modify(|token| token.joins += 1);
        }))
    }

    fn join_replica(&mut self, secret: &SecretHash, addr: &str) -> Answer {
        if self.join_token(secret).is_none_or(|token| token.admits != Admits::Replicas) {
            return Err(Refusal::WrongJoinToken);
        }
        if let Some(known) = self.replicas.values().find(|replica| replica.addr == addr) {
            return Err(Refusal::AddressExists { replica: known.id, addr: addr.to_owned() });
        }
        Ok(self.change_joins(|joins| {
            joins.tokens.entry(*secret).and_modify(|token| token.joins += 1);
        }))
    }

    fn change_joins(&mut self, change: impl FnOnce(&mut Joins)) -> Reply {
        change(&mut Arc::make_mut(&mut self.access).joins);
        self.derived.access_hash = self.access.hash(self.meta.version);
        Reply::Done
    }
}
