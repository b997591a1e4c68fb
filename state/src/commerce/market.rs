//! The market, which leases whole nodes to buyers for a period and bills them. Requires cluster version 3.
//!
//! This module defines the operator's settings and the market commands. `market/commands.rs` executes the commands.

pub(crate) mod accounts;
pub(crate) mod billing;
pub(crate) mod billing_index;
pub(crate) mod charges;
pub(crate) mod commands;
pub(crate) mod credit;
pub(crate) mod gpu_hours;
pub(crate) mod invoice;
pub(crate) mod lease;
pub(crate) mod outage;
pub(crate) mod payments;
pub(crate) mod price;
pub(crate) mod promises;
pub(crate) mod restore;
pub(crate) mod sale_rules;
pub(crate) mod secrets;
pub(crate) mod segment;
pub(crate) mod spending;
pub(crate) mod status;
pub(crate) mod store;
pub(crate) mod throughput;
pub(crate) mod tokens;
pub(crate) mod views;
pub(crate) mod waivers;

pub use self::billing::{AccountEvent, Billed, BillingRecord, Fact, Ledger};
pub use self::charges::Charges;
pub use self::gpu_hours::JobTime;
pub use self::invoice::{Invoice, InvoiceRow, Payment};
pub use self::lease::{Labels, Lease, LeasePhase, Order};
pub use self::payments::Remittance;
pub use self::price::{Discount, Price, Tariff, micros};
pub use self::promises::Wish;
pub use self::sale_rules::SaleRules;
pub use self::secrets::{FormerSecret, LeaseSecrets};
pub use self::segment::{MissingRecords, ReadSegment, Segment};
pub use self::spending::Spending;
pub use self::store::SEGMENT_RECORDS;
pub use self::throughput::{Throughput, ThroughputCharge};
pub use self::tokens::{
    TokenCharge, TokenCounts, TokenLimits, TokenPrice, TokenRates, TokenSum, TokenType, tier_name,
};
pub use crate::model::RateLimits;

use std::collections::BTreeMap;

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    commerce::Commerce,
    model::{
        BuyerId, FieldError, LeaseId, LeaseKind, NodeId, Since, Step, Table, codec,
        reasons::{NoSale, Problem},
        rules,
    },
    scheduler::jobs::spec::{DAY_MS, MAX_NOTICE_MS},
};

/// How long a quoted price is valid.
pub const QUOTE_MS: u64 = 15 * 60_000;
/// The largest amount of money: a million million dollars.
pub(crate) const MAX_MICROS: u64 = 1_000_000_000_000_000_000;

/// A market operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Trade {
    /// Adds a price to the price book.
    SetPrice(Price),
    /// Replaces the rules.
    SetRules(MarketRules),
    /// Adds a buyer, or changes the buyer of this tenant.
    SetBuyer(BuyerSpec),
    /// Books a payment or a correction.
    Adjust(Adjustment),
    /// Buys a lease.
    Buy(Order),
    /// Makes a lease longer, at the prices announced for the added time.
    Extend {
        /// The lease.
        lease: LeaseId,
        /// By how much.
        more_ms: u64,
        /// The most that a GPU-hour of the added time may cost.
        max_micros: Option<u64>,
    },
    /// Ends a lease now.
    End {
        /// The lease.
        lease: LeaseId,
        /// Waives the rest of a reserved term. Only operators can request this.
        waive: bool,
    },
    /// The leader has run the operator's command for nodes of a lease.
    Handed {
        /// The lease.
        lease: LeaseId,
        /// Which command.
        step: Step,
        /// The nodes for which it is done.
        done: Vec<NodeId>,
        /// Why it is not done for the others.
        error: Option<String>,
    },
    /// Changes a buyer's account. A field that is `None` stays as it is.
    SetAccount {
        /// The buyer.
        tenant: String,
        /// See [`Buyer::approved_micros`].
        approved_micros: Option<u64>,
        /// See [`Buyer::address`].
        address: Option<String>,
    },
    /// Adds and revokes SSH keys of a lease.
    ChangeKeys {
        /// The lease.
        lease: LeaseId,
        /// The keys to add.
        add: Vec<String>,
        /// The keys to revoke, as the lease stores them.
        revoke: Vec<String>,
    },
    /// Sets [`Market::secret`], unless it is set already.
    SetSecret([u8; 32]),
    /// The operator's hook has received the billing records up to this number.
    EventsDelivered(u64),
    /// Adds or changes a buyer together with its account and limits, or changes nothing.
    ChangeBuyer(BuyerChange),
    /// Books a payment or a refund for the buyer with this name, unless its reference is known.
    Remit(String, Remittance),
    /// Suspends, resumes or closes a buyer.
    SetStatus {
        /// The buyer.
        tenant: String,
        /// The new status.
        status: BuyerStatus,
        /// Whether a suspension also ends the buyer's leases. Closing always does.
        ends_leases: bool,
    },
    /// Requests at the gateways have reserved the rest of this buyer's credit, so its running charges must end.
    Exhaust(String),
    /// Keeps a refund for an operator, because the token that received it may not record it.
    Refer(String, Remittance),
    /// Replaces [`Market::secret`], and the internal SSH keys of all leases.
    ReplaceSecret([u8; 32]),
}

