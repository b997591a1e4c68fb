//! Serves preemption notices over HTTP, as an alternative to watching the notice file.
//!
//! The server listens on a loopback port and provides a URL for each task (`ROWEN_NOTICE_URL`):
//!
//! - `GET` returns whether the task must stop. With `?wait_ms=60000`, the request waits and returns as soon as the task
//!   must stop.
//! - `POST` reports that the task is ready to stop, which releases its GPUs before the grace period ends.
//! - `POST …/checkpoint` reports that the task has saved a checkpoint. A task can send it at any time.
//! - `POST …/heartbeat` reports progress, for the job's progress deadline.
//! - `GET …/replicas/JOB` streams the replicas of a job with roles.
//! - `POST …/images/ID` is for the launcher of containers.
//!
//! The `rowen` CLI connects to the same port over HTTP/2, and [`relay`] forwards its requests. This module never
//! decides to stop a task.

use std::{
    io,
    net::{Ipv4Addr, TcpListener},
    path::Path,
    pin::pin,
    sync::Arc,
    time::Duration,
};

use axum::{
    Json, Router,
    extract::{Path as UrlPath, Query, State},
    http::StatusCode,
    routing::{get, post},
};
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto::Builder,
    service::TowerToHyperService,
};
use serde::Deserialize;
use tokio::{
    sync::{Notify, Semaphore},
    task::AbortHandle,
    time::{Instant, sleep, timeout},
};

use crate::{
    agent_dir, clock,
    core::TaskKey,
    launch::cache::Cache,
    progress_file::ProgressFile,
    spec::{self, Notice, Order, StopLine},
    task_api::{
        auth::{Askers, Refused},
        relay::{Upstream, relay},
    },
    tasks::Stops,
};

/// The HTTP server for tasks. It stops when this value is dropped.
pub(crate) struct Notices {
    port: u16,
    askers: Askers,
    /// The connection to the leader, for relayed requests.
    pub(crate) upstream: Upstream,
    server: AbortHandle,
    opened: Arc<Notify>,
}

/// The maximum number of concurrent connections. The agent also needs file descriptors for other work.
const CONNECTIONS: usize = 1_024;
/// How many of those connections `rowen` commands inside tasks may use. The rest are reserved for notices.
const RELAYED: usize = 768;
/// After this long, `rowen` must reconnect for its next request, so that other clients can get a connection.
const VISIT: Duration = Duration::from_secs(60);
/// The time that a client has to send its request.
const PATIENCE: Duration = Duration::from_secs(10);
/// The interval at which a waiting request polls the notice file.
const LOOK: Duration = Duration::from_millis(50);
/// The upper limit for `wait_ms`.
const WAIT_MAX_MS: u64 = 600_000;

#[derive(Deserialize)]
struct Wait {
    #[serde(default)]
    wait_ms: u64,
}

impl Notices {
    /// Starts the server. It reuses the port of the URL `known` if that port is free, because tasks that an earlier
    /// agent launched send their requests there.
    pub(crate) fn start(known: Option<&str>, cache: Cache) -> io::Result<Notices> {
        let listen = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port));
        let listener =
            known.and_then(|url| listen(port_of(url)?).ok()).map_or_else(|| listen(0), Ok)?;
        listener.set_nonblocking(true)?;
        let port = listener.local_addr()?.port();
        let listener = tokio::net::TcpListener::from_std(listener)?;
        let (askers, upstream) = (Askers::default(), Upstream::default());
        let routes = Router::new().route("/notice/{secret}", get(notice).post(done));
        let routes = routes.route("/notice/{secret}/heartbeat", post(heartbeat));
        let routes = routes.route("/notice/{secret}/checkpoint", post(checkpoint));
        let routes = routes.with_state(askers.clone());
        let replicas =
            Router::new().route("/notice/{secret}/replicas/{job}", get(super::replicas::watch));
        let routes = routes.merge(replicas.with_state((askers.clone(), upstream.clone())));
        let images = Router::new().route("/notice/{secret}/images/{id}", post(super::images::link));
        let routes = routes.merge(images.with_state((askers.clone(), cache)));
        let relayed = Router::new().fallback(relay).with_state((askers.clone(), upstream.clone()));
        let opened = Arc::new(Notify::new());
        let gate = opened.clone();
        let server = tokio::spawn(async move {
            gate.notified().await;
            serve(listener, routes, relayed).await;
        });
        Ok(Notices { port, askers, upstream, server: server.abort_handle(), opened })
    }

    /// Starts to answer requests. Call this after adopting the running tasks, whose requests would otherwise be denied.
    pub(crate) fn open(&self) {
        self.opened.notify_one();
    }

    /// Generates the URL for a task that is about to start.
    pub(crate) fn new_url(&self) -> io::Result<String> {
        let secret = agent_dir::new_id()?;
        Ok(format!("http://{}:{}/notice/{}", Ipv4Addr::LOCALHOST, self.port, secret))
    }

    /// Accepts the task's requests at `url`.
    pub(crate) fn serve(&self, url: &str, key: TaskKey, dir: &Path, stops: &Stops) {
        let Some((_, secret)) = url.rsplit_once('/') else { return };
        // If an earlier agent's port was unavailable, the requests of its tasks do not reach this server.
        if port_of(url) == Some(self.port) {
            self.askers.add(secret, key, dir, stops);
        }
    }

    /// The tasks whose checkpoints must be reported now. Report them before any exit.
    pub(crate) fn take_saved(&self, lives: impl Fn(&TaskKey) -> bool) -> Vec<TaskKey> {
        self.askers.take_saved(lives, Instant::now())
    }

    /// Whether the task's URL leads to this server.
    pub(crate) fn is_reachable_by(&self, key: &TaskKey) -> bool {
        self.askers.contains(key)
    }
}

