//! Answers questions about goodput. A tenant's answers never depend on the jobs of other tenants.

pub(crate) mod job;
pub(crate) mod recent;
pub(crate) mod report;
mod wire;
