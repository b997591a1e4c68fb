//! Join tokens, and the keys of the nodes that have joined with them. The state stores only hashes, never a key or a
//! secret.

pub(crate) mod commands;

use std::collections::{BTreeMap, BTreeSet};

use rowen_derive::Deserialize;
use rowen_planted::{Bug, planted};
use rowen_topology::NodeRecord;
use serde::Serialize;

use crate::{Cluster, access::SecretHash, model::Since, scheduler::nodes::Liveness};

/// A machine that has joined has this long to connect, before another one can take its name.
const CONNECT_S: u64 = 15;

/// A command about join tokens.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Joining {
    /// Adds a token.
    AddToken(SecretHash, JoinToken),
    /// Removes the token with this name.
    RevokeToken(String),
    /// Binds a node's name to a key, and adds the node to the fabric unless the fabric already describes it.
    Node(SecretHash, Box<NodeRecord>, Enrollment),
    /// Records that the new replica at this address receives the cluster's keys.
    Replica(SecretHash, String),
    /// Binds a service's name to a key, and revokes the certificates of an earlier service with that name.
    Service(SecretHash, Service, String, Enrollment),
}

/// A token with which machines join the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinToken {
    /// The name, which is unique among the valid join tokens.
    pub name: String,
    /// The machines that the token admits.
    pub admits: Admits,
    /// When the token expires, in Unix time.
    pub expires_ms: u64,
    /// The number of machines that have joined with the token.
    pub joins: u64,
}

/// The machines that a join token admits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Admits {
    /// Nodes whose names no machine has used.
    Nodes,
    /// One machine, which takes over the node with this name.
    Replacement(String),
    /// Replicas.
    Replicas,
    /// New nodes, and any number of machines that take over a node that is down. See [`Cluster::rejoin_obstacle`].
    ReturningNodes,
    /// Guests, under new names or under those of absent guests.
    Guests,
    /// One login node or gateway.
    Service(Service),
}

/// A program that joins with a token of its own, which works once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "JoiningService")] // The schema has another `Service`.
pub enum Service {
    /// The service of a login node.
    Login,
    /// A gateway.
    Gateway,
}

impl Service {
    /// The role of its certificate and of its token.
    pub fn role(self) -> &'static str {
        match self {
            Service::Login => "login",
            Service::Gateway => "gateway",
        }
    }

    /// The identity in its certificate.
    pub fn identity(self, name: &str) -> String {
        format!("{}/{name}", self.role())
    }
}

/// Why a machine with a rejoin token cannot take over a node name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RejoinObstacle {
    /// An operator has revoked or removed the node, or it has never both joined with a token and connected.
    NeedsOperator,
    /// The node is not known to be down.
    MayBeAlive,
    /// The node belongs to a lease.
    Leased,
    /// Another machine has just joined under this name.
    JustJoined,
}

/// The key with which a node has joined.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Enrollment {
    /// The SHA-256 hash of the public key.
    pub key: [u8; 32],
    /// The Unix time at which every certificate for this key becomes valid, so that one revocation covers all of them.
    pub issued_s: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Joins {
    pub(crate) tokens: BTreeMap<SecretHash, JoinToken>,
    /// By node name. An enrollment outlasts the node's removal from the fabric, because the certificate does too.
    pub(crate) nodes: BTreeMap<String, Enrollment>,
    /// The names of guests. They are kept for the same reason, so that a guest's certificate never names another node.
    pub(crate) guests: Since<6, BTreeSet<String>>,
    /// By [`Service::identity`].
    pub(crate) services: Since<8, BTreeMap<String, Enrollment>>,
}

impl Joining {
    /// The command as the audit log records it. This text is part of the state hash.
    pub(crate) fn summary(&self) -> String {
        match self {
            Joining::AddToken(_, JoinToken { name, admits, .. }) => match admits {
                Admits::Nodes => format!("add join token {name} for nodes"),
                Admits::Replacement(node) => format!("add join token {name} to replace {node}"),
                Admits::Guests => format!("add join token {name} for guests"),
                Admits::Service(service) => {
                    format!("add join token {name} for the role {}", service.role())
                }
                Admits::Replicas => format!("add join token {name} for replicas"),
                Admits::ReturningNodes => format!("add join token {name} for returning nodes"),
            },
            Joining::RevokeToken(name) => format!("revoke join token {name}"),
            Joining::Node(_, node, _) => format!("join node {}", node.name),
            Joining::Service(_, service, name, _) => format!("join {}", service.identity(name)),
            Joining::Replica(_, addr) => format!("join replica {addr}"),
        }
    }
}

impl Cluster {
    /// The join tokens that have not expired.
    pub fn join_tokens(&self) -> impl Iterator<Item = &JoinToken> {
        self.access.joins.tokens.values().filter(|token| self.meta.now_ms < token.expires_ms)
    }

    /// The join token with this secret, unless it has expired.
    pub fn join_token(&self, secret: &SecretHash) -> Option<&JoinToken> {
        self.access.joins.tokens.get(secret).filter(|token| self.meta.now_ms < token.expires_ms)
    }

    /// Why a rejoin token cannot give a used node name to a new key at the Unix time `now_s`.
    ///
    /// A machine without a disk has nothing that proves its identity. It therefore receives a name only if the previous
    /// machine can lose nothing: that machine is down, none of its tasks can be running, and no buyer has data on it.
    pub fn rejoin_obstacle(&self, name: &str, now_s: u64) -> Option<RejoinObstacle> {
        let is_revoked = |old: Enrollment| self.is_revoked(&format!("agent/{name}"), old.issued_s);
        if self.access.joins.guests.contains(name) && !self.enrollment(name).is_some_and(is_revoked)
        {
            return self
                .node_named(name)
                .filter(|node| !node.is_absent())
                .map(|_| RejoinObstacle::MayBeAlive);
        }
        let (Some(node), Some(old)) = (self.node_named(name), self.enrollment(name)) else {
            return Some(RejoinObstacle::NeedsOperator);
        };
        // A node that a backup lists as lost may have returned before the restore.
        let is_stale = node.witnessing.is_unknown
            || self.meta.timing.is_some_and(|in_force| in_force.earlier.is_some());
        let is_down = node.liveness == Liveness::Lost && !is_stale;
        if node.liveness == Liveness::Unknown || is_revoked(old) {
            Some(RejoinObstacle::NeedsOperator)
        } else if node.sold.is_some() {
            Some(RejoinObstacle::Leased)
        } else if !is_down && !planted(Bug::RejoinTakesLiveNode) {
            Some(RejoinObstacle::MayBeAlive)
        } else {
            (now_s < old.issued_s + CONNECT_S).then_some(RejoinObstacle::JustJoined)
        }
    }

    /// The key of a node that has joined with a token.
    pub fn enrollment(&self, node: &str) -> Option<Enrollment> {
        self.access.joins.nodes.get(node).copied()
    }

    /// The key of the login node or gateway that has this identity.
    pub fn service_enrollment(&self, identity: &str) -> Option<Enrollment> {
        self.access.joins.services.get(identity).copied()
    }
}
