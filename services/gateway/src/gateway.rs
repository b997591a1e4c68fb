//! Starts and stops a gateway.

pub(crate) mod parts;

use std::{
    io,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures::future::BoxFuture;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use rowen_client::Client;
use rowen_tls::{Connector, Role};
use tokio::{
    net::{TcpListener, TcpSocket, lookup_host},
    sync::watch,
    task::JoinSet,
    time::timeout,
};
use xxhash_rust::xxh3::xxh3_64;

use self::parts::Parts;
use crate::{
    api::proxy::{Paths, Proxy, StoredData},
    batches::supervisor,
    config::{Config, StartError},
    control::{
        link::Link,
        replicas,
        reports::Reports,
        spool::{Spool, replace},
    },
    instances::links::Links,
    receipts::archive::Archive,
    server::{Listener, https::Https, workers::Workers},
    store::Store,
};

/// How long a stopping gateway tries to send its last reports. The next start sends those that remain.
const LAST_REPORTS: Duration = Duration::from_secs(3);
/// The descriptors that are kept for files, the control plane and idle engine connections.
const SPARE_FILES: u64 = 128;

/// A running gateway. Dropping it stops it at once, without a last report.
pub struct Gateway {
    url: String,
    metrics_address: Option<std::net::SocketAddr>,
    config: Arc<Config>,
    proxy: Arc<Proxy>,
    reports: Arc<Reports>,
    receipts: Option<Arc<Archive>>,
    workers: Workers,
    tasks: JoinSet<()>,
    stopping: watch::Sender<()>,
}

impl Gateway {
    /// Starts to listen, and writes the base URL to the file `address` in the data directory. The control plane does
    /// not have to be reachable yet.
    pub fn start(config: Config) -> BoxFuture<'static, Result<Gateway, StartError>> {
        Box::pin(Gateway::open(config))
    }

    async fn open(mut config: Config) -> Result<Gateway, StartError> {
        let connector = Connector::open(config.cluster.tls.as_deref())
            .map_err(|error| StartError::Credentials(format!("{error:#}")))?;
        let https = config.https.clone().map(Https::open).transpose()?;
        let store = config.batch_store.as_deref().map(Store::open).transpose();
        let store = store.map_err(|error| StartError::BatchStore(error.to_string()))?;
        let (spool, backlog) = Spool::open(&config.data_dir)?;
        let (socket, address) = match config.listener.take() {
            Some(socket) => {
                adopt(&socket).map_err(|error| StartError::Listen(config.listen.clone(), error))?
            }
            None => listen(&config.listen).await?,
        };
        if https.is_none() && !config.allow_http && !address.ip().to_canonical().is_loopback() {
            return Err(StartError::PlainHttp(address));
        }
        let url = format!("{}://{address}", if https.is_some() { "https" } else { "http" });
        let paths = Paths { api: true, metrics: false, stored: None };
        let links =
            config.site.clone().map(|site| Links::new(site, connector.credentials().cloned()));
        let for_sites = listen_for_sites(&mut config, &connector).await?;
        // Tunnels have their own limit of the same size.
        let limits = 1 + usize::from(for_sites.is_some());
        let max_connections =
            allowed_connections(config.max_connections.saturating_mul(limits)) / limits;
        config.max_connections = max_connections;
        let parts = Parts::new(config, links, xxh3_64(rowen_client::random_id().as_bytes()));
        let config = parts.config.clone();
        let site = parts.site().map(Arc::new);
        let mut listeners = vec![Listener { socket, https, paths, max_connections, site: None }];
        if let Some(socket) = for_sites {
            let paths = Paths { api: false, metrics: false, stored: None };
            listeners.push(Listener {
                socket,
                https: None,
                paths,
                max_connections,
                site: site.clone(),
            });
        }
        let mut metrics_address = None;
        if let Some(address) = &config.metrics_listen {
            let (socket, address) = listen(address).await?;
            metrics_address = Some(address);
            let paths = Paths { api: false, metrics: true, stored: None };
            listeners.push(Listener {
                socket,
                https: None,
                paths,
                max_connections: 32,
                site: None,
            });
        }
        let workers = Workers::start(config.threads).map_err(StartError::Thread)?;
        let public_url = config.public_url.clone().unwrap_or_else(|| url.clone());
        replace(&config.data_dir.join("address"), &url)
            .map_err(|error| StartError::DataDir(config.data_dir.clone(), error))?;
        let id = spool.id.clone();
        tracing::info!(id, url, "the gateway is listening");
        let proxy = Arc::new(parts.proxy());
        let reports = parts.reports((spool, backlog));
        let (mut tasks, stopping) = (JoinSet::new(), watch::Sender::new(()));
        let stored = store.clone().map(|store| open_store(&parts, store, &reports, &mut tasks));
        let receipts = stored.as_ref().and_then(|stored| stored.receipts.clone());
        listeners[0].paths.stored = stored.map(Arc::new);
        for listener in listeners {
            tasks.spawn(listener.run(proxy.clone(), workers.handles.clone(), stopping.subscribe()));
        }
        if let Some(site) = site {
            tasks.spawn(site.links.clone().keep_linking());
            tasks.spawn(site.keep_checking());
        }
        tasks.spawn(Arc::new(parts.watcher(reports.clone())).run());
        tasks.spawn(Arc::new(parts.saver()).keep_saving());
        tasks.spawn(replicas::keep_saving(parts.plane.replicas.clone(), config.data_dir.clone()));
        tasks.spawn(parts.exchanger(store).run(id, public_url));
        tasks.spawn(parts.inspector.clone().keep_inspecting());
        tasks.spawn(reports.clone().keep_writing());
        tasks.spawn(reports.clone().keep_sending());
        if let Some(credentials) = connector.credentials() {
            let renew = config.renew_certificate.clone();
            tasks.spawn(rowen_tls::keep_valid(credentials.clone(), renew));
        }
        Ok(Gateway {
            url,
            metrics_address,
            config,
            proxy,
            reports,
            receipts,
            workers,
            tasks,
            stopping,
        })
    }

    /// The base URL, without `/v1`.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// The address that serves `/metrics`, if there is one.
    pub fn metrics_address(&self) -> Option<std::net::SocketAddr> {
        self.metrics_address
    }

    /// Stops accepting connections, lets the requests in progress finish, and sends the last usage report and receipts.
    pub async fn stop(mut self) {
        self.proxy.is_stopping.store(true, Relaxed);
        self.stopping.send_replace(());
        if timeout(self.config.shutdown_timeout, self.stopping.closed()).await.is_err() {
            tracing::warn!("closing the connections that outlasted the shutdown timeout");
        }
        self.workers.stop().await;
        self.tasks.shutdown().await;
        self.reports.write().await;
        let mut client = Client::new(self.config.cluster.clone());
        if timeout(LAST_REPORTS, self.reports.send(&mut client)).await.is_err() {
            tracing::warn!(
                "usage reports are unsent; start a gateway with this data directory to bill them"
            );
        }
        if let Some(archive) = &self.receipts {
            archive.close().await;
        }
    }
}

