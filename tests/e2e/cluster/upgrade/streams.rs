//! The long-lived connections that must survive an upgrade: a `rowen exec` session, and answers that a gateway streams.
//!
//! The release starts the session's client, the gateway and the engines.

use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use nix::sys::signal::Signal;
use rowen_lab::load::{Chat, Load};
use serde_json::json;
use tokio::runtime::Runtime;

use super::Figures;
use crate::cluster::curl::Curl;
use crate::cluster::group::Group;
use crate::cluster::hosting::fixture::{assert_all_served, billed, connect, sell_chat, wait_ready};
use crate::cluster::sessions::Client;

const CLIENTS: usize = 4;
const TOKENS: u64 = 60;

pub(super) struct Streams {
    runtime: Runtime,
    load: Load,
    secret: String,
    /// Dropping this ends the session.
    stop_session: Sender<()>,
    session: JoinHandle<u64>,
}

impl Streams {
    /// Serves a model on every node, starts its clients, and opens a session in `job`.
    pub(super) fn start(group: &mut Group, job: &str) -> Streams {
        let url = group.start_gateway("g1", &[]);
        let command = format!("exec '{}' sim engine", group.exe.display());
        // Each engine takes more than half of a node, and the two leave room for the test's jobs.
        let filler = json!({"command": command, "resources": {"gpus": 5}, "instances": {"min": 2, "max": 2}});
        let secret = sell_chat(group, &filler);
        wait_ready(group, "chat", 2);
        connect(&Curl::new(url.clone()), &secret);
        let runtime = Runtime::new().unwrap();
        let load = runtime.block_on(async { Load::start(&[url], &secret, &chat(), CLIENTS) });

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
        Streams { runtime, load, secret, stop_session, session }
    }

    /// Checks that nothing was lost or repeated, upgrades the gateway, and removes the model.
    pub(super) fn finish(self, group: &mut Group) -> Figures {
        drop(self.stop_session);
        let lines = self.session.join().unwrap();
        let old = self.runtime.block_on(self.load.stop());
        assert_all_served(&old);
        assert_eq!(old.retried, 0, "the model was unavailable");

        group.end_gateway("g1", Signal::SIGTERM);
        let url = group.start_gateway("g1", &[]);
        connect(&Curl::new(url.clone()), &self.secret);
        let new = self.runtime.block_on(Load::run(&[url], &self.secret, &chat(), CLIENTS, 4));
        assert_all_served(&new);
        group.end_gateway("g1", Signal::SIGTERM);

        let answers = old.served + new.served;
        let input = old.usage.prompt_tokens + new.usage.prompt_tokens;
        assert_eq!(billed(group), (input, answers * TOKENS));
        group.ok(&["filler", "remove", "chat"]);
        vec![
            ("lines through one exec session, none lost".to_owned(), json!(lines)),
            ("streamed answers, all complete and billed".to_owned(), json!(answers)),
        ]
    }
}

/// A request whose answer takes three seconds, so that every restart happens during some answers.
fn chat() -> Chat {
    let mut chat = Chat::new("chat", "a question", TOKENS);
    chat.extra.insert("sim".into(), json!({"token_interval_ms": 50}));
    chat
}

fn echo(client: &mut Client, number: u64) {
    client.send(&format!("{number}\n"));
    assert_eq!(client.line(), number.to_string());
}
