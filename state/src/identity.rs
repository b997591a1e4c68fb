//! Users, their credentials and their secrets.

pub(crate) mod access;
pub(crate) mod binding;
pub(crate) mod principal;
pub(crate) mod secret;
pub(crate) mod user;
