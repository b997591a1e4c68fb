//! Tests whether NVML still works for a process whose other GPUs are blocked with mounts.

use std::{
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use tokio::{process::Command, time::timeout};

use crate::{
    discover::{Listing, PROBE_LIMIT},
    json_file,
    shim::Mounts,
};

/// The file in the agent's directory with the last result.
const RESULT_FILE: &str = "nvml-test.json";
/// The time limit of a listing while tasks run, whose node lease is not renewed until the agent has started.
const BUSY_LIMIT: Duration = Duration::from_secs(2);

/// The context of the test.
pub(crate) struct NvmlTest<'a> {
    /// The executable to run as `<exe> probe-gpus list`.
    pub(crate) exe: &'a Path,
    /// The agent's directory.
    pub(crate) dir: &'a Path,
    /// Whether tasks are running. The result of the agent that started them is then reused.
    pub(crate) is_busy: bool,
}

impl NvmlTest<'_> {
    /// Returns the problem if NVML fails because the `hidden` files are blocked. An inconclusive test passes.
    pub(super) async fn run(&self, hidden: Vec<PathBuf>) -> Option<String> {
        if hidden.is_empty() {
            return None;
        }
        let file = self.dir.join(RESULT_FILE);
        if self.is_busy
            && let Ok(problem) = json_file::read(&file)
        {
            return problem;
        }
        let problem = self.find_problem(hidden).await;
        let _ = json_file::write(&file, &problem);
        problem
    }

    async fn find_problem(&self, hidden: Vec<PathBuf>) -> Option<String> {
        let blocked = self.list(hidden).await?;
        if blocked.errors.is_empty() {
            if blocked.gpus > 1 {
                tracing::warn!(
                    "NVML lists blocked GPUs, so its indexes in a task differ from those of CUDA"
                );
            }
            return None;
        }
        // A faulty GPU returns its error without the mounts too, and must not disable the isolation of the others.
        let mut errors = blocked.errors;
        for known in self.list(Vec::new()).await?.errors {
            if let Some(at) = errors.iter().position(|error| *error == known) {
                errors.remove(at);
            }
        }
        let error = errors.first()?;
        Some(format!("NVML fails if mounts block a GPU ({error}); run the agent with cgroups"))
    }

    async fn list(&self, hidden: Vec<PathBuf>) -> Option<Listing> {
        let mut command = Command::new(self.exe);
        command.args(["probe-gpus", "list"]).stdin(Stdio::null()).kill_on_drop(true);
        command.envs(crate::driver_root::search_paths());
        let mounts = Mounts::hiding(hidden);
        #[expect(unsafe_code, reason = "only system calls, between fork and exec")]
        unsafe {
            command.pre_exec(move || mounts.enter());
        }
        let limit = if self.is_busy { BUSY_LIMIT } else { PROBE_LIMIT };
        let output = timeout(limit, command.output()).await.ok().and_then(Result::ok);
        let listing = output.and_then(|output| serde_json::from_slice(&output.stdout).ok());
        if listing.is_none() {
            tracing::warn!("cannot test NVML with blocked GPUs: the driver crashed or timed out");
        }
        listing
    }
}
