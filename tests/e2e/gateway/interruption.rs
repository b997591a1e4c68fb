//! Engines that fail before and during an answer, and clients that leave.

use std::{sync::Arc, time::Duration};

use http_body_util::BodyExt as _;
use serde_json::{Value, json};
use tokio::sync::Notify;

use super::{
    engine::{Act, done, event},
    rig::{CHAT, KEY, Rig, chat, collect, filler, until},
};

/// The ways in which an engine can stop after a whole event.
fn endings() -> Vec<Vec<Act>> {
    vec![
        vec![Act::Die],
        vec![],
        vec![done()],
        vec![Act::Send(r#"data: {"choices":[{"delta":{"content":"hal"#.into()), Act::Die],
        vec![event(json!({"choices": [{"delta": {}, "finish_reason": "abort"}]})), done()],
        vec![event(json!({"error": {"code": 500}})), done()],
        // The first bytes of a character have an ID, but no text yet.
        vec![event(
            json!({"choices": [{"delta": {"content": ""}, "token_ids": [77]}], "usage": {"completion_tokens": 3}}),
        )],
    ]
}

#[tokio::test]
async fn plain_text_continues_and_is_billed_once() {
    let mut rig = Rig::start().await;
    for ending in endings() {
        rig.engines[0].after(3, ending);
        let request = json!({"stream": true, "max_tokens": 5, "top_p": 0.5, "stream_options": {"include_usage": true}});
        let reply = rig.post(CHAT, chat(request)).await;
        assert_eq!(reply.story(), "3 4 5 6 7 [DONE]");
        let events = reply.events();
        let moved = &events[events.len() - 4..];
        assert!(
            moved
                .iter()
                .all(|it| it["id"] == events[0]["id"] && it["created"] == events[0]["created"])
        );
        assert_eq!(moved[0]["choices"][0]["delta"]["content"], "5 ");
        let usage = &events.last().unwrap()["usage"];
        assert_eq!([&usage["prompt_tokens"], &usage["completion_tokens"]], [3, 5]);
        let sent = rig.engines[1].state().seen.pop().unwrap().body;
        let fields =
            ["prompt", "max_tokens", "top_p", "cache_salt", "messages"].map(|key| &sent[key]);
        assert_eq!(json!(fields), json!([[0, 1, 2, 3, 4], 3, 0.5, "salt-a", null]));
    }
    assert_eq!(rig.billed().await, [7, 21, 0, 35]);
}

#[tokio::test]
async fn a_continuation_has_the_limit_that_the_engine_applied() {
    let rig = Rig::start().await;
    let check = async |path, mut request: Value, expect: u64| {
        request["stream"] = true.into();
        request["model"] = "m".into();
        // Both routes deliver two tokens. A chat starts with the role.
        rig.engines[0].after(if path == CHAT { 3 } else { 2 }, [Act::Die]);
        let story = rig.post(path, &request).await.story();
        let sent = rig.engines[1].state().seen.pop().unwrap().body;
        assert_eq!(sent["max_tokens"], expect, "{request}");
        assert!(story.ends_with("[DONE]"), "{request}: {story}");
        assert!(sent.get("n").is_none());
    };
    // Five of the context's eight tokens are used.
    check(CHAT, chat(json!({})), 3).await;
    check(CHAT, chat(json!({"max_tokens": null, "n": null})), 3).await;
    check(CHAT, chat(json!({"n_predict": 2, "max_output_tokens": 2})), 3).await;
    check(CHAT, chat(json!({"max_tokens": 5, "max_completion_tokens": 4})), 2).await;
    check("/v1/completions", json!({"prompt": "hi", "max_completion_tokens": 3}), 14).await;
    // This answer is generated again from its start.
    check(CHAT, chat(json!({"max_tokens": 4.0})), 4).await;
}

#[tokio::test]
async fn a_chat_without_a_limit_is_replayed_if_the_context_length_is_unknown() {
    let mut rig = Rig::start().await;
    rig.engines[1].state().hides_context = true;
    rig.restart().await;
    rig.engines[0].after(3, [Act::Die]);
    let reply = rig.post(CHAT, chat(json!({"stream": true}))).await;
    assert_eq!(reply.story(), "3 4 5 6 7 [DONE]");
    assert!(rig.engines[1].state().seen[0].body["messages"].is_array());
}

#[tokio::test]
async fn a_stream_can_fail_at_any_event() {
    let mut rig = Rig::start().await;
    let completion = json!({"model": "m", "prompt": "hi", "stream": true, "max_tokens": 3});
    for events in 0..=4 {
        for (path, request) in [
            (CHAT, chat(json!({"stream": true, "max_tokens": 3}))),
            ("/v1/completions", completion.clone()),
        ] {
            rig.engines[0].after(events, [Act::Die]);
            assert_eq!(
                rig.post(path, request).await.story(),
                "3 4 5 [DONE]",
                "{path} after {events}"
            );
        }
    }
    assert_eq!(rig.billed().await, [10, 30, 0, 30]);
}

#[tokio::test]
async fn a_stream_that_fails_after_a_comment_keeps_its_role() {
    let rig = Rig::start().await;
    rig.engines[0].then([Act::Send(": ping\n\n".into()), Act::Die]);
    let reply = rig.post(CHAT, chat(json!({"stream": true}))).await;
    assert_eq!(reply.story(), "3 4 5 6 7 [DONE]");
    assert_eq!(reply.events()[0]["choices"][0]["delta"]["role"], "assistant");
}

#[tokio::test]
async fn other_streams_are_replayed_and_billed_once() {
    let mut rig = Rig::start().await;
    let image = json!([{"content": [{"type": "image_url"}]}]);
    let fields = [
        ("tools", json!([{}])),
        ("response_format", json!({"type": "json_object"})),
        ("stop", json!(["x"])),
        ("min_tokens", json!(2)),
        ("messages", image),
        ("tool_choice", json!("required")),
        ("structured_outputs", json!({"regex": "a"})),
    ];
    for (ending, (key, value)) in endings().into_iter().zip(fields) {
        rig.engines[0].after(3, ending);
        let reply = rig.post(CHAT, chat(json!({"stream": true, key: value}))).await;
        assert_eq!(reply.story(), "3 4 5 6 7 [DONE]", "{key}");
        assert!(reply.events().iter().all(|it| it["created"] == rig.engines[0].port));
    }
    assert_eq!(rig.billed().await, [7, 21, 0, 35]);
}

#[tokio::test]
async fn streams_that_cannot_move_end_with_an_error_and_are_billed_for_what_arrived() {
    let mut rig = Rig::start().await;
    let eager = json!({"tool_choice": "required", "rowen_hold_back": false});
    for mut request in [json!({"logprobs": true}), json!({"n": 2}), eager] {
        request["stream"] = true.into();
        rig.engines[0].after(3, [Act::Die]);
        assert_eq!(rig.post(CHAT, chat(request)).await.story(), "3 4 stream_interrupted");
    }
    assert!(rig.engines[1].state().seen.is_empty());
    assert_eq!(rig.billed().await, [3, 9, 0, 6]);
}

/// A token of a chat, as vLLM sends it with the middleware `rowen.vllm`.
fn reported(count: u32, delta: Value) -> Act {
    let usage = json!({"prompt_tokens": 3, "completion_tokens": count});
    let chunk = json!({"choices": [{"delta": delta}], "usage": usage});
    Act::Send(format!(": rowen-tokens {count}\n\ndata: {chunk}\n\n"))
}

#[tokio::test]
async fn an_unfinished_call_is_neither_delivered_nor_billed() {
    let thought = |text| reported(1, json!({"reasoning": text}));
    let call = |count, name| reported(count, json!({"tool_calls": [{"function": {"name": name}}]}));
    let finish = event(json!({"choices": [{"finish_reason": "tool_calls"}]}));
    for (replayed, ending, output) in [("hm", "[DONE]", 2), ("oh", "stream_interrupted", 1)] {
        let mut rig = Rig::start().await;
        rig.engines[0].after(1, [thought("hm"), reported(2, json!({})), call(3, "lost"), Act::Die]);
        rig.engines[1].after(1, [thought(replayed), call(2, "kept"), finish.clone(), done()]);
        let reply = rig.post(CHAT, chat(json!({"stream": true, "tools": [{}]}))).await;
        assert_eq!(reply.story(), ending);
        let counts = ["hm", "oh", "lost", "rowen", "kept"].map(|it| reply.text.matches(it).count());
        assert_eq!(counts, [1, 0, 0, 0, usize::from(replayed == "hm")]);
        assert_eq!(rig.engines[1].state().seen[0].body["vllm_xargs"]["rowen_tokens"], "1");
        assert_eq!(rig.billed().await, [1, 3, 0, output]);
    }
}

#[tokio::test]
async fn a_client_receives_comments_while_a_call_is_held_back() {
    let rig = Rig::with("vllm", |config| config.keep_alive = Duration::from_millis(20)).await;
    rig.engines[0].after(1, [reported(1, json!({"tool_calls": [{}]})), Act::Hang]);
    let mut body = rig.send("POST", CHAT, &[KEY], chat(json!({"stream": true}))).await.into_body();
    until(async || rig.engines[0].state().hanging == 1).await;
    let mut text = String::new();
    while !(text.contains("role") && text.ends_with(&": keep-alive\n\n".repeat(3))) {
        let bytes = body.frame().await.unwrap().unwrap().into_data().unwrap();
        text.push_str(str::from_utf8(&bytes).unwrap());
    }
    assert!(!text.contains("tool_calls"));
}

#[tokio::test]
async fn llama_cpp_continues_reasoning_from_a_prefill() {
    let mut rig = Rig::with("llama.cpp", |_| {}).await;
    let chunk = |delta: Value, finish: Option<&str>, prompt_n: u32, predicted_n: u32| {
        let timings = json!({"prompt_n": prompt_n, "predicted_n": predicted_n});
        event(json!({"choices": [{"delta": delta, "finish_reason": finish}], "timings": timings}))
    };
    let thought = |text, count| chunk(json!({"reasoning_content": text}), None, 10, count);
    rig.engines[0].then([thought("hm", 2), thought("\n", 3), Act::Die]);
    rig.engines[1].then([Act::Json(200, json!({"prompt": "<think>unfinished"}).to_string())]);
    rig.engines[1].then([chunk(json!({}), Some("length"), 12, 1), done()]);
    rig.engines[1].then([chunk(json!({"content": "yes"}), Some("stop"), 12, 4), done()]);
    let reply = rig.post(CHAT, chat(json!({"stream": true, "max_tokens": 9}))).await;
    assert_eq!(reply.story(), "yes[DONE]");
    let sent = rig.engines[1].state().seen.pop().unwrap().body;
    assert_eq!(sent["messages"][1]["reasoning_content"], "hm");
    assert_eq!(sent["max_tokens"], 7);
    assert_eq!(rig.billed().await, [1, 10, 0, 6]);
}

#[tokio::test]
async fn another_tokenizer_prevents_a_continuation() {
    let rig = Rig::with("vllm", |config| config.hold = Duration::from_millis(100)).await;
    rig.change(|catalog| filler(catalog).instances[1].revision = 9).await;
    // The changed instance counts as new, and has no other load until the next exchange.
    rig.synced().await;
    rig.engines[0].after(2, [Act::Die]);
    assert_eq!(rig.post(CHAT, chat(json!({"stream": true}))).await.story(), "3 stream_interrupted");
    assert!(rig.engines[1].state().seen.is_empty());
}

#[tokio::test]
async fn sglang_continues_completions_and_replays_chats() {
    let rig = Rig::with("sglang", |_| {}).await;
    rig.engines[0].after(2, [Act::Die]);
    assert_eq!(rig.post(CHAT, chat(json!({"stream": true}))).await.story(), "3 4 5 6 7 [DONE]");
    assert!(rig.engines[0].state().seen[0].body["return_token_ids"].is_null());
    rig.engines[0].after(2, [Act::Die]);
    let request = json!({"model": "m", "prompt": "hi", "stream": true, "max_tokens": 3});
    assert_eq!(rig.post("/v1/completions", request).await.story(), "3 4 5 [DONE]");
}

#[tokio::test]
async fn llama_cpp_continues_only_if_the_tokens_spell_the_delivered_text() {
    let mut rig = Rig::with("llama.cpp", |_| {}).await;
    let token = |mut choice: Value, id: u32, text: &str, prompt_n: u32, predicted_n: u32| {
        choice["logprobs"] = json!({"content": [{"id": id, "token": text}]});
        event(
            json!({"choices": [choice], "timings": {"cache_n": 1, "prompt_n": prompt_n, "predicted_n": predicted_n}}),
        )
    };
    let delta = |id, text: &str, n| token(json!({"delta": {"content": text}}), id, text, 9, n);
    let json = |value: Value| [Act::Json(200, value.to_string())];
    for (spelled, expect) in [("<p>a😀b", "a😀bc[DONE]"), ("<p>a 😀b", "a😀bstream_interrupted")]
    {
        // The emoji takes three tokens, and its chunk has the ID of the last.
        rig.engines[0].then([delta(5, "a", 1), delta(218, "😀", 4), delta(6, "b", 5), Act::Die]);
        rig.engines[1].then(json(json!({"prompt": "<p>"})));
        rig.engines[1].then(json(json!({"tokens": [1, 5, 216, 217, 218, 6]})));
        rig.engines[1].then(json(json!({"content": spelled})));
        if !expect.ends_with("[DONE]") {
            // The engine allows no prefill either, and then generates another answer.
            rig.engines[1].then(json(json!({"prompt": "<p>"})));
        }
        rig.engines[1]
            .then([token(json!({"text": "c", "finish_reason": "stop"}), 7, "c", 14, 1), done()]);
        let reply = rig.post(CHAT, chat(json!({"stream": true, "max_tokens": 9}))).await;
        assert_eq!(reply.story(), expect);
        assert!(!reply.text.contains("timings") && !reply.text.contains("logprobs"));
    }
    let seen = rig.engines[1].state().seen.clone();
    assert_eq!(seen[1].body["content"], json!(["<p>", 5, "😀", 6]));
    assert_eq!(
        json!([seen[3].body["prompt"], seen[3].body["max_tokens"]]),
        json!([[1, 5, 216, 217, 218, 6], 4])
    );
    assert_eq!(rig.billed().await, [2, 18, 2, 11]);
}

#[tokio::test]
async fn responses_and_messages_end_with_their_own_error_events() {
    let mut rig = Rig::start().await;
    let start = json!({"type": "message_start", "message": {"usage": {"input_tokens": 4}}});
    let stop = event(json!({"type": "message_stop"}));
    rig.engines[0].then([event(start), event(json!({"type": "content_block_delta"})), stop]);
    let reply = rig.post("/v1/messages", chat(json!({"stream": true}))).await;
    assert!(reply.text.contains("event: error\n") && !reply.text.contains("message_stop"));
    assert_eq!(reply.events()[2]["error"]["type"], "api_error");
    rig.engines[0].then([event(json!({"type": "response.output_text.delta"})), Act::Die]);
    rig.engines[1].then([event(
        json!({"type": "response.incomplete", "response": {"usage": {"input_tokens": 30}}}),
    )]);
    let last = rig.post("/v1/responses", chat(json!({"stream": true}))).await.events().remove(1);
    assert_eq!(
        [&last["type"], &last["code"], &last["error"]["code"]],
        ["error", "stream_interrupted", "stream_interrupted"]
    );
    until(async || rig.reported()[1] > 4).await;
    assert_eq!(rig.billed().await, [2, 34, 0, 2]);
}

#[tokio::test]
async fn whole_answers_are_retried_elsewhere() {
    let mut rig = Rig::start().await;
    let aborted = json!({"choices": [{"finish_reason": "abort"}], "usage": {"prompt_tokens": 3}});
    for act in [
        Act::Die,
        Act::Json(503, "{}".into()),
        Act::Json(200, "{\"cho".into()),
        Act::Json(200, aborted.to_string()),
    ] {
        rig.engines[0].then([act]);
        assert_eq!(
            rig.post(CHAT, chat(json!({}))).await.json()["choices"][0]["message"]["content"],
            "whole"
        );
    }
    rig.engines.iter().for_each(|engine| (0..2).for_each(|_| engine.then([Act::Die])));
    assert_eq!(rig.post(CHAT, chat(json!({}))).await.error(), (502, "engine_failed".into()));
    assert_eq!(rig.billed().await, [4, 12, 0, 20]);
}

#[tokio::test]
async fn a_preemption_that_is_announced_late_does_not_count_against_a_request() {
    let rig = Rig::start().await;
    let announced = Arc::new(Notify::new());
    rig.engines[0].then([Act::Die]);
    rig.engines[1].then([Act::Await(announced.clone()), Act::Die]);
    let announce = async {
        until(async || rig.engines[1].state().seen.len() == 1).await;
        rig.change(|catalog| filler(catalog).instances[0].is_leaving = true).await;
        announced.notify_one();
    };
    let (reply, ()) = tokio::join!(rig.post(CHAT, chat(json!({}))), announce);
    assert_eq!(reply.error(), (502, "engine_failed".into()));
    assert!(!reply.headers.contains_key("x-should-retry"));
}

#[tokio::test]
async fn a_request_that_is_preempted_with_the_last_instance_is_told_to_retry() {
    let check = async |ending: Act, is_removed: bool| {
        let rig = Rig::with("vllm", |config| config.hold = Duration::from_millis(100)).await;
        rig.change(|catalog| filler(catalog).instances.truncate(1)).await;
        let sigterm = Arc::new(Notify::new());
        rig.engines[0].then([Act::Await(sigterm.clone()), ending]);
        let preempt = async {
            until(async || rig.engines[0].state().seen.len() == 1).await;
            rig.change(|catalog| match is_removed {
                true => filler(catalog).instances.clear(),
                false => filler(catalog).instances[0].is_leaving = true,
            })
            .await;
            sigterm.notify_one();
        };
        let (reply, ()) = tokio::join!(rig.post(CHAT, chat(json!({}))), preempt);
        assert_eq!(reply.error(), (503, "model_unavailable".into()));
        assert_eq!(reply.headers["retry-after"], "5");
    };
    check(Act::Die, false).await;
    check(Act::Die, true).await;
    check(Act::Json(500, "{}".into()), false).await;
}

#[tokio::test]
async fn a_hanging_engine_is_left_after_the_stall_timeout() {
    let rig = Rig::with("vllm", |config| config.stall_timeout = Duration::from_secs(1)).await;
    rig.engines[0].after(2, [Act::Hang]);
    assert_eq!(rig.post(CHAT, chat(json!({"stream": true}))).await.story(), "3 4 5 6 7 [DONE]");
    until(async || rig.engines[0].state().cancelled == 1).await;
}

#[tokio::test]
async fn a_silent_instance_is_left_when_it_leaves_the_catalog() {
    let rig = Rig::start().await;
    rig.engines[0].after(2, [Act::Hang]);
    let response = rig.send("POST", CHAT, &[KEY], chat(json!({"stream": true}))).await;
    rig.change(|catalog| drop(filler(catalog).instances.remove(0))).await;
    until(async || rig.engines[0].state().cancelled == 1).await;
    assert_eq!(collect(response).await.story(), "3 4 5 6 7 [DONE]");
}

#[tokio::test]
async fn the_engine_is_told_when_a_client_leaves() {
    let rig = Rig::start().await;
    for (count, (stream, events)) in (1..).zip([(false, 0), (true, 0), (true, 2)]) {
        rig.engines[0].after(events, [Act::Hang]);
        tokio::select! {
            _ = rig.post(CHAT, chat(json!({"stream": stream}))) => panic!("the engine hangs"),
            () = until(async || rig.engines[0].state().hanging == count) => {}
        }
        until(async || rig.engines[0].state().cancelled == count).await;
        // A prompt that the engine has not reported is counted with another request.
        until(async || rig.reported()[..2] == [count as u64, 3 * count as u64]).await;
    }
    rig.synced().await;
    assert!(rig.cluster().syncs.last().unwrap().loads.is_empty());
    assert!(rig.engines[1].state().seen.is_empty());
}

#[tokio::test]
async fn a_whole_answer_may_outlast_the_stall_timeout() {
    let rig = Rig::with("vllm", |config| config.stall_timeout = Duration::from_millis(20)).await;
    let finish = Arc::new(Notify::new());
    rig.engines[0].then([Act::Await(finish.clone()), Act::Json(200, "{}".into())]);
    let wait = async {
        until(async || rig.engines[0].state().seen.len() == 1).await;
        rig.synced().await;
        finish.notify_one();
    };
    assert_eq!(tokio::join!(rig.post(CHAT, chat(json!({}))), wait).0.status, 200);
    assert!(rig.engines[1].state().seen.is_empty());
}

#[tokio::test]
async fn a_response_that_vllm_ends_during_its_shutdown_is_never_passed_on_as_completed() {
    let response = |id: &str| json!({"id": id, "status": "completed", "usage": {"input_tokens": 3, "output_tokens": 1}});
    let created = event(json!({"type": "response.created", "response": {"id": "r"}}));
    let completed = |id| event(json!({"type": "response.completed", "response": response(id)}));
    for (is_stream, has_middleware) in [(false, false), (true, false), (true, true)] {
        let (rig, resume) = (Rig::start().await, Arc::new(Notify::new()));
        let pause = Act::Await(resume.clone());
        if is_stream {
            let comment = if has_middleware { ": rowen-counts 0 1\n\n" } else { ": \n\n" };
            rig.engines[0].then([
                created.clone(),
                Act::Send(comment.into()),
                pause,
                completed("first"),
            ]);
            rig.engines[1].then([created.clone(), completed("second")]);
        } else {
            rig.engines[0].then([pause, Act::Json(200, response("first").to_string())]);
            rig.engines[1].then([Act::Json(200, response("second").to_string())]);
        }
        let stop = async {
            until(async || !rig.engines[0].state().seen.is_empty()).await;
            rig.change(|catalog| {
                let instance = &mut filler(catalog).instances[0];
                instance.endpoint.as_mut().unwrap().sigterm_unix_ms = Some(1);
                instance.is_leaving = true;
            })
            .await;
            resume.notify_one();
        };
        let request = json!({"model": "m", "input": "hi", "stream": is_stream});
        let (reply, ()) = tokio::join!(rig.post("/v1/responses", request), stop);
        assert!(reply.text.contains("completed"), "{}", reply.text);
        assert_eq!(reply.text.contains("first"), has_middleware, "{}", reply.text);
        assert_eq!(rig.engines[1].state().seen.is_empty(), has_middleware);
    }
}
