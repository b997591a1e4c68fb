//! Tests transfers between caches over real connections. `tests/warm/run.py` repeats them with a real leader.

use std::{
    fs,
    sync::Arc,
    time::{Duration, Instant},
};

use aws_lc_rs::hmac;
use proptest::prelude::*;
use rowen_api::{
    peers::signed_text,
    v1::{AgentMessage, Peer, PeerAnswer, PeerTicket, agent_message::Kind},
};
use tokio::sync::mpsc;

use super::server::{Node, Reply, Server, entry, sha256, until, weights};
use crate::launch::cache::{
    PeerServer, Peers, chunks,
    peers::{route::Link, wire},
};

pub(super) struct Member {
    pub(super) node: Node,
    server: PeerServer,
}

impl Member {
    /// The leader names the first of `peers` that has not failed.
    pub(super) fn new(peers: Vec<Peer>) -> Member {
        Member::limited(Node::new(None), peers, u64::MAX)
    }

    fn limited(mut node: Node, peers: Vec<Peer>, bytes_per_s: u64) -> Member {
        let server = node.cache.serve_peers("127.0.0.1", Peers { port: 0, bytes_per_s }).unwrap();
        let (cache, (sender, mut messages)) = (node.cache.clone(), mpsc::channel(64));
        cache.offers().connect(sender);
        tokio::spawn(async move {
            while let Some(AgentMessage { kind }) = messages.recv().await {
                let Some(Kind::PeerQuery(query)) = kind else { continue };
                let has_topic = |peer: &&Peer| peer.ticket.as_ref().unwrap().topic == query.topic;
                let peer = peers
                    .iter()
                    .filter(has_topic)
                    .find(|peer| !query.avoided.contains(&peer.id))
                    .cloned();
                cache.offers().answered(PeerAnswer { id: query.id, sequence: 1, peer });
            }
        });
        Member { node, server }
    }

    pub(super) fn peer(&self, topic: &str) -> Peer {
        let access = self.server.access.clone();
        let key = hmac::Key::new(hmac::HMAC_SHA256, &access.secret);
        let signature = hmac::sign(&key, signed_text(topic, 100).as_bytes()).as_ref().to_vec();
        let ticket = Some(PeerTicket { topic: topic.into(), expires_ms: 100, signature });
        let (port, certificate) = (access.port, access.certificate);
        Peer { id: port, name: String::new(), host: "127.0.0.1".into(), port, certificate, ticket }
    }

    fn overwrite(&self, content: &[u8]) {
        let path = self.node.cache.store.path("k");
        fs::remove_file(&path).unwrap();
        fs::write(path, content).unwrap();
    }
}

async fn origin() -> Server {
    Server::start(|_, request| Reply::range(request, &weights(1)).with("etag", "\"1\"")).await
}

#[tokio::test]
async fn files_of_any_size_pass_through_a_restarted_peer() {
    for size in [1, 499, 500, 501, 4_000] {
        let origin = Server::start(move |_, _| Reply::new(200, &weights(1)[..size])).await;
        let (file, first) = (entry("k", &origin.url, |_| ()), Member::new(vec![]));
        first.node.read(&file).await;
        let mut second = Member::new(vec![first.peer("k")]).node;
        second.read(&file).await;
        second.restart();
        let second = Member::limited(second, vec![], u64::MAX);
        assert_eq!(Member::new(vec![second.peer("k")]).node.read(&file).await, weights(1)[..size]);
        assert_eq!(origin.offsets(), [0]);
    }
}

#[tokio::test]
async fn a_corrupt_peer_is_replaced_even_if_its_hashes_match_its_data() {
    for has_wrong_hashes in [false, true] {
        let origin = origin().await;
        let file = entry("k", &origin.url, |file| {
            if has_wrong_hashes {
                file.sha256 = sha256(&weights(1))
            }
        });
        let good = Member::new(vec![]);
        let bad = Member::new(vec![good.peer("k")]);
        good.node.read(&file).await;
        bad.node.read(&file).await;
        let mut wrong = weights(1);
        wrong[1_200] ^= 1;
        bad.overwrite(&wrong);
        if has_wrong_hashes {
            bad.node.cache.offers().with("k", |index| {
                index.files.get_mut("file").unwrap().hashes[2] = chunks::hash(&wrong[1_000..1_500])
            });
        }
        assert_eq!(
            Member::new(vec![bad.peer("k"), good.peer("k")]).node.read(&file).await,
            weights(1)
        );
        assert_eq!(origin.offsets(), [0]);
    }
}

