//! Hosted models, which gateways sell by the token. Requires cluster version 4.
//!
//! This module defines the commands and the stored rows. `hosting/commands.rs` executes the commands. Token prices and
//! billing records belong to the market, in `market/tokens.rs`.

pub(crate) mod autoscale;
pub(crate) mod commands;
pub(crate) mod key;
pub(crate) mod team_models;
pub(crate) mod usage;

pub use self::autoscale::{Autoscaler, Demand, Scaling};
pub use self::key::{ApiKey, Budget, BudgetPeriod, KeyChange, KeyDay, KeyState, KeyTeam};
pub use self::team_models::TeamModels;
pub use self::usage::{REPORT_LINES, TokenReport, TokenUse};

use imbl::{OrdMap, OrdSet};
use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    access::SecretHash,
    commerce::{
        Commerce,
        batches::{BatchCommand, BatchRows, Batches},
        hosting::usage::{Gateway, OpenSum, SumId, name_hash},
        market::{RateLimits, Throughput, TokenPrice},
    },
    model::{AllocationId, BuyerId, KeyId, Since, Table},
};

/// A command about hosted models.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Hosting {
    /// Creates an API key.
    CreateKey {
        /// The buyer that pays for the key's requests.
        tenant: String,
        /// The name of the key.
        name: String,
        /// The SHA-256 hash of the secret. The secret itself never enters the log.
        sha256: SecretHash,
        /// The last characters of the secret.
        hint: String,
        /// The restrictions of the key.
        settings: KeyChange,
    },
    /// Changes the restrictions of a key.
    SetKey {
        /// The key.
        key: KeyId,
        /// The settings to change.
        change: KeyChange,
    },
    /// Revokes a key permanently.
    RevokeKey(KeyId),
    /// Reactivates keys that a restore suspended. `None` selects all of them.
    ConfirmKeys(Option<Vec<KeyId>>),
    /// Adds a token price to the price book.
    SetPrice(TokenPrice),
    /// Limits each tenant's use of a model.
    Ration {
        /// The model.
        model: String,
        /// The limits. `None` removes the ration.
        limits: Option<RateLimits>,
    },
    /// Bills the tokens that a gateway has served.
    Report(TokenReport),
    /// Records the decisions of the leader's [`Autoscaler`].
    Scale(Vec<Scaling>),
    /// Sells throughput. It replaces the tenant's reservation of the same model, and 0 tokens per minute end that.
    Reserve(Throughput),
    /// Manages batches and their files.
    Batch(BatchCommand),
    /// Stops an instance that has failed a gateway's test requests, and counts that as its failure.
    ReplaceInstance {
        /// The instance.
        instance: AllocationId,
        /// How the test failed.
        cause: String,
    },
    /// Rolls back a recent update whose instances all fail the gateways' test requests.
    RollBack {
        /// One of those instances.
        instance: AllocationId,
        /// How its test failed.
        cause: String,
    },
    /// Adds, moves or removes an alias.
    Alias {
        /// The name that clients send.
        name: String,
        /// The model that answers. `None` removes the alias.
        model: Option<String>,
    },
    /// Records whether each of these retiring instances has requests in progress.
    AwaitAnswers(Vec<(AllocationId, bool)>),
    /// Creates an API key that belongs to the caller. The other fields are those of [`Hosting::CreateKey`].
    CreatePersonalKey {
        /// The team that is charged. If `None`, it is one of the caller's.
        team: Option<String>,
        /// The name of the key.
        name: String,
        /// The hash of the secret.
        sha256: SecretHash,
        /// The last characters of the secret.
        hint: String,
        /// The restrictions of the key.
        settings: KeyChange,
    },
}

impl Hosting {
    /// Whether gateways cause the command by themselves, so that it is not audited.
    pub(crate) fn is_routine(&self) -> bool {
        match self {
            Hosting::Batch(command) => command.is_routine(),
            command => matches!(command, Hosting::Report(_) | Hosting::AwaitAnswers(_)),
        }
    }
}

/// The tables of hosted models.
#[derive(Clone, Debug)]
pub(crate) struct Hosted {
    pub(crate) keys: Table<KeyId, ApiKey>,
    /// Keyed by [`name_hash`].
    pub(crate) gateways: Table<u128, Gateway>,
    pub(crate) sums: Table<SumId, OpenSum>,
    pub(crate) batches: Batches,
}

/// The rows of [`Hosted`] in a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HostedRows {
    pub(crate) keys: Vec<ApiKey>,
    pub(crate) gateways: Vec<Gateway>,
    pub(crate) sums: Vec<OpenSum>,
    pub(crate) batches: Since<5, BatchRows>,
}

/// The indexes of the API keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyIndex {
    pub(crate) by_buyer: OrdSet<(BuyerId, KeyId)>,
    /// Personal keys, by their owner and by their tenant name.
    pub(crate) by_user: OrdSet<(String, KeyId)>,
    by_person: OrdSet<(String, KeyId)>,
    pub(crate) by_hash: OrdMap<SecretHash, KeyId>,
    /// Revoked keys, by the time of their revocation.
    pub(crate) revoked: OrdSet<(u64, KeyId)>,
}

