//! Cuts streams at any event, and joins them to streams that divide the same answer differently.

use proptest::{prelude::*, sample::Index, test_runner::RngSeed};
use serde_json::{Value, json};

use super::*;

const ROUTES: [Route; 3] = [Route::Chat, Route::Responses, Route::Messages];
const THOUGHT: &str = "Let me \"think\" 🙂";

fn transcript(route: Route, mut fields: Value) -> Transcript {
    (fields["model"], fields["stream"]) = ("m".into(), true.into());
    let request = Request::read(route, &fields.to_string().into(), 0, &[]).unwrap();
    Transcript::new(request.into(), Engine::Vllm)
}

/// The events for reasoning, text and the arguments of a call, with `width` characters in each delta.
fn stream(route: Route, id: &str, parts: [&str; 3], width: usize) -> Vec<Value> {
    let chunk = |delta: Value| json!({"id": id, "choices": [{"delta": delta}]});
    let pick =
        |events: [Value; 3]| events[ROUTES.iter().position(|it| *it == route).unwrap()].clone();
    let mut events = vec![pick([
        chunk(json!({"role": "assistant"})),
        json!({"type": "response.created", "response": {"id": id}}),
        json!({"type": "message_start", "message": {"id": id}}),
    ])];
    let names = [
        ["reasoning", "reasoning", "reasoning_text", "thinking"],
        ["content", "message", "output_text", "text"],
        ["tool_calls", "function_call", "function_call_arguments", "tool_use"],
    ];
    let mut items = Vec::new();
    for (at, (text, [key, item, delta, block])) in parts.into_iter().zip(names).enumerate() {
        let item = json!({"type": item, "id": format!("{id}-{at}")});
        events.push(pick([
            chunk(json!({})),
            json!({"type": "response.output_item.added", "output_index": at, "item": item}),
            json!({"type": "content_block_start", "index": at, "content_block": {"type": block}}),
        ]));
        for piece in Vec::from_iter(text.chars()).chunks(width).map(String::from_iter) {
            events.push(pick([
                chunk(json!({key: piece})),
                json!({"type": format!("response.{delta}.delta"), "item_id": item["id"], "delta": piece}),
                json!({"type": "content_block_delta", "delta": {"type": format!("{block}_delta"), block: piece}}),
            ]));
        }
        items.push(item);
    }
    if route == Route::Messages {
        events.push(json!({"type": "message_delta", "delta": {"stop_reason": "tool_use"}}));
    }
    events.push(pick([
        json!({"id": id, "choices": [{"finish_reason": "tool_calls"}]}),
        json!({"type": "response.completed", "response": {"id": id, "output": items}}),
        json!({"type": "message_stop"}),
    ]));
    events.iter_mut().zip(0..).for_each(|(event, at)| event["sequence_number"] = at.into());
    events
}

/// Returns the events that the client receives.
fn feed(transcript: &mut Transcript, events: &[Value]) -> Vec<Value> {
    let mut out = Vec::new();
    for event in events {
        if transcript.relay(format!("data: {event}\n\n").as_bytes(), &mut out) != Step::More {
            break;
        }
    }
    let out = String::from_utf8(out).unwrap();
    out.lines().filter_map(sse::data).map(|data| data.parse().unwrap()).collect()
}

fn content(events: &[Value]) -> String {
    let text = |event: &Value| match event.pointer("/choices/0/delta").unwrap_or(&event["delta"]) {
        Value::String(text) => text.clone(),
        delta => ["reasoning", "content", "tool_calls", "thinking", "text", "tool_use"]
            .map(|key| delta[key].as_str().unwrap_or(""))
            .concat(),
    };
    events.iter().map(text).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

    #[test]
    fn a_stream_that_moves_is_one_answer_with_the_last_instances_call(
        route in prop::sample::select(&ROUTES[..]),
        cuts in prop::collection::vec((any::<Index>(), 1..5_usize), 1..4),
    ) {
        let (mut transcript, mut received) = (transcript(route, json!({})), Vec::new());
        for (id, (cut, width)) in cuts.into_iter().enumerate() {
            let events = stream(route, &id.to_string(), [THOUGHT, "Héllo", "{lost}"], width);
            received.extend(feed(&mut transcript, &events[..=cut.index(events.len() - 1)]));
            transcript.take_back();
            transcript.moved(Some(Start::Replay));
        }
        received.extend(feed(&mut transcript, &stream(route, "last", [THOUGHT, "Héllo", "{kept}"], 3)));
        prop_assert_eq!(content(&received), format!("{THOUGHT}Héllo{{kept}}"));
        let mut parts = Vec::new();
        for (at, event) in received.iter().enumerate() {
            prop_assert_eq!(&event["sequence_number"], at);
            prop_assert!(event.get("id").or(event.pointer("/response/id")).is_none_or(|id| id == "0"));
            parts.extend(event.get("item").or(event.get("content_block")));
            prop_assert!(event.get("item_id").is_none_or(|id| *id == parts.last().unwrap()["id"]));
            prop_assert!(event.pointer("/response/output").is_none_or(|all| *all == json!(parts)));
        }
        prop_assert_eq!(parts.len(), if route == Route::Chat { 0 } else { 3 });
    }
}

