//! Leases, the orders that buy them, and the provisioning and deprovisioning status of each leased node.

pub(crate) mod lifecycle;
pub(crate) mod recall;
pub(crate) mod replace;
pub(crate) mod shrink;
pub(crate) mod ssh;
pub(crate) mod tenure;

use std::collections::{BTreeMap, BTreeSet};

use rowen_derive::Deserialize;
use rowen_topology::Level;
use serde::Serialize;

use crate::{
    commerce::market::{LeaseSecrets, Ledger, Tariff, line},
    model::{
        BuyerId, FieldError, LeaseId, LeaseKind, NodeId, Since,
        months::month_end_ms,
        reasons::Problem,
        rules::{self, clip},
    },
    scheduler::{
        accounting::HOUR_MS,
        jobs::spec::DAY_MS,
        queues::{Windows, windows::LATE_MS},
    },
};

const MIN_TERM_MS: u64 = 10_000;
pub(super) const MAX_TERM_MS: u64 = 3_653 * DAY_MS;
const MAX_TIMES: u64 = 4_000;
/// How long a lease stays in the state after it is over.
const KEPT_MS: u64 = 7 * DAY_MS;

/// Texts that a buyer chose. Rowen only repeats them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Labels {
    /// The name of the lease.
    pub name: String,
    /// Tags, for the buyer's books.
    pub tags: BTreeMap<String, String>,
}

/// A purchase request. A quote contains all of it except the labels and the keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    /// The buyer.
    pub tenant: String,
    /// The kind of lease.
    pub kind: LeaseKind,
    /// The notice of a spot lease. 0 for other kinds.
    pub notice_ms: u64,
    /// The nodes. All have the same GPU model.
    pub nodes: Vec<NodeId>,
    /// A node is only replaced by one in the same domain of this level.
    pub level: Level,
    /// When the buyer has the nodes. Spot and on-demand leases begin as soon as they can after the purchase.
    pub windows: Windows,
    /// When it was quoted. The price book counts as it was then.
    pub quoted_ms: u64,
    /// The quoted price.
    pub amount_micros: u64,
    /// Whether a node that fails is replaced. Its time is credited in either case.
    pub replaces: bool,
    /// The buyer's texts.
    pub labels: Labels,
    /// Public keys for SSH, each as a line of `authorized_keys` without options.
    pub keys: Vec<String>,
    /// A spot lease loses only the nodes that a job needs, instead of ending.
    pub shrinks: Since<4, bool>,
}

impl Order {
    /// Checks each field by itself, and returns the first error.
    pub fn validate(&self) -> Result<(), FieldError> {
        rules::name("tenant", &self.tenant)?;
        rules::range("nodes", self.nodes.len() as u64, 1, 65_536)?;
        if self.nodes.iter().collect::<BTreeSet<_>>().len() < self.nodes.len() {
            return Err(FieldError::invalid("nodes", Problem::DuplicateNode));
        }
        Order::check_windows(self.kind, &self.windows)?;
        line("name", &self.labels.name, 128)?;
        rules::range("tags", self.labels.tags.len() as u64, 0, 16)?;
        for (key, value) in &self.labels.tags {
            line("tag", key, 64)?;
            line("tag", value, 128)?;
        }
        if *self.shrinks && self.kind != LeaseKind::Spot {
            return Err(FieldError::invalid("shrink", Problem::OnlySpotShrinks));
        }
        Order::check_keys(&self.keys)
    }

    pub(crate) fn check_keys(keys: &[String]) -> Result<(), FieldError> {
        rules::range("keys", keys.len() as u64, 0, 16)?;
        keys.iter().try_for_each(|key| check_key(key))
    }

    /// Checks the times of a lease of this kind.
    pub fn check_windows(kind: LeaseKind, windows: &Windows) -> Result<(), FieldError> {
        rules::range("start", windows.first_ms, 0, 1 << 46)?;
        rules::time("for", windows.duration_ms, MIN_TERM_MS, MAX_TERM_MS)?;
        let Some(every_ms) = windows.every_ms else { return Ok(()) };
        if kind != LeaseKind::Reserved {
            return Err(FieldError::invalid("every", Problem::ReservedLeasesOnly));
        }
        rules::time("every", every_ms, windows.duration_ms, MAX_TERM_MS)?;
        rules::range("times", windows.times.unwrap_or(0).into(), 1, MAX_TIMES)?;
        rules::time("times", windows.end_ms() - windows.first_ms, 0, MAX_TERM_MS)
    }
}

/// The type and the data of an SSH key.
fn without_comment(key: &str) -> &str {
    key.match_indices(' ').nth(1).map_or(key, |(at, _)| &key[..at])
}

