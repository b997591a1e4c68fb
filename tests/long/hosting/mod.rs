//! The slower tests of hosted models. `tests/e2e/cluster/hosting` has the others.

mod accounts;
#[expect(dead_code, reason = "only `tests/e2e` uses all of the fixture")]
#[path = "../../e2e/cluster/hosting/fixture.rs"]
mod fixture;
mod outages;
mod rollouts;
mod scaling;
mod sites;
mod teams;
