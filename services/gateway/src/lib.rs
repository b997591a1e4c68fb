//! The inference gateway: it authenticates, routes, limits and meters requests to hosted models.
//!
//! A gateway holds nothing that another gateway needs. It forwards the bytes of requests and answers, and reads only
//! the fields that it needs. It never logs a prompt or an answer, and it reaches the cluster only through the API.
//!
//! A request passes through `server`, `proxy`, `billing` and `routing`. A streamed answer continues in `streams`.
//! `control` and `billing::reports` talk to the control plane in the background.
//! Only `batches` and `responses` store prompts and answers. They and `receipts` use a store that all gateways share.

pub mod batches;
pub mod json;
mod marketplace;
pub mod model_details;
pub mod preview;
pub mod routing;
pub mod streams;

mod activity;
mod billing;
mod buffers;
mod catalog;
mod config;
mod control;
mod cors;
mod failure;
mod gateway;
mod https;
mod media;
mod metrics;
mod outage;
mod pages;
mod proxy;
mod receipts;
mod replicas;
mod request;
mod request_id;
mod responses;
mod route;
mod server;
mod shared;
mod site;
mod strangers;
mod sync;
mod trouble;
mod upload;
mod workers;

pub use config::{Config, StartError};
pub use cors::parse_origin;
pub use gateway::Gateway;
