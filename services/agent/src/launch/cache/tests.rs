//! Tests the cache with real files and a local server.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use axum::{Router, response::Redirect, routing::get};
use tempfile::TempDir;

use super::*;

/// The SHA-256 of `abc`.
const ABC: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";

fn file(key: &str, from: &str) -> KeyedFile {
    let file = CachedFile { from: from.into(), name: format!("model/{key}"), ..Default::default() };
    KeyedFile { key: key.into(), file: Some(file) }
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
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async { axum::serve(listener, routes).await });
    let dir = TempDir::new().unwrap();
    let (cache, one, two) =
        (Cache::new(dir.path(), None), dir.path().join("1"), dir.path().join("2"));
    let mut files = [file("k", &format!("{url}/hub/m"))];
    files[0].file.as_mut().unwrap().sha256 = ABC.into();
    tokio::try_join!(cache.provide(&files, &one), cache.provide(&files, &two)).unwrap();
    assert_eq!(fs::read_to_string(two.join("cache/model/k")).unwrap(), "abc");
    assert_eq!((ASKED.load(Relaxed), cache.keys()), (1, vec!["k".to_owned()]));

    let error = cache.provide(&[file("gone", &format!("{url}/gone"))], &one).await.unwrap_err();
    assert_eq!(format!("{error:#}"), "cache: model/gone: 127.0.0.1 answers 404 Not Found");
}

#[tokio::test]
async fn a_wrong_file_is_not_kept() {
    let dir = TempDir::new().unwrap();
    let source = dir.path().join("source");
    fs::write(&source, "abd").unwrap();
    let cache = Cache::new(dir.path(), None);
    for (size_bytes, sha256, expect) in [
        (Some(4), "", "it has 3 bytes, and `size` says 4"),
        (Some(3), ABC, "and not what `sha256` says"),
    ] {
        let mut wrong = file("k", source.to_str().unwrap());
        wrong.file =
            wrong.file.map(|file| CachedFile { size_bytes, sha256: sha256.into(), ..file });
        let error = cache.provide(&[wrong], &dir.path().join("task")).await.unwrap_err();
        assert!(format!("{error:#}").ends_with(expect), "{error:#}");
        assert_eq!(fs::read_dir(dir.path().join(FOLDER)).unwrap().count(), 0);
    }
}

#[tokio::test]
async fn the_oldest_file_that_is_not_in_use_goes_first() {
    let dir = TempDir::new().unwrap();
    let source = dir.path().join("source");
    fs::write(&source, "abc").unwrap();
    let cache = Cache::new(dir.path(), Some(9));
    let run = async |key: &str| {
        cache.provide(&[file(key, source.to_str().unwrap())], &dir.path().join(key)).await
    };
    for key in ["a", "b", "c"] {
        run(key).await.unwrap();
    }
    let error = run("d").await.unwrap_err();
    assert!(format!("{error:#}").contains("may have 9, and 9 are in use"), "{error:#}");
    for key in ["b", "c"] {
        release(&dir.path().join(key));
    }
    run("b").await.unwrap();
    release(&dir.path().join("b"));
    run("d").await.unwrap();
    assert_eq!(cache.keys(), ["a", "b", "d"], "a is in use, and b was used after c");
}
