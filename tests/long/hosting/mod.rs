//! The slower tests of hosted models. `tests/e2e/cluster/hosting` has the others.

mod accounts;
#[path = "../../e2e/cluster/hosting/fixture.rs"]
mod fixture;
mod members;
mod outages;
mod rollouts;
mod scaling;
mod sites;
