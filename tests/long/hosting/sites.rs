//! Tests that Rowen never passes the prompts of a site-limited key to a gateway outside the key's sites.

use rowen_lab::load::Chat;
use serde_json::{Value, json};

use super::fixture::{
    PROMPT, add_sites, connect, create_key, metric, sell_chat, submit_batch, wait_ready,
};
use crate::curl::Curl;
use crate::group::Group;
use crate::rig::{shared, wait};

/// Starts one instance in the site `fra`. Returns the secrets of an unlimited key, and of the key `local` for that site.
fn start(group: &mut Group) -> [String; 2] {
    group.start_agents(1);
    add_sites(group);
    let unlimited = sell_chat(group, &json!({}));
    wait_ready(group, "chat", 1);
    [unlimited, create_key(group, "acme", "local", &["--site", "fra"])]
}

fn start_gateway(group: &mut Group, name: &str, flags: &[&str]) -> Curl {
    let store = group.folder.join("store");
    let flags = [&["--batch-store", store.to_str().unwrap()], flags].concat();
    Curl::new(group.start_gateway(name, &flags))
}

#[test]
fn only_a_gateway_in_the_keys_sites_runs_its_batch() {
    let (_slot, folder) = (shared(), tempfile::tempdir().unwrap());
    let mut group = Group::start(folder.path(), 1);
    let secrets = start(&mut group);
    let gateway = start_gateway(&mut group, "without-site", &[]);
    let [unlimited, local] = secrets.each_ref().map(|secret| connect(&gateway, secret));
    let chat = Chat { stream: false, ..Chat::new("chat", PROMPT, 20) };
    let batch = |id: &str| unlimited.get(&format!("/v1/batches/{id}")).json();
    let until = |id: &str, matches: fn(&Value) -> bool| {
        wait("the batch", 60, || Some(batch(id)).filter(matches))
    };
    let is_complete: fn(&Value) -> bool = |batch| batch["status"] == "completed";
    let check_waits = |group: &Group, id: &str| {
        // A newer batch shows that the gateways have had their chance.
        until(&submit_batch(group, &unlimited, &chat, 1), is_complete);
        let own = batch(id);
        assert_eq!(own["wait_reason"], "no_gateway", "{own}");
        assert!(group.ok(&["model", "batch", "list"]).contains("no_gateway"));
        own["request_counts"]["completed"].as_u64().unwrap()
    };

    let short = submit_batch(&group, &local, &chat, 2);
    assert_eq!(check_waits(&group, &short), 0);
    connect(&start_gateway(&mut group, "nyc", &["--site", "nyc"]), &secrets[0]);
    assert_eq!(check_waits(&group, &short), 0);
    start_gateway(&mut group, "fra", &["--site", "fra"]);
    assert_eq!(until(&short, is_complete)["request_counts"]["completed"], 2);
}

#[test]
fn a_batch_follows_the_sites_of_its_key_even_after_a_revocation() {
    let (_slot, folder) = (shared(), tempfile::tempdir().unwrap());
    let mut group = Group::start(folder.path(), 1);
    let secrets = start(&mut group);
    let metrics = crate::rig::free_addr();
    let gateway =
        start_gateway(&mut group, "fra", &["--site", "fra", "--metrics-listen", &metrics]);
    let metrics = Curl::new(format!("http://{metrics}"));
    let [unlimited, local] = secrets.map(|secret| connect(&gateway, &secret));
    let chat = Chat { stream: false, ..Chat::new("chat", PROMPT, 20) };
    let long = submit_batch(&group, &local, &chat, 20_000);
    let batch = |id: &str| unlimited.get(&format!("/v1/batches/{id}")).json();
    let runs = |count: f64| {
        wait(&format!("{count} runners"), 30, || {
            (metric(&metrics, "rowen_gateway_running_batches") == count).then_some(())
        })
    };
    runs(1.0);
    group.ok(&["key", "set", "local", "--tenant", "acme", "--site", "nyc"]);
    runs(0.0);
    assert_eq!(batch(&long)["wait_reason"], "no_gateway");

    // Listing the unfinished lines reads the prompts too.
    group.ok(&["key", "revoke", "local", "--tenant", "acme"]);
    wait("the stop", 30, || (batch(&long)["status"] == "finalizing").then_some(()));
    let later = submit_batch(&group, &unlimited, &chat, 1);
    wait("a later batch", 30, || (batch(&later)["status"] == "completed").then_some(()));
    assert_eq!(batch(&long)["request_counts"]["failed"], 0);
    start_gateway(&mut group, "nyc", &["--site", "nyc"]);
    wait("the end", 60, || (batch(&long)["status"] == "failed").then_some(()));
}

#[test]
fn the_console_relays_prompts_only_to_the_keys_sites() {
    let (_slot, folder) = (shared(), tempfile::tempdir().unwrap());
    let mut group = Group::start(folder.path(), 1);
    let [unlimited, local] = start(&mut group);
    let console =
        Curl::new(format!("http://{}", group.addrs[0])).header("Sec-Fetch-Site: same-origin");
    let send = |secret: &str| {
        let messages = json!([{"role": "user", "content": "hello"}]);
        let form = format!("key={secret}&model=chat&max_tokens=1&messages={messages}");
        console.upload("/console/playground", "application/x-www-form-urlencoded", &form).status
    };
    connect(&start_gateway(&mut group, "without-site", &[]), &local);
    wait("an answer", 30, || (send(&unlimited) == 200).then_some(()));
    assert_eq!(send(&local), 502);
    connect(&start_gateway(&mut group, "fra", &["--site", "fra"]), &local);
    wait("an answer from the key's site", 30, || (send(&local) == 200).then_some(()));
}
