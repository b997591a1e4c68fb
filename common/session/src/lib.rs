//! The protocols between a client and the processes that it starts inside a job. This crate performs no I/O.

pub mod limits;
mod link;
pub mod pmi;
pub mod pmix;
pub mod unbuffered;

pub use link::{CHUNK_BYTES, Link};
