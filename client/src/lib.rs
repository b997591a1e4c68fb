//! How a command reaches the control plane of a cluster, and what all such commands have in common.
//!
//! [`ClusterArgs`] are the flags that say which cluster, [`Client`] makes the calls. Beside them stand the clocks, the
//! words for a job's state and the functions that print, which the command line (`cli`), the local cluster (`local`)
//! and the benchmarks (`lab`) all need.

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