impl Hosted {
    pub(crate) fn new() -> Self {
        Hosted {
            keys: Table::new(15),
            gateways: Table::new(16),
            sums: Table::new(17),
            batches: Batches::from_rows(BatchRows::default()),
        }
    }

    pub(crate) fn from_rows(rows: HostedRows, version: u32) -> Self {
        let mut hosted = Hosted { batches: Batches::from_rows(rows.batches.0), ..Hosted::new() };
        rows.keys.into_iter().for_each(|key| hosted.keys.insert(key.id, key));
        rows.gateways.into_iter().for_each(|one| hosted.gateways.insert(one.id, one));
        rows.sums.into_iter().for_each(|sum| hosted.sums.insert(sum.id, sum));
        hosted.settle(version);
        hosted
    }

    pub(crate) fn rows(&self) -> HostedRows {
        HostedRows {
            keys: self.keys.values().cloned().collect(),
            gateways: self.gateways.values().cloned().collect(),
            sums: self.sums.values().cloned().collect(),
            batches: Since(self.batches.rows()),
        }
    }

    pub(crate) fn settle(&mut self, version: u32) {
        self.keys.settle(version);
        self.gateways.settle(version);
        self.sums.settle(version);
        self.batches.settle(version);
    }

    pub(crate) fn rise(&mut self) {
        self.keys.rise();
        self.gateways.rise();
        self.sums.rise();
        self.batches.rise();
    }

    pub(crate) fn digests(&self) -> [u128; 3] {
        [self.keys.digest(), self.gateways.digest(), self.sums.digest()]
    }

    pub(crate) fn fresh_digests(&self, version: u32) -> [u128; 3] {
        [
            self.keys.fresh_digest(version),
            self.gateways.fresh_digest(version),
            self.sums.fresh_digest(version),
        ]
    }
}

impl KeyIndex {
    pub(crate) fn of(keys: &Table<KeyId, ApiKey>) -> Self {
        let mut index = KeyIndex::default();
        keys.values().for_each(|key| index.add(key));
        index
    }

    pub(crate) fn of_person(&self, tenant: &str) -> impl Iterator<Item = KeyId> {
        let ids = (tenant.to_owned(), KeyId(0))..=(tenant.to_owned(), KeyId(u64::MAX));
        self.by_person.range(ids).map(|(_, id)| *id)
    }

    pub(crate) fn add(&mut self, key: &ApiKey) {
        if let Some(user) = key.team.as_ref().and(key.member.as_ref()) {
            self.by_user.insert((user.clone(), key.id));
            self.by_person.insert((key.tenant.clone(), key.id));
        }
        self.by_buyer.insert((key.buyer, key.id));
        self.by_hash.insert(key.sha256, key.id);
        self.revoked.extend(key.revoked_ms.map(|at_ms| (at_ms, key.id)));
    }

    pub(crate) fn remove(&mut self, key: &ApiKey) {
        self.by_buyer.remove(&(key.buyer, key.id));
        self.by_hash.remove(&key.sha256);
        if let Some(user) = key.team.as_ref().and(key.member.as_ref()) {
            self.by_user.remove(&(user.clone(), key.id));
            self.by_person.remove(&(key.tenant.clone(), key.id));
        }
        if let Some(at_ms) = key.revoked_ms {
            self.revoked.remove(&(at_ms, key.id));
        }
    }
}

impl Commerce {
    /// API keys by ID, including recently revoked keys.
    pub fn keys(&self) -> &Table<KeyId, ApiKey> {
        &self.hosted.keys
    }

    /// The API keys of a buyer, oldest first.
    pub fn keys_of(&self, buyer: BuyerId) -> impl Iterator<Item = &ApiKey> {
        let ids = self.key_index.by_buyer.range((buyer, KeyId(0))..=(buyer, KeyId(u64::MAX)));
        ids.filter_map(|(_, id)| self.hosted.keys.get(*id))
    }

    /// The API keys of a buyer, or the personal keys with this tenant name, oldest first.
    pub fn keys_of_tenant(&self, tenant: &str) -> impl Iterator<Item = &ApiKey> {
        let bought = self.buyer_named(tenant).into_iter().flat_map(|buyer| self.keys_of(buyer.id));
        bought.chain(self.key_index.of_person(tenant).filter_map(|id| self.hosted.keys.get(id)))
    }

    /// The newest key of a tenant that has this name. All older keys with the name are revoked.
    pub fn key_named(&self, tenant: &str, name: &str) -> Option<&ApiKey> {
        self.keys_of_tenant(tenant).filter(|key| key.name == name).last()
    }

    /// The API key whose secret has this hash.
    pub fn key_with_hash(&self, sha256: &SecretHash) -> Option<&ApiKey> {
        self.hosted.keys.get(*self.key_index.by_hash.get(sha256)?)
    }

    /// The number of a gateway's last applied report, or 0 if there is none.
    pub fn reported(&self, gateway: &str) -> u64 {
        self.hosted.gateways.get(name_hash(gateway)).map_or(0, |one| one.reported)
    }
}
