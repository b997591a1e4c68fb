//! Tests downloads from a local server that implements the Hugging Face Hub's API.

use std::{collections::BTreeMap, sync::Mutex};

use rowen_api::v1::KeyedFile;
use serde_json::{Value, json};

use super::server::{Node, Reply, Request, Server, entry, sha256, weights};
use crate::launch::cache::release;

const COMMIT: &str = "0123456789012345678901234567890123456789";
/// The output of `printf abc | git hash-object --stdin`.
const ABC_OID: &str = "f2ba8f84ab5c1bce84a7b441cb1959cfc7093b7f";
const EMPTY_OID: &str = "e69de29bb2d1d6434b8b29ae775ad8c2e48c5391";
const TOKEN: &str = "hf_secret";

fn small(path: &str) -> Value {
    json!({"type": "file", "path": path, "size": 3, "oid": ABC_OID})
}

fn large(path: &str, seed: u32) -> Value {
    let lfs = json!({"oid": sha256(&weights(seed)), "size": 4000, "pointerSize": 130});
    json!({"type": "file", "path": path, "size": 4000, "oid": ABC_OID, "lfs": lfs})
}

/// Serves `acme/chat` under the path `/hub`, with two entries per page. Only the commit has a listing and files.
async fn hub(
    listing: Vec<Value>,
    file: impl Fn(&str, &Request) -> Reply + Send + 'static,
) -> Server {
    let tree = format!("/hub/api/models/acme/chat/tree/{COMMIT}?recursive=true&expand=false");
    Server::start(move |_, request| {
        let path = request.path.as_str();
        if let Some(revision) = path.strip_prefix("/hub/api/models/acme/chat/revision/") {
            return match revision {
                "main" | "refs%2Fpr%2F1" | COMMIT => {
                    Reply::new(200, json!({"sha": COMMIT}).to_string())
                }
                "gated" => Reply::new(403, "").with("x-error-code", "GatedRepo"),
                "page" => Reply::new(200, "<html>"),
                "short" => Reply::new(200, r#"{"sha": "../x"}"#),
                _ => Reply::new(404, "").with("x-error-code", "RevisionNotFound"),
            };
        }
        if let Some(cursor) = path.strip_prefix(&tree) {
            let page = cursor.strip_prefix("&cursor=").map_or(0, |page| page.parse().unwrap());
            let mut pages = listing.chunks(2).skip(page);
            let reply = Reply::new(200, json!(pages.next().unwrap_or_default()).to_string());
            let next = format!("<http://{}{tree}&cursor={}>", request.header("host"), page + 1);
            return match pages.next() {
                Some(_) => reply.with("link", &format!("{next}; rel=\"next\"")),
                None => reply,
            };
        }
        match path.strip_prefix(&format!("/hub/acme/chat/resolve/{COMMIT}/")) {
            Some(name) => file(name, request),
            None => Reply::new(401, ""),
        }
    })
    .await
}

fn node_of(hub: &Server, limit_bytes: Option<u64>) -> Node {
    let mut node = Node::new(limit_bytes);
    node.cache.hub = format!("{}/hub/", hub.url);
    node
}

fn chat(revision: &str, include: &[&str]) -> KeyedFile {
    let include = include.iter().map(ToString::to_string).collect();
    entry("k", &format!("hf://acme/chat{revision}"), |file| file.include = include)
}

#[tokio::test]
async fn a_repository_is_downloaded_once_and_the_token_stays_with_the_hub() {
    let cdn = Server::start(|_, request| Reply::range(request, &weights(1)).cut(3_000)).await;
    let listing = vec![
        small("config.json"),
        json!({"type": "directory", "path": "a", "size": 0, "oid": ABC_OID}),
        small("a/b/50% #1?.txt"),
        large("a/model.bin", 1),
        json!({"type": "file", "path": "__init__.py", "size": 0, "oid": EMPTY_OID}),
    ];
    let cdn_url = cdn.url.clone();
    let hub = hub(listing, move |name, _| match name {
        "config.json" => Reply::new(307, "").with("location", "moved"),
        "moved" | "a/b/50%25%20%231%3F.txt" => Reply::new(200, "abc"),
        "a/model.bin" => Reply::new(302, "").with("location", &cdn_url),
        _ => Reply::new(200, ""),
    })
    .await;
    let node = node_of(&hub, None);
    let file = KeyedFile { token: format!("{TOKEN}\n"), ..chat("@refs/pr/1", &[]) };
    let expected = BTreeMap::from([
        ("__init__.py".to_owned(), Vec::new()),
        ("a/b/50% #1?.txt".to_owned(), b"abc".to_vec()),
        ("a/model.bin".to_owned(), weights(1)),
        ("config.json".to_owned(), b"abc".to_vec()),
    ]);
    for _ in 0..2 {
        assert_eq!(node.files(node.start(&file).await.unwrap().join("cache/model")), expected);
        assert_eq!(hub.requests().len(), 10, "1 revision, 3 pages, 4 files, 1 move and 1 retry");
    }
    assert_eq!((node.cache.keys(), node.files("cache").len()), (vec!["k".to_owned()], 4));
    assert_eq!(cdn.offsets(), [0, 3_000]);
    assert!(hub.requests().iter().all(|one| one.header("authorization") == "Bearer hf_secret"));
    assert!(cdn.requests().iter().all(|one| one.header("authorization").is_empty()));
}

#[tokio::test]
async fn include_selects_files() {
    let paths = ["a.json", "onnx/b.json", "onnx/c.bin", "d1.bin", "d12.bin"];
    let hub = hub(paths.map(small).into(), |_, _| Reply::new(200, "abc")).await;
    for (include, expected) in [
        (&["*.json"][..], &["a.json", "onnx/b.json"][..]),
        (&["onnx/", "d?.bin"], &["d1.bin", "onnx/b.json", "onnx/c.bin"]),
    ] {
        let node = node_of(&hub, None);
        let task = node.start(&chat("", include)).await.unwrap();
        assert_eq!(node.files(task.join("cache/model")).into_keys().collect::<Vec<_>>(), expected);
    }
    let error = node_of(&hub, None).error(&chat("", &["*.gguf"])).await;
    assert!(error.ends_with("no file in the repository matches `include`"), "{error}");
}

#[tokio::test]
async fn an_unsafe_listing_is_refused_before_any_file_is_requested() {
    let long = "a".repeat(256);
    let paths = ["../x", "a/../../x", "/x", "a//b", "a/", ".", "", "a\\b", "a\0", "\x1b[2J", &long];
    for path in paths.into_iter().chain(["good", "good/child"]) {
        let hub = hub(vec![small("good"), small(path)], |_, _| Reply::new(200, "abc")).await;
        let node = node_of(&hub, None);
        let error = node.error(&chat("", &[])).await;
        assert!(error.contains("cannot list the files: the repository"), "{path:?}: {error}");
        assert!(!error.contains(char::is_control), "{error:?}");
        assert_eq!((hub.requests().len(), node.files("").len()), (2, 0));
    }
}

#[tokio::test]
async fn a_file_with_the_wrong_content_fails_the_repository() {
    for (listed, served, expected) in [
        (large("m", 1), weights(2), "cache: model: m: the file's SHA-256 is"),
        (small("m"), b"abd".to_vec(), "cache: model: m: the file's Git object ID is"),
        (small("m"), b"abcd".to_vec(), "cache: model: m: the file has 4 bytes, but its size"),
    ] {
        let hub = hub(vec![listed], move |_, _| Reply::new(200, served.clone())).await;
        let node = node_of(&hub, None);
        let error = node.error(&chat("", &[])).await;
        assert!(error.starts_with(expected), "{error}");
        assert!(node.files("").is_empty());
    }
}

#[tokio::test]
async fn errors_name_the_cause_but_never_the_token() {
    let hub = hub(Vec::new(), |_, _| Reply::new(500, "")).await;
    let node = node_of(&hub, None);
    for (from, token, expected) in [
        ("acme/chat@v2", TOKEN, "no such branch, tag or commit"),
        ("acme/chat@gated", TOKEN, "the repository is gated"),
        ("acme/chat@page", TOKEN, "did not respond like a Hugging Face Hub"),
        ("acme/chat@short", TOKEN, "did not return a commit hash"),
        ("acme/chat", TOKEN, "the repository is empty"),
        ("acme/other", TOKEN, "check `from` and the token"),
        ("acme/other", "", "set `token_secret`"),
        ("acme/chat", "hf_secret\nx", "contains a line break"),
        ("acme/../chat", "", "must have the form"),
        ("chat", "", "must have the form"),
    ] {
        let file = KeyedFile { token: token.into(), ..entry("k", &format!("hf://{from}"), |_| ()) };
        let error = node.error(&file).await;
        assert!(error.contains(expected) && !error.contains(TOKEN), "{from}: {error}");
    }
}

#[tokio::test]
async fn a_repository_is_resumed_by_the_next_agent() {
    let requests = Mutex::new(0);
    let hub = hub(vec![large("m", 1)], move |_, request| {
        let mut requests = requests.lock().unwrap();
        *requests += 1;
        match *requests {
            1 => Reply::range(request, &weights(1)).cut(700),
            2 => Reply::new(404, ""),
            _ => Reply::range(request, &weights(1)),
        }
    })
    .await;
    let mut node = node_of(&hub, None);
    let file = KeyedFile { token: TOKEN.into(), ..chat(&format!("@{COMMIT}"), &[]) };
    node.error(&file).await;
    assert!(node.cache.keys().is_empty() && node.files("tasks").is_empty());
    assert!(!node.files("").values().any(|bytes| String::from_utf8_lossy(bytes).contains(TOKEN)));
    node.restart();
    let task = node.start(&file).await.unwrap();
    assert_eq!(node.files(task)["cache/model/m"], weights(1));
    assert_eq!(hub.offsets(), [0, 0, 0, 700, 0, 0, 700]);
}

#[tokio::test]
async fn a_repository_is_evicted_and_deleted_for_a_buyer_as_a_whole() {
    let hub = hub(vec![small("a"), small("b/c")], |_, _| Reply::new(200, "abc")).await;
    let node = node_of(&hub, Some(11));
    let task = node.start(&chat("", &[])).await.unwrap();
    let other = entry("other", "hf://acme/chat", |file| file.private = true);
    assert!(node.error(&other).await.contains("6 bytes do not fit"));
    release(&task);
    node.start(&other).await.unwrap();
    assert_eq!(node.cache.keys(), ["other"]);
    node.cache.seal(true);
    node.cache.delete_private_files().await.unwrap();
    assert!(node.files("").is_empty());
}
