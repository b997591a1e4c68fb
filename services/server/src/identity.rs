//! Who a caller is, and what that caller may do. `auth.rs` attaches this identity to every request.

pub(crate) mod account;
pub(crate) mod limits;
pub(crate) mod login;
pub(crate) mod principal;
pub(crate) mod rights;
pub(crate) mod session;
pub(crate) mod unix_login;
