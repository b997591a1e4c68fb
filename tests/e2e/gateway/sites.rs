//! Gateways in two sites: which site serves a request, who may use a tunnel, and links that fail.

use std::{path::Path, time::Duration};

use rowen_api::v1::{InstanceLoad, PeerGateway, SyncGatewayRequest};
use rowen_gateway::{Config, Gateway, StartError};
use rowen_tls::{Authority, Credentials};
use serde_json::json;
use sha2::{Digest as _, Sha256};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional},
    net::{TcpListener, TcpStream},
    sync::watch,
};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::{
    engine::Act,
    rig::{CHAT, KEY, Rig, chat, collect, filler, until},
};

const WHOLE: &str = "3 4 5 6 7 [DONE]";

/// The rig's gateway and first engine are in the east. Its second engine is in the west.
struct Sites {
    rig: Rig,
    west: Option<Gateway>,
    /// The address of the western gateway, behind the link.
    address: String,
    is_cut: watch::Sender<bool>,
}

impl Sites {
    async fn start() -> Sites {
        let mut rig = Rig::with("vllm", |it| it.test_timeout = Duration::from_secs(1)).await;
        let dir = rig.config.data_dir.clone();
        let authority = Authority::create(&dir.join("ca")).unwrap();
        for name in ["replica/r", "gateway/east", "gateway/west", "gateway/unconfirmed", "agent/n"]
        {
            authority.issue(&name.parse().unwrap(), 1, &dir.join(name)).unwrap();
        }
        rig.config.cluster.addrs =
            vec![with_tls(&rig.config.cluster.addrs[0], &dir.join("replica/r")).await];
        for (row, site) in
            filler(&mut rig.cluster().catalog).instances.iter_mut().zip(["east", "west"])
        {
            row.site = site.into();
        }
        let confirmed = ["gateway/east", "gateway/west", "agent/n", "replica/r"];
        rig.cluster().response.revoked_gateways = confirmed.map(|name| (name.into(), 0)).into();
        let mut west = Config { data_dir: dir.join("west"), ..rig.config.clone() };
        for (config, site) in [(&mut rig.config, "east"), (&mut west, "west")] {
            (config.site, config.site_listen) = (Some(site.into()), Some("127.0.0.1:0".into()));
            config.cluster.tls = Some(dir.join("gateway").join(site));
        }
        let west = Some(Gateway::start(west).await.unwrap());
        until(async || last_sync(&rig, "west").is_some()).await;
        let is_cut = watch::Sender::new(false);
        let address = link(last_sync(&rig, "west").unwrap().site_address, is_cut.subscribe()).await;
        rig.cluster().response.peers =
            vec![PeerGateway { site: "west".into(), address: address.clone() }];
        rig.cluster().catalog.keys[1].sites = vec!["west".into()];
        rig.restart().await;
        let sites = Sites { rig, west, address, is_cut };
        until(async || sites.status_in_west().await == 200).await;
        sites
    }

    async fn status_in_west(&self) -> u16 {
        self.rig.call("b", &format!("POST {CHAT}"), chat(json!({}))).await.status
    }

    /// Sets the load on the eastern instance, which has 100 slots.
    async fn load_east(&self, requests: u32) {
        self.rig.cluster().response.other_loads = vec![InstanceLoad { instance: 1, requests }];
        let count = || self.rig.cluster().syncs.iter().filter(|it| it.site == "east").count();
        let before = count();
        until(async || count() > before + 1).await;
    }

    /// The number of requests that each engine has received since the last call.
    fn take_seen(&self) -> [usize; 2] {
        self.rig.engines.each_ref().map(|it| std::mem::take(&mut it.state().seen).len())
    }

    async fn stream(&self) -> http::Response<hyper::body::Incoming> {
        self.rig.send("POST", CHAT, &[KEY], chat(json!({"stream": true, "max_tokens": 5}))).await
    }

    /// Starts a stream that stalls in the west.
    async fn stalled_stream(&self) -> http::Response<hyper::body::Incoming> {
        self.load_east(100).await;
        self.rig.engines[1].after(3, [Act::Hang]);
        let response = self.stream().await;
        until(async || self.rig.engines[1].state().hanging > 0).await;
        response
    }

    async fn reports_west(&self, cause: &str) {
        let reported = || last_sync(&self.rig, "east").unwrap().unreachable_sites;
        until(async || reported().iter().any(|it| it.site == "west" && it.cause.contains(cause)))
            .await;
    }
}

