//! Prepares the files, ports and limits that a task needs before it starts.

pub(crate) mod accounts;
pub(crate) mod blobs;
pub(crate) mod buyer_dirs;
pub(crate) mod cache;
pub(crate) mod job_dirs;
pub(crate) mod limits;
pub(crate) mod outputs;
pub(crate) mod ports;
pub(crate) mod root_buyers;
pub(crate) mod script;
pub(crate) mod session;
pub(crate) mod tmp_dir;
