//! Tests downloads from sources that fail, and onto disks that are full.

use std::{fs, os::unix::fs::symlink, time::Duration};

use super::server::{Node, Reply, Request, Server, entry, sha256, until, weights};
use crate::launch::cache::{Cache, release};

const PAGE: &str = "\n<!DOCTYPE html><title>Back soon</title>";

fn tagged(request: &Request, seed: u32) -> Reply {
    Reply::range(request, &weights(seed)).with("etag", &format!("\"{seed}\""))
}

#[tokio::test]
async fn an_interrupted_download_is_resumed_for_as_long_as_it_makes_progress() {
    let server = Server::start(|_, request| tagged(request, 1).cut(700)).await;
    assert_eq!(Node::new(None).read(&entry("k", &server.url, |_| ())).await, weights(1));
    assert_eq!(server.offsets(), [0, 700, 1400, 2100, 2800, 3500]);
    assert_eq!(server.requests()[1].header("if-range"), "\"1\"");
}

#[tokio::test]
async fn a_stalled_download_is_resumed() {
    let server = Server::start(|_, request| match request.offset() {
        0 => tagged(request, 1).stall(700),
        _ => tagged(request, 1),
    })
    .await;
    let mut node = Node::new(None);
    node.cache.network.idle_timeout = Duration::from_secs(1);
    assert_eq!(node.read(&entry("k", &server.url, |_| ())).await, weights(1));
    assert_eq!(server.offsets().last(), Some(&700));
}

#[tokio::test]
async fn a_download_survives_its_task_and_its_agent_but_not_a_reboot_without_a_checksum() {
    for (boot_id, has_checksum, offset) in
        [("boot", false, 700), ("new", true, 700), ("new", false, 0)]
    {
        let server = Server::start(|count, request| match count {
            0 => tagged(request, 1).stall(700),
            _ => tagged(request, 1),
        })
        .await;
        let hash = if has_checksum { sha256(&weights(1)) } else { String::new() };
        let (mut node, file) =
            (Node::new(None), entry("k", &server.url, |file| file.sha256 = hash));
        node.start_until(&file, node.has_received("k", 700)).await.unwrap_err();
        assert!(node.cache.keys().is_empty() && node.files("tasks").is_empty());
        let dir = node.dir.path();
        node.cache = Cache::open(dir, &dir.join("tasks"), boot_id, None).unwrap();
        assert_eq!(node.read(&file).await, weights(1));
        assert_eq!(server.offsets(), [0, offset]);
        assert_eq!(node.files("cache").len(), 1);
    }
}

#[tokio::test]
async fn a_bad_answer_to_a_range_request_never_reaches_the_file() {
    let answers: [fn(&Request) -> Reply; 6] = [
        |_| Reply::new(200, weights(2)),
        |request| tagged(request, 2),
        |_| Reply::new(416, ""),
        |_| Reply::new(206, weights(1)).with("content-range", "bytes 0-3999/4000"),
        |_| Reply::new(206, weights(1)).with("content-range", "bytes 700-3999/4000"),
        |request| Reply::range(request, &weights(1)[..900]),
    ];
    for (case, answer) in answers.into_iter().enumerate() {
        let server = Server::start(move |count, request| match count {
            0 => tagged(request, 1).cut(700),
            1 => answer(request),
            _ => tagged(request, 2),
        })
        .await;
        let found = Node::new(None).read(&entry("k", &server.url, |_| ())).await;
        assert!(found == weights(2), "case {case}");
    }
}

#[tokio::test]
async fn a_corrupt_first_part_is_downloaded_again() {
    let server = Server::start(|count, request| match count {
        0 => Reply::new(200, weights(2)).cut(700),
        _ => Reply::range(request, &weights(1)),
    })
    .await;
    let file = entry("k", &server.url, |file| file.sha256 = sha256(&weights(1)));
    assert_eq!(Node::new(None).read(&file).await, weights(1));
    assert_eq!(server.offsets(), [0, 700, 0]);
}

#[tokio::test]
async fn a_download_that_cannot_be_resumed_safely_is_discarded() {
    let server = Server::start(|_, request| {
        Reply::range(request, &weights(1)).with("etag", "W/\"1\"").cut(700)
    })
    .await;
    let node = Node::new(None);
    let error = node.error(&entry("k", &server.url, |_| ())).await;
    assert!(error.contains("the download was interrupted"), "{error}");
    assert_eq!(server.offsets(), [0; 4]);
    assert!(node.files("").is_empty());
}

#[tokio::test]
async fn a_substitute_for_the_file_is_not_cached() {
    for (content_type, body, expected) in [
        ("application/octet-stream", PAGE, "a web page"),
        ("text/html; charset=utf-8", "<!-- proxy --><h1>Sign in</h1>", "a web page"),
        ("text/plain", "version https://git-lfs.github.com/spec/v1\n", "a Git LFS pointer"),
        ("text/plain", "", "an empty response"),
    ] {
        let server = Server::start(move |count, _| match count {
            0 => Reply::new(200, body).with("content-type", content_type),
            _ => Reply::new(200, weights(1)).with("content-type", "text/html"),
        })
        .await;
        let (node, file) = (Node::new(None), entry("k", &server.url, |_| ()));
        let error = node.error(&file).await;
        assert!(error.contains(&format!("returned {expected} instead of the file")), "{error}");
        assert_eq!(node.read(&file).await, weights(1));
    }
}