/// Starts the tasks that use the store. Returns the services for its routes.
fn open_store(
    parts: &Parts,
    store: Store,
    reports: &Arc<Reports>,
    tasks: &mut JoinSet<()>,
) -> StoredData {
    let stored = parts.stored_data(&store);
    if let Some(archive) = stored.receipts.clone() {
        tasks.spawn(archive.clone().keep_writing());
        tasks.spawn(archive.keep_sweeping());
    }
    if let Some(storage) = stored.responses.clone() {
        tasks.spawn(storage.keep_sweeping(Link::new(&parts.plane)));
    }
    let for_runners = Arc::new(parts.for_runners(reports.clone()));
    tasks.spawn(supervisor::run(for_runners, store, parts.clock.clone(), parts.contact.clone()));
    stored
}

/// Opens the socket for the gateways of other sites, and sets the address to advertise.
async fn listen_for_sites(
    config: &mut Config,
    connector: &Connector,
) -> Result<Option<TcpListener>, StartError> {
    let Some(address) = config.site.as_ref().and(config.site_listen.as_ref()) else {
        return Ok(None);
    };
    let certificate = connector.credentials().and_then(|own| own.certificate());
    if certificate.is_none_or(|own| own.identity.role != Role::Gateway) {
        return Err(StartError::SiteListen(
            "requests between sites need TLS; set --tls to a certificate from `rowen cert issue --role gateway`",
        ));
    }
    let (socket, address) = listen(address).await?;
    if address.ip().is_unspecified() && config.site_advertise.is_none() {
        return Err(StartError::SiteListen(
            "other sites cannot connect to a wildcard address; use this machine's address, or add --site-advertise",
        ));
    }
    config.site_advertise.get_or_insert_with(|| address.to_string());
    Ok(Some(socket))
}

fn adopt(socket: &std::net::TcpListener) -> io::Result<(TcpListener, std::net::SocketAddr)> {
    socket.set_nonblocking(true)?;
    Ok((TcpListener::from_std(socket.try_clone()?)?, socket.local_addr()?))
}

async fn listen(address: &str) -> Result<(TcpListener, std::net::SocketAddr), StartError> {
    let bind = async {
        let address = lookup_host(address).await?.next().ok_or(io::ErrorKind::AddrNotAvailable)?;
        let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        let address = socket.local_addr()?;
        Ok((socket.listen(4_096)?, address))
    };
    bind.await.map_err(|error| StartError::Listen(address.to_owned(), error))
}

/// Raises the limit on open files, and returns how many connections it allows. Each needs a second one to an engine.
fn allowed_connections(wanted: usize) -> usize {
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else { return wanted };
    let files = setrlimit(Resource::RLIMIT_NOFILE, hard, hard).map_or(soft, |()| hard);
    let allowed = usize::try_from(files.saturating_sub(SPARE_FILES) / 2).unwrap_or(usize::MAX);
    if allowed < wanted {
        tracing::warn!(
            "the limit of {files} open files allows only {allowed} connections; raise it with `ulimit -n`"
        );
    }
    allowed.min(wanted)
}
