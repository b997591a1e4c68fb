//! Which instance gets a request, and what happens when none can.

use rowen_api::v1::InstanceLoad;
use serde_json::json;

use super::{
    engine::{Act, Engine},
    rig::{CHAT, KEY, Rig, chat, filler, until},
};

fn served(rig: &Rig) -> [usize; 2] {
    rig.engines.each_ref().map(|engine| engine.state().seen.len())
}

#[tokio::test]
async fn instances_that_leave_soon_get_no_requests() {
    let rig = Rig::start().await;
    for (in_ms, is_leaving, expect) in
        [(1_000, false, [0, 1]), (600_000, false, [1, 1]), (600_000, true, [1, 2])]
    {
        rig.change(|catalog| {
            let instance = &mut filler(catalog).instances[0];
            instance.endpoint.as_mut().unwrap().sigterm_unix_ms =
                Some(rowen_client::now_ms() + in_ms);
            instance.is_leaving = is_leaving;
        })
        .await;
        rig.post(CHAT, chat(json!({}))).await;
        assert_eq!(served(&rig), expect);
    }
}

#[tokio::test]
async fn a_clients_errors_do_not_take_an_instance_out_of_service() {
    let rig = Rig::start().await;
    for _ in 0..20 {
        rig.engines[0].then([Act::Json(400, "the engine's words".into())]);
        let reply = rig.post(CHAT, chat(json!({}))).await;
        assert_eq!((reply.status, reply.text.as_str()), (400, "the engine's words"));
    }
    rig.engines.iter().for_each(|engine| engine.then([Act::Json(503, "busy".into())]));
    assert_eq!(rig.post(CHAT, chat(json!({}))).await.text, "busy");
    assert_eq!(rig.post(CHAT, chat(json!({}))).await.status, 200);
    assert_eq!(served(&rig), [22, 1]);
}

#[tokio::test]
async fn a_shared_prefix_sticks_but_yields_to_the_load_of_all_gateways() {
    let rig = Rig::start().await;
    let request = chat(json!({"messages": [{"content": "x".repeat(2_000)}]}));
    for (requests, expect) in [(0, [1, 0]), (40, [2, 0]), (60, [2, 1])] {
        if requests > 0 {
            rig.cluster().response.other_loads = vec![InstanceLoad { instance: 1, requests }];
            rig.synced().await;
        }
        rig.post(CHAT, &request).await;
        assert_eq!(served(&rig), expect);
    }
    rig.engines[1].after(1, [Act::Hang]);
    let _open = rig.send("POST", CHAT, &[KEY], chat(json!({"stream": true}))).await;
    rig.synced().await;
    assert_eq!(
        rig.cluster().syncs.last().unwrap().loads,
        [InstanceLoad { instance: 2, requests: 1 }]
    );
}

#[tokio::test]
async fn flex_is_shed_first() {
    let mut rig = Rig::start().await;
    let flex = chat(json!({"service_tier": "flex"}));
    assert_eq!(rig.post(CHAT, &flex).await.json()["service_tier"], "flex");
    for (requests, expect) in [(100, (200, "")), (800, (529, "overloaded_error"))] {
        rig.cluster().response.other_loads =
            [1, 2].map(|instance| InstanceLoad { instance, requests }).into();
        rig.synced().await;
        assert_eq!(rig.post(CHAT, &flex).await.error(), (429, "resource_unavailable".into()));
        assert_eq!(rig.post(CHAT, chat(json!({}))).await.error(), (expect.0, expect.1.into()));
    }
    rig.billed().await;
    assert_eq!(
        rig.cluster().reports.iter().flat_map(|it| &it.lines).filter(|it| it.is_flex).count(),
        1
    );
}

#[tokio::test]
async fn the_first_request_wakes_a_model_and_is_held_if_that_is_quick() {
    let rig = Rig::start().await;
    let instances = std::mem::take(&mut filler(&mut rig.cluster().catalog).instances);
    rig.change(|it| (filler(it).can_scale_up, filler(it).warm_up_ms) = (true, 90_000)).await;
    let reply = rig.post(CHAT, chat(json!({}))).await;
    assert_eq!(reply.error(), (503, "model_starting".into()));
    assert_eq!(reply.headers["retry-after"], "90");
    until(async || rig.cluster().syncs.iter().flat_map(|it| &it.demand).any(|it| it.rejected == 1))
        .await;
    rig.change(|it| filler(it).warm_up_ms = 5_000).await;
    let wake = async {
        until(async || rig.metric("held_requests").await == 1).await;
        rig.synced().await;
        assert_eq!(rig.cluster().syncs.last().unwrap().demand[0].active, 1);
        rig.change(|it| filler(it).instances = instances).await;
    };
    assert_eq!(tokio::join!(rig.post(CHAT, chat(json!({}))), wake).0.status, 200);
}

#[tokio::test]
async fn an_engine_that_needs_no_key_gets_no_traffic() {
    let (rig, open) = (Rig::start().await, Engine::start().await);
    open.state().is_unprotected = true;
    rig.change(|it| filler(it).instances[0].endpoint.as_mut().unwrap().port = open.port.into())
        .await;
    until(async || rig.metric("unprotected_instances").await == 1).await;
    rig.post(CHAT, chat(json!({}))).await;
    assert_eq!((open.state().seen.len(), served(&rig)), (0, [0, 1]));
}

#[tokio::test]
async fn an_open_route_is_fatal_unless_the_instance_predates_the_upgrade() {
    for must_guard in [true, false] {
        let (rig, open) = (Rig::start().await, Engine::start().await);
        open.state().guards_only_v1 = true;
        rig.change(|it| {
            let row = &mut filler(it).instances[0];
            row.endpoint.as_mut().unwrap().port = open.port.into();
            row.must_guard = must_guard;
        })
        .await;
        until(async || rig.metric("exposed_instances").await == 1).await;
        let reports = || rig.cluster().syncs.last().unwrap().failed_instances.clone();
        if must_guard {
            until(async || !reports().is_empty()).await;
            assert!(reports()[0].is_exposed && reports()[0].cause.contains("/invocations"));
            rig.post(CHAT, chat(json!({}))).await;
            assert_eq!((open.state().seen.len(), served(&rig)), (0, [0, 1]));
        } else {
            until(async || {
                rig.post(CHAT, chat(json!({}))).await;
                !open.state().seen.is_empty()
            })
            .await;
            rig.synced().await;
            assert_eq!(reports(), []);
        }
    }
}
