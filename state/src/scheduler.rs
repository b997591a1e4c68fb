//! The layer that runs work on nodes: jobs, queues, fillers, health and power. Each handler is beside its data, and
//! performs all checks before it modifies the state, so a rejected command has no effect.
//!
//! It learns about work that is sold only through [`claims`].

pub mod accounting;
pub(crate) mod archive;
pub mod care;
pub mod claims;
pub mod defaults;
pub mod fillers;
pub(crate) mod gangs;
pub mod goodput;
pub mod guests;
pub mod index;
pub mod jobs;
pub mod limits;
pub mod nodes;
pub(crate) mod old_rules;
pub mod plans;
pub mod pods;
pub mod power;
pub mod queries;
pub mod queues;
pub mod replicas;
pub mod restored;
pub mod roles;
pub mod secrets;
pub mod sites;
pub mod sources;
pub mod steps;
pub mod teams;
pub mod timing;
pub(crate) mod updates;