/// The operator's settings for all sales. A lease keeps the times that applied when it was bought.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MarketRules {
    /// The name of the seller on invoices.
    pub seller: String,
    /// The time limit of a hand-over.
    pub hand_over_ms: u64,
    /// The time limit of a hand-back.
    pub hand_back_ms: u64,
    /// Provisioning removes the agent, so an unreachable leased node has not failed.
    pub removes_agent: bool,
    /// A buyer's node is replaced after it has failed for this long. The time must allow for a reboot.
    pub replace_after_ms: u64,
    /// No GPU-hour is sold for less, whatever the discounts.
    pub floor_micros: u64,
    /// The most GPUs that all leases which are not over may have together.
    pub max_gpus: Option<u64>,
    /// The retention period of billing records.
    pub keep_ms: u64,
    /// The queue in which buyers' jobs are billed by the GPU-hour. If absent, only whole nodes are sold.
    pub queue: Option<String>,
    /// Restrictions on what is sold.
    pub sales: Since<4, SaleRules>,
    /// The lines below the seller's name on invoices.
    pub seller_address: Since<4, String>,
    /// The time from the end of a month until its invoice is due. `None`: 30 days.
    pub payment_term_ms: Since<4, Option<u64>>,
    /// The longest grace period of a job that is billed by the GPU-hour. `None`: 5 minutes.
    pub max_notice_ms: Since<5, Option<u64>>,
}

impl Default for MarketRules {
    fn default() -> Self {
        MarketRules {
            seller: "Rowen".into(),
            hand_over_ms: 60_000,
            hand_back_ms: 60_000,
            removes_agent: false,
            replace_after_ms: 15 * 60_000,
            floor_micros: 0,
            max_gpus: None,
            keep_ms: 3_653 * DAY_MS,
            queue: None,
            sales: Since::default(),
            seller_address: Since::default(),
            payment_term_ms: Since(None),
            max_notice_ms: Since(None),
        }
    }
}

impl MarketRules {
    /// The time from the end of a month until its invoice is due.
    pub fn due_after_ms(&self) -> u64 {
        self.payment_term_ms.unwrap_or(30 * DAY_MS)
    }

    /// The longest grace period of a job that is billed by the GPU-hour.
    pub fn longest_notice_ms(&self) -> u64 {
        self.max_notice_ms.unwrap_or(300_000)
    }

    pub(crate) fn validate(&self) -> Result<(), FieldError> {
        rules::time("max_notice", self.longest_notice_ms(), 0, MAX_NOTICE_MS)?;
        line("seller", &self.seller, 128)?;
        rules::range("seller", self.seller.len() as u64, 1, 128)?;
        rules::time("hand_over", self.hand_over_ms, 1_000, DAY_MS)?;
        rules::time("hand_back", self.hand_back_ms, 1_000, DAY_MS)?;
        rules::time("replace_after", self.replace_after_ms, 0, 7 * DAY_MS)?;
        self.queue.iter().try_for_each(|queue| rules::name("queue", queue))?;
        self.sales.validate()?;
        lines("seller_address", &self.seller_address)?;
        rules::time("payment_term", self.due_after_ms(), 0, 366 * DAY_MS)?;
        rules::time("keep", self.keep_ms, 93 * DAY_MS, 36_525 * DAY_MS)
    }
}

