//! The response body of the RPCs that stream in both directions.
//!
//! tonic's encoder keeps a buffer of the size of the largest message for as long as the stream is open. Across thousands
//! of long-lived agent streams, one large message each would occupy gigabytes.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

use http_body::{Body, Frame};
use prost::bytes::Bytes;
use tonic::Status;

use super::BoxStream;

/// Frames encoded messages, and ends with the gRPC status. `None` after the status has been sent.
pub(super) struct Unbuffered(pub(super) Option<BoxStream<Result<Vec<u8>, Status>>>);

impl Body for Unbuffered {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Some(messages) = &mut self.0 else { return Poll::Ready(None) };
        let next = ready!(messages.as_mut().poll_next(context));
        let status = match next.map(|message| frame(&message?)) {
            Some(Ok(frame)) => return Poll::Ready(Some(Ok(Frame::data(frame)))),
            Some(Err(status)) => status,
            None => Status::ok(""),
        };
        self.0 = None;
        let mut trailers = http::HeaderMap::new();
        Poll::Ready(Some(status.add_header(&mut trailers).map(|()| Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_none()
    }
}

/// Prefixes a message with the flag for "not compressed" and with its length.
fn frame(message: &[u8]) -> Result<Bytes, Status> {
    let length = u32::try_from(message.len())
        .map_err(|_| Status::resource_exhausted("the response message exceeds 4 GiB"))?;
    Ok([&[0][..], &length.to_be_bytes(), message].concat().into())
}