#[tokio::test]
async fn a_page_is_cached_if_the_spec_asks_for_one() {
    let server = Server::start(|_, _| Reply::new(200, PAGE)).await;
    let node = Node::new(None);
    let by_checksum = entry("a", &server.url, |file| file.sha256 = sha256(PAGE.as_bytes()));
    let by_name = entry("b", &server.url, |file| file.name = "index.html".into());
    for file in [&by_checksum, &by_name, &by_checksum, &by_name] {
        node.start(file).await.unwrap();
    }
    assert_eq!(server.requests().len(), 2);
}

#[tokio::test]
async fn a_page_does_not_replace_a_partial_download() {
    let server = Server::start(|count, request| match count {
        0 => tagged(request, 1).cut(700),
        1 => Reply::new(200, PAGE),
        _ => tagged(request, 1),
    })
    .await;
    let node = Node::new(None);
    let file = entry("k", &server.url, |file| file.sha256 = sha256(&weights(1)));
    assert!(node.error(&file).await.contains("a web page"));
    assert_eq!(node.read(&file).await, weights(1));
    assert_eq!(server.offsets(), [0, 700, 700]);
}

#[tokio::test]
async fn a_page_and_a_partial_file_of_an_earlier_release_are_deleted() {
    let server = Server::start(|_, request| tagged(request, 1)).await;
    let mut node = Node::new(None);
    fs::create_dir(node.dir.path().join("cache")).unwrap();
    for name in ["cache/k", "cache/part"] {
        fs::write(node.dir.path().join(name), PAGE).unwrap();
    }
    node.restart();
    assert_eq!(node.read(&entry("k", &server.url, |_| ())).await, weights(1));
    assert_eq!(node.cache.keys(), ["k"]);
}

#[tokio::test]
async fn a_small_file_does_not_wait_for_a_large_one_but_cannot_take_its_space() {
    let large = Server::start(|_, request| tagged(request, 1).stall(700)).await;
    let small = Server::start(|_, _| Reply::new(200, "abc")).await;
    let node = Node::new(Some(4_005));
    let meanwhile = async {
        node.has_received("large", 700).await;
        assert_eq!(node.read(&entry("a", &small.url, |_| ())).await, b"abc");
        let error = node.error(&entry("b", &small.url, |_| ())).await;
        assert!(error.contains("limit is 4005 bytes, and 4003 are in use"), "{error}");
    };
    let stopped = node.start_until(&entry("large", &large.url, |_| ()), meanwhile).await;
    assert!(stopped.unwrap_err().to_string().contains("the task was stopped"));
}

#[tokio::test]
async fn an_abandoned_download_is_evicted() {
    let large = Server::start(|_, request| tagged(request, 1).stall(700)).await;
    let other = Server::start(|_, request| tagged(request, 2)).await;
    let node = Node::new(Some(4_000));
    let file = entry("large", &large.url, |_| ());
    node.start_until(&file, node.has_received("large", 700)).await.unwrap_err();
    until(|| node.cache.store.claims.borrow().is_empty()).await;
    assert_eq!(node.read(&entry("k", &other.url, |_| ())).await, weights(2));
    assert_eq!(node.files("cache").len(), 1);
}

#[tokio::test]
async fn retry_after_delays_the_next_request() {
    let server = Server::start(|count, request| match count {
        0 => Reply::new(429, "").with("retry-after", "1"),
        _ => tagged(request, 1),
    })
    .await;
    assert_eq!(Node::new(None).read(&entry("k", &server.url, |_| ())).await, weights(1));
    let requests = server.requests();
    assert!(requests[1].at - requests[0].at >= Duration::from_secs(1));
}

#[tokio::test]
async fn a_long_retry_after_fails_later_tasks_without_a_request() {
    let server = Server::start(|_, _| Reply::new(503, "").with("retry-after", "900")).await;
    let node = Node::new(None);
    for key in ["a", "b"] {
        let error = node.error(&entry(key, &server.url, |_| ())).await;
        assert!(error.contains("accepts no requests for"), "{error}");
    }
    assert_eq!(server.requests().len(), 1);
}

/// Every write to `/dev/full` fails as on a full disk.
#[tokio::test]
async fn a_full_disk_evicts_unused_files_and_is_named_as_the_cause() {
    let server = Server::start(|_, request| tagged(request, 1)).await;
    let (node, file) = (Node::new(None), |key| entry(key, &server.url, |_| ()));
    node.start(&file("used")).await.unwrap();
    release(&node.start(&file("unused")).await.unwrap());
    let partial = node.dir.path().join("cache/k.part");
    fs::create_dir(&partial).unwrap();
    symlink("/dev/full", partial.join("file.data")).unwrap();
    let error = node.error(&file("k")).await;
    assert!(
        error.starts_with("cache: model: this node's disk is full; free some space"),
        "{error}"
    );
    assert!(!partial.exists());
    assert_eq!(node.cache.keys(), ["used"]);
    assert_eq!(node.read(&file("k")).await, weights(1));
}

#[tokio::test]
async fn a_file_that_is_larger_than_the_disk_is_refused_without_evicting() {
    let server = Server::start(|_, _| Reply::new(200, "abc")).await;
    let huge = Server::start(|_, _| Reply::announce(1 << 60, weights(1))).await;
    let node = Node::new(Some(u64::MAX));
    release(&node.start(&entry("unused", &server.url, |_| ())).await.unwrap());
    let error = node.error(&entry("k", &huge.url, |_| ())).await;
    assert!(error.contains("are available: this node's disk is full"), "{error}");
    assert_eq!(node.cache.keys(), ["unused"]);
}
