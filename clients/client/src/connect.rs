//! Opens a connection to a single address.

use std::time::{Duration, Instant};

use rowen_tls::Connector;
use tonic::transport::{Channel, Endpoint};

use crate::error::{CallError, ConnectFailure, SOCKET_PREFIX};

/// How long one address may take to accept a connection.
const CONNECT: Duration = Duration::from_secs(2);
/// Bytes of one answer that may be under way. The replica's keep-alive ping waits behind them, and the replica closes
/// the connection if the ping has no answer after 10 s. So a long answer needs a link of 26 kB/s at least.
const WINDOW_BYTES: u32 = 256 * 1024;

/// The outer error is final; the inner one says why this address does not answer, where another one may.
pub(crate) async fn connect(
    addr: &str,
    connector: &Connector,
) -> Result<Result<Channel, ConnectFailure>, CallError> {
    let bad = || CallError::BadAddress { addr: addr.to_owned() };
    if let Some(path) = addr.strip_prefix(SOCKET_PREFIX) {
        let endpoint = Endpoint::from_static("http://localhost").connect_timeout(CONNECT);
        let channel = rowen_tls::connect_to_root(&endpoint, path.as_ref()).await;
        return Ok(channel.map_err(|error| ConnectFailure::Other(innermost(&error))));
    }
    if addr.contains('/') || !addr.contains(':') {
        return Err(bad());
    }
    let endpoint = Endpoint::from_shared(format!("http://{addr}"))
        .map_err(|_| bad())?
        .connect_timeout(CONNECT)
        .tcp_nodelay(true)
        .initial_stream_window_size(WINDOW_BYTES)
        .http2_keep_alive_interval(Duration::from_secs(5))
        .keep_alive_timeout(Duration::from_secs(5))
        .keep_alive_while_idle(true);
    let started = Instant::now();
    let cause = |error| {
        if started.elapsed() >= CONNECT {
            ConnectFailure::TimedOut
        } else {
            ConnectFailure::Other(innermost(&error))
        }
    };
    Ok(connector.connect(&endpoint).await.map_err(cause))
}

/// The cause at the bottom, without the layers above it: `connection refused`.
fn innermost(error: &dyn std::error::Error) -> String {
    let mut at = error;
    while let Some(source) = at.source() {
        at = source;
    }
    let text = at.to_string();
    text.split(" (os error").next().unwrap_or(&text).to_lowercase()
}
