//! The lines of the audit log, and the chain of hashes that links them.
//!
//! Each line is a JSON object whose `previous` field is the SHA-256 hash of the preceding line. If the hash of a line
//! is also stored elsewhere, `sha256sum` is enough to detect whether any earlier line was modified, removed or
//! reordered.

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// The end of the audit so far: the number and the hash of its last line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditHead {
    /// How many lines there are, which is also the number of the last one.
    pub number: u64,
    /// SHA-256 of the last line. It is all zeros if there is none.
    pub hash: [u8; 32],
}

/// A line of the audit. In JSON its fields have this order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuditLine {
    /// The number of the line. The first one has 1.
    pub number: u64,
    /// Log index of the entry that it is about.
    pub index: u64,
    /// When the entry was applied, by the state's clock.
    pub at_ms: u64,
    /// The caller, as `ROLE/NAME`.
    pub who: String,
    /// The caller's address.
    pub from: String,
    /// The request.
    pub what: String,
    /// `done`, or `refused: ` followed by the error code and its fields as JSON. Lines written before cluster version 4
    /// have a message instead of the code.
    pub outcome: String,
    /// SHA-256 of the line before this one, in hex. It is all zeros in the first line.
    pub previous: String,
}

/// Why lines are not a valid part of the audit.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AuditError {
    /// One of them is not a line of an audit.
    #[error("line {at} is not an audit log entry: {why}")]
    NoLine {
        /// The position of the line in what was read, from 1.
        at: usize,
        /// The cause of the failure.
        why: String,
    },
    /// A line does not follow the one before it.
    #[error(
        "the hash chain is broken at line {at} (entry {number}): the previous entry was modified, or entries are \
         missing or out of order"
    )]
    Broken {
        /// The position of the line in what was read, from 1.
        at: usize,
        /// The number that the line itself has.
        number: u64,
    },
    /// The last line does not have the expected hash.
    #[error(
        "the last entry has hash {found}, expected {anchor}: it was modified, or later entries are missing"
    )]
    Anchor {
        /// The hash of the last line.
        found: String,
        /// The expected hash.
        anchor: String,
    },
}

impl AuditHead {
    /// The hash in hex.
    pub fn hex(&self) -> String {
        hex(&self.hash)
    }

    pub(crate) fn after(number: u64, line: &str) -> AuditHead {
        AuditHead { number, hash: Sha256::digest(line).into() }
    }
}

fn hex(hash: &[u8; 32]) -> String {
    const DIGITS: [char; 16] =
        ['0', '1', '2', '3', '4', '5', '6', '7', '8', '9', 'a', 'b', 'c', 'd', 'e', 'f'];
    let digits = |byte: &u8| [byte >> 4, byte & 15].map(|digit| DIGITS[usize::from(digit)]);
    let mut text = String::with_capacity(64);
    text.extend(hash.iter().flat_map(digits));
    text
}

/// Escapes the control characters that JSON allows in a string: DEL, C1, and Unicode's separators and bidirectional
/// controls. An export cannot do this later, because each hash covers the exact line.
pub(crate) fn escape_controls(json: String) -> String {
    if json.bytes().fold(0, u8::max) < 0x7f {
        return json;
    }
    let mut escaped = String::with_capacity(json.len());
    for c in json.chars() {
        match u32::from(c) {
            code @ (0x7f..=0x9f | 0x61c | 0x200e | 0x200f | 0x2028..=0x202e | 0x2066..=0x2069) => {
                escaped += &format!("\\u{code:04x}");
            }
            _ => escaped.push(c),
        }
    }
    escaped
}

/// Follows the chain through all `lines`. They need not begin with the first line of the audit. If there is an
/// `anchor`, the last line must have that hash. Returns the number and the hash of the last line.
pub fn check_audit<'a>(
    lines: impl Iterator<Item = &'a str>,
    anchor: Option<&str>,
) -> Result<AuditHead, AuditError> {
    let mut head: Option<AuditHead> = None;
    for (at, text) in (1..).zip(lines) {
        let line: AuditLine = serde_json::from_str(text)
            .map_err(|error| AuditError::NoLine { at, why: error.to_string() })?;
        let number = line.number;
        let follows = match head {
            Some(head) => number == head.number + 1 && line.previous == head.hex(),
            None => number != 1 || line.previous == AuditHead::default().hex(),
        };
        if !follows {
            return Err(AuditError::Broken { at, number });
        }
        head = Some(AuditHead::after(number, text));
    }
    let head = head.unwrap_or_default();
    match anchor {
        Some(anchor) if !anchor.eq_ignore_ascii_case(&head.hex()) => {
            Err(AuditError::Anchor { found: head.hex(), anchor: anchor.to_owned() })
        }
        _ => Ok(head),
    }
}
