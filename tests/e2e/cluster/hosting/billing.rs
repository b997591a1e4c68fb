//! Tests the whole life of a request, from a new key to the invoice and its exports.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;

use nix::sys::signal::Signal;
use rowen_lab::load::Chat;
use rowen_lab::sim::engine::expected_answer;
use serde_json::{Value, json};

use super::fixture::{
    PROMPT, ask, ask_until, billed, connect, create_key, deploy, engine, set_price, wait_ready,
};
use crate::cluster::curl::Curl;
use crate::cluster::group::Group;
use crate::rig::{shared, text};

#[test]
fn requests_on_every_route_reach_the_invoice() {
    let (_slot, folder) = (shared(), tempfile::tempdir().unwrap());
    let mut group = Group::start(folder.path(), 1);
    group.start_agents(1);
    let gateway = Curl::new(group.start_gateway("g1", &[]));
    deploy(&group, "chat", &json!({}));
    deploy(&group, "internal", &json!({"serve": null}));
    set_price(&group, "internal");
    let (served, internal) = (wait_ready(&group, "chat", 1), wait_ready(&group, "internal", 1));
    group.ok(&["buyer", "set", "acme", "--credit", "10"]);
    let secret = create_key(&group, "acme", "app", &[]);
    let client = connect(&gateway, &secret);

    assert_eq!(ask(&gateway, "chat").status, 401);
    assert_eq!(ask(&client, "chat").status, 404, "a model without a price is not served");
    set_price(&group, "chat");
    let answer = ask_until(&client, "chat", 200).json();
    assert_eq!(answer["choices"][0]["message"]["content"], expected_answer(PROMPT, 10));

    // Only a filler that opts in is exposed, and only its engine requires a key.
    let models = client.get("/v1/models").json();
    let names: Vec<&Value> = models["data"].as_array().unwrap().iter().map(|m| &m["id"]).collect();
    assert_eq!(names, ["chat"]);
    assert_eq!(ask(&client, "internal").status, 404);
    assert_eq!(ask(&engine(&internal[0]), "internal").status, 200);
    let direct = engine(&served[0]);
    assert_eq!(ask(&direct, "chat").status, 401);
    assert_eq!(ask(&direct.header(&format!("Authorization: Bearer {secret}")), "chat").status, 401);

    let (input, output) = use_the_other_routes(&client);
    let mut flex = Chat::new("chat", PROMPT, 10);
    flex.extra.insert("service_tier".into(), "flex".into());
    let stream = client.upload("/v1/chat/completions", "application/json", &flex.body());
    assert!(stream.body.trim_end().ends_with("data: [DONE]"), "{stream:?}");

    // A gateway sends its last report before it exits.
    group.end_gateway("g1", Signal::SIGTERM);
    let (input, output) = (input + 6, output + 10);
    assert_eq!(billed(&group), (input + 6, output + 10));
    let total_micros = input * 1000 + output * 2000 + (6 * 1000 + 10 * 2000) / 2;
    assert_eq!(group.json(&["invoice", "--tenant", "acme"])["total_micros"], total_micros);
    let key = group.json(&["key", "show", "app", "--tenant", "acme"]);
    assert_eq!(key["used"]["output_tokens"], output + 10);
    check_focus(&group, total_micros, input + output + 16);
    check_records(&group);
    for private in [PROMPT, &secret] {
        let found = Command::new("grep").args(["-rlF", private]).arg(&group.folder).output();
        assert_eq!(text(&found.unwrap().stdout), "", "these files contain {private:?}");
    }
    assert_eq!(group.json(&["status"])["violations"], json!([]));
}

/// Returns the input and output tokens that the responses report.
fn use_the_other_routes(client: &Curl) -> (u64, u64) {
    let messages = json!([{"role": "user", "content": PROMPT}]);
    let requests = [
        ("completions", json!({"model": "chat", "prompt": PROMPT, "max_tokens": 3})),
        ("embeddings", json!({"model": "chat", "input": PROMPT})),
        ("responses", json!({"model": "chat", "input": PROMPT, "max_output_tokens": 5})),
        ("messages", json!({"model": "chat", "messages": messages, "max_tokens": 7})),
        ("messages/count_tokens", json!({"model": "chat", "messages": messages})),
    ];
    let (mut input, mut output) = (0, 0);
    for (route, body) in requests {
        let response = client.post(&format!("/v1/{route}"), &body).json();
        let sum = |names: &[&str]| -> u64 {
            names.iter().filter_map(|name| response["usage"][name].as_u64()).sum()
        };
        input += sum(&["prompt_tokens", "input_tokens", "cache_read_input_tokens"]);
        output += sum(&["completion_tokens", "output_tokens"]);
    }
    assert_eq!(output, 3 + 5 + 7);
    (input, output)
}

fn check_focus(group: &Group, total_micros: u64, tokens: u64) {
    let export = group.ok(&["invoice", "--tenant", "acme", "--focus", "1.4"]);
    let mut reader = csv::Reader::from_reader(export.as_bytes());
    let rows: Vec<BTreeMap<String, String>> = reader.deserialize().map(Result::unwrap).collect();
    let sum =
        |column: &str| rows.iter().map(|row| row[column].parse::<f64>().unwrap()).sum::<f64>();
    assert_eq!((sum("BilledCost") * 1e6).round() as u64, total_micros, "{export}");
    assert_eq!(sum("ConsumedQuantity") as u64, tokens, "{export}");
}

/// Token records are written only after the hour has ended. Until then, the independent checker must find the
/// invoice's token rows and report that no record supports them.
fn check_records(group: &Group) {
    let (invoice, records) = (group.folder.join("invoice.json"), group.folder.join("records"));
    let current = group.json(&["invoice", "--tenant", "acme"]);
    fs::write(&invoice, current.to_string()).unwrap();
    let exported = group.ok(&["usage", "export"]);
    fs::write(&records, &exported).unwrap();
    let month = current["id"].as_str().unwrap().strip_prefix("acme-").unwrap();
    let checked = Command::new("python3")
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/../../tools/invoice_check.py"))
        .args(["acme", month, "--invoice"])
        .arg(&invoice)
        .stdin(fs::File::open(&records).unwrap())
        .output()
        .unwrap();
    let report = text(&checked.stderr);
    if exported.contains("rowen.billing.tokens") {
        // An hour ended during the test, so some or all of the tokens have records.
        assert!(checked.status.success() || report.contains("in no record yet"), "{report}");
    } else {
        let rows = current["rows"].as_array().unwrap().len();
        assert_eq!(report.matches("but the records give 0 for").count(), rows, "{report}");
    }
}
