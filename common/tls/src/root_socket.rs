//! Connections to a Unix socket, which are trusted instead of TLS because root serves them.

use std::{io, path::Path};

use hyper_util::rt::TokioIo;
use tokio::net::UnixStream;
use tonic::transport::{Channel, Endpoint, Error};
use tower::service_fn;

/// Connects to the socket at `path`. Nothing is sent unless the kernel confirms that root listens there.
pub async fn connect_to_root(endpoint: &Endpoint, path: &Path) -> Result<Channel, Error> {
    let path = path.to_owned();
    let connect = move |_| {
        let path = path.clone();
        async move {
            let stream = UnixStream::connect(path).await?;
            match stream.peer_cred()?.uid() {
                0 => Ok(TokioIo::new(stream)),
                _ => Err(io::Error::other("the socket does not belong to root")),
            }
        }
    };
    endpoint.connect_with_connector(service_fn(connect)).await
}