/// Serves HTTP/1 with `routes`, and HTTP/2, which gRPC uses, with `relayed`.
async fn serve(listener: tokio::net::TcpListener, routes: Router, relayed: Router) {
    let seats = Arc::new(Semaphore::new(CONNECTIONS));
    let relay_seats = Arc::new(Semaphore::new(RELAYED));
    while let Ok(seat) = seats.clone().acquire_owned().await {
        let Ok((stream, _)) = listener.accept().await else {
            sleep(LOOK).await; // For example, the process has run out of file descriptors.
            continue;
        };
        // Otherwise a step's exit waits 40 ms for the client's delayed acknowledgement.
        let _ = stream.set_nodelay(true);
        let (routes, relayed) = (routes.clone(), relayed.clone());
        let relay_seats = relay_seats.clone();
        tokio::spawn(async move {
            let _seat = seat;
            let mut first = [0; 3];
            let Ok(Ok(_)) = timeout(PATIENCE, stream.peek(&mut first)).await else { return };
            let http = Builder::new(TokioExecutor::new());
            if first != *b"PRI" {
                let mut http = http.http1_only();
                http.http1().timer(TokioTimer::new()).header_read_timeout(PATIENCE);
                let routes = TowerToHyperService::new(routes);
                let _ = http.serve_connection(TokioIo::new(stream), routes).await;
                return;
            }
            let Ok(_seat) = relay_seats.try_acquire() else { return };
            let (http, relayed) = (http.http2_only(), TowerToHyperService::new(relayed));
            let mut visit = pin!(http.serve_connection(TokioIo::new(stream), relayed));
            if timeout(VISIT, visit.as_mut()).await.is_err() {
                visit.as_mut().graceful_shutdown();
                let _ = visit.await;
            }
        });
    }
}

impl Drop for Notices {
    fn drop(&mut self) {
        self.server.abort();
    }
}

fn port_of(url: &str) -> Option<u16> {
    url.strip_prefix("http://")?.split_once('/')?.0.rsplit_once(':')?.1.parse().ok()
}

fn none() -> Notice {
    let (not_before_unix_ms, deadline_unix_ms) = (0, 0);
    Notice { action: "none".into(), not_before_unix_ms, deadline_unix_ms, reason: String::new() }
}

async fn read(dir: &Path) -> Option<Notice> {
    serde_json::from_slice(&tokio::fs::read(dir.join(spec::NOTICE_FILE)).await.ok()?).ok()
}

async fn notice(
    State(askers): State<Askers>,
    UrlPath(secret): UrlPath<String>,
    Query(wait): Query<Wait>,
) -> Result<Json<Notice>, Refused> {
    let until = Instant::now() + Duration::from_millis(wait.wait_ms.min(WAIT_MAX_MS));
    let (asker, _) = askers.find(&secret)?;
    let full = (
        StatusCode::TOO_MANY_REQUESTS,
        "this task has too many pending requests; wait for one to finish\n",
    );
    let _wait = asker.waits.try_acquire().map_err(|_| full)?;
    loop {
        let (asker, _) = askers.find(&secret)?;
        match read(&asker.dir).await {
            Some(notice) => return Ok(Json(notice)),
            None if Instant::now() >= until => return Ok(Json(none())),
            None => sleep(LOOK).await,
        }
    }
}

async fn done(
    State(askers): State<Askers>,
    UrlPath(secret): UrlPath<String>,
) -> Result<StatusCode, Refused> {
    let (asker, stops) = askers.find(&secret)?;
    if read(&asker.dir).await.is_none() {
        return Err((
            StatusCode::CONFLICT,
            "this task has not received a preemption notice; to stop, it can exit\n",
        ));
    }
    let now = clock::boottime_ms();
    // This fails only if the task has just ended.
    let _ = stops.send(Order::Stop(StopLine {
        term_at_ms: now,
        kill_at_ms: now,
        reason: String::new(),
        cause: None,
    }));
    Ok(StatusCode::ACCEPTED)
}

