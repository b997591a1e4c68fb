//! Checks each accepted join against the table of tokens in `docs/reference/security.md`, with a separate list of tokens.

use std::collections::BTreeMap;

use rowen_state::{
    Cluster,
    access::{Admits, JoinToken, Joining, SecretHash},
    command::Command,
    scheduler::nodes::Liveness,
};

use crate::{checks::invariant::Invariant, report::coverage::Milestone, world::World};

/// The join tokens that have been created and not revoked.
pub(crate) type Tokens = BTreeMap<SecretHash, JoinToken>;

impl World {
    /// Checks a command that was accepted in the state `before`.
    pub(super) fn check_join(&mut self, before: &Cluster, command: &Command) {
        let Command::Joining(joining) = command else { return };
        let secret = match joining {
            Joining::AddToken(secret, token) => {
                return drop(self.tokens.insert(*secret, token.clone()));
            }
            Joining::RevokeToken(name) => {
                return self.tokens.retain(|_, token| token.name != *name);
            }
            Joining::Node(secret, ..)
            | Joining::Replica(secret, _)
            | Joining::Service(secret, ..) => secret,
        };
        let now_ms = self.control.core.cluster().now_ms();
        let token = self.tokens.get(secret).filter(|token| now_ms < token.expires_ms).cloned();
        let is_admitted = token.as_ref().is_some_and(|token| self.admits(before, token, joining));
        let found = (!is_admitted).then(|| format!("{token:?} admitted {joining:?}"));
        self.context.check(Invariant::JoinsAdmitted, found);
    }

    fn admits(&mut self, before: &Cluster, token: &JoinToken, joining: &Joining) -> bool {
        let Joining::Node(secret, record, new) = joining else {
            return token.admits == Admits::Replicas;
        };
        let Some(node) = before.node_named(&record.name) else {
            return token.admits == Admits::Guests; // Only guests join under new names.
        };
        let known = before.enrollment(&node.name);
        let is_retry = known.is_some_and(|known| known.key == new.key);
        let is_unused = known.is_none() && node.liveness == Liveness::Unknown;
        match &token.admits {
            Admits::Replicas | Admits::Service(_) => false,
            Admits::Guests => node.is_guest() && (is_retry || node.is_absent()),
            _ if node.is_guest() => false,
            Admits::Replacement(only) if *only != node.name => false,
            _ if is_retry || is_unused => true,
            Admits::Nodes => false,
            Admits::ReturningNodes => {
                self.context.reach(Milestone::NodeRejoined);
                let is_dead = node.liveness == Liveness::Lost
                    && self.machine_of(node.id).responsive().next().is_none();
                known.is_some() && is_dead && node.sold.is_none()
            }
            Admits::Replacement(_) => {
                self.context.reach(Milestone::NodeReplaced);
                self.tokens.entry(*secret).and_modify(|token| token.joins += 1);
                token.joins == 0
            }
        }
    }
}
