//! Formats the result of each line, and collects results until they are committed.

use bytes::Bytes;
use rowen_api::v1::{TokenCounts, change_batches_request::Commit};
use serde_json::json;

use super::{hold::Hold, objects::stop_message};
use crate::{
    accounts::receipt::{Draft, Ending},
    failure::Failure,
    json::quote,
    pricing::tariff::add_counts,
};

/// How a line ended. Each body is valid JSON.
pub(super) enum Outcome {
    Answered {
        body: Bytes,
        used: TokenCounts,
        is_estimated: bool,
        busy_ms: u64,
        revision: u64,
        hold: Hold,
    },
    Rejected {
        status: u16,
        body: String,
    },
    /// The batch was stopped for this reason.
    Stopped(String),
}

impl From<Failure> for Outcome {
    fn from(failure: Failure) -> Outcome {
        Outcome::Rejected { status: failure.status, body: failure.body(false) }
    }
}

/// A line that has ended.
pub(super) struct Finished {
    pub(super) number: u32,
    pub(super) receipt: Draft,
    pub(super) custom_id: String,
    pub(super) outcome: Outcome,
}

/// The results since the last commit.
#[derive(Default)]
pub(super) struct Pending {
    /// The next segment of the output file and of the error file.
    pub(super) texts: [Vec<u8>; 2],
    pub(super) commit: Commit,
    pub(super) holds: Vec<Hold>,
    pub(super) receipts: Vec<Draft>,
}

impl Pending {
    pub(super) fn lines(&self) -> u32 {
        (self.commit.completed.len() + self.commit.failed.len()) as u32
    }

    pub(super) fn add(&mut self, Finished { number, mut receipt, custom_id, outcome }: Finished) {
        let request_id = receipt.id.header();
        let (text, numbers) = match outcome {
            Outcome::Answered { .. } => (&mut self.texts[0], &mut self.commit.completed),
            _ => (&mut self.texts[1], &mut self.commit.failed),
        };
        // In valid JSON, a line break can only be white space between values.
        let response = |status: u16, body: &[u8]| {
            let body = String::from_utf8_lossy(body).replace(['\n', '\r'], " ");
            format!(
                r#""response":{{"status_code":{status},"request_id":"{request_id}","body":{body}}},"error":null"#
            )
        };
        let result = match &outcome {
            Outcome::Answered { body, .. } => response(200, body),
            Outcome::Rejected { status, body } => response(*status, body.as_bytes()),
            Outcome::Stopped(code) => {
                let error = json!({"code": code, "message": stop_message(code)});
                format!(r#""response":null,"error":{error}"#)
            }
        };
        let line =
            format!(r#"{{"id":"batch_{request_id}","custom_id":{},{result}}}"#, quote(&custom_id));
        text.extend_from_slice(line.as_bytes());
        text.push(b'\n');
        numbers.push(number);
        if let Outcome::Answered { used, is_estimated, busy_ms, revision, hold, .. } = outcome {
            add_counts(self.commit.used.get_or_insert_default(), used);
            receipt.note_end();
            self.receipts.push(Draft {
                counts: used,
                is_estimated,
                revision: Some(revision),
                ending: Ending::Completed,
                ..receipt
            });
            self.commit.busy_ms += busy_ms;
            self.holds.push(hold);
        }
    }
}
