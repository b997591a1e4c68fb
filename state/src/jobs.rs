//! Jobs: their stored form, constraints, dependencies and retries.

pub(crate) mod array;
pub(crate) mod blobs;
pub(crate) mod dependency;
mod files;
pub(crate) mod idle;
pub(crate) mod inputs;
pub(crate) mod interruptions;
pub(crate) mod job;
pub(crate) mod job_control;
pub(crate) mod mail;
pub(crate) mod progress;
pub(crate) mod recovery;
pub(crate) mod retry;
pub(crate) mod shape;
pub(crate) mod spec;
pub(crate) mod tolerance;
pub(crate) mod usage;
