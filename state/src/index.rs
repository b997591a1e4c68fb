//! Indexes that are derived from the state, and the data structures that hold them.

pub(crate) mod counts;
pub(crate) mod cpu_room;
pub(crate) mod derived;
pub(crate) mod gangs;
pub(crate) mod instances;
pub(crate) mod mix;
pub(crate) mod node_capacity;
pub(crate) mod pages;
pub(crate) mod table;
pub(crate) mod work;
