//! The cluster's certificates, and the connections that verify them.
//!
//! Each cluster has its own CA ([`Authority`]), which issues every replica, agent, gateway, operator and tenant a
//! certificate with one [`Identity`], a SPIFFE ID. [`Credentials`] are a certificate and its key in a directory. They
//! are reloaded when the files change, so rotation requires no restart. Only TLS 1.3 is supported. This crate does not
//! perform authorization.

mod authority;
mod callers;
mod clocks;
mod connector;
mod credentials;
mod failure;
mod gateways;
mod identity;
mod issuers;
mod join_token;
mod key_dir;
pub mod private;
mod root_socket;
mod unverified;
mod validity;

pub use authority::{Authority, DEFAULT_DAYS, SigningRequest, write_secret};
pub use callers::Presented;
pub use clocks::CLOCKS_APART;
pub use connector::{Connector, RAFT_PROTOCOL, Revoked, Secured};
pub use credentials::{Credentials, Trust};
pub use failure::Failure;
pub use identity::{Certificate, Identity, Role};
pub use issuers::{IssuerId, TrustedCa};
pub use join_token::JoinToken;
pub use key_dir::KeyDir;
pub use root_socket::connect_to_root;
pub use unverified::connect_unverified;
pub use validity::keep_valid;

#[cfg(test)]
mod tests;
