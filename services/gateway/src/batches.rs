//! OpenAI's Files and Batches APIs, and the runners that execute batches.
//!
//! `api` serves the routes, and `upload` writes a file to the `store` while `input` validates it. `supervisor` starts a
//! `runner` for each batch that the leader assigns to this gateway. A runner executes each `line`, and commits the results.

pub(crate) mod api;
mod commit;
mod hold;
mod identity;
pub mod input;
mod line;
pub(crate) mod link;
mod objects;
mod results;
mod runner;
#[cfg(test)]
pub(crate) mod sim;
mod slot;
pub mod store;
pub(crate) mod supervisor;
mod upload;
