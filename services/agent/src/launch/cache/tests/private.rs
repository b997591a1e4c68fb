//! Tests that private files leave a node completely.

use super::server::{Node, Reply, Server, entry, never, open, until, weights};

#[tokio::test]
async fn a_file_is_private_if_any_spec_says_so_even_after_a_restart() {
    let server = Server::start(|_, request| Reply::new(200, request.path.clone())).await;
    let file = |key: &str, private| {
        entry(key, &format!("{}/{key}", server.url), |file| file.private = private)
    };
    for order in [[true, false], [false, true]] {
        let mut node = Node::new(None);
        node.start(&file("public", false)).await.unwrap();
        assert!(!node.cache.has_private_files());
        for private in order {
            node.start(&file("secret", private)).await.unwrap();
        }
        node.restart();
        assert!(node.cache.has_private_files());
        node.cache.delete_private_files().await.unwrap();
        assert_eq!(node.cache.keys(), ["public", "secret"], "the node has no buyer");

        node.cache.seal(true);
        assert!(node.error(&file("secret", false)).await.contains("the file is private"));
        node.cache.delete_private_files().await.unwrap();
        assert!(node.error(&file("secret", true)).await.contains("the file is private"));
        assert!(!node.cache.has_private_files());
        let left: Vec<_> = node.files("").into_keys().collect();
        assert_eq!(left, ["cache/public", "tasks/0/cache/model"]);

        node.cache.seal(false);
        assert_eq!(node.read(&file("secret", true)).await, b"/secret");
        assert!(node.cache.has_private_files());
    }
}

#[tokio::test]
async fn a_buyer_interrupts_a_private_download_and_no_part_remains() {
    let server =
        Server::start(|_, _| Reply::new(200, weights(1)).with("etag", "\"1\"").stall(700)).await;
    let (node, file) = (Node::new(None), entry("k", &server.url, |file| file.private = true));
    let lease = async {
        node.has_received("k", 700).await;
        assert!(open(node.dir.path(), None).has_private_files(), "the next agent knows");
        node.cache.seal(true);
        node.cache.delete_private_files().await.unwrap();
    };
    let (error, ()) = tokio::join!(node.error(&file), lease);
    assert_eq!(error, "cache: model: the file is private, and a buyer is using this node");
    assert!(node.files("").is_empty() && !node.cache.has_private_files());
}

#[tokio::test]
async fn a_private_download_that_was_still_waiting_does_not_start_after_the_deletion() {
    let server = Server::start(|_, _| Reply::new(200, "abc")).await;
    let node = Node::new(None);
    let files = [
        entry("public", &server.url, |file| file.name = "first".into()),
        entry("secret", &server.url, |file| file.private = true),
    ];
    let busy = node.cache.store.claim("public").await;
    let lease = async {
        until(|| node.cache.has_private_files()).await;
        node.cache.seal(true);
        node.cache.delete_private_files().await.unwrap();
        drop(busy);
    };
    let task = node.dir.path().join("tasks/0");
    let (provided, ()) = tokio::join!(node.cache.provide(&files, &task, never()), lease);
    assert!(format!("{:#}", provided.unwrap_err()).contains("the file is private"));
    assert!(!node.files("cache").keys().any(|name| name.starts_with("secret")));
}
