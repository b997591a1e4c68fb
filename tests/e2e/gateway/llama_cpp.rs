//! Metering of the behavior in which llama.cpp differs from vLLM. `tests/engines/conformance.py` checks that behavior.

use serde_json::{Value, json};

use super::{
    engine::{Act, done, event},
    rig::{CHAT, KEY, Rig, chat, until},
};

const COMPLETIONS: &str = "/v1/completions";

async fn start() -> Rig {
    Rig::with("llama.cpp", |_| {}).await
}

fn usage(prompt: u64, output: u64) -> Value {
    json!({"prompt_tokens": prompt, "completion_tokens": output})
}

#[tokio::test]
async fn the_engine_receives_the_numbers_that_were_reserved() {
    let rig = start().await;
    rig.post(CHAT, chat(json!({"max_tokens": "2", "n": 1.5}))).await;
    rig.post("/v1/responses", json!({"model": "m", "input": "hi", "n": 2, "n_cmpl": 2})).await;
    let seen = rig.engines[0].state().seen.clone();
    assert_eq!((&seen[0].body["max_tokens"], &seen[0].body["n"]), (&json!(2), &json!(2)));
    assert_eq!((seen[1].body.get("n"), seen[1].body.get("n_cmpl")), (None, None));
}

#[tokio::test]
async fn a_whole_answer_with_several_choices_is_tokenized_or_costs_an_upper_bound() {
    // The context limits each prompt to 8 tokens.
    for (prompt, n, status, expected) in [
        (json!("a"), 2, 200, [1, 1, 0, 6]),
        (json!("a"), 2, 404, [1, 1, 0, 8]),
        (json!(["a", "b"]), 1, 200, [1, 12, 0, 6]),
    ] {
        let rig = start().await;
        let answer = json!({"choices": [{"text": "one"}, {"text": "two"}], "usage": usage(1, 4)});
        rig.engines[0].then([Act::Json(200, answer.to_string())]);
        let tokens = if status == 200 { json!({"tokens": [1, 2, 3, 4, 5, 6]}) } else { json!({}) };
        for _ in 0..=prompt.as_array().map_or(0, Vec::len) {
            rig.engines.iter().for_each(|it| it.then([Act::Json(status, tokens.to_string())]));
        }
        rig.post(COMPLETIONS, json!({"model": "m", "prompt": prompt, "n": n, "max_tokens": 4}))
            .await;
        until(async || rig.reported() == expected).await;
    }
}

#[tokio::test]
async fn a_list_of_prompts_is_not_billed_as_its_first_after_a_disconnect() {
    let rig = start().await;
    rig.engines[0].then([Act::Hang]);
    let request = json!({"model": "m", "prompt": ["a", "b"], "max_tokens": 4});
    tokio::select! {
        _ = rig.send("POST", COMPLETIONS, &[KEY], request) => panic!("the engine has answered"),
        () = until(async || rig.engines[0].state().hanging == 1) => {}
    }
    until(async || rig.reported() == [1, 16, 0, 0]).await;
}

#[tokio::test]
async fn the_last_token_of_each_streamed_choice_is_counted() {
    let mut rig = start().await;
    let timings = json!({"prompt_n": 3, "predicted_n": 4});
    let choice = |index: u64| {
        [
            json!({"choices": [{"index": index, "delta": {"content": "x"}}], "timings": timings}),
            json!({"choices": [{"index": index, "delta": {}, "finish_reason": "stop"}]}),
            json!({"choices": [], "usage": usage(3, 5)}),
        ]
    };
    rig.engines[0].then(Vec::from_iter((0..2).flat_map(choice).map(event).chain([done()])));
    rig.post(CHAT, chat(json!({"stream": true, "n": 2}))).await;
    assert_eq!(rig.billed().await, [1, 3, 0, 10]);
}
