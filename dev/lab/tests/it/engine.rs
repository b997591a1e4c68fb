//! Tests the simulated engine and the load generator against each other, over HTTP.

use std::time::Duration;

use http::Method;
use rowen_lab::load::{Chat, Client, Failure, Load};
use rowen_lab::sim::engine::{Engine, expected_answer, prompt_tokens, serve};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::oneshot;

const KEY: &str = "key";

/// Returns the engine's URL, and a sender that stops the engine when it is dropped.
async fn start(warm_up: Duration, shutdown_timeout: Duration) -> (String, oneshot::Sender<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback has a free port");
    let url = format!("http://{}", listener.local_addr().expect("the listener is bound"));
    let (stop, stopped) = oneshot::channel();
    let engine = Engine::new("m", Some(KEY), warm_up, 0);
    tokio::spawn(serve(
        engine,
        listener,
        async { stopped.await.unwrap_or_default() },
        shutdown_timeout,
    ));
    (url, stop)
}

async fn ready() -> (Client, oneshot::Sender<()>) {
    let (url, stop) = start(Duration::ZERO, Duration::ZERO).await;
    (Client::new(&url, KEY), stop)
}

/// Returns the JSON of a response, or that of each event of a stream.
async fn post(client: &mut Client, path: &str, body: Value) -> Vec<Value> {
    let text =
        client.call(Method::POST, path, body.to_string()).await.expect("the request is valid");
    let lines = text.lines().map(|line| line.trim_start_matches("data: "));
    lines.filter_map(|line| serde_json::from_str(line).ok()).collect()
}

fn text(events: &[Value], pointer: &str) -> String {
    events.iter().filter_map(|event| event.pointer(pointer)?.as_str()).collect()
}

async fn wait_for_running(url: &str, count: u32) {
    let (mut client, line) =
        (Client::new(url, KEY), format!("\nvllm:num_requests_running {count}\n"));
    let wait = async {
        while !client
            .call(Method::GET, "/metrics", String::new())
            .await
            .is_ok_and(|text| text.contains(&line))
        {}
    };
    tokio::time::timeout(Duration::from_secs(30), wait).await.expect(&line);
}

#[tokio::test]
async fn a_load_receives_the_expected_text_and_usage() {
    let (url, _stop) = start(Duration::ZERO, Duration::ZERO).await;
    for stream in [true, false] {
        let chat = Chat { stream, ..Chat::new("m", "one two", 20) };
        let tally = Load::run(std::slice::from_ref(&url), KEY, &chat, 3, 10).await;
        assert_eq!((tally.served, tally.first_failure), (10, None));
        assert_eq!(
            (tally.usage.prompt_tokens, tally.usage.completion_tokens, tally.received_tokens),
            (60, 200, 200)
        );
    }
}

#[tokio::test]
async fn every_api_generates_the_same_answer() {
    let (mut client, _stop) = ready().await;
    let messages = json!([{"role": "user", "content": [{"type": "text", "text": "hello there"}]}]);
    for (path, stream, pointer) in [
        ("/v1/messages", false, "/content/0/text"),
        ("/v1/messages", true, "/delta/text"),
        ("/v1/responses", false, "/output/0/content/0/text"),
        ("/v1/responses", true, "/delta"),
    ] {
        let body = json!({
            "messages": messages, "input": "hello there", "max_tokens": 7, "max_output_tokens": 7, "stream": stream,
        });
        let events = post(&mut client, path, body).await;
        assert_eq!(text(&events, pointer), expected_answer("hello there", 7), "{path} {stream}");
    }
    let counted =
        post(&mut client, "/v1/messages/count_tokens", json!({"messages": messages})).await;
    assert_eq!(counted[0]["input_tokens"], prompt_tokens("hello there"));
    let embedded = post(&mut client, "/v1/embeddings", json!({"input": ["a b", "c"]})).await;
    assert_eq!(
        (&embedded[0]["data"][1]["index"], &embedded[0]["usage"]["prompt_tokens"]),
        (&json!(1), &json!(3))
    );
}

#[tokio::test]
async fn an_answer_continues_from_its_token_ids_to_the_same_end() {
    let (mut client, _stop) = ready().await;
    let request = json!({
        "messages": [{"role": "user", "content": "hello"}], "stream": true, "return_token_ids": true,
        "stream_options": {"include_usage": true, "continuous_usage_stats": true},
    });
    let events = post(&mut client, "/v1/chat/completions", request).await;
    let mut prompt = events[0]["prompt_token_ids"].as_array().unwrap().clone();
    for delivered in 1..events.len() - 1 {
        assert_eq!(events[delivered]["usage"]["completion_tokens"], delivered);
        prompt.push(events[delivered]["choices"][0]["token_ids"][0].clone());
        let rest_of_context = 131_072 - prompt.len();
        let rest = json!({"prompt": prompt, "max_tokens": rest_of_context, "stream": true});
        let rest = post(&mut client, "/v1/completions", rest).await;
        assert_eq!(
            text(&rest, "/choices/0/text"),
            text(&events[delivered + 1..], "/choices/0/delta/content")
        );
        assert_eq!(text(&rest, "/choices/0/finish_reason"), "stop");
    }
    let start = json!({
        "prompt": events[0]["prompt_token_ids"], "max_tokens": null, "stream": true,
        "stream_options": {"include_usage": true},
    });
    let start = post(&mut client, "/v1/completions", start).await;
    assert_eq!(start.last().unwrap()["usage"]["completion_tokens"], 16);
    assert_eq!(text(&start, "/choices/0/finish_reason"), "length");
}

