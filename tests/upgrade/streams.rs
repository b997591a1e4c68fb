//! The long-lived connections that must survive an upgrade: a `rowen exec` session, and answers that a gateway streams.
//!
//! The release starts the session's client, the gateway and the engines. A batch shares the gateway and the invoice.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use nix::sys::signal::Signal;
use rowen_lab::load::{Chat, Load};
use rowen_lab::sim::engine::expected_answer;
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use super::Figures;
use crate::batch::Batch;
use crate::client::Client;
use crate::curl::Curl;
use crate::group::Group;
use crate::hosting::{
    PROMPT, assert_all_served, billed, connect, endpoints, sell_chat, wait_ready,
};

const CLIENTS: usize = 4;
pub(super) const TOKENS: u64 = 60;

pub(super) struct Streams {
    runtime: Runtime,
    load: Load,
    secret: String,
    url: String,
    gateway: Curl,
    /// The instances that the release started, one on each node.
    instances: Vec<u64>,
    batch: Batch,
    /// Dropping this ends the session.
    stop_session: Sender<()>,
    session: JoinHandle<u64>,
}

impl Streams {
    /// Serves a model on every node, starts its clients, and opens a session in `job`.
    pub(super) fn start(group: &mut Group, job: &str) -> Streams {
        let url = start_gateway(group);
        let command = format!("exec '{}' sim engine", group.exe.display());
        // Each engine takes more than half of a node, and the two leave room for the test's jobs.
        let filler = json!({
            "command": command, "resources": {"gpus": 5}, "instances": {"min": 2, "max": 2},
            "serve": {"model": "chat", "engine": "vllm", "concurrency": 8},
        });
        let secret = sell_chat(group, &filler);
        wait_ready(group, "chat", 2);
        let gateway = connect(&Curl::new(url.clone()), &secret);
        let runtime = Runtime::new().unwrap();
        let urls = [url.clone()];
        let load = runtime.block_on(async { Load::start(&urls, &secret, &chat(), CLIENTS) });
        let batch = Batch::start(group, &gateway);

        let mut client = Client::start(group, &["exec", job, "--", "cat"]);
        echo(&mut client, 0);
        let (stop_session, stopped) = mpsc::channel();
        let session = thread::spawn(move || {
            let mut lines = 1;
            while stopped.recv_timeout(Duration::from_millis(50)) == Err(RecvTimeoutError::Timeout)
            {
                echo(&mut client, lines);
                lines += 1;
            }
            echo(&mut client, lines);
            drop(client.child.stdin.take());
            assert_eq!(client.code(), 0);
            lines + 1
        });
        let instances = instances(group);
        Streams { runtime, load, secret, url, gateway, instances, batch, stop_session, session }
    }

    /// Checks that nothing was lost or repeated, upgrades the gateway, and removes the model.
    pub(super) fn finish(self, group: &mut Group) -> Figures {
        self.batch.wait_progress(&self.gateway);
        drop(self.stop_session);
        let lines = self.session.join().unwrap();
        let old = self.runtime.block_on(self.load.stop());
        assert_all_served(&old);
        assert_eq!(old.retried, 0, "the model was unavailable");
        // The clients would not notice a restarted engine, because the gateway continues its streams on the other one.
        assert_eq!(instances(group), self.instances, "an engine was replaced");

        let last_input = stop_gateway_during_stream(group, &self.url, &self.secret);
        let url = start_gateway(group);
        let gateway = connect(&Curl::new(url.clone()), &self.secret);
        let new = self.runtime.block_on(Load::run(&[url], &self.secret, &chat(), CLIENTS, 4));
        assert_all_served(&new);
        let (batched, batch_input) = self.batch.finish(group, &gateway);
        group.end_gateway("g1", Signal::SIGTERM);

        let answers = old.served + 1 + new.served;
        let input = old.usage.prompt_tokens + last_input + new.usage.prompt_tokens;
        assert_eq!(billed(group), (input + batch_input, (answers + batched) * TOKENS));
        group.ok(&["filler", "remove", "chat"]);
        vec![
            ("lines through one exec session, none lost".to_owned(), json!(lines)),
            ("streamed answers, all complete and billed".to_owned(), json!(answers)),
            ("answers in one batch, each billed once".to_owned(), json!(batched)),
        ]
    }
}

fn instances(group: &Group) -> Vec<u64> {
    let ready = endpoints(group, "chat");
    let mut ids: Vec<u64> = ready.iter().map(|one| one["instance"].as_u64().unwrap()).collect();
    ids.sort_unstable();
    ids
}

/// Sends SIGTERM after the first event of a stream, and checks that the answer is complete. Returns its input tokens.
fn stop_gateway_during_stream(group: &mut Group, url: &str, secret: &str) -> u64 {
    let mut curl = Command::new("curl")
        .args(["--fail", "--silent", "--show-error", "--no-buffer", "--noproxy", "*"])
        .args(["--max-time", "60", "--header", &format!("Authorization: Bearer {secret}")])
        .args(["--header", "Content-Type: application/json", "--data-binary", &chat().body()])
        .arg(format!("{url}/v1/chat/completions"))
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let lines = BufReader::new(curl.stdout.take().unwrap()).lines().map(Result::unwrap);
    let mut stream = lines.filter_map(|line| line.strip_prefix("data: ")?.parse::<Value>().ok());
    let mut events = vec![stream.next().expect("the stream has an event")];
    group.end_gateway("g1", Signal::SIGTERM);
    events.extend(stream);
    assert!(curl.wait().unwrap().success());
    let words = events.iter().filter_map(|event| event["choices"][0]["delta"]["content"].as_str());
    assert_eq!(words.collect::<String>(), expected_answer(PROMPT, TOKENS as usize));
    events.last().unwrap()["usage"]["prompt_tokens"].as_u64().unwrap()
}

fn start_gateway(group: &mut Group) -> String {
    let store = group.folder.join("batches");
    group.start_gateway("g1", &["--batch-store", store.to_str().unwrap()])
}

/// A request whose answer takes three seconds, so that every restart happens during some answers.
pub(super) fn chat() -> Chat {
    let mut chat = Chat::new("chat", PROMPT, TOKENS);
    chat.extra.insert("sim".into(), json!({"token_interval_ms": 50}));
    chat
}

fn echo(client: &mut Client, number: u64) {
    client.send(&format!("{number}\n"));
    assert_eq!(client.line(), number.to_string());
}