#[tokio::test]
async fn a_request_leaves_only_a_site_that_is_full_or_fails_it() {
    let sites = Sites::start().await;
    assert_eq!(sites.take_seen(), [0, 1]);
    for (load, dies, expect) in [(98, false, [1, 0]), (100, false, [0, 1]), (0, true, [1, 1])] {
        sites.load_east(load).await;
        if dies {
            sites.rig.engines[0].after(3, [Act::Die]);
        }
        assert_eq!(collect(sites.stream().await).await.story(), WHOLE);
        assert_eq!(sites.take_seen(), expect);
    }
    let Sites { mut rig, .. } = sites;
    assert_eq!(rig.metric("remote_attempts_total").await, 3);
    assert_eq!(rig.billed().await[0], 4);
}

#[tokio::test]
async fn a_dead_link_moves_its_streams_and_fails_no_instance() {
    let sites = Sites::start().await;
    let response = sites.stalled_stream().await;
    sites.is_cut.send_replace(true);
    assert_eq!(collect(response).await.story(), WHOLE);
    sites.reports_west(&sites.address).await;
    // The engine itself is still reachable without encryption.
    assert_eq!((sites.status_in_west().await, sites.take_seen()), (503, [1, 2]));
    sites.is_cut.send_replace(false);
    until(async || sites.status_in_west().await == 200).await;
    assert!(sites.rig.cluster().syncs.iter().all(|it| it.failed_instances.is_empty()));
}

#[tokio::test]
async fn a_gateway_that_dies_during_a_test_fails_no_instance() {
    let mut sites = Sites::start().await;
    sites.rig.engines[1].state().is_generating = true;
    sites.rig.engines[1].state().fault = Some(Act::Hang);
    let response = sites.stalled_stream().await;
    until(async || sites.rig.engines[1].state().hanging > 1).await;
    sites.west = None;
    assert_eq!(collect(response).await.story(), WHOLE);
    sites.reports_west("").await;
    sites.rig.synced().await;
    assert!(sites.rig.cluster().syncs.iter().all(|it| it.failed_instances.is_empty()));
}

#[tokio::test]
async fn an_engine_behind_a_tunnel_is_canceled_and_tested() {
    let sites = Sites::start().await;
    let (rig, engine) = (&sites.rig, &sites.rig.engines[1]);
    engine.state().fault = Some(Act::Die);
    let response = sites.stalled_stream().await;
    until(async || !last_sync(rig, "east").unwrap().failed_instances.is_empty()).await;
    drop(response);
    until(async || engine.state().cancelled == 1).await;
}

#[tokio::test]
async fn revoking_either_gateway_closes_the_open_tunnels() {
    for (name, cause) in [("gateway/west", "revoked"), ("gateway/east", "")] {
        let sites = Sites::start().await;
        let response = sites.stalled_stream().await;
        sites.rig.cluster().response.revoked_gateways.insert(name.into(), u64::MAX);
        assert_eq!(collect(response).await.story(), WHOLE);
        sites.reports_west(cause).await;
    }
}

#[tokio::test]
async fn only_gateways_get_tunnels_and_only_to_the_instances_of_the_site() {
    let sites = Sites::start().await;
    let dir = &sites.rig.config.data_dir;
    let other = Authority::create(&dir.join("other-ca")).unwrap();
    for name in ["foreign", "distrusting"] {
        other.issue(&"gateway/east".parse().unwrap(), 1, &dir.join(name)).unwrap();
    }
    std::fs::copy(dir.join("ca/ca.crt"), dir.join("foreign/ca.crt")).unwrap();
    let connect = async |name: &str, address: &str| {
        let tls = TlsConnector::from(Credentials::open(&dir.join(name)).unwrap().gateway_client());
        tls.connect("west".try_into().unwrap(), TcpStream::connect(address).await.unwrap())
            .await
            .ok()
    };
    let ask = async |name: &str, instance: u64, engine: usize| {
        let mut stream = connect(name, &sites.address).await?;
        stream.write_u64(instance).await.ok()?;
        let authority = format!("127.0.0.1:{}", sites.rig.engines[engine].port);
        stream.write_all(&Sha256::digest(authority)[..8]).await.ok()?;
        stream.read_u8().await.ok()
    };
    for (instance, engine, expect) in [(2, 1, 1), (2, 0, 0), (1, 0, 0), (9, 1, 0)] {
        assert_eq!(ask("gateway/east", instance, engine).await, Some(expect));
    }
    for name in ["agent/n", "replica/r", "gateway/unconfirmed", "foreign", "ca"] {
        assert_eq!(ask(name, 2, 1).await, None, "{name}");
    }
    assert!(connect("distrusting", &sites.address).await.is_none());
    assert!(connect("gateway/east", &sites.rig.config.cluster.addrs[0]).await.is_none());
}

