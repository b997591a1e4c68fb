//! Tracks which gateways of other sites this gateway can reach, and opens tunnels through them.
//!
//! The leader only introduces gateways to each other. Heartbeats decide whether a link works, so links outlast a leader.

use std::{
    collections::BTreeMap,
    io,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use rowen_api::v1::{PeerGateway, SyncGatewayResponse, UnreachableSite};
use rowen_tls::Credentials;
use tokio::{
    io::AsyncReadExt as _,
    sync::watch,
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use crate::{
    instances::tunnel::{Destination, LINK_TIMEOUT, Trust, Tunnel},
    sync::lock,
    trouble::Trouble,
};

const RETRY: Duration = Duration::from_millis(250);
/// How often a link tries a new connection. Heartbeats continue after a certificate expires or a gateway stops listening.
const RECHECK: Duration = Duration::from_secs(5);

/// The links of a gateway that has a site.
pub(crate) struct Links {
    /// This gateway's site.
    pub(crate) site: String,
    pub(crate) trust: Arc<Trust>,
    /// The gateways in the leader's latest list.
    listed: Mutex<Vec<PeerGateway>>,
    others: Mutex<BTreeMap<String, Arc<OtherSite>>>,
}

/// The way to the instances of one other site.
pub(crate) struct OtherSite {
    pub(super) name: String,
    trust: Arc<Trust>,
    /// The link to each gateway by its address, or the reason why it takes no tunnels.
    gateways: Mutex<BTreeMap<String, io::Result<watch::Receiver<()>>>>,
    /// Whether any link works. Routing reads this for each instance, so it needs no lock.
    pub(super) is_reachable: AtomicBool,
    /// Since when the site has been both needed and unreachable.
    missed_since: Mutex<Option<Instant>>,
    opened: AtomicUsize,
}

impl Links {
    pub(crate) fn new(site: String, credentials: Option<Arc<Credentials>>) -> Arc<Links> {
        let trust = Arc::new(Trust {
            credentials,
            seen: Mutex::default(),
            revoked: watch::Sender::default(),
        });
        Arc::new(Links { site, trust, listed: Mutex::default(), others: Mutex::default() })
    }

    /// `None` for this gateway's own site.
    pub(crate) fn to(&self, site: &str) -> Option<Arc<OtherSite>> {
        let new = || {
            let (gateways, is_reachable, missed_since, opened) = Default::default();
            let (name, trust) = (site.to_owned(), self.trust.clone());
            Arc::new(OtherSite { name, trust, gateways, is_reachable, missed_since, opened })
        };
        (site != self.site)
            .then(|| lock(&self.others).entry(site.into()).or_insert_with(new).clone())
    }

    /// Adopts the leader's gateways and revocations. Returns whether they have changed.
    pub(crate) fn learn(&self, response: &SyncGatewayResponse) -> bool {
        // Saved answers must be kept current too.
        lock(&self.trust.seen).extend(response.revoked_gateways.keys().cloned());
        let has_revoked = self.trust.revoked.send_if_modified(|known| {
            let before = known.clone();
            // A response that lacks an answer must not undo the known one.
            known.extend(response.revoked_gateways.clone());
            *known != before
        });
        let before = std::mem::replace(&mut *lock(&self.listed), response.peers.clone());
        has_revoked || before != response.peers
    }

    /// The input for [`Links::learn`] after a restart.
    pub(crate) fn to_response(&self) -> SyncGatewayResponse {
        let revoked_gateways = self.trust.revoked.borrow().clone().into_iter().collect();
        let peers = lock(&self.listed).clone();
        SyncGatewayResponse { peers, revoked_gateways, ..Default::default() }
    }

    /// The sites that are needed and have no working link.
    pub(crate) fn unreachable(&self, is_needed: impl Fn(&str) -> bool) -> Vec<UnreachableSite> {
        let row = |site: &Arc<OtherSite>| {
            let mut since = lock(&site.missed_since);
            let is_missed = is_needed(&site.name) && !site.is_reachable.load(Relaxed);
            *since = is_missed.then(|| since.unwrap_or_else(Instant::now));
            let duration_ms = (*since)?.elapsed().as_millis() as u64;
            Some(UnreachableSite { site: site.name.clone(), cause: site.cause(), duration_ms })
        };
        lock(&self.others).values().filter_map(row).collect()
    }

    /// Keeps a link to each listed gateway, and never returns.
    pub(crate) async fn keep_linking(self: Arc<Self>) {
        let mut tasks = JoinSet::new();
        loop {
            for peer in lock(&self.listed).iter() {
                if let Some(site) = self.to(&peer.site)
                    && !lock(&site.gateways).contains_key(&peer.address)
                {
                    site.set(&peer.address, Err(io::ErrorKind::NotConnected.into()));
                    tasks.spawn(self.clone().link(site, peer.clone()));
                }
            }
            while tasks.try_join_next().is_some() {}
            sleep(RETRY).await;
        }
    }

    /// Returns when a gateway is neither reachable nor listed. A new leader's first lists are incomplete.
    async fn link(self: Arc<Self>, site: Arc<OtherSite>, peer: PeerGateway) {
        let mut trouble = Trouble::default();
        while lock(&self.listed).contains(&peer) {
            let alive = watch::Sender::new(());
            let Err(why) = site.follow(&peer.address, &alive).await;
            trouble.warn(&format!("reach site {} at {}", peer.site, peer.address), &why);
            site.set(&peer.address, Err(why));
            // The tunnels fail only now, so that their requests do not try this link again.
            drop(alive);
            sleep(RETRY).await;
        }
        lock(&site.gateways).remove(&peer.address);
    }
}

impl OtherSite {
    /// Opens a tunnel through the first gateway that accepts it. The gateways take turns at being first.
    pub(super) async fn open(&self, to: Destination) -> io::Result<Tunnel> {
        let mut links: Vec<_> = (lock(&self.gateways).iter())
            .filter_map(|(address, link)| Some((address.clone(), link.as_ref().ok()?.clone())))
            .collect();
        let first = self.opened.fetch_add(1, Relaxed) % links.len().max(1);
        links.rotate_left(first);
        let mut failure = None;
        for (address, link) in links {
            // The link may have failed during the previous attempt.
            if link.has_changed().is_ok() {
                match self.trust.dial(&address, to, link).await {
                    Ok(tunnel) => return Ok(tunnel),
                    Err(why) => failure = Some(why),
                }
            }
        }
        Err(failure.unwrap_or_else(|| io::Error::other(self.cause())))
    }

    /// Offers a gateway for tunnels until its heartbeats stop.
    async fn follow(
        &self,
        address: &str,
        alive: &watch::Sender<()>,
    ) -> io::Result<std::convert::Infallible> {
        let dial =
            || self.trust.dial(address, Destination::heartbeats(&self.name), alive.subscribe());
        let mut heartbeats = dial().await?;
        let listen = async {
            loop {
                timeout(LINK_TIMEOUT, heartbeats.read_u8()).await??;
            }
        };
        let recheck = async {
            let mut result = Ok(());
            loop {
                let pause = if result.is_ok() { RECHECK } else { RETRY };
                self.set(address, result.map(|()| alive.subscribe()));
                sleep(pause).await;
                result = dial().await.map(drop);
            }
        };
        tokio::select! {
            failure = listen => failure,
            never = recheck => never,
        }
    }

    fn set(&self, address: &str, link: io::Result<watch::Receiver<()>>) {
        let mut gateways = lock(&self.gateways);
        gateways.insert(address.to_owned(), link);
        self.is_reachable.store(gateways.values().any(Result::is_ok), Relaxed);
    }

    fn cause(&self) -> String {
        let failure = (lock(&self.gateways).iter())
            .find_map(|(address, link)| Some(format!("{address}: {}", link.as_ref().err()?)));
        let failure = failure.or_else(|| Some(self.trust.credentials().err()?.to_string()));
        failure.unwrap_or_else(|| "the site has no gateway with --site-listen".into())
    }
}
