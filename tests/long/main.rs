//! End-to-end tests that need the whole machine, or are too slow for `cargo test --workspace`.
//!
//! Run them with `cargo test --workspace --test long`, as `.ci/long` does. They use the fixtures of `tests/e2e`.

#![expect(clippy::unwrap_used, reason = "tests, and what only they use")]

#[path = "../e2e/cluster/buyer.rs"]
mod buyer;
#[expect(dead_code, reason = "only `tests/e2e` uses all of the fixture")]
#[path = "../e2e/cluster/curl.rs"]
mod curl;
#[path = "../e2e/demo_report.rs"]
mod demo_report;
#[expect(dead_code, reason = "only `tests/e2e` uses all of the fixtures")]
#[path = "../e2e/cluster/group.rs"]
mod group;
#[expect(dead_code, reason = "only `tests/e2e` uses all of the fixtures")]
#[path = "../e2e/rig.rs"]
mod rig;
#[expect(dead_code, reason = "only `tests/e2e` uses all of the fixture")]
#[path = "../e2e/cluster/site.rs"]
mod site;
#[path = "../e2e/slots.rs"]
mod slots;

/// The paths that the fixtures have in `tests/e2e`.
mod cluster {
    pub(crate) use crate::{curl, group};
}

mod bench_jobs;
mod bundle;
mod demo;
mod doctor;
mod failover;
mod guards;
mod hosting;
mod hung;
mod logs;
mod node_care;
mod restores;
mod standbys;
