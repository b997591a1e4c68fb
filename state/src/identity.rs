//! Users, their credentials and their secrets.

pub(crate) mod access;
pub(crate) mod accounts;
pub(crate) mod binding;
pub(crate) mod join;
pub(crate) mod log_sharing;
pub(crate) mod principal;
pub(crate) mod secret;
mod secret_use;
pub(crate) mod user;
