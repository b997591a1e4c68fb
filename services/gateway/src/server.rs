//! Accepts client connections, and closes those that are idle, unauthenticated or no longer read.

pub(crate) mod https;
pub(crate) mod site;
pub(crate) mod workers;

use std::{
    io::Write as _,
    net::{IpAddr, TcpStream},
    pin::pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures::{StreamExt as _, future::Either, stream::FuturesUnordered};
use hyper::service::service_fn;
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpListener,
    runtime::Handle,
    sync::watch,
    time::{sleep, timeout},
};
use tokio_rustls::TlsAcceptor;

use self::{https::Https, site::Site};
use crate::api::{
    activity::Activity,
    cors,
    proxy::{Paths, Proxy, handle},
};

/// How long a connection may take to send a request with a valid key.
const UNAUTHENTICATED_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum size of the request headers, and of the unsent data of one response.
const BUFFER_BYTES: usize = 64 << 10;
const FULL: &[u8] =
    b"HTTP/1.1 503 Service Unavailable\r\nretry-after: 1\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";

/// A socket that clients connect to.
pub(crate) struct Listener {
    pub(crate) socket: TcpListener,
    pub(crate) https: Option<Https>,
    pub(crate) paths: Paths,
    pub(crate) max_connections: usize,
    /// If set, the clients are the gateways of other sites.
    pub(crate) site: Option<Arc<Site>>,
}

impl Listener {
    /// Hands connections to the workers in turn. Every connection holds a copy of `stopping` until it closes.
    pub(crate) async fn run(
        mut self,
        proxy: Arc<Proxy>,
        workers: Vec<Handle>,
        mut stopping: watch::Receiver<()>,
    ) {
        let open = Arc::new(());
        for worker in workers.iter().cycle() {
            let accepted = tokio::select! {
                accepted = self.socket.accept() => accepted,
                _ = stopping.changed() => return,
            };
            let (mut socket, peer) =
                match accepted.and_then(|(it, peer)| Ok((it.into_std()?, peer))) {
                    Ok(accepted) => accepted,
                    Err(error) => {
                        tracing::warn!("cannot accept a connection: {error}");
                        sleep(Duration::from_millis(100)).await;
                        continue;
                    }
                };
            if Arc::strong_count(&open) > self.max_connections {
                proxy.metrics.refused_connections.inc();
                _ = socket.write(if self.https.is_none() && self.site.is_none() {
                    FULL
                } else {
                    b""
                });
                continue;
            }
            let (proxy, stopping, paths) = (proxy.clone(), stopping.clone(), self.paths.clone());
            let (tls, open) = (self.https.as_mut().map(Https::acceptor), open.clone());
            if let Some(site) = self.site.clone() {
                worker.spawn(async move {
                    if let Err(error) = Box::pin(site.serve_tunnel(socket, stopping)).await {
                        tracing::debug!(%peer, "a connection from another site has ended: {error}");
                    }
                    drop(open);
                });
                continue;
            }
            worker.spawn(async move {
                proxy.metrics.connections.inc();
                Client { proxy: &proxy, paths, stopping }.accept(socket, peer.ip(), tls).await;
                proxy.metrics.connections.dec();
                drop(open);
            });
        }
    }
}

struct Client<'a> {
    proxy: &'a Arc<Proxy>,
    paths: Paths,
    stopping: watch::Receiver<()>,
}

impl Client<'_> {
    async fn accept(self, socket: TcpStream, peer: IpAddr, tls: Option<TlsAcceptor>) {
        _ = socket.set_nodelay(true);
        let Ok(socket) = tokio::net::TcpStream::from_std(socket) else { return };
        let Some(tls) = tls else { return Box::pin(self.serve(socket, peer)).await };
        if let Ok(Ok(stream)) = Box::pin(timeout(UNAUTHENTICATED_TIMEOUT, tls.accept(socket))).await
        {
            Box::pin(self.serve(Box::new(stream), peer)).await;
        }
    }

    async fn serve(
        mut self,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        peer: IpAddr,
    ) {
        let activity = Activity::new(peer);
        let has_cors = self.paths.api && !self.proxy.config.cors_origins.is_empty();
        let service = service_fn(|request| {
            let (proxy, activity, paths) =
                (self.proxy.clone(), activity.clone(), self.paths.clone());
            match has_cors {
                true => Either::Left(cors::handle(proxy, activity, paths, request)),
                false => Either::Right(Box::pin(handle(proxy, activity, paths, request))),
            }
        });
        let mut builder = auto::Builder::new(TokioExecutor::new());
        builder.http1().max_buf_size(BUFFER_BYTES);
        builder.http2().max_send_buf_size(BUFFER_BYTES).max_header_list_size(BUFFER_BYTES as u32);
        let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));
        let mut abandoned = pin!(abandoned(&activity, self.proxy.config.client_timeout));
        let is_stopping = async {
            tokio::select! {
                () = &mut abandoned => false,
                _ = self.stopping.changed() => true,
            }
        };
        // The set gives the future its own waker, so that it is not polled for every event of a stream.
        let mut ending = FuturesUnordered::from_iter([is_stopping]);
        tokio::select! {
            biased;
            _ = &mut connection => return,
            is_stopping = ending.next() => match is_stopping {
                Some(true) => connection.as_mut().graceful_shutdown(),
                _ => return,
            },
        }
        drop(ending);
        tokio::select! {
            _ = connection => {}
            () = abandoned => {}
        }
    }
}

/// Returns when the gateway has waited for the client for between `patience` and a quarter more.
async fn abandoned(activity: &Activity, patience: Duration) {
    sleep(UNAUTHENTICATED_TIMEOUT.min(patience)).await;
    let (mut last, mut unchanged) = (None, 0);
    while activity.is_authenticated.load(Relaxed) {
        let progress = activity.progress();
        unchanged = if progress.is_some() && progress == last { unchanged + 1 } else { 0 };
        if unchanged == 4 {
            return;
        }
        last = progress;
        sleep(patience / 4).await;
    }
}