#[test]
fn a_replay_that_differs_delivers_nothing() {
    for route in ROUTES {
        for other in [["ax", "cd"], ["a", "cde"], ["abb", "cd"], ["ab", "c"], ["ab", "cx"]] {
            let mut transcript = transcript(route, json!({}));
            let first = feed(&mut transcript, &stream(route, "a", ["ab", "cd", "{}"], 1)[..7]);
            assert_eq!(content(&first), "abcd");
            transcript.moved(Some(Start::Replay));
            let second = stream(route, "b", [other[0], other[1], "{}"], 1);
            assert!(feed(&mut transcript, &second).is_empty(), "{route:?} {other:?}");
            assert!(transcript.journal.is_none());
        }
    }
}

#[test]
fn the_request_decides_what_is_held_back() {
    let check = |route, fields: Value, expected: &str| {
        let events = stream(route, "a", ["a", "b", "c"], 1);
        assert_eq!(content(&feed(&mut transcript(route, fields), &events[..7])), expected);
    };
    let format = json!({"type": "json_schema"});
    check(Route::Chat, json!({"tool_choice": "auto"}), "ab");
    check(Route::Chat, json!({"tool_choice": "required"}), "a");
    check(Route::Chat, json!({"response_format": format}), "a");
    check(Route::Chat, json!({"response_format": format, "rowen_hold_back": false}), "abc");
    check(Route::Chat, json!({"logprobs": true}), "abc");
    check(Route::Responses, json!({"text": {"format": {"type": "text"}}}), "ab");
    check(Route::Responses, json!({"text": {"format": format}}), "a");
    check(Route::Messages, json!({"tool_choice": {"type": "auto"}}), "ab");
    check(Route::Messages, json!({"output_config": {"format": format}}), "a");
}

#[test]
fn a_call_above_the_memory_limit_is_delivered_early() {
    let mut transcript = transcript(Route::Chat, json!({}));
    let events = stream(Route::Chat, "a", ["a", "b", "cd"], 1);
    assert_eq!(content(&feed(&mut transcript, &events[..7])), "ab");
    transcript.hold.as_mut().unwrap().events.extend(vec![b' '; MAX_KEPT_BYTES]);
    transcript.hold.as_mut().unwrap().events.push(b'\n');
    assert_eq!(content(&feed(&mut transcript, &events[7..8])), "cd");
    assert_eq!(transcript.kept_bytes(), 0);
}

#[test]
fn prefilled_text_keeps_its_place_if_the_engine_adds_none() {
    let check = |route, event: Value, key: &str, expected: Value| {
        let mut transcript = transcript(route, json!({"rowen_hold_back": false}));
        let events = stream(route, "a", ["a", "b", "c"], 1);
        feed(&mut transcript, &events[..5]);
        transcript.moved(Some(Start::Prefill { tokens: 2 }));
        let received = feed(&mut transcript, &[event, events[events.len() - 1].clone()]);
        assert_eq!(received[0][key], expected);
    };
    let call =
        json!({"type": "content_block_start", "index": 1, "content_block": {"type": "tool_use"}});
    check(Route::Messages, call, "index", json!(2));
    let done = json!({"type": "response.output_text.done", "item_id": "new"});
    check(Route::Responses, done, "item_id", json!("a-1"));
}

#[test]
fn a_word_that_a_stop_string_has_split_costs_no_extra_tokens() {
    let deltas = ["The", " lighthou"]
        .map(|text| json!({"type": "response.output_text.delta", "delta": text}));
    let (mut plain, mut out) =
        (transcript(Route::Responses, json!({"stop": [" the"]})), Vec::new());
    feed(&mut plain, &deltas);
    let mut counted = plain.clone();
    counted.relay(b": rowen-counts 0 2\n\n", &mut out);
    assert_eq!((counted.upper_bound(0).output, out.len()), (2, 0));
    assert_eq!([plain, counted].map(Transcript::into_uncounted), ["The ", "The lighthou"]);
}
