//! Test fixture: deploys simulated engines, calls them through a gateway, and reads the resulting invoice.

use std::fs;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rowen_lab::load::{Chat, Tally};
use serde_json::{Value, json};

use crate::cluster::curl::{Curl, Reply};
use crate::cluster::group::Group;
use crate::rig::{ROWEN, wait, wait_for};

pub(super) const PROMPT: &str = "a confidential question";

/// Returns a shell command that records its process ID and then runs the simulated engine.
pub(super) fn engine_command(group: &Group) -> String {
    let pid_file = group.folder.join("$ROWEN_FILLER-$ROWEN_INSTANCE.pid");
    format!("echo $$ > \"{}\"; exec '{ROWEN}' sim engine", pid_file.display())
}

/// Sends SIGKILL to an engine of the filler `chat`.
pub(super) fn kill_engine(group: &Group, endpoint: &Value) {
    kill(engine_pid(group, endpoint), Signal::SIGKILL).unwrap();
}

pub(super) fn engine_pid(group: &Group, endpoint: &Value) -> Pid {
    let pid_file = group.folder.join(format!("chat-{}.pid", endpoint["instance"]));
    Pid::from_raw(fs::read_to_string(pid_file).unwrap().trim().parse().unwrap())
}

/// Deploys a filler with one instance that serves the model `name`. The keys of `changes` replace those of the spec,
/// and a null removes a key.
pub(crate) fn deploy(group: &Group, name: &str, changes: &Value) {
    let mut spec = json!({
        "name": name, "model": name, "command": engine_command(group),
        "resources": {"gpus": 1}, "instances": {"min": 1, "max": 1}, "value_per_gpu_hour": 1,
        "warm_up": "100ms", "notice": "1s", "withdraw": "200ms", "settle": "0s",
        "readiness": {"http": "/health", "period": "250ms"},
        "serve": {"model": name, "engine": "vllm"},
    });
    let keys = spec.as_object_mut().unwrap();
    keys.extend(changes.as_object().unwrap().clone());
    keys.retain(|_, value| !value.is_null());
    let file = group.folder.join(format!("{name}.json"));
    fs::write(&file, spec.to_string()).unwrap();
    group.ok(&["filler", "deploy", file.to_str().unwrap()]);
}

/// Prices a model at $0.001 per input token and $0.002 per output token, with half off for the flex tier.
pub(super) fn set_price(group: &Group, model: &str) {
    let prices = ["--input", "1000", "--output", "2000", "--flex-discount", "50"];
    group.ok(&[&["model", "price", model], &prices[..]].concat());
}

/// Deploys and prices the model `chat`, and returns the secret of a key of the new buyer `acme`.
pub(super) fn sell_chat(group: &Group, changes: &Value) -> String {
    deploy(group, "chat", changes);
    set_price(group, "chat");
    group.ok(&["buyer", "set", "acme", "--credit", "1000"]);
    create_key(group, "acme", "app", &[])
}

pub(super) fn create_key(group: &Group, tenant: &str, name: &str, flags: &[&str]) -> String {
    group.ok(&[&["key", "create", name, "--tenant", tenant], flags].concat())
}

/// Returns a client once the gateway accepts the key.
pub(crate) fn connect(gateway: &Curl, secret: &str) -> Curl {
    let client = gateway.header(&format!("Authorization: Bearer {secret}"));
    wait("the key to reach the gateway", 10, || {
        (client.get("/v1/models").status == 200).then_some(())
    });
    client
}

/// Sends a non-streamed chat request, which has 6 input tokens and 10 output tokens.
pub(super) fn ask(client: &Curl, model: &str) -> Reply {
    let chat = Chat { stream: false, ..Chat::new(model, PROMPT, 10) };
    client.upload("/v1/chat/completions", "application/json", &chat.body())
}

/// A stream from the model `chat`, with this time between its tokens.
pub(super) fn slow_chat(tokens: u64, interval_ms: u64) -> Chat {
    let mut chat = Chat::new("chat", PROMPT, tokens);
    chat.extra.insert("sim".into(), json!({"token_interval_ms": interval_ms}));
    chat
}

