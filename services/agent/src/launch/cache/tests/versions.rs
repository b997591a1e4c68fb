//! Tests that sources are resolved to versions, and that a task receives its version or the cause of a failure.

use std::{
    fs,
    os::unix::fs::MetadataExt,
    sync::{
        Arc,
        atomic::{AtomicU16, Ordering::Relaxed},
    },
    time::Duration,
};

use rowen_api::v1::{KeyedFile, SourceVersion};

use super::{
    peers::Member,
    server::{Node, Reply, Server, entry, never, sha256, weights},
};

const DATE: &str = "Sun, 06 Nov 1994 08:49:37 GMT";

fn unresolved(owner: &str, from: &str) -> KeyedFile {
    KeyedFile { is_unresolved: true, source_key: owner.into(), ..entry("draft", from, |_| {}) }
}

async fn resolve(node: &Node, file: &KeyedFile) -> Result<SourceVersion, String> {
    let versions = node.cache.resolve(std::slice::from_ref(file), None).await;
    versions.map(|versions| versions[&0].clone()).map_err(|error| format!("{error:#}"))
}

/// The file as the leader sends it after it has chosen a version.
fn at(file: &KeyedFile, version: SourceVersion) -> KeyedFile {
    let key = sha256(format!("{}{version:?}", file.source_key).as_bytes());
    KeyedFile { key, version: Some(version), is_unresolved: false, ..file.clone() }
}

#[tokio::test]
async fn only_reliable_headers_replace_the_checksum() {
    let check = async |path: &str, headers: &'static [(&str, &str)], expect: &str| {
        let server = Server::start(move |_, request| match request.path.as_str() {
            "/latest" => Reply::new(302, "").with("location", "/blob?signature"),
            _ => headers
                .iter()
                .fold(Reply::new(200, "abc"), |reply, (name, value)| reply.with(name, value)),
        })
        .await;
        let file = unresolved("ann", &format!("{}{path}", server.url));
        let version = resolve(&Node::new(None), &file).await.unwrap();
        let checksum = if expect.is_empty() { sha256(b"abc") } else { String::new() };
        assert_eq!((version.validator.as_str(), version.sha256), (expect, checksum), "{headers:?}");
    };
    check("/blob", &[("etag", "\"1\"")], "\"1\"").await;
    check("/latest", &[("etag", "\"1\"")], "\"1\"").await;
    check("/blob", &[("last-modified", DATE)], DATE).await;
    check("/latest", &[("last-modified", DATE)], "").await;
    check("/blob", &[("last-modified", DATE), ("date", DATE)], "").await;
    check("/blob", &[("etag", "W/\"1\"")], "").await;
    check("/blob", &[], "").await;
}

#[tokio::test]
async fn a_changed_url_is_never_taken_for_its_earlier_version() {
    for has_etag in [true, false] {
        let seed = Arc::new(AtomicU16::new(1));
        let current = seed.clone();
        let server = Server::start(move |_, _| {
            let seed = current.load(Relaxed);
            let header = if has_etag { "etag" } else { "x-nothing" };
            Reply::new(200, weights(seed.into())).with(header, &format!("\"{seed}\""))
        })
        .await;
        let (first, draft) = (Member::new(Vec::new()), unresolved("ann", &server.url));
        let files = [at(&draft, resolve(&first.node, &draft).await.unwrap())];
        let (file, cache) = (&files[0], first.node.cache.with_drafts(&[draft], &files));
        cache.provide(&files, &first.node.dir.path().join("task"), never()).await.unwrap();
        assert_eq!(server.requests().len(), 2, "one request for the headers, and one download");
        assert_eq!(first.node.cache.keys(), [file.key.as_str()], "the draft is gone");

        seed.store(2, Relaxed);
        assert_eq!(first.node.read(file).await, weights(1));
        assert_eq!(Member::new(vec![first.peer(&file.key)]).node.read(file).await, weights(1));
        let error = Node::new(None).error(file).await;
        assert!(error.contains("submit the job again"), "{error}");
    }
}

