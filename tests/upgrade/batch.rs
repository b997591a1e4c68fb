//! A batch that the release's gateway starts, and that the new gateway continues.

use rowen_lab::load::Chat;
use rowen_lab::sim::engine::expected_answer;
use serde_json::Value;

use crate::curl::Curl;
use crate::group::Group;
use crate::hosting::{PROMPT, submit_batch};
use crate::rig::wait;
use crate::streams::{TOKENS, chat};

/// More requests than the engines can answer during the test.
const LINES: u32 = 3_000;

pub(super) struct Batch {
    id: String,
}

impl Batch {
    pub(super) fn start(group: &Group, client: &Curl) -> Batch {
        let id = submit_batch(group, client, &Chat { stream: false, ..chat() }, LINES);
        let batch = Batch { id };
        batch.wait_progress(client);
        batch
    }

    pub(super) fn wait_progress(&self, client: &Curl) {
        let completed = || self.show(client)["request_counts"]["completed"].as_u64().unwrap();
        let before = completed();
        wait("more answers in the batch", 30, || (completed() > before).then_some(()));
    }

    /// Cancels the remaining requests, and checks that each request has exactly one result. Returns the number of
    /// answers and their input tokens.
    pub(super) fn finish(self, group: &Group, client: &Curl) -> (u64, u64) {
        self.wait_progress(client);
        group.ok(&["model", "batch", "cancel", &self.id]);
        let ended = wait("the end of the batch", 30, || {
            Some(self.show(client)).filter(|batch| batch["status"] == "cancelled")
        });
        let [answers, errors] = ["output_file_id", "error_file_id"].map(|file| {
            client.get(&format!("/v1/files/{}/content", ended[file].as_str().unwrap())).lines()
        });
        let ids = answers.iter().chain(&errors).map(|line| line["custom_id"].as_str().unwrap());
        let mut ids: Vec<u32> = ids.map(|id| id.parse().unwrap()).collect();
        ids.sort_unstable();
        assert_eq!(ids, Vec::from_iter(0..LINES));
        for line in &errors {
            assert_eq!(line["error"]["code"], "batch_cancelled", "{line}");
        }
        let mut input = 0;
        for body in answers.iter().map(|line| &line["response"]["body"]) {
            assert_eq!(
                body["choices"][0]["message"]["content"],
                expected_answer(PROMPT, TOKENS as usize)
            );
            input += body["usage"]["prompt_tokens"].as_u64().unwrap();
        }
        (answers.len() as u64, input)
    }

    fn show(&self, client: &Curl) -> Value {
        client.get(&format!("/v1/batches/{}", self.id)).json()
    }
}
