//! The inference gateway: it authenticates, routes, limits and meters requests to hosted models.
//!
//! A gateway holds nothing that another gateway needs. It forwards the bytes of requests and answers, and reads only
//! the fields that it needs. It never logs a prompt or an answer, and it reaches the cluster only through the API.
//!
//! A request passes through `server`, `proxy`, `admission`, `bill`, `dispatch` and `forward`. A streamed answer continues in
//! `relay`. `control` and `reports` talk to the control plane in the background.
//! Only `batches` stores prompts and answers, in a store that all gateways share.

pub mod batches;
pub mod json;
pub mod preview;
pub mod routing;
pub mod sse;

mod activity;
mod admission;
mod bill;
mod buffers;
mod catalog;
mod config;
mod connection;
mod control;
mod cors;
mod dispatch;
mod failure;
mod forward;
mod funds;
mod gateway;
mod https;
mod instance;
mod keep_alive;
mod ledger;
mod limits;
mod listings;
mod media;
mod meter;
mod metrics;
mod outage;
mod pace;
mod pages;
mod proxy;
mod recount;
mod relay;
mod replicas;
mod reports;
mod request;
mod resume;
mod route;
mod server;
mod shared;
mod size;
mod source;
mod spare;
mod spool;
mod strangers;
mod survey;
mod sync;
mod trace;
mod transcript;
mod trouble;
mod turns;
mod upload;
mod usage;
mod workers;

pub use config::{Config, StartError};
pub use cors::parse_origin;
pub use gateway::Gateway;
