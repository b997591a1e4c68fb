//! The protocol between agents: Protocol Buffers messages with a length prefix, over TLS 1.3.
//!
//! The cluster's certificates do not let agents act as servers, because clients trust every server as a replica. Each
//! agent therefore creates its own certificate, which the leader passes to its peers.

use std::sync::Arc;

use anyhow::ensure;
use axum::body::Bytes;
use prost::Message;
use rowen_api::v1::{Peer, PeerTicket};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::TcpStream,
};
use tokio_rustls::{
    TlsAcceptor, TlsConnector,
    rustls::{
        ClientConfig, RootCertStore, ServerConfig, crypto::aws_lc_rs::default_provider,
        pki_types::PrivatePkcs8KeyDer, version::TLS13,
    },
};

use crate::launch::cache::offers::Identity;

/// The size limit of a message, without the data of a chunk.
pub(crate) const HEADER_BYTES: u64 = 16 << 10;
const SERVER_NAME: &str = "peer.rowen";

pub(crate) type Connection = tokio_rustls::client::TlsStream<TcpStream>;

#[derive(Message)]
pub(crate) struct Request {
    #[prost(message, required, tag = "1")]
    pub(crate) ticket: PeerTicket,
    #[prost(string, tag = "2")]
    pub(crate) file: String,
    /// The number of the chunk.
    #[prost(uint64, tag = "3")]
    pub(crate) chunk: u64,
}

/// If both fields are empty, the peer is still waiting for the chunk itself.
#[derive(Message)]
pub(crate) struct Response {
    #[prost(message, optional, tag = "1")]
    pub(crate) chunk: Option<Chunk>,
    #[prost(string, tag = "2")]
    pub(crate) error: String,
}

#[derive(Message)]
pub(crate) struct Chunk {
    #[prost(message, required, tag = "1")]
    pub(crate) identity: Identity,
    /// The SHA-256 that the chunk had when it arrived from the origin.
    #[prost(bytes = "vec", tag = "2")]
    pub(crate) hash: Vec<u8>,
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) data: Bytes,
}

/// Returns an acceptor and its new certificate.
pub(crate) fn acceptor() -> anyhow::Result<(TlsAcceptor, Vec<u8>)> {
    let own = rcgen::generate_simple_self_signed([SERVER_NAME.to_owned()])?;
    let key = PrivatePkcs8KeyDer::from(own.signing_key.serialize_der());
    let config = ServerConfig::builder_with_provider(Arc::new(default_provider()))
        .with_protocol_versions(&[&TLS13])?
        .with_no_client_auth()
        .with_single_cert(vec![own.cert.der().clone()], key.into())?;
    Ok((Arc::new(config).into(), own.cert.der().to_vec()))
}

/// Connects to a peer, and accepts only the certificate that the leader named.
pub(crate) async fn connect(peer: &Peer) -> anyhow::Result<Connection> {
    let mut roots = RootCertStore::empty();
    roots.add(peer.certificate.clone().into())?;
    let config = ClientConfig::builder_with_provider(Arc::new(default_provider()))
        .with_protocol_versions(&[&TLS13])?
        .with_root_certificates(roots)
        .with_no_client_auth();
    let stream = TcpStream::connect((peer.host.as_str(), u16::try_from(peer.port)?)).await?;
    stream.set_nodelay(true)?;
    Ok(TlsConnector::from(Arc::new(config)).connect(SERVER_NAME.try_into()?, stream).await?)
}

pub(crate) async fn send(
    to: &mut (impl AsyncWrite + Unpin),
    message: &impl Message,
) -> anyhow::Result<()> {
    let bytes = message.encode_to_vec();
    to.write_u32(bytes.len().try_into()?).await?;
    to.write_all(&bytes).await?;
    Ok(to.flush().await?)
}

pub(crate) async fn receive<T: Message + Default>(
    from: &mut (impl AsyncRead + Unpin),
    limit_bytes: u64,
) -> anyhow::Result<T> {
    let length = from.read_u32().await?;
    ensure!(u64::from(length) <= limit_bytes, "a message exceeds {limit_bytes} bytes");
    let mut bytes = vec![0; length as usize];
    from.read_exact(&mut bytes).await?;
    Ok(T::decode(Bytes::from(bytes))?)
}
