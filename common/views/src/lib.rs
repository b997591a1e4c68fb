//! The JSON types that users see, with their JSON Schemas.
//!
//! `rowen -o json` and the REST API both serialize these *views*, so they return the same JSON. This crate only
//! converts values: it never contacts a server and never prints.
//!
//! # Conventions
//!
//! - Keys are in snake_case, and states are strings.
//! - An absent value is `null`, never `0` or `""`, and its key is still present.
//! - A key ends with its unit: `_ms` for a duration, `_unix_ms` for a time, `_mib`, `_gpus`, `_milli` for thousandths,
//!   and `_micros` for millionths of a dollar.
//! - Changes are additive. Never rename, remove or reorder a released key; CSV columns follow the order of the keys.
//! - A doc comment on a type or field becomes its description in the OpenAPI file.
//! - A type's name is its schema name, so it must be unique among the views and the protocol messages.
//!
//! Some released output predates these conventions and keeps its shape. Some views omit empty keys, and leases, offers,
//! quotes, invoices, endpoints, tokens, API keys and hosted models are protocol messages, which use `0` and `""` for
//! absent values. `api/build.rs` lists those messages.
//!
//! Generate schemas with [`SchemaSettings::for_serialize`](schemars::generate::SchemaSettings::for_serialize). The
//! default settings describe deserialization, and mark the wrong keys as required.

mod access;
mod bulk;
mod calendar;
mod changed;
mod cluster;
mod error;
mod export;
mod fabric;
mod fabric_diff;
mod filler;
mod goodput;
mod health;
mod impact;
mod inventory;
pub mod invoice;
mod job;
mod job_spec;
pub mod ledger;
mod limits;
mod local;
mod log;
mod node;
mod plan;
mod queue;
mod reason;
mod slurm_import;
mod status;
mod step;
mod team;
mod whatif;
pub mod words;

pub use access::*;
pub use bulk::*;
pub use calendar::*;
pub use changed::*;
pub use cluster::*;
pub use error::*;
pub use export::*;
pub use fabric::*;
pub use fabric_diff::*;
pub use filler::*;
pub use goodput::*;
pub use health::*;
pub use impact::*;
pub use inventory::*;
pub use job::*;
pub use job_spec::*;
pub use limits::*;
pub use local::*;
pub use log::*;
pub use node::*;
pub use plan::*;
pub use queue::*;
pub use reason::*;
pub use slurm_import::*;
pub use status::*;
pub use step::*;
pub use team::*;
pub use whatif::*;

/// Converts the protocol's `0` for an absent number to `None`.
pub fn some(value: u64) -> Option<u64> {
    (value != 0).then_some(value)
}

/// Converts the protocol's `""` for an absent string to `None`.
pub fn some_text(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}
