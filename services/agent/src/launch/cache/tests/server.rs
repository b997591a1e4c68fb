//! Test fixtures: a node's cache, and an HTTP server whose responses are scripted byte for byte.

use std::{
    collections::BTreeMap,
    fs,
    future::{Pending, pending},
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use rowen_api::v1::{CachedFile, KeyedFile};
use sha2::{Digest, Sha256};
use tempfile::TempDir;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
    time::sleep,
};

use crate::launch::cache::{Cache, store};

pub(super) fn never() -> Pending<()> {
    pending()
}

pub(super) fn open(dir: &Path, limit_bytes: Option<u64>) -> Cache {
    let mut cache = Cache::open(dir, &dir.join("tasks"), "boot", limit_bytes).unwrap();
    cache.network.pause = Duration::from_millis(1);
    cache
}

/// A file that instances see as `model`.
pub(super) fn entry(key: &str, from: &str, edit: impl FnOnce(&mut CachedFile)) -> KeyedFile {
    let mut file = CachedFile { from: from.into(), name: "model".into(), ..Default::default() };
    edit(&mut file);
    KeyedFile { key: key.into(), file: Some(file), ..KeyedFile::default() }
}

/// Every position has different content, so a misplaced range changes the result.
pub(super) fn weights(seed: u32) -> Vec<u8> {
    (0..500).flat_map(|at| format!("{seed}:{at:05} ").into_bytes()).collect()
}

pub(super) fn sha256(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes))
}

pub(super) async fn until(condition: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !condition() {
        assert!(Instant::now() < deadline, "the condition never held");
        sleep(Duration::from_millis(2)).await;
    }
}

pub(super) struct Node {
    pub(super) dir: TempDir,
    pub(super) cache: Cache,
    tasks: AtomicU32,
}

impl Node {
    pub(super) fn new(limit_bytes: Option<u64>) -> Node {
        let dir = TempDir::new().unwrap();
        Node { cache: open(dir.path(), limit_bytes), dir, tasks: AtomicU32::new(0) }
    }

    pub(super) fn restart(&mut self) {
        self.cache = Cache { hub: self.cache.hub.clone(), ..open(self.dir.path(), None) };
    }

    /// Provides the file to a new task, and returns the task's directory.
    pub(super) async fn start(&self, file: &KeyedFile) -> anyhow::Result<PathBuf> {
        self.start_until(file, never()).await
    }

    pub(super) async fn start_until(
        &self,
        file: &KeyedFile,
        stop: impl Future<Output = ()>,
    ) -> anyhow::Result<PathBuf> {
        let task = self.dir.path().join(format!("tasks/{}", self.tasks.fetch_add(1, Relaxed)));
        self.cache.provide(std::slice::from_ref(file), &task, stop).await.map(|()| task)
    }

    pub(super) async fn read(&self, file: &KeyedFile) -> Vec<u8> {
        fs::read(self.start(file).await.unwrap().join("cache/model")).unwrap()
    }

    pub(super) async fn error(&self, file: &KeyedFile) -> String {
        format!("{:#}", self.start(file).await.unwrap_err())
    }

    /// The content of every file below a directory of the agent.
    pub(super) fn files(&self, dir: impl AsRef<Path>) -> BTreeMap<String, Vec<u8>> {
        let dir = self.dir.path().join(dir);
        let read = |(path, _): (PathBuf, _)| {
            Some((path.strip_prefix(&dir).ok()?.to_str()?.to_owned(), fs::read(&path).ok()?))
        };
        store::files(&dir).unwrap().into_iter().filter_map(read).collect()
    }

    /// Resolves when the partial download of a file has this length.
    pub(super) async fn has_received(&self, key: &str, bytes: u64) {
        let data = self.dir.path().join(format!("cache/{key}.part/file.data"));
        until(|| fs::metadata(&data).is_ok_and(|data| data.len() == bytes)).await;
    }
}

#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) path: String,
    pub(super) at: Instant,
    headers: BTreeMap<String, String>,
}

impl Request {
    pub(super) fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }

    pub(super) fn offset(&self) -> usize {
        let range = self.header("range").strip_prefix("bytes=");
        range.map_or(0, |range| range.trim_end_matches('-').parse().unwrap())
    }
}

pub(super) struct Reply {
    head: String,
    body: Vec<u8>,
    hangs: bool,
}

impl Reply {
    pub(super) fn new(status: u16, body: impl Into<Vec<u8>>) -> Reply {
        let (head, body) = (format!("HTTP/1.1 {status} X\r\nconnection: close\r\n"), body.into());
        let length = body.len().to_string();
        Reply { head, body, hangs: false }.with("content-length", &length)
    }

    /// Announces a length that differs from that of the body.
    pub(super) fn announce(bytes: u64, body: Vec<u8>) -> Reply {
        Reply {
            head: format!("HTTP/1.1 200 OK\r\ncontent-length: {bytes}\r\n"),
            body,
            hangs: false,
        }
    }

    /// Serves the requested range, and ignores `If-Range`.
    pub(super) fn range(request: &Request, file: &[u8]) -> Reply {
        match request.offset() {
            0 => Reply::new(200, file),
            offset => Reply::new(206, &file[offset..]).with(
                "content-range",
                &format!("bytes {offset}-{}/{}", file.len() - 1, file.len()),
            ),
        }
    }

    pub(super) fn with(mut self, name: &str, value: &str) -> Reply {
        self.head += &format!("{name}: {value}\r\n");
        self
    }

    /// Closes the connection after this many bytes of the body.
    pub(super) fn cut(mut self, bytes: usize) -> Reply {
        self.body.truncate(bytes);
        self
    }

    /// Keeps the connection open after this many bytes of the body.
    pub(super) fn stall(self, bytes: usize) -> Reply {
        Reply { hangs: true, ..self.cut(bytes) }
    }
}

pub(super) struct Server {
    pub(super) url: String,
    requests: Arc<Mutex<Vec<Request>>>,
}

impl Server {
    /// `reply` receives the number of earlier requests, and the request.
    pub(super) async fn start(reply: impl Fn(usize, &Request) -> Reply + Send + 'static) -> Server {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let server = Server { url, requests: Arc::default() };
        let requests = server.requests.clone();
        tokio::spawn(async move {
            loop {
                let mut stream = listener.accept().await.unwrap().0;
                let Some(request) = read_request(&mut stream).await else { continue };
                let Reply { head, body, hangs } = reply(requests.lock().unwrap().len(), &request);
                requests.lock().unwrap().push(request);
                tokio::spawn(async move {
                    let _ = stream.write_all(&[head.as_bytes(), b"\r\n", &body].concat()).await;
                    if hangs {
                        let _ = stream.read_u8().await;
                    }
                });
            }
        });
        server
    }

    pub(super) fn requests(&self) -> Vec<Request> {
        self.requests.lock().unwrap().clone()
    }

    pub(super) fn offsets(&self) -> Vec<usize> {
        self.requests().iter().map(Request::offset).collect()
    }
}

async fn read_request(stream: &mut TcpStream) -> Option<Request> {
    let mut lines = BufReader::new(stream).lines();
    let path = lines.next_line().await.ok()??.split(' ').nth(1)?.to_owned();
    let mut headers = BTreeMap::new();
    while let Some((name, value)) = lines.next_line().await.ok()??.split_once(": ") {
        headers.insert(name.to_lowercase(), value.to_owned());
    }
    Some(Request { path, at: Instant::now(), headers })
}
