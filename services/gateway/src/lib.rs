//! The inference gateway: it authenticates, routes, limits and meters requests to hosted models.
//!
//! A gateway holds nothing that another gateway needs. It forwards the bytes of requests and answers, and reads only
//! the fields that it needs. It never logs a prompt or an answer, and it reaches the cluster only through the API.
//!
//! The modules form layers, and each imports only from its own layer and from those below it:
//!
//! 1. Settings and plain data, such as `config`, `request`, `pricing`, `routing` and `streams`.
//! 2. Shared state: `instances`, `catalog`, `accounts`, `contact` and `store`.
//! 3. The link to the control plane in `control`, and the work for requests: `inspector`, `billing`, `responses`,
//!    `receipts`, `dispatch` and `batches`.
//! 4. The routes in `api` and the listeners in `server`. `gateway` creates all parts, and gives each the parts it uses.
//!
//! A request passes through `server`, `api`, `billing` and `dispatch`.
//! Only `batches` and `responses` store prompts and answers. They and `receipts` use a store that all gateways share.

pub mod batches;
pub mod json;
pub mod model_details;
pub mod preview;
pub mod routing;
pub mod store;
pub mod streams;

mod accounts;
mod api;
mod billing;
mod buffers;
mod catalog;
mod clock;
mod config;
mod contact;
mod control;
mod dispatch;
mod failure;
mod gateway;
mod inspector;
mod instances;
mod metrics;
mod pricing;
mod receipts;
mod request;
mod request_id;
mod responses;
mod route;
mod server;
mod sync;
mod trouble;

pub use api::cors::parse_origin;
pub use config::{Config, StartError};
pub use gateway::Gateway;
pub use request::media::parse_media_host;

/// The parts that the simulation of a buyer's balance uses.
#[doc(hidden)]
pub mod internals {
    pub use crate::accounts::funds::{Ask, Balances, Funds, Grant, Held, Payer};
}
