//! Join tokens, and the keys of the nodes that have joined with them. The state stores only hashes, never a key or a
//! secret.

use std::collections::BTreeMap;

use rowen_topology::NodeRecord;
use serde::{Deserialize, Serialize};

use crate::{Cluster, SecretHash};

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
}

impl Joining {
    /// The command as the audit log records it. This text is part of the state hash.
    pub(crate) fn summary(&self) -> String {
        match self {
            Joining::AddToken(_, JoinToken { name, admits, .. }) => match admits {
                Admits::Nodes => format!("add join token {name} for nodes"),
                Admits::Replacement(node) => format!("add join token {name} to replace {node}"),
                Admits::Replicas => format!("add join token {name} for replicas"),
            },
            Joining::RevokeToken(name) => format!("revoke join token {name}"),
            Joining::Node(_, node, _) => format!("join node {}", node.name),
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

    /// The key of a node that has joined with a token.
    pub fn enrollment(&self, node: &str) -> Option<Enrollment> {
        self.access.joins.nodes.get(node).copied()
    }
}