/// Repeats [`ask`] until the response has this status.
pub(super) fn ask_until(client: &Curl, model: &str, status: u16) -> Reply {
    let mut last = None;
    wait_for(10, || (last.insert(ask(client, model)).status == status).then_some(()));
    let reply = last.unwrap();
    assert_eq!(reply.status, status, "{reply:?}");
    reply
}

/// Submits a batch that repeats one request, with the custom IDs `0..lines`. Returns the ID of the batch.
pub(super) fn submit_batch(group: &Group, client: &Curl, chat: &Chat, lines: u32) -> String {
    let (url, path) = ("/v1/chat/completions", group.folder.join("requests.jsonl"));
    let body: Value = chat.body().parse().unwrap();
    let line = |id: u32| {
        json!({"custom_id": id.to_string(), "method": "POST", "url": url, "body": body}).to_string()
    };
    fs::write(&path, (0..lines).map(line).collect::<Vec<_>>().join("\n")).unwrap();
    let form = ["--form", "purpose=batch", "--form", &format!("file=@{}", path.display())];
    let file = client.with(&form).get("/v1/files").json();
    let new = json!({"input_file_id": file["id"], "endpoint": url, "completion_window": "24h"});
    client.post("/v1/batches", &new).json()["id"].as_str().unwrap().to_owned()
}

/// Returns the filler's ready endpoints.
pub(super) fn endpoints(group: &Group, filler: &str) -> Vec<Value> {
    group.json(&["filler", "endpoints", filler])["ready"].as_array().unwrap().clone()
}

pub(crate) fn wait_ready(group: &Group, filler: &str, count: usize) -> Vec<Value> {
    wait(&format!("{count} ready instances of {filler}"), 20, || {
        Some(endpoints(group, filler)).filter(|ready| ready.len() == count)
    })
}

/// Returns a client that bypasses the gateway.
pub(super) fn engine(endpoint: &Value) -> Curl {
    Curl::new(format!("http://127.0.0.1:{}", endpoint["port"]))
}

/// Returns the sum of all series of a Prometheus metric.
pub(super) fn metric(server: &Curl, name: &str) -> f64 {
    let page = server.get("/metrics").body;
    let series = page.lines().filter(|line| line.split(['{', ' ']).next() == Some(name));
    series.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()).sum()
}

/// Returns the input tokens (including cached ones) and the output tokens on the invoice of `acme`.
pub(super) fn billed(group: &Group) -> (u64, u64) {
    let invoice = group.json(&["invoice", "--tenant", "acme"]);
    let sum = |types: &[&str]| {
        let charges = invoice["rows"].as_array().unwrap().iter().map(|row| &row["tokens"]);
        let charges = charges.filter(|charge| types.iter().any(|is| charge["token_type"] == *is));
        charges.map(|charge| charge["count"].as_u64().unwrap()).sum()
    };
    (sum(&["input", "cached"]), sum(&["output"]))
}

#[track_caller]
pub(super) fn assert_all_served(tally: &Tally) {
    let problems = (tally.failed, tally.wrong_text);
    assert_eq!(problems, (0, 0), "{} served; {:?}", tally.served, tally.first_failure);
    assert!(tally.served > 0);
}

/// Moves the running node to the site `fra`, and adds the site `nyc`, which has no agent.
pub(super) fn add_sites(group: &Group) {
    let node = |name: &str, site: &str, leafs: &str| {
        json!({
            "names": name, "site": site, "rack": format!("rack-{site}"), "leafs": leafs,
            "gpu": {"model": "H100", "count": 8, "memory_mib": 81920},
            "cpus": 192, "memory_mib": 2_097_152,
        })
    };
    let fabric = json!({
        "leafs": [{"names": "leaf[1-8]"}, {"names": "far[1-8]"}],
        "nodes": [node("n1", "fra", "leaf[1-8]"), node("n2", "nyc", "far[1-8]")],
    });
    let file = group.folder.join("sites.json");
    fs::write(&file, fabric.to_string()).unwrap();
    group.ok(&["fabric", "set", file.to_str().unwrap()]);
}
