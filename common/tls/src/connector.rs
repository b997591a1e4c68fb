//! Connections to replicas.

use std::{
    collections::BTreeMap,
    io,
    net::Ipv4Addr,
    path::Path,
    pin::Pin,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll},
};

use anyhow::Result;
use hyper_util::rt::TokioIo;
use rustls::{AlertDescription, pki_types::ServerName};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpSocket, TcpStream},
};
use tokio_rustls::{TlsConnector, client::TlsStream};
use tonic::{
    codegen::http::Uri,
    transport::{Channel, Endpoint, Error},
};
use tower::service_fn;

use crate::{Certificate, Credentials, Failure, credentials::SERVER_NAME};

/// Connects to replicas: by TLS with the caller's credentials, or without TLS. A replica without
/// credentials accepts connections without TLS, from its own machine alone.
#[derive(Clone, Debug, Default)]
pub struct Connector {
    own: Option<Arc<Credentials>>,
    refusal: Refusal,
    revoked: Arc<Mutex<Revoked>>,
    failures: Failures,
    is_for_raft: bool,
    source: Option<Ipv4Addr>,
    ack_limit_ms: Option<u32>,
    handshakes: Arc<AtomicU64>,
}

/// The application protocol (ALPN) that Raft's connections offer in addition to HTTP/2. No server
/// selects it. It only lets a replica recognize such a connection before the handshake.
pub const RAFT_PROTOCOL: &[u8] = b"rowen-raft";

/// The latest revocation of each identity (`ROLE/NAME`), in seconds of Unix time. Certificates
/// issued to it up to then are void.
pub type Revoked = BTreeMap<String, u64>;

/// Why a replica last refused a connection.
type Refusal = Arc<Mutex<Option<String>>>;

/// Why the latest connection to each address has failed.
type Failures = Arc<Mutex<BTreeMap<String, Failure>>>;

fn record(failures: &Failures, addr: &str, error: Option<&io::Error>) {
    let mut all = failures.lock().unwrap_or_else(PoisonError::into_inner);
    match error.and_then(Failure::of) {
        Some(failure) => all.insert(addr.to_owned(), failure),
        None => all.remove(addr),
    };
}

impl Connector {
    /// A connector with the credentials in a folder. `None`: it connects without TLS.
    pub fn open(dir: Option<&Path>) -> Result<Connector> {
        Ok(Connector::new(dir.map(Credentials::open).transpose()?.map(Arc::new)))
    }

    /// A connector with credentials that the caller uses elsewhere, too.
    pub fn new(own: Option<Arc<Credentials>>) -> Connector {
        Connector { own, ..Connector::default() }
    }

    /// A copy whose connections offer [`RAFT_PROTOCOL`].
    pub fn for_raft(&self) -> Connector {
        Connector { is_for_raft: true, ..self.clone() }
    }

    /// A copy that connects from this local address, for a process that needs more connections than
    /// one address has ports. With TLS, the replicas must then be given as IPv4 addresses.
    pub fn with_source(self, source: Ipv4Addr) -> Connector {
        Connector { source: Some(source), ..self }
    }

    /// A copy whose TLS connections fail if the other machine does not acknowledge their data within this time. Its
    /// kernel does that even while the replica is busy, so only a network fault exceeds the limit.
    pub fn with_ack_limit(self, limit_ms: u32) -> Connector {
        Connector { ack_limit_ms: Some(limit_ms), ..self }
    }

    /// The number of TLS handshakes that this connector and its copies have begun.
    pub fn handshakes(&self) -> u64 {
        self.handshakes.load(Relaxed)
    }

    /// The credentials with which it connects.
    pub fn credentials(&self) -> Option<&Arc<Credentials>> {
        self.own.as_ref()
    }

    /// Sets which certificates are no longer trusted, on open connections either. Returns whether
    /// that has changed.
    pub fn distrust(&self, revoked: &Revoked) -> bool {
        let mut known = self.revoked.lock().unwrap_or_else(PoisonError::into_inner);
        let is_new = *known != *revoked;
        known.clone_from(revoked);
        is_new
    }

    /// Connects to an `http://` endpoint, whose own timeout holds for the handshake, too.
    pub async fn connect(&self, endpoint: &Endpoint) -> Result<Channel, Error> {
        match self.own {
            None => endpoint.clone().local_address(self.source.map(Into::into)).connect().await,
            Some(_) => {
                let connector = self.clone();
                let secure = service_fn(move |uri| connector.clone().secure(uri));
                endpoint.connect_with_connector(secure).await
            }
        }
    }

    /// Like [`Connector::connect`], but it connects with the first request, and again whenever the
    /// connection is lost.
    pub fn connect_lazy(&self, endpoint: &Endpoint) -> Channel {
        match self.own {
            None => endpoint.clone().local_address(self.source.map(Into::into)).connect_lazy(),
            Some(_) => {
                let connector = self.clone();
                let secure = service_fn(move |uri| connector.clone().secure(uri));
                endpoint.connect_with_connector_lazy(secure)
            }
        }
    }

