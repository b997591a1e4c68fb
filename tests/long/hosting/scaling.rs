//! Tests that demand wakes models and puts them to sleep, and that the more valuable model gets the last GPUs.

use rowen_lab::load::{Chat, Load};
use serde_json::json;
use tokio::runtime::Runtime;

use super::fixture::{
    PROMPT, ask, assert_all_served, connect, create_key, deploy, endpoints, set_price, wait_ready,
};
use crate::curl::Curl;
use crate::group::Group;
use crate::rig::{shared, wait};

#[test]
fn requests_wake_a_model_and_the_more_valuable_model_wins() {
    let (_slot, folder) = (shared(), tempfile::tempdir().unwrap());
    let mut group = Group::start(folder.path(), 1);
    group.start_agents(1);
    let url = group.start_gateway("g1", &[]);
    // Each model needs the whole node.
    for (model, value) in [("cheap", 1), ("premium", 5)] {
        let changes = json!({
            "resources": {"gpus": 8}, "instances": {"min": 0, "max": 2}, "value_per_gpu_hour": value,
            "serve": {"model": model, "engine": "vllm", "autoscale": {"idle": "1s"}},
        });
        deploy(&group, model, &changes);
        set_price(&group, model);
    }
    group.ok(&["buyer", "set", "acme", "--credit", "1000"]);
    let secret = create_key(&group, "acme", "app", &[]);
    let client = connect(&Curl::new(url.clone()), &secret);
    let wait_asleep = |model: &str| {
        wait(&format!("{model} to scale to zero"), 15, || {
            let filler = group.poll().filler(model);
            (filler["wanted_instances"] == 0 && endpoints(&group, model).is_empty()).then_some(())
        });
    };
    wait_asleep("premium");
    wait_asleep("cheap");
    assert_eq!(ask(&client, "cheap").status, 200, "the first request is held");

    let runtime = Runtime::new().unwrap();
    let start = |model: &str| {
        let chat = Chat { stream: false, ..Chat::new(model, PROMPT, 10) };
        runtime.block_on(async { Load::start(std::slice::from_ref(&url), &secret, &chat, 1) })
    };
    let cheap = start("cheap");
    wait("the cheap model to serve", 10, || (cheap.tally().served > 0).then_some(()));
    let premium = start("premium");
    wait("the premium model to serve", 10, || (premium.tally().served > 0).then_some(()));
    let stalled = cheap.tally().served;
    wait("more premium answers", 10, || (premium.tally().served > 15).then_some(()));
    assert_eq!(cheap.tally().served, stalled);
    // The rejected client pauses for as long as the idle time, so its demand can lapse between two requests.
    wait("the cheap model to want an instance in vain", 10, || {
        let is_wanted = group.poll().filler("cheap")["wanted_instances"] == 1;
        (is_wanted && group.json(&["model", "list"])["models"][0]["state"] == "unavailable")
            .then_some(())
    });

    assert_all_served(&runtime.block_on(premium.stop()));
    wait_ready(&group, "cheap", 1);
    wait("the cheap model to serve again", 10, || (cheap.tally().served > stalled).then_some(()));
    assert_all_served(&runtime.block_on(cheap.stop()));
    wait_asleep("cheap");
}

#[test]
fn a_model_keeps_warm_instances_by_default_until_another_filler_wants_them() {
    let (_slot, folder) = (shared(), tempfile::tempdir().unwrap());
    let mut group = Group::start(folder.path(), 1);
    group.start_agents(1);
    let deploy_chat = |min: u32, autoscale| {
        let serve = json!({"model": "chat", "engine": "vllm", "autoscale": autoscale});
        let instances = json!({"min": min, "max": 2});
        let changes = json!({"resources": {"gpus": 4}, "instances": instances, "serve": serve});
        deploy(&group, "chat", &changes);
    };
    let warm = || group.poll().filler("chat")["warm_instances"].clone();
    deploy_chat(2, json!({"idle": "5m"}));
    assert_eq!(warm(), json!(null), "a user who sets `idle` expects instances to stop");
    deploy_chat(2, json!(true));
    assert_eq!(warm(), 0);
    wait("two instances", 15, || (endpoints(&group, "chat").len() == 2).then_some(()));
    deploy_chat(1, json!({"idle": "1s", "keep_warm": true}));
    wait("a warm instance", 15, || {
        let chat = group.poll().filler("chat");
        (chat["wanted_instances"] == 1 && chat["warm_instances"] == 1).then_some(())
    });
    assert_eq!(endpoints(&group, "chat").len(), 2);

    let changes = json!({
        "resources": {"gpus": 4}, "instances": {"min": 0, "max": 2}, "value_per_gpu_hour": 0,
        "serve": {"model": "free", "engine": "vllm"},
    });
    deploy(&group, "free", &changes);
    wait("the other filler to serve", 30, || (endpoints(&group, "free").len() == 1).then_some(()));
    assert_eq!((warm(), endpoints(&group, "chat").len()), (json!(0), 1));
}
