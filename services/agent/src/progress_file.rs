//! The file through which a task's progress reaches the agent. It exists only if the job has a progress deadline.
//!
//! The file contains the encoded deadline, and any progress changes its modification time. The sizes of the logs would
//! not be enough: they stop growing on a full disk, and the output of a terminal is not logged.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::Path,
    time::SystemTime,
};

use prost::Message as _;
use rowen_api::v1::ProgressDeadline;

use crate::json_file;

const NAME: &str = "progress.deadline";

/// The open file of one task. Without a file, it records nothing.
#[derive(Default)]
pub(crate) struct ProgressFile(Option<File>);

impl ProgressFile {
    pub(crate) fn create(task: &Path, deadline: &ProgressDeadline) -> io::Result<()> {
        json_file::private_file(&task.join(NAME))?.write_all(&deadline.encode_to_vec())
    }

    pub(crate) fn deadline(task: &Path) -> io::Result<ProgressDeadline> {
        Ok(ProgressDeadline::decode(&fs::read(task.join(NAME))?[..])?)
    }

    pub(crate) fn open(task: &Path) -> ProgressFile {
        ProgressFile(File::options().write(true).open(task.join(NAME)).ok())
    }

    /// Records progress.
    pub(crate) fn touch(&self) {
        if let Some(file) = &self.0 {
            let _ = file.set_modified(SystemTime::now());
        }
    }

    /// A value that changes with any progress. Compare it only for equality, because the system clock can be set.
    pub(crate) fn mark(&self) -> Option<SystemTime> {
        self.0.as_ref()?.metadata().ok()?.modified().ok()
    }
}