/// Checks a text that a person chose. It may contain anything that fits on one line.
pub(crate) fn line(field: &str, text: &str, most_bytes: usize) -> Result<(), FieldError> {
    rules::length(field, text.len(), most_bytes)?;
    match text.chars().any(char::is_control) {
        true => Err(FieldError::invalid(field, Problem::ControlCharacter)),
        false => Ok(()),
    }
}

/// Checks a text of several lines, such as an address.
pub(crate) fn lines(field: &str, text: &str) -> Result<(), FieldError> {
    rules::length(field, text.len(), 1_024)?;
    text.split('\n').try_for_each(|one| line(field, one, 256))
}

/// The rules, the price book and the counters of the market.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Market {
    /// The rules.
    pub rules: MarketRules,
    /// Every price that was ever set, in that order.
    pub prices: Vec<Price>,
    /// Random bytes from which replicas derive the signatures of quotes and the SSH keys of leases.
    pub secret: Since<4, Option<[u8; 32]>>,
    /// The prices of each hosted model, in the order in which they were set.
    pub token_prices: Since<4, BTreeMap<String, Vec<TokenPrice>>>,
    /// The limits for each tenant's use of a hosted model, by model.
    pub rations: Since<4, BTreeMap<String, RateLimits>>,
    /// The throughput that buyers have reserved.
    pub throughput: Since<5, Vec<Throughput>>,
    /// The model that each alias stands for. An alias hides a model with the same name.
    pub aliases: Since<7, BTreeMap<String, String>>,
    /// The secrets that were replaced, oldest first.
    pub former_secrets: Since<8, Vec<FormerSecret>>,
}

impl Market {
    pub(crate) fn hash(&self, version: u32) -> u128 {
        codec::hash(version, b"market", &[self])
    }
}

/// The operator's settings for a buyer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BuyerSpec {
    /// The tenant that buys.
    pub tenant: String,
    /// The most that the buyer may owe, with the leases that are still to be billed.
    pub credit_micros: u64,
    /// The kinds of leases that the buyer may buy.
    pub kinds: Vec<LeaseKind>,
}

/// All settings of a buyer. A field that is `None` keeps its value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BuyerChange {
    /// The buyer.
    pub spec: BuyerSpec,
    /// See [`Buyer::approved_micros`].
    pub approved_micros: Option<u64>,
    /// See [`Buyer::address`].
    pub address: Option<String>,
    /// See [`Buyer::token_limits`].
    pub limits: Option<TokenLimits>,
    /// See [`Buyer::low_micros`].
    pub low_micros: Since<6, Option<Option<u64>>>,
}

impl BuyerChange {
    /// Checks the optional fields.
    pub fn validate(&self) -> Result<(), FieldError> {
        check_account(self.approved_micros, self.address.as_deref())?;
        rules::range("low_credit", self.low_micros.flatten().unwrap_or(0), 0, MAX_MICROS)?;
        self.limits.as_ref().map_or(Ok(()), TokenLimits::validate)
    }
}

pub(crate) fn check_account(
    approved_micros: Option<u64>,
    address: Option<&str>,
) -> Result<(), FieldError> {
    rules::range("approve", approved_micros.unwrap_or(0), 0, MAX_MICROS)?;
    lines("address", address.unwrap_or_default())
}

