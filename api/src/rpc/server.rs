//! Serves the RPCs of all generated servers.

use std::{convert::Infallible, sync::Arc};

use tokio_stream::{Stream, StreamExt as _};
use tonic::{Request, Response, Status, Streaming, body::Body, codegen::BoxFuture, server::Grpc};
use tower::service_fn;

use super::{BoxStream, Reply, Wire};
use super::{body::Unbuffered, codec::WireCodec};

/// The pending HTTP response to an RPC.
pub(crate) type Served = BoxFuture<http::Response<Body>, Infallible>;

/// The method of the service `T` that implements an RPC.
type Method<T, Q, A> = for<'a> fn(&'a T, Request<Q>) -> Reply<'a, A>;
/// The encoded messages of a response. On the wire, a unary response is a stream of one message.
type Encoded = BoxStream<Result<Vec<u8>, Status>>;
type Handler<Q> = Box<dyn FnMut(Request<Q>) -> Reply<'static, Encoded> + Send>;

/// The largest messages that a service receives and sends, in bytes. `None` selects tonic's default.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Limits {
    pub(crate) decoding: Option<usize>,
    pub(crate) encoding: Option<usize>,
}

impl Limits {
    pub(crate) fn unary<T: Send + Sync + 'static, Q: Wire, A: Wire>(
        self,
        request: http::Request<Body>,
        service: Arc<T>,
        method: Method<T, Q, A>,
    ) -> Served {
        self.receive_one(
            request,
            handler(service, method, decoded, |message| one(message.into_wire())),
        )
    }

    pub(crate) fn client_streaming<T: Send + Sync + 'static, Q: Wire, A: Wire>(
        self,
        request: http::Request<Body>,
        service: Arc<T>,
        method: Method<T, Streaming<Q>, A>,
    ) -> Served {
        self.receive_many(request, handler(service, method, Ok, |message| one(message.into_wire())))
    }

    pub(crate) fn server_streaming<T: Send + Sync + 'static, Q: Wire, A: Wire>(
        self,
        request: http::Request<Body>,
        service: Arc<T>,
        method: Method<T, Q, impl Stream<Item = Result<A, Status>> + Send + 'static>,
    ) -> Served {
        self.receive_one(request, handler(service, method, decoded, many))
    }

    pub(crate) fn streaming<T: Send + Sync + 'static, Q: Wire, A: Wire>(
        self,
        request: http::Request<Body>,
        service: Arc<T>,
        method: Method<T, Streaming<Q>, impl Stream<Item = Result<A, Status>> + Send + 'static>,
    ) -> Served {
        let decode = |body| Streaming::new_request(WireCodec::new(), body, None, self.decoding);
        let mut handler = handler(service, method, Ok, many);
        respond(handler(Request::from_http(request.map(decode))))
    }

    #[inline(never)]
    fn receive_one(self, request: http::Request<Body>, handler: Handler<Vec<u8>>) -> Served {
        Box::pin(
            async move { Ok(self.grpc().server_streaming(service_fn(handler), request).await) },
        )
    }

    fn receive_many<Q: Wire>(
        self,
        request: http::Request<Body>,
        handler: Handler<Streaming<Q>>,
    ) -> Served {
        Box::pin(async move { Ok(self.grpc().streaming(service_fn(handler), request).await) })
    }

    fn grpc<Q: Wire>(self) -> Grpc<WireCodec<Q>> {
        Grpc::new(WireCodec::new()).apply_max_message_size_config(self.decoding, self.encoding)
    }
}

#[inline(never)]
fn respond(reply: Reply<'static, Encoded>) -> Served {
    Box::pin(async move {
        let (metadata, messages, extensions) = match reply.await {
            Ok(response) => response.into_parts(),
            Err(status) => return Ok(status.into_http()),
        };
        let mut response = http::Response::new(Body::new(Unbuffered(Some(messages))));
        (*response.headers_mut(), *response.extensions_mut()) =
            (metadata.into_headers(), extensions);
        response
            .headers_mut()
            .insert(http::header::CONTENT_TYPE, tonic::metadata::GRPC_CONTENT_TYPE);
        Ok(response)
    })
}

/// The response to a path that the service does not have.
pub(crate) fn unimplemented() -> Served {
    Box::pin(std::future::ready(Ok(Status::unimplemented("").into_http())))
}

fn handler<T: Send + Sync + 'static, R: 'static, Q: Send + 'static, A: 'static>(
    service: Arc<T>,
    method: Method<T, Q, A>,
    decode: fn(Request<R>) -> Result<Request<Q>, Status>,
    encode: fn(A) -> Encoded,
) -> Handler<R> {
    Box::new(move |request| {
        let (service, request) = (service.clone(), decode(request));
        Box::pin(async move {
            method(&service, request?).await.map(|response: Response<A>| response.map(encode))
        })
    })
}

fn decoded<Q: Wire>(request: Request<Vec<u8>>) -> Result<Request<Q>, Status> {
    let message = Q::from_wire(request.get_ref())?;
    Ok(request.map(|_| message))
}

#[inline(never)]
fn one(message: Vec<u8>) -> Encoded {
    Box::pin(tokio_stream::once(Ok(message)))
}

fn many<A: Wire>(messages: impl Stream<Item = Result<A, Status>> + Send + 'static) -> Encoded {
    Box::pin(messages.map(|message| message.map(A::into_wire)))
}