#[tokio::test]
async fn links_work_without_a_leader_and_after_a_restart() {
    let mut sites = Sites::start().await;
    let saved = || std::fs::read(sites.rig.config.data_dir.join("catalog")).unwrap_or_default();
    until(async || String::from_utf8_lossy(&saved()).contains(&sites.address)).await;
    sites.rig.cluster().has_no_leader = true;
    sites.rig.kill_and_start().await;
    until(async || sites.status_in_west().await == 200).await;
}

#[tokio::test]
async fn an_instance_that_the_leader_cannot_reach_serves_its_site_until_it_is_dead() {
    let sites = Sites::start().await;
    let (rig, engine) = (&sites.rig, &sites.rig.engines[0]);
    rig.change(|it| filler(it).instances[0].is_unreached = true).await;
    assert_eq!(collect(sites.stream().await).await.story(), WHOLE);
    assert_eq!(sites.take_seen(), [1, 1]);
    engine.after(3, [Act::Hang]);
    let response = sites.stream().await;
    engine.state().stops_listening = true;
    assert_eq!(collect(response).await.story(), WHOLE);
    assert_eq!(sites.take_seen(), [1, 1]);
}

#[tokio::test]
async fn a_stream_returns_to_its_only_instance_when_the_link_heals() {
    let sites = Sites::start().await;
    sites.rig.change(|it| it.keys[0].sites = vec!["west".into()]).await;
    let response = sites.stalled_stream().await;
    sites.is_cut.send_replace(true);
    sites.reports_west("").await;
    sites.is_cut.send_replace(false);
    assert_eq!(collect(response).await.story(), WHOLE);
    assert_eq!(sites.take_seen(), [0, 3]);
}

#[tokio::test]
async fn the_leader_is_found_behind_a_replica_that_is_cut_off() {
    let (mut sites, silent) =
        (Sites::start().await, TcpListener::bind("127.0.0.1:0").await.unwrap());
    sites.rig.config.cluster.addrs.insert(0, silent.local_addr().unwrap().to_string());
    sites.rig.kill_and_start().await;
    until(async || sites.rig.metric("has_leader").await == 1).await;
}

#[tokio::test]
async fn a_key_with_sites_has_its_own_demand_and_waits_for_a_cold_start() {
    let rig = Rig::with("vllm", |config| config.site = Some("east".into())).await;
    rig.change(|it| (it.keys[0].sites, filler(it).can_scale_up) = (vec!["east".into()], true))
        .await;
    let start = async {
        let demand = || last_sync(&rig, "east").unwrap().demand;
        until(async || demand().iter().any(|it| it.only_in == ["east"] && it.active == 1)).await;
        // The leader has decided to scale up, but has not placed the instance yet.
        rig.change(|it| filler(it).can_scale_up = false).await;
        rig.change(|it| filler(it).instances[0].site = "east".into()).await;
    };
    assert_eq!(tokio::join!(rig.post(CHAT, chat(json!({}))), start).0.status, 200);

    let (data_dir, site_listen) = (rig.config.data_dir.join("other"), Some("127.0.0.1:0".into()));
    let without_tls = Gateway::start(Config { data_dir, site_listen, ..rig.config.clone() }).await;
    assert!(matches!(without_tls, Err(StartError::SiteListen(_))));
}

fn last_sync(rig: &Rig, site: &str) -> Option<SyncGatewayRequest> {
    rig.cluster().syncs.iter().rfind(|it| it.site == site).cloned()
}

/// Returns an address that leads to `target`, and passes no bytes while it is cut.
async fn link(target: String, is_cut: watch::Receiver<bool>) -> String {
    relay(target, move |mut near, mut far| {
        let mut is_cut = is_cut.clone();
        async move {
            tokio::select! {
                biased;
                _ = is_cut.wait_for(|is_cut| *is_cut) => {}
                _ = copy_bidirectional(&mut near, &mut far) => {}
            }
            _ = is_cut.wait_for(|is_cut| !is_cut).await;
        }
    })
    .await
}

/// Returns an address at which the scripted control plane has TLS.
async fn with_tls(target: &str, certificate: &Path) -> String {
    let tls = TlsAcceptor::from(Credentials::open(certificate).unwrap().server().unwrap());
    relay(target.into(), move |near, mut far| {
        let handshake = tls.accept(near);
        async move {
            if let Ok(mut near) = handshake.await {
                _ = copy_bidirectional(&mut near, &mut far).await;
            }
        }
    })
    .await
}

async fn relay<F: Future<Output = ()> + Send + 'static>(
    target: String,
    join: impl Fn(TcpStream, TcpStream) -> F + Send + 'static,
) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await
            && let Ok(far) = TcpStream::connect(&target).await
        {
            _ = (near.set_nodelay(true), far.set_nodelay(true));
            tokio::spawn(join(near, far));
        }
    });
    address
}
