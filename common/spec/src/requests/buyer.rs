//! The requests that change buyers and their balances.

use clap::{Args, builder::BoolishValueParser};
use rowen_api::v1;
use schemars::JsonSchema;
use serde::Deserialize;

use super::value::{Setting, cleared, lease_kind, limit, rate, without_defaults};
use crate::{Problem, arguments::amount};

/// Settings of a buyer. Omitted settings keep their values. In JSON, amounts are in millionths of a dollar.
#[derive(Clone, Debug, Default, Args, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(transform = without_defaults)]
pub struct BuyerRequest {
    /// Credit limit: the most that the buyer may owe (required for a new buyer).
    ///
    /// Leases that have not been billed yet count against the limit. With 0, the buyer can spend only
    /// what it has paid. To stop a buyer, use `rowen buyer suspend`.
    #[arg(long = "credit", value_name = "DOLLARS", value_parser = amount)]
    credit_micros: Option<u64>,
    /// Kinds of leases that the buyer may buy [default: all]
    #[arg(long, value_name = "KIND,...", value_delimiter = ',', value_parser = lease_kind)]
    kinds: Vec<String>,
    /// Approve one purchase of up to this amount that exceeds `market set --approval-above`.
    #[arg(long = "approve", value_name = "DOLLARS", value_parser = amount)]
    approved_micros: Option<u64>,
    /// Warn when less credit than this is left; `none` restores the default [default: a tenth of the limit or of the prepaid credit]
    #[arg(long = "low-credit", value_name = "DOLLARS|none", value_parser = threshold)]
    #[serde(deserialize_with = "cleared")]
    low_credit_micros: Option<Setting<u64>>,
    /// A line of the buyer's address on invoices (repeat for each line).
    #[arg(long, value_name = "LINE")]
    address: Option<Vec<String>>,
    /// Maximum number of requests per minute, or `none` for no limit.
    #[arg(long = "rpm", value_name = "N|none", value_parser = rate)]
    #[serde(deserialize_with = "cleared")]
    requests_per_minute: Option<Setting<u64>>,
    /// Maximum number of input and output tokens per minute, such as 100k or 1M, or `none` for no limit.
    #[arg(long = "tpm", value_name = "N|none", value_parser = rate)]
    #[serde(deserialize_with = "cleared")]
    tokens_per_minute: Option<Setting<u64>>,
    /// Maximum number of inference requests in progress, or `none` [default: none]
    #[arg(long, value_name = "N|none", value_parser = rate)]
    #[serde(deserialize_with = "cleared")]
    concurrency: Option<Setting<u64>>,
    /// Share of an overloaded model, relative to other buyers [default: 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000))]
    weight: Option<u32>,
    /// Maximum total size of the buyer's batch files [default: 100GiB]
    #[arg(long = "storage", value_name = "SIZE", value_parser = mib)]
    storage_mib: Option<u64>,
    /// Whether the buyer can upload files and run batches [default: on]
    #[arg(long, value_name = "on|off", value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    batches: Option<bool>,
}

impl BuyerRequest {
    /// Converts the request.
    pub fn message(self, tenant: &str, request: Option<v1::RequestId>) -> v1::SetBuyerRequest {
        v1::SetBuyerRequest {
            request,
            tenant: tenant.to_owned(),
            credit_micros: self.credit_micros,
            kinds: self.kinds,
            approved_micros: self.approved_micros,
            address: self.address.map(|lines| lines.join("\n")),
            requests_per_minute: limit(self.requests_per_minute),
            tokens_per_minute: limit(self.tokens_per_minute),
            concurrency: limit(self.concurrency),
            weight: self.weight,
            storage_mib: self.storage_mib,
            batches_are_off: self.batches.map(|is_on| !is_on),
            low_credit_micros: limit(self.low_credit_micros),
        }
    }
}

