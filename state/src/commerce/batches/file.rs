//! The description of a file in the gateways' object store.

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    commerce::market::line,
    model::{FieldError, KeyId, Since, rules},
    scheduler::{accounting::HOUR_MS, jobs::spec::DAY_MS},
};

/// The longest time for which a file or an ended batch is kept.
pub(super) const KEPT_MS: u64 = 30 * DAY_MS;
const MAX_LINES: u64 = 50_000;

/// An input, output or error file. It consists of encrypted objects, called segments.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchFile {
    /// A random ID.
    pub id: u128,
    /// The buyer that owns the file.
    pub tenant: String,
    /// The file name.
    pub name: String,
    /// The key that encrypts the segments.
    pub secret: [u8; 32],
    /// Each writer, in order, with the number of its segments that belong to the file.
    pub runs: Vec<(u64, u32)>,
    /// The size of the contents.
    pub bytes: u64,
    /// When the file was completed. Apply sets it.
    pub created_ms: u64,
    /// How long the file is kept after that.
    pub kept_ms: u64,
    /// The requests in an input file.
    pub input: Option<BatchInput>,
    /// The API key that uploaded the file, or that created its batch.
    pub key: Since<7, Option<KeyId>>,
}

/// A summary of the requests in an input file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchInput {
    /// The model of all requests.
    pub model: String,
    /// The path of all requests.
    pub endpoint: String,
    /// The number of requests.
    pub lines: u32,
    /// An estimate of the time that one request occupies a slot.
    pub line_ms: u32,
}

impl BatchFile {
    /// When the file expires.
    pub fn expires_ms(&self) -> u64 {
        self.created_ms + self.kept_ms
    }

    pub(super) fn validate(&self) -> Result<(), FieldError> {
        let input = self.input.clone().unwrap_or_default();
        line("filename", &self.name, 255)?;
        line("url", &input.endpoint, 64)?;
        rules::model_name("model", &input.model)?;
        rules::range("lines", input.lines.into(), 1, MAX_LINES)?;
        rules::range("bytes", self.bytes, 1, 1 << 30)?;
        rules::range("runs", self.runs.len() as u64, 1, 1)?;
        rules::time("expires_after", self.kept_ms, HOUR_MS, KEPT_MS)
    }

    pub(super) fn append(&mut self, writer: u64, bytes: u32) {
        self.bytes += u64::from(bytes);
        match self.runs.last_mut() {
            Some((last, segments)) if *last == writer => *segments += 1,
            _ => self.runs.push((writer, 1)),
        }
    }
}