/// A key must begin with its type, because sshd would take anything else there for options, such as a command.
fn check_key(key: &str) -> Result<(), FieldError> {
    line("key", key, 4_096)?;
    let mut words = key.split(' ');
    let (kind, data) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
    let is_kind = ["ssh-", "ecdsa-", "sk-"].iter().any(|start| kind.starts_with(start))
        && kind.chars().all(|c| c.is_ascii_alphanumeric() || "-@.".contains(c));
    let is_data = data.starts_with("AAAA")
        && data.chars().all(|c| c.is_ascii_alphanumeric() || "+/=".contains(c));
    match is_kind && is_data {
        true => Ok(()),
        false => Err(FieldError::invalid("key", Problem::InvalidSshKey)),
    }
}

/// How far a lease is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeasePhase {
    /// The next window has not opened yet, and other workloads use the nodes.
    Planned,
    /// The nodes are being cleared and handed over.
    Preparing,
    /// The buyer has the nodes.
    Open,
    /// The buyer has the nodes, and the notice runs.
    Ending,
    /// The buyer has given up a reserved lease. The rest of its term is billed as it passes.
    Owed,
    /// Nothing more is promised or billed.
    Over,
}

impl LeasePhase {
    /// The word used on screens.
    pub fn as_str(self) -> &'static str {
        match self {
            LeasePhase::Planned => "planned",
            LeasePhase::Preparing => "preparing",
            LeasePhase::Open => "active",
            LeasePhase::Ending => "ending",
            LeasePhase::Owed => "given-up",
            LeasePhase::Over => "ended",
        }
    }

    /// Whether nodes are promised, now or later.
    pub fn promises(self) -> bool {
        !matches!(self, LeasePhase::Owed | LeasePhase::Over)
    }

    /// Whether the buyer should have the nodes now.
    pub fn serves(self) -> bool {
        matches!(self, LeasePhase::Open | LeasePhase::Ending)
    }

    /// Whether the nodes are closed to others.
    pub fn takes(self) -> bool {
        self == LeasePhase::Preparing || self.serves()
    }
}

/// Whole nodes that a buyer has for a time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    /// Its id.
    pub id: LeaseId,
    /// The buyer.
    pub buyer: BuyerId,
    /// The buyer's tenant.
    pub tenant: String,
    /// The user of its SSH server: the one who bought it, or the tenant's name if an operator did.
    pub user: String,
    /// Its kind.
    pub kind: LeaseKind,
    /// The GPU model.
    pub model: String,
    /// How many GPUs were sold.
    pub gpus: u32,
    /// The nodes that are promised.
    pub nodes: Vec<NodeId>,
    /// See [`Order::level`].
    pub level: Level,
    /// See [`Order::replaces`].
    pub replaces: bool,
    /// The buyer's texts.
    pub labels: Labels,
    /// See [`Order::keys`].
    pub keys: Vec<String>,
    /// When the buyer has the nodes.
    pub windows: Windows,
    /// How long before a window the nodes are closed to others.
    pub lead_ms: u64,
    /// How long before the end of a window the buyer is notified.
    pub notice_ms: u64,
    /// The time limit of a hand-back.
    pub hand_back_ms: u64,
    /// See [`crate::commerce::market::MarketRules::removes_agent`].
    pub removes_agent: bool,
    /// The prices, each with the time from which it applies. An extension has its own tariff.
    pub tariffs: Vec<(u64, Tariff)>,
    /// The price of the whole term.
    pub amount_micros: u64,
    /// How far it is.
    pub phase: LeasePhase,
    /// When the present window opened, or the next one opens.
    pub start_ms: u64,
    /// GPUs of its nodes that are handed over and work.
    pub sound_gpus: u32,
    /// GPUs that are promised and not in service, as the last billing record about a breach has it.
    pub breach_gpus: u32,
    /// How many breaches it has had.
    pub breaches: u32,
    /// How many nodes it has now, with those that are on their way there or back.
    pub tenures: u32,
    /// Whether a gang has taken it back.
    pub is_recalled: bool,
    /// How often a hand-over or a hand-back has failed.
    pub failures: u32,
    /// Why the last of these failed.
    pub last_failure: String,
    /// Its time is in billing records until then.
    pub billed_ms: u64,
    /// The sums of its billing records.
    pub ledger: Ledger,
    /// See [`Order::shrinks`].
    pub shrinks: Since<4, bool>,
    /// The lease from which these nodes were reclaimed.
    pub part_of: Since<4, Option<LeaseId>>,
    /// The part of its billed usage that belongs to nodes which it has lost since, in the unit of [`Ledger::priced_ms`].
    pub split_priced_ms: Since<4, u128>,
    /// The member who added each of `keys`, if a member did. See [`Lease::key_owner`].
    pub(crate) key_owners: Since<7, BTreeMap<String, String>>,
    /// Selects its host key and its internal key.
    pub secrets: Since<8, LeaseSecrets>,
}

