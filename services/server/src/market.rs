//! The parts of the market that need keys, hooks or other IO.

pub(crate) mod events;
pub(crate) mod keys;
pub(crate) mod partitions;
pub(crate) mod provisioning;
pub(crate) mod secret;
pub(crate) mod ssh_key;
pub(crate) mod warnings;
