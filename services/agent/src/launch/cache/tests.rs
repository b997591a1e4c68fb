//! Tests the cache with real files and a local server.

mod downloads;
mod formats;
mod kernels;
mod peers;
mod private;
mod ranges;
mod repositories;
mod server;
mod versions;

use std::{
    env,
    sync::atomic::{AtomicU32, Ordering::Relaxed},
};

use axum::{Router, response::Redirect, routing::get};
use tempfile::TempDir;

use self::server::{Node, never, open};
use super::*;

/// The SHA-256 of `abc`.
const ABC: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";

fn file(key: &str, from: &str) -> KeyedFile {
    let file = CachedFile { from: from.into(), name: format!("model/{key}"), ..Default::default() };
    KeyedFile { key: key.into(), file: Some(file), ..KeyedFile::default() }
}

/// Starts a server and returns its port.
async fn start(routes: Router) -> u16 {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async { axum::serve(listener, routes).await });
    port
}

async fn download(url: &str) -> anyhow::Result<String> {
    let node = Node::new(None);
    let task = node.start(&file("k", url)).await?;
    Ok(fs::read_to_string(task.join("cache/model/k"))?)
}

#[tokio::test]
async fn instances_that_start_together_fetch_a_file_once() {
    static ASKED: AtomicU32 = AtomicU32::new(0);
    let serve = async || {
        ASKED.fetch_add(1, Relaxed);
        "abc"
    };
    let routes = Router::new()
        .route("/hub/m", get(async || Redirect::temporary("/blob")))
        .route("/blob", get(serve));
    let url = format!("http://127.0.0.1:{}", start(routes).await);
    let dir = TempDir::new().unwrap();
    let (cache, one, two) = (open(dir.path(), None), dir.path().join("1"), dir.path().join("2"));
    let mut files = [file("k", &format!("{url}/hub/m"))];
    files[0].file.as_mut().unwrap().sha256 = ABC.into();
    tokio::try_join!(cache.provide(&files, &one, never()), cache.provide(&files, &two, never()))
        .unwrap();
    assert_eq!(fs::read_to_string(two.join("cache/model/k")).unwrap(), "abc");
    assert_eq!((ASKED.load(Relaxed), cache.keys()), (1, vec!["k".to_owned()]));

    let error =
        cache.provide(&[file("gone", &format!("{url}/gone"))], &one, never()).await.unwrap_err();
    assert_eq!(format!("{error:#}"), "cache: model/gone: 127.0.0.1 returned 404 Not Found");
}

#[tokio::test]
async fn a_wrong_file_is_not_kept() {
    let dir = TempDir::new().unwrap();
    let source = dir.path().join("source");
    fs::write(&source, "abd").unwrap();
    let cache = open(dir.path(), None);
    for (size_bytes, sha256, expect) in [
        (Some(4), "", "the file has 3 bytes, but `size` is 4"),
        (Some(3), ABC, "which does not match `sha256`"),
    ] {
        let mut wrong = file("k", source.to_str().unwrap());
        wrong.file =
            wrong.file.map(|file| CachedFile { size_bytes, sha256: sha256.into(), ..file });
        let error = cache.provide(&[wrong], &dir.path().join("task"), never()).await.unwrap_err();
        assert!(format!("{error:#}").ends_with(expect), "{error:#}");
        assert_eq!(fs::read_dir(dir.path().join(FOLDER)).unwrap().count(), 0);
    }
}

#[tokio::test]
async fn the_least_recently_used_unused_file_is_evicted_first() {
    let dir = TempDir::new().unwrap();
    let source = dir.path().join("source");
    fs::write(&source, "abc").unwrap();
    let cache = open(dir.path(), Some(9));
    let run = async |key: &str| {
        cache.provide(&[file(key, source.to_str().unwrap())], &dir.path().join(key), never()).await
    };
    for key in ["a", "b", "c"] {
        run(key).await.unwrap();
    }
    let error = run("d").await.unwrap_err();
    assert!(format!("{error:#}").contains("limit is 9 bytes, and 9 are in use"), "{error:#}");
    for key in ["b", "c"] {
        release(&dir.path().join(key));
    }
    run("b").await.unwrap();
    release(&dir.path().join("b"));
    run("d").await.unwrap();
    assert_eq!(cache.keys(), ["a", "b", "d"], "a is in use, and b was used after c");
}

/// Each case reruns this test in a child process that has proxy variables and no CA certificates.
#[tokio::test]
async fn downloads_honor_the_proxy_variables() {
    if let (Ok(url), Ok(expected)) = (env::var("TEST_URL"), env::var("TEST_EXPECTED")) {
        assert_eq!(download(&url).await.unwrap(), expected);
        return;
    }
    let origin = start(Router::new().fallback(async || "origin")).await;
    let proxy = start(Router::new().fallback(async || "proxy")).await;
    // 0.0.0.0 reaches the same server as 127.0.0.1, but is not a loopback address.
    for (host, no_proxy, expected) in
        [("0.0.0.0", "", "proxy"), ("0.0.0.0", "0.0.0.0", "origin"), ("127.0.0.1", "", "origin")]
    {
        let mut child = tokio::process::Command::new(env::current_exe().unwrap());
        child.args(["--exact", "launch::cache::tests::downloads_honor_the_proxy_variables"]);
        child.env_clear().env("SSL_CERT_FILE", "/dev/null").env("TEST_EXPECTED", expected);
        child.env("HTTP_PROXY", format!("http://127.0.0.1:{proxy}")).env("NO_PROXY", no_proxy);
        child.env("TEST_URL", format!("http://{host}:{origin}/m"));
        let output = String::from_utf8(child.output().await.unwrap().stdout).unwrap();
        assert!(output.contains("ok. 1 passed"), "{host} {no_proxy}: {output}");
    }
}

#[tokio::test]
async fn redirects_are_limited_and_do_not_reveal_secrets() {
    static REQUESTS: AtomicU32 = AtomicU32::new(0);
    let again = async |headers: axum::http::HeaderMap| {
        assert!(!headers.contains_key("authorization") && !headers.contains_key("referer"));
        REQUESTS.fetch_add(1, Relaxed);
        Redirect::temporary("again?secret")
    };
    let port = start(Router::new().fallback(again)).await;
    let error = download(&format!("http://ann:secret@127.0.0.1:{port}/?secret")).await.unwrap_err();
    assert!(!format!("{error:#}").contains("secret"), "{error:#}");
    assert_eq!(REQUESTS.load(Relaxed), 11);
}

#[test]
fn a_redirect_cannot_downgrade_https() {
    let from = "https://hub.invalid/a/b".parse().unwrap();
    assert_eq!(http::follow(&from, "c").unwrap().as_str(), "https://hub.invalid/a/c");
    assert!(http::follow(&from, "//mirror.invalid/c").is_ok());
    assert!(http::follow(&from, "http://hub.invalid/c").is_err());
}
