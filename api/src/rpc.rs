//! The gRPC runtime that the generated clients and servers call.
//!
//! tonic's own generator compiles its request machinery for every RPC, once for each transport type and each crate that
//! awaits the call. Here, messages cross that machinery as bytes and the transport is boxed, so it is compiled only
//! once. The protocol on the wire is unchanged.

mod body;
mod client;
mod codec;
mod server;

use std::pin::Pin;

use tokio_stream::Stream;
use tonic::{Response, Status};

pub(crate) use client::Caller;
pub use client::Transport;
pub(crate) use codec::Wire;
pub(crate) use server::{Limits, Served, unimplemented};

/// The pending response of an RPC.
pub type Reply<'a, T> = Pin<Box<dyn Future<Output = Result<Response<T>, Status>> + Send + 'a>>;

pub(crate) type BoxStream<T> = Pin<Box<dyn Stream<Item = T> + Send>>;
