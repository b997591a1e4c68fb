//! An accepted connection, whose reads and writes fail once the replica has decided to close it.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
    sync::OwnedSemaphorePermit,
};
use tokio_rustls::server::TlsStream;
use tonic::transport::server::Connected;

use super::caller::{Caller, Tracked};

/// A stream with or without TLS.
pub(super) trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl Io for TcpStream {}
impl Io for TlsStream<TcpStream> {}

/// One connection.
pub(crate) struct Connection {
    pub(super) stream: Box<dyn Io>,
    pub(super) tracked: Arc<Tracked>,
    /// Its share of the open files. Raft's connections use the reserve instead.
    pub(super) _file: Option<OwnedSemaphorePermit>,
}

impl Connection {
    /// Both reads and writes check, because a peer that stops reading may leave the replica with only writes to try.
    fn unless_closed<T>(
        &mut self,
        context: &mut Context<'_>,
        poll: impl FnOnce(Pin<&mut dyn Io>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let Tracked { caller, closer, .. } = &*self.tracked;
        if closer.reason().is_none()
            && let done @ Poll::Ready(_) = poll(Pin::new(&mut *self.stream), context)
        {
            return done;
        }
        let why = ready!(closer.poll(context));
        tracing::debug!(addr = %caller.addr, "closing a connection: {why}");
        Poll::Ready(Err(io::Error::new(io::ErrorKind::PermissionDenied, why)))
    }
}

impl Connected for Connection {
    type ConnectInfo = Caller;

    fn connect_info(&self) -> Caller {
        self.tracked.caller.clone()
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.unless_closed(context, |stream, context| stream.poll_read(context, into))
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.unless_closed(context, |stream, context| stream.poll_write(context, bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.unless_closed(context, |stream, context| stream.poll_write_vectored(context, slices))
    }

    fn is_write_vectored(&self) -> bool {
        true // both kinds are
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.unless_closed(context, |stream, context| stream.poll_flush(context))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.unless_closed(context, |stream, context| stream.poll_shutdown(context))
    }
}