/// A correction of an invoice. In JSON, the amount is in millionths of a dollar.
#[derive(Clone, Debug, Args, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AdjustmentRequest {
    /// Amount of the correction.
    #[arg(value_name = "DOLLARS", allow_negative_numbers = true, value_parser = signed)]
    amount_micros: i64,
    /// Reason for the correction, visible to the buyer.
    #[arg(long, value_name = "TEXT")]
    reason: String,
}

impl AdjustmentRequest {
    /// Converts the request.
    pub fn message(self, tenant: &str, request: Option<v1::RequestId>) -> v1::AdjustRequest {
        let AdjustmentRequest { amount_micros, reason } = self;
        v1::AdjustRequest {
            request,
            tenant: tenant.to_owned(),
            amount_micros,
            is_payment: false,
            reason,
        }
    }
}

/// A payment or its refund. In JSON, the amount is in millionths of a dollar.
#[derive(Clone, Debug, Args, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PaymentRequest {
    /// Amount of the payment, or a negative amount for a refund.
    #[arg(value_name = "DOLLARS", allow_negative_numbers = true, value_parser = signed)]
    pub amount_micros: i64,
    /// Description of the payment, visible to the buyer (required without a reference).
    #[arg(long, value_name = "TEXT", required_unless_present = "reference")]
    reason: Option<String>,
    /// Unique ID of the payment or refund; repeating it with the same amount has no effect.
    #[arg(long, value_name = "ID")]
    reference: Option<String>,
    /// Reference of the payment that this amount refunds, or of the failed refund that it reverses.
    #[arg(long, value_name = "ID", requires = "reference")]
    refunds: Option<String>,
}

/// The message for a [`PaymentRequest`].
pub enum PaymentMessage {
    /// The payment has no reference.
    Plain(v1::AdjustRequest),
    /// The payment counts once.
    Referenced(v1::RecordPaymentRequest),
}

impl PaymentRequest {
    /// Converts the request.
    pub fn message(
        self,
        tenant: &str,
        request: Option<v1::RequestId>,
    ) -> Result<PaymentMessage, Problem> {
        let (tenant, amount_micros) = (tenant.to_owned(), self.amount_micros);
        if amount_micros == 0 {
            return Err(Problem::new(
                "amount",
                "is 0; use a positive amount, or a negative one for a refund",
            ));
        }
        // A space that was pasted with a reference must not make it another one.
        let [reference, refunds] =
            [self.reference, self.refunds].map(|id| Some(id?.trim().to_owned()));
        match (reference, self.reason) {
            (Some(reference), reason) => {
                let reason = reason.unwrap_or_else(|| reference.clone());
                let message = v1::RecordPaymentRequest {
                    request,
                    tenant,
                    amount_micros,
                    reason,
                    reference,
                    refunds,
                };
                Ok(PaymentMessage::Referenced(message))
            }
            (None, _) if refunds.is_some() => {
                Err(Problem::new("reference", "is required for a refund"))
            }
            (None, None) => Err(Problem::new("reason", "is required without a reference")),
            (None, Some(reason)) => Ok(PaymentMessage::Plain(v1::AdjustRequest {
                request,
                tenant,
                amount_micros,
                is_payment: true,
                reason,
            })),
        }
    }
}

fn threshold(text: &str) -> Result<Setting<u64>, String> {
    (!text.eq_ignore_ascii_case(super::limits::NONE)).then(|| amount(text)).transpose().map(Setting)
}

fn mib(text: &str) -> Result<u64, String> {
    let size: crate::Size = text.parse()?;
    size.missing_unit(1..=999_999).map_or(Ok(size.bytes.div_ceil(1 << 20)), Err)
}

fn signed(text: &str) -> Result<i64, String> {
    let (sign, plain) = text.strip_prefix('-').map_or((1, text), |plain| (-1, plain));
    i64::try_from(amount(plain)?)
        .map(|micros| sign * micros)
        .map_err(|_| format!("{text} is too large"))
}