async fn checkpoint(
    State(askers): State<Askers>,
    UrlPath(secret): UrlPath<String>,
) -> Result<StatusCode, Refused> {
    askers.has_saved(&secret, Instant::now())?;
    heartbeat(State(askers), UrlPath(secret)).await
}

async fn heartbeat(
    State(askers): State<Askers>,
    UrlPath(secret): UrlPath<String>,
) -> Result<StatusCode, Refused> {
    let (asker, _) = askers.find(&secret)?;
    // One write at a time is enough, and a hanging disk must not use up the agent's threads.
    if let Ok(permit) = asker.progress.try_acquire_owned() {
        tokio::task::spawn_blocking(move || {
            ProgressFile::open(&asker.dir).touch();
            drop(permit);
        });
    }
    Ok(StatusCode::ACCEPTED)
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpStream,
        sync::mpsc,
    };

    use super::*;
    use crate::core::Epoch;

    /// Sends a request, and returns the status and the body.
    async fn ask(method: &str, url: &str) -> (u16, String) {
        let (host, path) = url.strip_prefix("http://").unwrap().split_once('/').unwrap();
        let mut stream = TcpStream::connect(host).await.unwrap();
        let head =
            format!("{method} /{path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
        stream.write_all(head.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
    }

    fn start(known: Option<&str>) -> io::Result<Notices> {
        let absent = Path::new("/nonexistent");
        Notices::start(known, Cache::open(absent, absent, "boot", None)?)
    }

    #[tokio::test]
    async fn a_task_reads_its_notice_and_reports_that_it_is_ready_to_stop() {
        let dir = tempfile::tempdir().unwrap();
        let notices = start(None).unwrap();
        notices.open();
        let (url, (stops, mut orders)) = (notices.new_url().unwrap(), mpsc::unbounded_channel());
        assert_eq!(ask("GET", &url).await.0, 404, "not launched yet");
        let epoch = Epoch { incarnation: 1, index: 7 };
        let key = TaskKey { allocation: 3, rank: 0, epoch };
        notices.serve(&url, key, dir.path(), &stops);
        let (status, body) = ask("GET", &url).await;
        assert!(status == 200 && body.contains(r#""action":"none""#), "{status} {body}");
        assert_eq!(ask("POST", &url).await.0, 409, "nobody wants it to end");
        assert_eq!(ask("POST", &format!("{url}/chekpoint")).await.0, 404, "a mistake is told");
        assert_eq!(ask("POST", &format!("{url}/checkpoint")).await.0, 202);
        assert_eq!(notices.take_saved(|_| true), [key]);
        assert_eq!(ask("POST", &format!("{url}/checkpoint")).await.0, 202);
        assert_eq!(notices.take_saved(|_| true), [], "the second report waits");
        let (waits, said) = (
            format!("{url}?wait_ms=60000"),
            Notice {
                action: "stop".into(),
                not_before_unix_ms: 1,
                deadline_unix_ms: 2,
                reason: "why".into(),
            },
        );
        let waiting = tokio::spawn(async move { ask("GET", &waits).await });
        sleep(LOOK * 3).await;
        assert!(!waiting.is_finished());
        crate::json_file::write(&dir.path().join(spec::NOTICE_FILE), &said).unwrap();
        let (status, body) = waiting.await.unwrap();
        assert_eq!((status, serde_json::from_str::<Notice>(&body).unwrap()), (200, said));
        assert_eq!(ask("POST", &url).await.0, 202);
        let order = orders.recv().await.unwrap();
        assert!(matches!(order, Order::Stop(stop) if stop.kill_at_ms <= clock::boottime_ms()));
        drop(stops);
        assert_eq!(ask("GET", &url).await.0, 404, "the task has ended");
    }

    #[tokio::test]
    async fn the_next_agent_listens_on_the_same_port() {
        let first = start(None).unwrap();
        let url = first.new_url().unwrap();
        drop(first);
        // The server releases the port asynchronously.
        sleep(Duration::from_millis(50)).await;
        let next = start(Some(&url)).unwrap();
        assert_eq!(Some(next.port), port_of(&url));
        let other = start(Some(&url)).unwrap();
        assert_ne!(other.port, next.port, "another is better than none");
        let key = TaskKey { allocation: 3, rank: 0, epoch: Epoch::default() };
        let (stops, _orders) = mpsc::unbounded_channel();
        for (server, is_reachable) in [(next, true), (other, false)] {
            server.serve(&url, key, Path::new("task"), &stops);
            assert_eq!(server.is_reachable_by(&key), is_reachable);
        }
    }
}
