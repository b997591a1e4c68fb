//! Limits on memory and connections, TLS, and shutdown.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use http_body_util::Full;
use hyper_util::rt::{TokioExecutor, TokioIo};
use rowen_gateway::Gateway;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::{
    engine::Act,
    rig::{CHAT, KEY, Rig, chat, collect, until},
};

fn head(framing: &str) -> String {
    format!("POST {CHAT} HTTP/1.1\r\nhost: x\r\nx-api-key: sk-a\r\n{framing}\r\n\r\n")
}

async fn status_of(rig: &Rig, request: String) -> String {
    let (mut socket, mut line) = (rig.connect().await, [0; 12]);
    socket.write_all(request.as_bytes()).await.unwrap();
    socket.read_exact(&mut line).await.unwrap();
    String::from_utf8_lossy(&line[9..]).into()
}

#[tokio::test]
async fn large_bodies_are_refused_and_leave_room_for_small_ones() {
    let rig =
        Rig::with("vllm", |it| (it.max_body_bytes, it.max_buffered_bytes) = (1 << 20, 2 << 20))
            .await;
    assert_eq!(status_of(&rig, head("content-length: 100000000")).await, "413");
    let chunked = head("transfer-encoding: chunked") + "200000\r\n" + &"x".repeat(2 << 20);
    assert_eq!(status_of(&rig, chunked).await, "413");
    let body = chat(json!({"numbers": Vec::from_iter(0..100_000)})).to_string();
    let chunks = format!("{:x}\r\n{body}\r\n0\r\n\r\n", body.len());
    assert_eq!(status_of(&rig, head("transfer-encoding: chunked") + &chunks).await, "200");
    assert!(rig.engines[0].state().seen[0].body["numbers"] == json!(Vec::from_iter(0..100_000)));
    until(async || rig.metric("buffered_bytes").await == 0).await;
    let mut slow = rig.connect().await;
    slow.write_all(head("content-length: 1000000").as_bytes()).await.unwrap();
    until(async || rig.metric("buffered_bytes").await == 1_000_000).await;
    assert_eq!(status_of(&rig, head("content-length: 1000000")).await, "529");
    assert_eq!(rig.post(CHAT, chat(json!({}))).await.status, 200);
    drop(slow);
    until(async || rig.metric("buffered_bytes").await == 0).await;
}

#[tokio::test]
async fn endless_events_and_responses_do_not_grow_memory() {
    let rig = Rig::with("vllm", |it| it.max_buffered_bytes = 1 << 20).await;
    rig.engines[0].after(2, [Act::Send("x".repeat(2 << 20)), Act::Hang]);
    assert_eq!(rig.post(CHAT, chat(json!({"stream": true}))).await.story(), "3 4 5 6 7 [DONE]");
    rig.engines[0].then([Act::Json(200, "x".repeat(2 << 20))]);
    assert_eq!(rig.post(CHAT, chat(json!({}))).await.status, 529);
    until(async || rig.metric("buffered_bytes").await == 0).await;
}

#[tokio::test]
async fn clients_that_stop_reading_or_sending_are_disconnected() {
    let rig = Rig::with("vllm", |it| it.client_timeout = Duration::from_secs(1)).await;
    let mut silent = rig.connect().await;
    rig.engines[0].after(1, [Act::Flood]);
    let _unread = rig.send("POST", CHAT, &[KEY], chat(json!({"stream": true}))).await;
    assert_eq!(status_of(&rig, head("content-length: 10")).await, "408");
    until(async || rig.engines[0].state().cancelled == 1).await;
    assert_eq!(silent.read(&mut [0]).await.unwrap(), 0);
    until(async || rig.metric("buffered_bytes").await == 0).await;
}

#[tokio::test]
async fn connections_above_the_limit_are_refused() {
    let rig = Rig::with("vllm", |it| it.max_connections = 4).await;
    let open = futures::future::join_all((0..4).map(|_| rig.connect())).await;
    assert_eq!(status_of(&rig, String::new()).await, "503");
    drop(open);
    until(async || status_of(&rig, head("content-length: 0")).await == "400").await;
}

#[tokio::test]
async fn an_overloaded_client_loses_its_connection_while_connections_are_scarce() {
    let rig = Rig::with("vllm", |it| (it.max_connections, it.max_buffered_bytes) = (4, 1)).await;
    let (_first, _second, mut third) = tokio::join!(rig.connect(), rig.connect(), rig.connect());
    third.write_all((head("content-length: 2") + "{}").as_bytes()).await.unwrap();
    let mut response = String::new();
    third.read_to_string(&mut response).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 529") && response.contains("connection: close"));
}

#[tokio::test]
async fn shutdown_lets_streams_finish() {
    let mut rig = Rig::start().await;
    let response =
        rig.send("POST", CHAT, &[KEY], chat(json!({"stream": true, "max_tokens": 100}))).await;
    let (reply, billed) = tokio::join!(collect(response), rig.billed());
    assert!(reply.story().ends_with(" 102 [DONE]"));
    assert_eq!(billed, [1, 3, 0, 100]);
}

#[tokio::test]
async fn shutdown_bills_the_streams_that_it_cuts() {
    let mut rig = Rig::with("vllm", |it| it.shutdown_timeout = Duration::ZERO).await;
    rig.change(|it| it.models[0].price.as_mut().unwrap().cached_micros = 1).await;
    rig.engines[0].after(1, [Act::Hang]);
    let response = rig.send("POST", CHAT, &[KEY], chat(json!({"stream": true}))).await;
    assert_eq!(rig.billed().await, [1, 3, 0, 0]);
    assert!(http_body_util::BodyExt::collect(response.into_body()).await.is_err());
}

#[tokio::test]
async fn https_serves_http2() {
    let mut rig = Rig::start().await;
    rig.billed().await;
    let issued = rcgen::generate_simple_self_signed(["gateway.test".to_owned()]).unwrap();
    let files = (rig.config.data_dir.join("crt"), rig.config.data_dir.join("key"));
    std::fs::write(&files.0, issued.cert.pem()).unwrap();
    std::fs::write(&files.1, issued.signing_key.serialize_pem()).unwrap();
    rig.config.https = Some(files);
    rig.gateway = Some(Gateway::start(rig.config.clone()).await.unwrap());
    let mut roots = rustls::RootCertStore::empty();
    roots.add(issued.cert.der().clone()).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder =
        rustls::ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let mut config = builder.unwrap().with_root_certificates(roots).with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
    let stream =
        connector.connect("gateway.test".try_into().unwrap(), rig.connect().await).await.unwrap();
    let handshake =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream));
    let (sender, connection) = handshake.await.unwrap();
    tokio::spawn(connection);
    let send = async |path: &str| {
        let request =
            http::Request::post(format!("https://gateway.test{path}")).header(KEY.0, KEY.1);
        let body = Full::<Bytes>::from(chat(json!({"stream": true})).to_string());
        collect(sender.clone().send_request(request.body(body).unwrap()).await.unwrap()).await
    };
    until(async || send(CHAT).await.story() == "3 4 5 6 7 [DONE]").await;
}
