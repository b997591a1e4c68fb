//! The results of a change to many jobs.

use schemars::JsonSchema;
use serde::Serialize;

use crate::ErrorDetail;

/// The results of a change to many jobs.
#[derive(Debug, Serialize, JsonSchema)]
pub struct JobResultsView {
    /// One result per job, in the order in which the jobs were changed.
    pub results: Vec<JobResultView>,
}

/// The result for one job.
#[derive(Debug, Serialize, JsonSchema)]
pub struct JobResultView {
    /// The job's ID or name.
    pub job: String,
    /// The Raft log index of the change, or null if it failed. Tenants see 0.
    pub index: Option<u64>,
    /// Why the change failed, or null if it succeeded.
    pub error: Option<ErrorDetail>,
}
