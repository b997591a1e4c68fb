//! The control plane client, and utilities shared by all commands that use it.
//!
//! [`ClusterArgs`] selects the cluster, and [`Client`] makes the calls. The crate also provides clocks, job state names
//! and print functions, which the command line (`cli`), the local cluster (`local`) and the benchmarks (`lab`) all
//! need.

mod args;
mod client;
mod clock;
mod connect;
mod error;
mod headers;
mod logins;
mod print;
mod printable;
mod services;
mod states;

pub use args::ClusterArgs;
pub use client::{Client, random_id};
pub use clock::{boottime_ns, now_ms};
pub use error::{CallError, may_pass};
pub use headers::{Channel, Headers};
pub use print::{Exact, export, line, note, redraw};
pub use printable::{Printable, ToPrintable, escape};
pub use services::{
    access, calendar, cluster, fabric, fillers, jobs, list_jobs, market, nodes, queues, whole,
};
pub use states::{has_ended, job_state};