impl Lease {
    /// The member who added an SSH key, and whose removal revokes it.
    pub fn key_owner(&self, key: &str) -> Option<&str> {
        self.key_owners.get(without_comment(key)).map(String::as_str)
    }

    /// Whether one of its SSH keys is not among `keys`.
    pub(crate) fn loses_key(&self, keys: &[String]) -> bool {
        let is_kept =
            |old: &String| keys.iter().any(|key| without_comment(key) == without_comment(old));
        !self.keys.iter().all(is_kept)
    }

    /// Replaces the SSH keys. The keys that are new belong to `member`.
    pub(crate) fn set_keys(&mut self, keys: Vec<String>, member: Option<&str>) {
        let owner = |key: &String| {
            let is_known = self.keys.iter().any(|old| without_comment(old) == without_comment(key));
            let owner = if is_known { self.key_owner(key) } else { member };
            Some((without_comment(key).to_owned(), owner?.to_owned()))
        };
        *self.key_owners = keys.iter().filter_map(owner).collect();
        self.keys = keys;
    }

    /// The ID under which the buyer bought its nodes.
    pub fn original(&self) -> LeaseId {
        self.part_of.unwrap_or(self.id)
    }

    /// Whether it stands for the leases that a restore has lost.
    pub fn is_unknown(&self) -> bool {
        self.tenant.is_empty()
    }

    /// Counts a failure of a hook or of a launch, and keeps its cause.
    pub(crate) fn record_failure(&mut self, cause: String) {
        (self.failures, self.last_failure) = (self.failures.saturating_add(1), clip(cause));
    }

    /// The milliseconds of its windows until `billed_ms`, each multiplied by its price.
    pub(crate) fn priced_ms_so_far(&self) -> u128 {
        let ends = self.tariffs.iter().skip(1).map(|(since_ms, _)| *since_ms).chain([u64::MAX]);
        let splits = self.tariffs.iter().zip(ends).flat_map(|((since_ms, tariff), until_ms)| {
            tariff.split(self.windows.within(*since_ms, until_ms.min(self.billed_ms)))
        });
        splits.map(|((_, price), ms)| u128::from(price) * u128::from(ms)).sum()
    }

    /// When the present or the next window closes.
    pub fn end_ms(&self) -> u64 {
        self.start_ms + self.windows.duration_ms
    }

    /// When its nodes are closed to others for the present or the next window.
    pub fn take_ms(&self) -> u64 {
        self.start_ms.saturating_sub(self.lead_ms)
    }

    /// Its windows with the time for hand-over and hand-back.
    pub fn span(&self) -> Windows {
        self.windows.padded(self.lead_ms, self.hand_back_ms)
    }

    /// The revenue in the hour that contains this time.
    pub fn micros_an_hour(&self, at_ms: u64) -> u64 {
        let tariff = self.tariffs.iter().rev().find(|(since_ms, _)| *since_ms <= at_ms);
        let hour = (at_ms % DAY_MS / HOUR_MS) as usize;
        tariff.map_or(0, |(_, tariff)| tariff.by_hour[hour].1 * u64::from(self.gpus))
    }

    /// GPUs that are promised now and not in service.
    pub fn missing_gpus(&self) -> u32 {
        if self.phase.serves() { self.gpus - self.sound_gpus } else { 0 }
    }

    /// Whether a window that opens now is no breach. It opens with the first entry after its start, a tick at the latest.
    pub(crate) fn opens_in_time(&self, now_ms: u64) -> bool {
        self.phase == LeasePhase::Preparing && now_ms <= self.start_ms + LATE_MS
    }

    /// When time alone changes it next: its phase ends, or a month does.
    pub(crate) fn due_ms(&self) -> Option<u64> {
        let billing = |until_ms: u64| Some(until_ms.min(month_end_ms(self.billed_ms)));
        match self.phase {
            LeasePhase::Planned => Some(self.take_ms()),
            LeasePhase::Preparing => Some(self.start_ms),
            LeasePhase::Open => billing(self.end_ms().saturating_sub(self.notice_ms)),
            LeasePhase::Ending => billing(self.end_ms()),
            LeasePhase::Owed => billing(self.windows.end_ms()),
            LeasePhase::Over => (self.tenures == 0).then_some(self.billed_ms + KEPT_MS),
        }
    }
}
