//! The control plane client: one typed method per RPC, with retries across leader changes.
//!
//! [`Options`] selects the cluster, and [`Client`] makes the calls. The crate does not parse command lines or print.

mod calls;
mod client;
mod clock;
mod connect;
mod contexts;
mod error;
mod headers;
mod logins;
mod released;
mod review;
mod services;

pub use client::{Call, Client, Options, random_id};
pub use clock::{boottime_ns, now_ms};
pub use contexts::{Context, Contexts};
pub use error::{CallError, ConnectFailure, DEFAULT_ADDR, SOCKET_PREFIX, may_pass};
pub use headers::{Channel, Headers};
pub use review::Reviewer;
pub use services::{
    access, calendar, cluster, fabric, fillers, gateways, jobs, list_jobs, market, models, nodes,
    queues, whole,
};
