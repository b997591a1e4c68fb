//! Reads jobs and other records from the archive. It checks no permissions.

use std::fmt::Display;

use rowen_raft::Archive;
use rowen_state::{
    Cluster,
    model::{
        JobId,
        codec::{self, Stored},
    },
    scheduler::jobs::Job,
};
use tonic::Status;

/// The job with that id, even if the caller may not see it.
pub(crate) fn known(archive: &Archive, view: &Cluster, id: JobId) -> Result<Option<Job>, Status> {
    match view.jobs().get(id) {
        Some(job) => Ok(Some(job.clone())),
        None => archived(archive, &Cluster::job_key(id)),
    }
}

pub(crate) fn archived<T: Stored>(archive: &Archive, key: &[u8]) -> Result<Option<T>, Status> {
    let found = archive.get(key).map_err(archive_status)?;
    found.map(|bytes| codec::decode(&bytes).map_err(archive_status)).transpose()
}

/// The error of a request for which the archive could not be read.
pub(crate) fn archive_status(error: impl Display) -> Status {
    Status::internal(format!("archive: {error}"))
}