#[tokio::test]
async fn the_origin_continues_where_a_stopped_peer_ended_unless_the_file_has_changed() {
    for (version, offsets) in [(1, &[0, 2_000][..]), (2, &[0, 2_000, 0])] {
        let origin = Server::start(move |earlier, request| match earlier {
            0 => Reply::new(200, weights(1)).with("etag", "1").stall(2_200),
            _ => Reply::range(request, &weights(version)).with("etag", &version.to_string()),
        })
        .await;
        let (file, first) = (entry("k", &origin.url, |_| ()), Member::new(vec![]));
        let second = Member::new(vec![first.peer("k")]);
        let follow = async {
            first.node.has_received("k", 2_200).await;
            second.node.read(&file).await
        };
        let (stopped, read) = tokio::join!(
            first.node.start_until(&file, second.node.has_received("k", 2_000)),
            follow
        );
        assert!(stopped.is_err() && read == weights(version));
        assert_eq!(origin.offsets(), offsets);
    }
}

#[tokio::test]
async fn a_chunk_requires_a_valid_ticket_the_right_certificate_and_no_buyer() {
    let (origin, holder, other) = (origin().await, Member::new(vec![]), Member::new(vec![]));
    let file = entry("k", &origin.url, |_| ());
    holder.node.read(&file).await;
    let check = async |peer: Peer, file: &str, expect: &str| {
        let result = Link::default().request(&Arc::new(peer), file, 0).await;
        let text = result.map_or_else(
            |error| error.to_string(),
            |chunk| format!("{} bytes", chunk.unwrap().data.len()),
        );
        assert!(text.contains(expect), "{text}");
    };
    let valid = || holder.peer("k");
    check(valid(), "file", "500 bytes").await;
    check(valid(), "../k", "does not have the chunk").await;
    let renamed = holder.peer("j").ticket.map(|ticket| PeerTicket { topic: "k".into(), ..ticket });
    for ticket in [None, renamed, other.peer("k").ticket] {
        check(Peer { ticket, ..valid() }, "file", "ticket is invalid").await;
    }
    check(Peer { certificate: other.peer("k").certificate, ..valid() }, "file", "certificate")
        .await;
    holder.node.cache.offers().set_time(101);
    check(valid(), "file", "expired").await;
    holder.node.cache.offers().set_time(100);

    let leased = Member::new(vec![valid()]);
    leased.node.cache.seal(true);
    leased.node.read(&file).await;
    assert_eq!(origin.offsets(), [0, 0]);
    for is_sealed in [true, false] {
        holder.node.cache.seal(is_sealed);
        check(valid(), "file", "no longer has").await;
    }
    until(|| !holder.node.files("cache").contains_key("k.index")).await;
}

#[tokio::test]
async fn senders_and_receivers_limit_their_bandwidth() {
    let origin = origin().await;
    let file = entry("k", &origin.url, |_| ());
    for (sending, receiving) in [(10_000, u64::MAX), (u64::MAX, 10_000)] {
        let holder = Member::limited(Node::new(None), vec![], sending);
        holder.node.read(&file).await;
        let (reader, started) =
            (Member::limited(Node::new(None), vec![holder.peer("k")], receiving), Instant::now());
        reader.node.read(&file).await;
        assert!(started.elapsed() >= Duration::from_millis(399));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..Default::default() })]

    #[test]
    fn a_truncated_or_oversized_message_is_rejected(file in ".{0,40}", chunk: u64, kept in 0..200_usize, limit in 0..200_u64) {
        use futures::FutureExt;
        let (request, mut bytes) = (wire::Request { file, chunk, ..Default::default() }, Vec::new());
        wire::send(&mut bytes, &request).now_or_never().unwrap().unwrap();
        let is_valid = kept >= bytes.len() && limit + 4 >= bytes.len() as u64;
        bytes.truncate(kept);
        let read = wire::receive::<wire::Request>(&mut &bytes[..], limit).now_or_never().unwrap();
        prop_assert_eq!(read.ok().map(|read| (read.file, read.chunk)), is_valid.then_some((request.file, chunk)));
    }
}
