//! One batch, and the rule by which each of its lines gets exactly one result.

use std::collections::BTreeMap;

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    Cluster,
    commerce::{
        batches::{BatchFile, BatchInput, file::KEPT_MS},
        market::TokenCounts,
    },
    model::{Earlier, FieldError, KeyId, Since, rules},
    scheduler::{accounting::HOUR_MS, jobs::spec::DAY_MS},
};

/// A batch of requests.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    /// A random ID.
    pub id: u128,
    /// The buyer that pays for the batch.
    pub tenant: String,
    /// The API key whose budget and restrictions apply.
    pub key: KeyId,
    /// The ID of the input file.
    pub input_file: u128,
    /// The requests.
    pub input: BatchInput,
    /// The buyer's labels.
    pub metadata: BTreeMap<String, String>,
    /// The position of the batch's price among the model's prices.
    pub(super) price: u32,
    /// When the batch was created.
    pub created_ms: u64,
    /// Why and since when no more lines start.
    pub stop: Option<(BatchStop, u64)>,
    /// When the batch ended.
    pub ended_ms: Option<u64>,
    /// The only runner that may commit results, or 0.
    pub runner: u64,
    /// One bit for each line that has a result. It is empty after the end.
    pub done: Vec<u8>,
    /// The number of lines in the output file and in the error file.
    pub counts: [u32; 2],
    /// The output file and the error file. After the end, only their IDs remain here.
    pub results: [BatchFile; 2],
    /// The billed use.
    pub used: TokenCounts,
    /// The slot time of the answered lines.
    pub(super) busy_ms: u64,
    /// The credit and the budget without which no remaining line can run, until the next claim.
    pub(super) needs_micros: Since<6, u64>,
    /// The alias by which the input file names the model.
    pub(super) alias: Since<7, Option<String>>,
}

/// Why a batch stops before all of its lines have run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BatchStop {
    /// The buyer or an operator cancelled the batch.
    Cancelled,
    /// The completion window has passed.
    Expired,
    /// The key was revoked, has expired, or may no longer use the model.
    KeyInvalid,
    /// The model is no longer for sale.
    ModelWithdrawn,
    /// The input file is missing from the store or damaged.
    InputLost,
}

/// The settings of a new batch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewBatch {
    /// See [`Batch::id`]. The next two numbers are the IDs of the result files.
    pub id: u128,
    /// See [`Batch::key`].
    pub key: KeyId,
    /// See [`Batch::input_file`].
    pub input_file: u128,
    /// See [`Batch::metadata`].
    pub metadata: BTreeMap<String, String>,
    /// The key that encrypts the result files.
    pub secret: [u8; 32],
    /// How long the result files are kept.
    pub kept_ms: u64,
}

/// At most one new segment of each result file, with the use that its lines caused.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchCommit {
    /// The batch.
    pub batch: u128,
    /// See [`Batch::runner`].
    pub runner: u64,
    /// The number of lines that had a result before. It detects a commit that a restore has lost.
    pub finished: u32,
    /// The line numbers and the size of the output segment and of the error segment.
    pub segments: [(Vec<u32>, u32); 2],
    /// The use of the answered lines.
    pub used: TokenCounts,
    /// The slot time of the answered lines.
    pub busy_ms: u64,
}

impl Batch {
    /// The end of the completion window.
    pub fn expires_ms(&self) -> u64 {
        self.created_ms + DAY_MS
    }

    /// The number of lines without a result.
    pub fn remaining(&self) -> u32 {
        self.input.lines - self.counts[0] - self.counts[1]
    }

    /// The status in OpenAI's API.
    pub fn status(&self) -> &'static str {
        match (self.stop.map(|(stop, _)| stop), self.ended_ms) {
            (None, None) => "in_progress",
            (None, Some(_)) => "completed",
            (Some(BatchStop::Cancelled), None) => "cancelling",
            (Some(BatchStop::Cancelled), Some(_)) => "cancelled",
            (Some(_), None) => "finalizing",
            (Some(BatchStop::Expired), Some(_)) => "expired",
            (Some(_), Some(_)) => "failed",
        }
    }

    /// The error code that explains why no line may start, if the batch is in progress and has to wait.
    pub fn wait_reason(&self, view: &Cluster) -> Option<&'static str> {
        let key = view.commerce.keys().get(self.key).filter(|_| self.status() == "in_progress")?;
        let (Some(buyer), needs) = (view.commerce.buyers().get(key.buyer), *self.needs_micros)
        else {
            return key.is_suspended.then_some("key_suspended");
        };
        let credit = buyer.left_micros() - buyer.committed_micros();
        let budget = key
            .budget
            .map(|it| it.amount_micros.saturating_sub(key.spent_micros(it.period, view.now_ms())));
        match () {
            () if !buyer.is_active() => Some("account_suspended"),
            () if key.is_suspended => Some("key_suspended"),
            () if *buyer.token_limits.batches_are_off => Some("batches_disabled"),
            () if budget.is_some_and(|left| left < needs) => Some("budget_exceeded"),
            () if credit.max(0) < needs.into() => Some("insufficient_quota"),
            () => None,
        }
    }

    /// Appends the results, unless their runner is fenced or any of their lines already has a result.
    pub(super) fn append(&mut self, commit: &BatchCommit) -> bool {
        let mut done = self.done.clone();
        let is_new = |line: &u32| {
            let (at, bit) = (*line as usize / 8, 1 << (line % 8));
            *line < self.input.lines && {
                done[at] ^= bit;
                done[at] & bit != 0
            }
        };
        if (commit.runner, commit.finished) != (self.runner, self.counts[0] + self.counts[1])
            || !commit.segments.iter().flat_map(|(lines, _)| lines).all(is_new)
            || done == self.done
        {
            return false;
        }
        for (at, (lines, bytes)) in commit.segments.iter().enumerate() {
            if !lines.is_empty() {
                self.counts[at] += lines.len() as u32;
                self.results[at].append(commit.runner, *bytes);
            }
        }
        self.used.add(&commit.used);
        (self.done, self.busy_ms) = (done, self.busy_ms.saturating_add(commit.busy_ms));
        true
    }
}

impl BatchStop {
    /// The error code of the lines that did not run.
    pub fn as_str(self) -> &'static str {
        match self {
            BatchStop::Cancelled => "batch_cancelled",
            BatchStop::Expired => "batch_expired",
            BatchStop::KeyInvalid => "invalid_api_key",
            BatchStop::ModelWithdrawn => "model_not_found",
            BatchStop::InputLost => "input_file_lost",
        }
    }
}

impl NewBatch {
    pub(super) fn validate(&self, version: u32) -> Result<(), FieldError> {
        rules::range("metadata pairs", self.metadata.len() as u64, 0, 16)?;
        for (key, value) in &self.metadata {
            for (field, text, most) in [("metadata key", key, 64), ("metadata value", value, 512)] {
                match Earlier::SharedBatches.is_in(version) {
                    true => rules::range(
                        &format!("characters in a {field}"),
                        text.chars().count() as u64,
                        0,
                        most,
                    )?,
                    false => rules::length(field, text.len(), most as usize)?,
                }
            }
        }
        rules::time("output_expires_after", self.kept_ms, HOUR_MS, KEPT_MS)
    }
}
