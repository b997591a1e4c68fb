//! The usage reports of gateways, and the hourly sums that collect them until they become billing records.

pub(crate) mod commands;

use rowen_derive::Deserialize;
use serde::Serialize;
use sha2::{Digest, Sha256};

use crate::{
    Cluster,
    commerce::{
        Commerce,
        market::{Fact, TokenCounts, TokenSum},
    },
    model::{BuyerId, KeyId, Since, months::month_end_ms},
    scheduler::accounting::HOUR_MS,
};

/// The most lines in one report.
pub const REPORT_LINES: usize = 10_000;
/// A sum stays open for this long after its hour, so that the hour's last reports do not need a second record.
const LATE_MS: u64 = 60_000;

/// The tokens that one gateway has served since its previous report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenReport {
    /// The ID that the gateway stores in its data directory.
    pub gateway: String,
    /// A report whose number is not above the last applied one changes nothing. Numbers may skip, because a restored
    /// cluster has forgotten the reports since its backup.
    pub number: u64,
    /// When the tokens were used.
    pub at_ms: u64,
    /// At most [`REPORT_LINES`] lines.
    pub lines: Vec<TokenUse>,
    /// The tokens in this or an earlier report that belong to answers which an update has cut, and so are free.
    pub refunds: Since<7, Vec<TokenUse>>,
}

/// The use of one model by one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenUse {
    /// The key.
    pub key: KeyId,
    /// The key's tenant, which is billed even if the key no longer exists.
    pub tenant: String,
    /// The model.
    pub model: String,
    /// Whether the requests used the flex tier.
    pub is_flex: bool,
    /// The requests and tokens.
    pub counts: TokenCounts,
    /// The start of the price at which the requests were admitted. If 0, [`TokenReport::at_ms`] selects the price.
    pub priced_ms: Since<5, u64>,
}

/// The last applied report of a gateway.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Gateway {
    pub(crate) id: u128,
    pub(crate) reported: u64,
    pub(crate) applied_ms: u64,
}

/// Identifies an open sum. Sums are ordered by the time at which they close.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct SumId {
    pub(crate) closes_ms: u64,
    pub(crate) from_ms: u64,
    pub(crate) buyer: BuyerId,
    pub(crate) key: KeyId,
    /// A hash of the model's name, and the position of the price among the model's prices.
    pub(crate) price: (u128, u32),
    pub(crate) is_flex: bool,
    pub(crate) is_batch: Since<5, bool>,
}

/// Tokens that are billed, but are not in a billing record yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OpenSum {
    pub(crate) id: SumId,
    pub(crate) sum: TokenSum,
}

/// A fixed-size table key for the name of a gateway or a model.
pub(crate) fn name_hash(name: &str) -> u128 {
    u128::from_be_bytes(Sha256::digest(name)[..16].try_into().expect("a SHA-256 has 32 bytes"))
}

impl SumId {
    /// The sum for a line that is billed at `at_ms` and applied at `now_ms`.
    ///
    /// A sum for an earlier hour stays open until the next regular closing time. Closing it at once would write a
    /// record for every report that a gateway spooled during an outage.
    pub(crate) fn of(
        (buyer, line): (BuyerId, &TokenUse),
        price: usize,
        at_ms: u64,
        now_ms: u64,
    ) -> SumId {
        let from_ms = at_ms - at_ms % HOUR_MS;
        let last_hour = (now_ms.saturating_sub(LATE_MS) / HOUR_MS).max(from_ms / HOUR_MS);
        let closes_ms = ((last_hour + 1) * HOUR_MS + LATE_MS).min(month_end_ms(now_ms));
        let price = (name_hash(&line.model), price as u32);
        SumId {
            closes_ms,
            from_ms,
            buyer,
            key: line.key,
            price,
            is_flex: line.is_flex,
            is_batch: Since(false),
        }
    }
}

impl OpenSum {
    /// The end of the time that the sum covers.
    fn to_ms(&self, now_ms: u64) -> u64 {
        now_ms.clamp(self.id.from_ms + 1, self.id.from_ms + HOUR_MS)
    }
}

impl Commerce {
    /// Writes the records of the sums whose closing time has come.
    pub(crate) fn close_due_sums(cluster: &mut Cluster) {
        if cluster.commerce.hosted.sums.is_empty() {
            return;
        }
        let ids = cluster.commerce.hosted.sums.iter().map(|(id, _)| id);
        let due: Vec<SumId> = ids.take_while(|id| id.closes_ms <= cluster.meta.now_ms).collect();
        due.into_iter().for_each(|id| Self::close_sum(cluster, id));
    }

    /// Writes the records of all open sums of a buyer.
    pub(crate) fn bill_tokens(cluster: &mut Cluster, buyer: BuyerId) {
        let ids = cluster.commerce.hosted.sums.iter().map(|(id, _)| id);
        let own: Vec<SumId> = ids.filter(|id| id.buyer == buyer).collect();
        own.into_iter().for_each(|id| Self::close_sum(cluster, id));
    }

    fn close_sum(cluster: &mut Cluster, id: SumId) {
        let open = cluster.commerce.hosted.sums.remove(id).expect("the caller listed it");
        let buyer = cluster.commerce.buyers.get_mut(id.buyer).expect("buyers are never removed");
        *buyer.open_token_picos -= open.sum.picos();
        *buyer.ledger.token_picos += open.sum.picos();
        let to_ms = open.to_ms(cluster.meta.now_ms);
        Self::write_fact(cluster, id.buyer, None, to_ms, Fact::Tokens(Box::new(open.sum)));
    }
}