/// A tenant that may buy leases.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Buyer {
    /// Its id.
    pub id: BuyerId,
    /// Its settings.
    pub spec: BuyerSpec,
    /// All that was bought, without payments and what will not be billed. See also [`Buyer::owes_micros`].
    pub owed_micros: i128,
    /// The sums of all its billing records.
    pub ledger: Ledger,
    /// The usage of its jobs since the last record.
    pub job_time: JobTime,
    /// The operator has approved one purchase of up to this amount.
    pub approved_micros: Since<4, u64>,
    /// The lines below the buyer's name on invoices.
    pub address: Since<4, String>,
    /// Whether less than [`Buyer::low_below_micros`] is left.
    pub is_low: Since<4, bool>,
    /// The cost of the tokens that are not in a billing record yet, in trillionths of a dollar.
    pub open_token_picos: Since<4, u128>,
    /// The operator's limits on the use of hosted models.
    pub token_limits: Since<5, TokenLimits>,
    /// The operator's threshold for the warning about low credit.
    pub low_micros: Since<6, Option<u64>>,
    /// The credit that was left right after the latest payment.
    pub funded_micros: Since<6, i128>,
    /// Whether the buyer has turned off stored Responses.
    pub stores_no_responses: Since<6, bool>,
    /// How often the buyer has turned off stored Responses. Each time changes the key that encrypts them.
    pub responses_epoch: Since<6, u32>,
    /// The charges that grow with time.
    pub spending: Since<7, Spending>,
    /// Whether the buyer may use its account.
    pub status: Since<7, BuyerStatus>,
    /// The refunds that wait for an operator, each with the time of its first report.
    pub referred: Since<7, Vec<(u64, Remittance)>>,
    /// Whether the tenant used the cluster before it became a buyer, so that its submitters keep the shared queues.
    pub keeps_queues: Since<8, bool>,
}

/// Whether a buyer may use its account.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum BuyerStatus {
    /// It may.
    #[default]
    Active,
    /// An operator has stopped the buyer, and can resume it.
    Suspended,
    /// Only the billing records remain.
    Closed,
}

impl BuyerStatus {
    /// The word that users see.
    pub fn as_str(self) -> &'static str {
        match self {
            BuyerStatus::Active => "active",
            BuyerStatus::Suspended => "suspended",
            BuyerStatus::Closed => "closed",
        }
    }
}

impl Buyer {
    /// Whether the buyer is neither suspended nor closed.
    pub fn is_active(&self) -> bool {
        *self.status == BuyerStatus::Active
    }

    /// Fails if the buyer is suspended or closed.
    pub fn check_active(&self) -> Result<(), NoSale> {
        match *self.status {
            BuyerStatus::Active => Ok(()),
            BuyerStatus::Suspended => Err(NoSale::BuyerSuspended),
            BuyerStatus::Closed => Err(NoSale::BuyerClosed),
        }
    }

    /// The credit limit minus the balance. It is negative if the buyer has exceeded the limit.
    pub fn left_micros(&self) -> i128 {
        i128::from(self.spec.credit_micros) - self.owes_micros()
    }

    /// The credit is low below this amount: by default, a tenth of the limit, or of the credit after the latest
    /// payment if that is more. A buyer who has never had credit is not low.
    pub fn low_below_micros(&self) -> i128 {
        let tenth = (self.funded_micros.0.max(self.spec.credit_micros.into()) + 9) / 10;
        self.low_micros.filter(|_| tenth > 0).map_or(tenth, i128::from)
    }
}

/// A payment, or a correction of what was billed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Adjustment {
    /// The buyer.
    pub tenant: String,
    /// The amount of a payment or a correction, which can be negative.
    pub micros: i64,
    /// A payment frees credit, and is on no invoice.
    pub is_payment: bool,
    /// The operator's reason.
    pub reason: String,
}

impl Adjustment {
    pub(crate) fn check(micros: i64, reason: &str) -> Result<(), FieldError> {
        line("reason", reason, 256)?;
        rules::range("amount", micros.unsigned_abs(), 1, MAX_MICROS)
    }
}

impl Commerce {
    /// The rules of the market, and the price book.
    pub fn market(&self) -> &Market {
        &self.market
    }

    /// Buyers by id.
    pub fn buyers(&self) -> &Table<BuyerId, Buyer> {
        &self.buyers
    }

    /// The buyer that this tenant is.
    pub fn buyer_named(&self, tenant: &str) -> Option<&Buyer> {
        self.buyers.get(*self.listed.buyers.get(tenant)?)
    }

    /// Fails if the tenant is a suspended or closed buyer.
    pub fn check_buyer(&self, tenant: &str) -> Result<(), NoSale> {
        self.buyer_named(tenant).map_or(Ok(()), Buyer::check_active)
    }

    /// Leases by id. Those that are over stay for some days.
    pub fn leases(&self) -> &Table<LeaseId, Lease> {
        &self.leases
    }
}
