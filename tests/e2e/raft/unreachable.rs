//! Tests the leader's backoff for an unreachable member over loopback TCP. Retries must be infrequent enough not to
//! burden the leader's disk, its log or the other machine.

use std::{
    io::{Read, Write},
    net::{TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::time::{Instant, sleep};
use tracing::{Event, Metadata, Subscriber, span};

use super::{
    common::{eventually, member},
    group::{Node, listen, small},
};

/// Counts the warnings and errors that are logged on this thread.
#[derive(Clone, Default)]
struct Lines(Arc<AtomicU32>);

impl Subscriber for Lines {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() <= tracing::Level::WARN
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn event(&self, _: &Event<'_>) {
        self.0.fetch_add(1, Relaxed);
    }

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}

type Answers = Box<dyn Fn(TcpStream) + Send>;

/// Adds a member whose connections are handled by `answers`, or refused if it is `None`. The leader must keep
/// committing entries, and its log lines and connections must stay proportional to the number of heartbeats.
async fn check(answers: Option<Answers>) {
    let lines = Lines::default();
    let _counted = tracing::subscriber::set_default(lines.clone());
    let dir = tempfile::tempdir().unwrap();
    let (listener, addr) = listen();
    let config = small(1, dir.path());
    let beat = Duration::from_millis(config.heartbeat_ms);
    let leader = Node::start(config, listener).await;
    leader.replica.initialize(vec![member(1, &addr)]).await.unwrap();
    eventually("it leads", || leader.is_ready_leader()).await;

    let connections = Arc::new(AtomicU32::new(0));
    let (odd, counted) = (TcpListener::bind("127.0.0.1:0").unwrap(), connections.clone());
    let addr = odd.local_addr().unwrap().to_string();
    match answers {
        None => drop(odd),
        Some(answers) => drop(std::thread::spawn(move || {
            for stream in odd.incoming() {
                counted.fetch_add(1, Relaxed);
                answers(stream.unwrap());
            }
        })),
    }
    let began = Instant::now();
    leader.replica.add_learner(member(2, &addr)).await.unwrap();
    for number in 0..20 {
        leader.replica.propose(vec![number]).await.unwrap();
        sleep(beat).await;
    }
    let beats = began.elapsed().div_duration_f64(beat) as u32;
    let (lines, connections) = (lines.0.load(Relaxed), connections.load(Relaxed));
    assert!(lines <= 2 * beats + 40, "{lines} lines in {beats} heartbeats");
    assert!(connections <= beats + 20, "{connections} connections in {beats} heartbeats");
    leader.stop().await;
}

#[tokio::test]
async fn the_leader_backs_off_from_a_stopped_peer() {
    let _slot = crate::rig::shared();
    check(None).await;
}

#[tokio::test]
async fn the_leader_backs_off_from_a_peer_that_closes_connections() {
    let _slot = crate::rig::shared();
    check(Some(Box::new(drop))).await;
}

#[tokio::test]
async fn the_leader_backs_off_from_a_peer_that_speaks_another_protocol() {
    let _slot = crate::rig::shared();
    let answers = |mut stream: TcpStream| {
        stream.write_all(b"220 mail.example.org ESMTP\r\n").ok();
        stream.read_exact(&mut [0; 24]).ok(); // Read the HTTP/2 connection preface.
    };
    check(Some(Box::new(answers))).await;
}

#[tokio::test]
async fn the_leader_backs_off_from_a_peer_that_hangs() {
    let _slot = crate::rig::shared();
    let held = std::sync::Mutex::new(Vec::new());
    check(Some(Box::new(move |stream| held.lock().unwrap().push(stream)))).await;
}
