//! Sends the RPCs of all generated clients.

use http::uri::PathAndQuery;
use tokio_stream::StreamExt as _;
use tonic::codegen::StdError;
use tonic::{Request, Response, Status, Streaming, body::Body, client::Grpc};
use tower::{Service, ServiceExt as _, util::BoxCloneSyncService};

use super::codec::WireCodec;
use super::{BoxStream, Reply, Wire};

type Boxed = BoxCloneSyncService<http::Request<Body>, http::Response<Body>, Status>;

/// A connection that carries RPCs, such as a `tonic::transport::Channel`.
pub trait Transport {
    /// Hides the connection's type.
    fn boxed(self) -> Boxed;
}

impl<T, B> Transport for T
where
    T: Service<http::Request<Body>, Response = http::Response<B>> + Clone + Send + Sync + 'static,
    T::Future: Send,
    T::Error: Into<StdError>,
    B: tonic::codegen::Body<Data = prost::bytes::Bytes, Error: Into<StdError>> + Send + 'static,
{
    fn boxed(self) -> Boxed {
        let service = self.map_err(|error| Status::from_error(error.into()));
        Boxed::new(service.map_response(|response: http::Response<B>| response.map(Body::new)))
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Caller(Grpc<Boxed>);

impl Caller {
    pub(crate) fn new(transport: Boxed) -> Caller {
        Caller(Grpc::new(transport))
    }

    pub(crate) fn max_decoding_message_size(self, limit: usize) -> Caller {
        Caller(self.0.max_decoding_message_size(limit))
    }

    pub(crate) fn unary<Q: Wire, A: Wire>(
        &mut self,
        path: &'static str,
        request: Request<Q>,
    ) -> Reply<'_, A> {
        decoded(self.receive_one(path, one(request.map(Q::into_wire))))
    }

    pub(crate) fn client_streaming<Q: Wire, A: Wire>(
        &mut self,
        path: &'static str,
        request: Request<BoxStream<Q>>,
    ) -> Reply<'_, A> {
        decoded(self.receive_one(path, many(request)))
    }

    pub(crate) fn server_streaming<Q: Wire, A: Wire>(
        &mut self,
        path: &'static str,
        request: Request<Q>,
    ) -> Reply<'_, Streaming<A>> {
        self.receive_many(path, one(request.map(Q::into_wire)))
    }

    pub(crate) fn streaming<Q: Wire, A: Wire>(
        &mut self,
        path: &'static str,
        request: Request<BoxStream<Q>>,
    ) -> Reply<'_, Streaming<A>> {
        self.receive_many(path, many(request))
    }

    #[inline(never)]
    fn receive_one(&mut self, path: &'static str, request: Encoded) -> Reply<'_, Vec<u8>> {
        Box::pin(async move {
            self.ready().await?;
            let path = PathAndQuery::from_static(path);
            self.0.client_streaming(request, path, WireCodec::new()).await
        })
    }

    fn receive_many<A: Wire>(
        &mut self,
        path: &'static str,
        request: Encoded,
    ) -> Reply<'_, Streaming<A>> {
        Box::pin(async move {
            self.ready().await?;
            self.0.streaming(request, PathAndQuery::from_static(path), WireCodec::new()).await
        })
    }

    async fn ready(&mut self) -> Result<(), Status> {
        let ready = self.0.ready().await;
        ready
            .map_err(|error| Status::unknown(format!("Service was not ready: {}", error.message())))
    }
}

type Encoded = Request<BoxStream<Vec<u8>>>;

#[inline(never)]
fn one(request: Request<Vec<u8>>) -> Encoded {
    request.map(|message| Box::pin(tokio_stream::once(message)) as _)
}

fn many<Q: Wire>(request: Request<BoxStream<Q>>) -> Encoded {
    request.map(|messages| Box::pin(messages.map(Q::into_wire)) as _)
}

fn decoded<A: Wire>(reply: Reply<'_, Vec<u8>>) -> Reply<'_, A> {
    Box::pin(async move {
        let (metadata, bytes, extensions) = reply.await?.into_parts();
        Ok(Response::from_parts(metadata, A::from_wire(&bytes)?, extensions))
    })
}
