//! What a request costs if its client leaves, its instance fails, or its price changes.

use serde_json::{Value, json};

use super::{
    engine::{Act, event},
    rig::{CHAT, KEY, Rig, chat, filler, until},
};

const COMPLETIONS: &str = "/v1/completions";

fn chunk(choice: Value, prompt: u64, output: u64) -> Act {
    event(
        json!({"choices": [choice], "usage": {"prompt_tokens": prompt, "completion_tokens": output}}),
    )
}

/// The client leaves after `events`. The engine answers the gateway's later requests with `later`.
async fn check(
    path: &str,
    mut request: Value,
    events: Vec<Act>,
    later: Vec<Act>,
    expected: [u64; 2],
) {
    let rig = Rig::start().await;
    rig.engines[0].then([events, vec![Act::Hang]].concat());
    later.into_iter().for_each(|act| rig.engines[0].then([act]));
    (request["stream"], request["model"]) = (true.into(), "m".into());
    let response = rig.send("POST", path, &[KEY], request).await;
    until(async || rig.engines[0].state().hanging == 1).await;
    rig.synced().await;
    drop(response);
    until(async || rig.reported() == [1, expected[0], 0, expected[1]]).await;
}

#[tokio::test]
async fn each_choice_and_each_prompt_is_counted() {
    let text =
        |index: u64, prompt, output| chunk(json!({"index": index, "text": "x"}), prompt, output);
    let request = json!({"prompt": ["a", "b"], "n": 2});
    let all = vec![text(0, 1, 25), text(1, 1, 25), text(3, 5, 20), text(0, 1, 50)];
    check(COMPLETIONS, request.clone(), all, vec![], [6, 95]).await;
    let last = chunk(json!({"text": "x", "finish_reason": "length"}), 1, 1);
    let totals = event(json!({"choices": [], "usage": {"prompt_tokens": 6}}));
    let [Act::Send(last), Act::Send(totals)] = [last, totals] else { unreachable!() };
    let recount = Act::Send(last + &totals + "data: [DONE]\n\n");
    check(COMPLETIONS, request, vec![text(0, 1, 4)], vec![recount], [6, 4]).await;
}

#[tokio::test]
async fn tokens_whose_text_is_withheld_are_counted() {
    for choice in [json!({"delta": {}, "logprobs": {"content": [{}]}}), json!({"delta": {}})] {
        let request = chat(json!({"stop": ["###"], "logprobs": true}));
        check(CHAT, request, vec![chunk(choice, 3, 200)], vec![], [3, 200]).await;
    }
}

#[tokio::test]
async fn deltas_without_a_count_are_tokenized_or_cost_their_bytes() {
    let delta = || vec![event(json!({"type": "response.output_text.delta", "delta": "one two"}))];
    let prompt =
        event(json!({"type": "response.incomplete", "response": {"usage": {"input_tokens": 5}}}));
    let tokens = Act::Json(200, json!({"count": 2}).to_string());
    check("/v1/responses", json!({"input": "hi"}), delta(), vec![prompt, tokens], [5, 2]).await;
    // The second engine's usual answer is no count either. The context limits the prompt to 8 tokens.
    let missing = Act::Json(404, "{}".into());
    check("/v1/responses", json!({"input": "hi"}), delta(), vec![missing], [8, 7]).await;
}

#[tokio::test]
async fn the_name_of_a_tool_is_output() {
    let tokens = || Act::Json(200, json!({"count": 3}).to_string());
    let (tool, usage) = (json!({"name": "get_weather"}), json!({"usage": {"input_tokens": 5}}));
    let events = vec![
        event(json!({"type": "message_start", "message": usage})),
        event(json!({"type": "content_block_start", "content_block": tool})),
    ];
    let request = chat(json!({"rowen_hold_back": false}));
    check("/v1/messages", request, events, vec![tokens()], [5, 3]).await;
    let events = vec![
        event(json!({"type": "response.created", "response": usage})),
        event(json!({"type": "response.output_item.added", "item": tool})),
    ];
    let request = json!({"input": "hi", "rowen_hold_back": false});
    check("/v1/responses", request, events, vec![tokens()], [5, 3]).await;
}

#[tokio::test]
async fn an_answer_without_usage_costs_an_upper_bound() {
    let mut rig = Rig::start().await;
    rig.engines[0].then([Act::Json(200, json!({"choices": []}).to_string())]);
    rig.post(CHAT, chat(json!({"max_tokens": 4}))).await;
    assert_eq!(rig.billed().await, [1, 8, 0, 4]);
}

#[tokio::test]
async fn a_complete_stream_without_usage_costs_an_upper_bound() {
    for name in ["vllm", "llama.cpp"] {
        let rig = Rig::with(name, |_| ()).await;
        let choice = json!({"delta": {"content": "one two"}, "finish_reason": "stop"});
        rig.engines[0].then([event(json!({"choices": [choice]})), super::engine::done()]);
        rig.engines.iter().for_each(|engine| engine.then([Act::Json(404, "{}".into())]));
        assert_eq!(rig.post(CHAT, chat(json!({"stream": true}))).await.story(), "one two[DONE]");
        until(async || rig.reported() == [1, 8, 0, 7]).await;
    }
}

#[tokio::test]
async fn a_failed_instance_does_not_make_a_cached_prompt_cost_more() {
    let mut rig = Rig::start().await;
    rig.change(|it| it.models[0].price.as_mut().unwrap().cached_micros = 1).await;
    for (stream, events) in [(true, 2), (false, 0)] {
        rig.engines[0].after(events, [Act::Die]);
        let request = json!({"model": "m", "prompt": "hi", "stream": stream, "max_tokens": 4});
        assert_eq!(rig.post(COMPLETIONS, request).await.status, 200);
    }
    assert_eq!(rig.billed().await, [2, 0, 6, 8]);
}

#[tokio::test]
async fn a_stream_does_not_continue_inside_a_character() {
    for (tail, is_continued) in [("a b", true), ("a \u{fffd}", false)] {
        let rig = Rig::start().await;
        let choice = json!({"text": "a", "prompt_token_ids": [1], "token_ids": [2, 3]});
        rig.engines[0].then([chunk(choice, 1, 2), Act::Die]);
        rig.engines[1].then([Act::Json(200, json!({"prompt": tail}).to_string())]);
        let request = json!({"model": "m", "prompt": "hi", "stream": true, "max_tokens": 4});
        let reply = rig.post(COMPLETIONS, request).await;
        assert_eq!(reply.text.contains("stream_interrupted"), !is_continued, "{}", reply.text);
    }
}

#[tokio::test]
async fn a_stream_keeps_the_price_of_its_admission() {
    let mut rig = Rig::start().await;
    let set_price = |from_ms| {
        move |it: &mut rowen_api::v1::CatalogUpdate| {
            it.models[0].price.as_mut().unwrap().from_unix_ms = from_ms;
            filler(it).instances.truncate(1);
        }
    };
    rig.change(set_price(1)).await;
    let resume = std::sync::Arc::new(tokio::sync::Notify::new());
    rig.engines[0]
        .after(2, [Act::Await(resume.clone()), chunk(json!({"text": "x"}), 3, 5), Act::Hang]);
    let response = rig.send("POST", CHAT, &[KEY], chat(json!({"stream": true}))).await;
    rig.change(set_price(2)).await;
    resume.notify_one();
    until(async || rig.reported()[3] == 5).await;
    drop(response);
    rig.billed().await;
    assert!(
        rig.cluster().reports.iter().flat_map(|it| &it.lines).all(|line| line.priced_unix_ms == 1)
    );
}
