//! The client side of sessions inside a running job. This crate does not parse command lines.
//!
//! `exchange.rs` implements the protocol without I/O, and `connection.rs` carries it over a series of connections. The
//! other modules connect a session to this process's standard streams, to a TCP socket, or to local files.

mod connection;
pub mod copy;
mod exchange;
mod hold;
mod mpi;
mod port;
mod request;
mod ssh;
mod stdio;

pub use hold::{HOLDER, hold};
pub use mpi::Mpi;
pub use port::{check_access, forward};
pub use request::{Ending, Request, current_limits, current_umask, inherit};
pub use ssh::ssh_server;
pub use stdio::{Files, Interrupt, Stdio, attach, attach_files, is_ignored};