#[tokio::test]
async fn a_changed_path_is_never_taken_for_its_earlier_version() {
    let first = Member::new(Vec::new());
    let path = first.node.dir.path().join("source");
    fs::write(&path, "old").unwrap();
    let source = unresolved("ann", path.to_str().unwrap());
    let file = at(&source, resolve(&first.node, &source).await.unwrap());
    first.node.start(&file).await.unwrap();
    fs::write(&path, "newer").unwrap();
    assert!(Node::new(None).error(&file).await.contains("the source has changed"));
    assert_ne!(resolve(&first.node, &source).await.ok(), file.version);

    fs::remove_file(&path).unwrap();
    assert!(resolve(&first.node, &source).await.unwrap_err().contains("No such file"));
    let job = async |node: &Node| {
        let task = node.dir.path().join("job");
        node.cache.provide_to_job(vec![file.clone()], None, &task, never()).await?;
        assert_eq!(fs::metadata(task.join("cache"))?.mode() & 0o777, 0o700);
        anyhow::Ok(fs::read_to_string(task.join("cache/model"))?)
    };
    assert_eq!(job(&Member::new(vec![first.peer(&file.key)]).node).await.unwrap(), "old");
    assert!(format!("{:#}", job(&Node::new(None)).await.unwrap_err()).contains("No such file"));
}

#[tokio::test]
async fn only_an_outage_permits_an_older_copy_and_only_for_its_owner() {
    const HANG: u16 = 0;
    let status = Arc::new(AtomicU16::new(200));
    let current = status.clone();
    let server = Server::start(move |_, _| match current.load(Relaxed) {
        HANG => Reply::new(200, weights(2)).stall(1),
        status => Reply::new(status, "abc").with("etag", "\"1\""),
    })
    .await;
    let (mut node, own) = (Node::new(None), unresolved("ann", &server.url));
    let file = at(&own, resolve(&node, &own).await.unwrap());
    node.start(&file).await.unwrap();
    node.restart();
    for code in [401, 403, 404, 429, 500, 503, HANG] {
        status.store(code, Relaxed);
        if code == HANG {
            node.cache.network.idle_timeout = Duration::from_millis(50);
        }
        let older = resolve(&node, &own).await.ok();
        assert_eq!(older.is_some(), matches!(code, 500.. | HANG), "{code}");
        assert!(older.is_none_or(|it| it.validator == "\"1\"" && !it.outage.is_empty()));
        assert!(resolve(&node, &unresolved("bob", &server.url)).await.is_err(), "{code}");
    }
    node.cache.store.delete(&file.key).unwrap();
    assert!(resolve(&node, &own).await.is_err(), "the copy was evicted");
}

#[tokio::test]
async fn a_directory_is_copied_whole_at_one_version() {
    let source = tempfile::tempdir().unwrap();
    let path = |name: &str| source.path().join(name);
    for (name, text) in [
        ("model/config.json", "{}"),
        ("model/shards/1.bin", "one"),
        ("model/empty", ""),
        ("model/.git/x", "x"),
        ("blob", "linked"),
    ] {
        fs::create_dir_all(path(name).parent().unwrap()).unwrap();
        fs::write(path(name), text).unwrap();
    }
    std::os::unix::fs::symlink("../blob", path("model/link")).unwrap();
    let (node, file) = (Node::new(None), unresolved("ann", path("model").to_str().unwrap()));
    let first = at(&file, resolve(&node, &file).await.unwrap());
    let copy = node.start(&first).await.unwrap().join("cache/model");
    let read = |name| fs::read_to_string(copy.join(name)).ok();
    let found = ["shards/1.bin", "empty", "link", ".git/x"].map(read);
    assert_eq!(
        found.each_ref().map(Option::as_deref),
        [Some("one"), Some(""), Some("linked"), None]
    );

    fs::rename(path("model/shards/1.bin"), path("model/shards/2.bin")).unwrap();
    assert_ne!(Some(resolve(&node, &file).await.unwrap()), first.version);
    node.start(&first).await.expect("the node has a copy");
    let error = Node::new(None).start(&first).await.unwrap_err();
    assert!(format!("{error:#}").contains("has changed since it was resolved"), "{error:#}");

    if std::os::unix::fs::chown(path("blob"), Some(61_001), None).is_ok() {
        fs::set_permissions(path("blob"), std::os::unix::fs::PermissionsExt::from_mode(0o600))
            .unwrap();
        assert!(
            resolve(&node, &file)
                .await
                .unwrap_err()
                .contains("link must belong to the directory's owner")
        );
    }
}