#[tokio::test]
async fn a_stream_has_the_text_and_counts_of_the_whole_answer() {
    let (mut client, _stop) = ready().await;
    let plain = post(&mut client, "/v1/completions", json!({"prompt": "a"})).await;
    let plain = text(&plain, "/choices/0/text");
    for (interval, stop) in [(1, "never"), (3, "never"), (1, &plain[20..31]), (4, &plain[..2])] {
        let mut body =
            json!({"prompt": ["a", "b c"], "n": 2, "stop": stop, "stream_interval": interval});
        let whole = post(&mut client, "/v1/completions", body.clone()).await.remove(0);
        assert_eq!(whole["choices"][1]["text"].as_str(), plain.split(stop).next());
        (body["stream"], body["stream_options"]) = (true.into(), json!({"include_usage": true}));
        let events = post(&mut client, "/v1/completions", body).await;
        assert_eq!(events.last().unwrap()["usage"], whole["usage"]);
        for index in 0..4 {
            let mut own = events.clone();
            own.retain(|event| event["choices"][0]["index"] == index);
            assert_eq!(text(&own, "/choices/0/text"), whole["choices"][index]["text"]);
        }
    }
}

#[tokio::test]
async fn prompts_are_cached_separately_for_each_salt() {
    let (mut client, _stop) = ready().await;
    for (salt, cached) in [("a", 0), ("a", 32), ("b", 0)] {
        let mut chat = Chat::new("m", &"word ".repeat(40), 1);
        chat.extra.insert("cache_salt".into(), salt.into());
        assert_eq!(client.chat(&chat).await.unwrap().usage.cached_tokens, cached);
    }
}

#[tokio::test]
async fn requests_are_rejected_with_a_status_that_names_the_cause() {
    let (url, _stop) = start(Duration::ZERO, Duration::ZERO).await;
    let (warming, _stop) = start(Duration::from_secs(3_600), Duration::ZERO).await;
    for (url, key, max_tokens, expected) in [
        (&url, "wrong", 1, 401),
        (&url, KEY, 0, 400),
        (&url, KEY, u64::MAX, 400),
        (&warming, KEY, 1, 503),
    ] {
        let failure =
            Client::new(url, key).chat(&Chat::new("m", "hi", max_tokens)).await.unwrap_err();
        assert!(
            matches!(failure, Failure::Rejected { status, .. } if status == expected),
            "{failure}"
        );
    }
}

#[tokio::test]
async fn a_stream_that_ends_early_is_a_failure() {
    let (mut client, _stop) = ready().await;
    let mut chat = Chat::new("m", "hi", 10);
    chat.extra.insert("sim".into(), json!({"fault": "cut", "after_tokens": 4}));
    let failure = client.chat(&chat).await.unwrap_err();
    assert!(
        matches!(&failure, Failure::Interrupted { text, .. } if *text == expected_answer("hi", 4)),
        "{failure:?}"
    );
}

#[tokio::test]
async fn a_disconnect_stops_a_hanging_answer() {
    let (url, _stop) = start(Duration::ZERO, Duration::ZERO).await;
    let mut chat = Chat::new("m", "hi", 10);
    chat.extra.insert("sim".into(), json!({"fault": "half_event"}));
    let load = Load::start(std::slice::from_ref(&url), KEY, &chat, 2);
    wait_for_running(&url, 2).await;
    drop(load);
    wait_for_running(&url, 0).await;
}

#[tokio::test]
async fn answers_finish_only_within_the_shutdown_timeout() {
    for (timeout_s, interval_ms, finishes) in [(60, 20, true), (0, 60_000, false)] {
        let (url, stop) = start(Duration::ZERO, Duration::from_secs(timeout_s)).await;
        let (mut client, mut chat) = (Client::new(&url, KEY), Chat::new("m", "hi", 20));
        chat.extra.insert("sim".into(), json!({"token_interval_ms": interval_ms}));
        let (answer, ()) = tokio::join!(client.chat(&chat), async {
            wait_for_running(&url, 1).await;
            drop(stop);
        });
        assert_eq!(answer.is_ok(), finishes, "{answer:?}");
    }
}