    /// Why a replica refused these credentials, if one did since the last call. With TLS 1.3 the
    /// client learns it only after the connection was made, and HTTP/2 tells its caller only that
    /// the connection is lost.
    pub fn take_refusal(&self) -> Option<String> {
        let refusal = self.refusal.lock().unwrap_or_else(PoisonError::into_inner).take()?;
        let now_s = crate::validity::unix_s();
        let own = self.own.as_ref().and_then(|own| own.certificate());
        Some(match own.filter(|own| own.expires_s < now_s) {
            Some(own) => format!("CertificateExpired: {}; renew or replace it", own.end(now_s)),
            None => refusal,
        })
    }

    async fn secure(self, uri: Uri) -> io::Result<TokioIo<Secured>> {
        let addr = uri.authority().ok_or_else(|| io::Error::other("the URI has no address"))?;
        Ok(TokioIo::new(self.stream(addr.as_str()).await?))
    }

    /// Connects to a replica of the cluster at HOST:PORT by TLS. The replica learns who the caller
    /// is, if the credentials have a certificate. It is an error if the connector has no
    /// credentials.
    pub async fn stream(&self, addr: &str) -> io::Result<Secured> {
        self.handshake(addr).await.map_err(|error| {
            record(&self.failures, addr, Some(&error));
            match self.failure(addr) {
                Some(Failure::OtherCa) => io::Error::other(format!(
                    "{error} (ca.crt lacks the replica's CA, which may have been replaced)"
                )),
                _ => error,
            }
        })
    }

    /// Why the latest connection to `addr` has failed, if a certificate is the cause.
    pub fn failure(&self, addr: &str) -> Option<Failure> {
        self.failures.lock().unwrap_or_else(PoisonError::into_inner).get(addr).copied()
    }

    async fn handshake(&self, addr: &str) -> io::Result<Secured> {
        let own = self
            .own
            .as_ref()
            .ok_or_else(|| io::Error::other("no TLS credentials are configured"))?;
        let stream = match self.source {
            None => TcpStream::connect(addr).await?,
            Some(source) => {
                let socket = TcpSocket::new_v4()?;
                socket.bind((source, 0).into())?;
                socket.connect(addr.parse().map_err(io::Error::other)?).await?
            }
        };
        stream.set_nodelay(true)?;
        #[cfg(target_os = "linux")]
        if let Some(limit_ms) = &self.ack_limit_ms {
            nix::sys::socket::setsockopt(
                &stream,
                nix::sys::socket::sockopt::TcpUserTimeout,
                limit_ms,
            )?;
        }
        self.handshakes.fetch_add(1, Relaxed);
        let name = ServerName::try_from(SERVER_NAME).expect("SERVER_NAME is a valid DNS name");
        let mut config = own.client();
        if self.is_for_raft {
            Arc::make_mut(&mut config).alpn_protocols.push(RAFT_PROTOCOL.to_vec());
        }
        let stream = TlsConnector::from(config).connect(name, stream).await?;
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        let peer =
            chain.first().ok_or_else(|| io::Error::other("the replica sent no certificate"))?;
        let peer = Certificate::read(peer).map_err(io::Error::other)?;
        let (peer, issued_s) = (peer.identity.to_string(), peer.issued_s);
        let (refusal, revoked) = (self.refusal.clone(), self.revoked.clone());
        let unconfirmed = Some((self.failures.clone(), addr.to_owned()));
        let secured = Secured { stream, peer, issued_s, refusal, revoked, unconfirmed };
        secured.trusted()?;
        Ok(secured)
    }
}

/// A TLS connection that remembers why the other side ended it.
pub struct Secured {
    stream: TlsStream<TcpStream>,
    /// The identity of the replica that answers.
    peer: String,
    /// When its certificate was issued, in seconds of Unix time.
    issued_s: u64,
    refusal: Refusal,
    revoked: Arc<Mutex<Revoked>>,
    /// Set until the first read shows whether the replica at this address has accepted the caller's certificate.
    unconfirmed: Option<(Failures, String)>,
}

impl Secured {
    fn trusted(&self) -> io::Result<()> {
        let revoked = self.revoked.lock().unwrap_or_else(PoisonError::into_inner);
        match revoked.get(&self.peer) {
            Some(until_s) if self.issued_s <= *until_s => {
                let why = format!("the certificate of {} was revoked", self.peer);
                Err(io::Error::new(io::ErrorKind::PermissionDenied, why))
            }
            _ => Ok(()),
        }
    }
}

impl AsyncRead for Secured {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.stream).poll_read(context, into);
        if let Poll::Ready(result) = &read
            && let Some((failures, addr)) = self.unconfirmed.take()
        {
            record(&failures, &addr, result.as_ref().err());
        }
        if let Poll::Ready(Err(error)) = &read
            && let Some(rustls::Error::AlertReceived(alert)) =
                error.get_ref().and_then(|inner| inner.downcast_ref())
        {
            let mut refusal = self.refusal.lock().unwrap_or_else(PoisonError::into_inner);
            *refusal = Some(match alert {
                // TLS has one alert for a certificate that has expired and for one that is not
                // valid yet.
                AlertDescription::CertificateExpired => format!(
                    "{alert:?}: the certificate is not valid at the replica's current time; \
                     compare the clocks of both machines"
                ),
                AlertDescription::DecryptError | AlertDescription::UnknownCA => format!(
                    "{alert:?}: the replica does not trust the certificate's CA; obtain a certificate from the \
                     cluster's current CA"
                ),
                _ => format!("{alert:?}"),
            });
        }
        read
    }
}

impl AsyncWrite for Secured {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.trusted()?;
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.trusted()?;
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
