//! Describes an attempt of a job to its prolog and epilog. The description is on disk, so that the epilog also runs
//! after the agent or the machine has restarted.
//!
//! These scripts run with the agent's privileges, so they receive none of the job's own variables.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use nix::unistd::User;
use rowen_api::v1::{DesiredTask, OwnerKind};
use rowen_topology::hostlist;
use serde::{Deserialize, Serialize};
use tokio::{task::spawn_blocking, time::timeout};

use super::runner::{Batch, Runner};
use crate::{
    clock,
    core::{Epoch, TaskKey},
    env::{HostLists, JOB_LISTS, List},
    json_file, user, wire,
};

const EXTENSION: &str = "job";
const LOOKUP_LIMIT: Duration = Duration::from_secs(30);

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Job {
    allocation: u64,
    epoch: Epoch,
    /// An attempt begins twice if the agent restarts during its prolog.
    begun_ms: u64,
    env: BTreeMap<String, String>,
}

impl Job {
    /// Returns `None` unless the task belongs to a job. Await the handle, which writes the job's files, before its
    /// prolog.
    pub(super) fn begin(
        task: &DesiredTask,
        gpus: &[u32],
        runner: &Runner,
    ) -> Option<(Job, tokio::task::JoinHandle<()>)> {
        let owner = task.owner.as_ref().filter(|owner| owner.kind() == OwnerKind::Job)?;
        let id = if task.job_number > 0 { task.job_number } else { owner.id }.to_string();
        let mut nodes = task.rendezvous.as_ref().map(|all| all.nodes.clone()).unwrap_or_default();
        nodes.sort_unstable();
        nodes.dedup();
        let mut env = gpu_variables(gpus);
        let variables = [
            ("ROWEN_JOB_ID", id.clone()),
            ("ROWEN_TENANT", task.tenant.clone()),
            ("SLURM_JOBID", id.clone()),
            ("SLURM_JOB_ID", id),
            (
                "SLURM_JOB_ACCOUNT",
                task.hints.get("SLURM_JOB_ACCOUNT").unwrap_or(&task.tenant).clone(),
            ),
            ("SLURM_JOB_GPUS", env["ROWEN_GPUS"].clone()),
            ("SLURM_JOB_NAME", owner.name.clone()),
            ("SLURM_JOB_NUM_NODES", nodes.len().to_string()),
            ("SLURM_JOB_PARTITION", task.queue.clone()),
            ("SLURM_JOB_RESTART_COUNT", owner.part.saturating_sub(1).to_string()),
            ("SLURM_JOB_USER", user::login(runner.accounts.select(task))),
            ("SLURM_JOB_WORK_DIR", task.working_dir.clone()),
        ];
        env.extend(variables.map(|(name, value)| (name.to_owned(), value)));
        let TaskKey { allocation, epoch, .. } = wire::key(task);
        let mut job = Job { allocation, epoch, begun_ms: clock::boottime_ms(), env };
        let (mut lists, file) = (HostLists::default(), job.host_file(&runner.dir));
        lists.add(&JOB_LISTS, List { hosts: &nodes, usual: hostlist::compress(&nodes), file });
        lists.export(&mut job.env);
        let (path, record) = (job.path(&runner.dir), job.clone());
        let written = spawn_blocking(move || {
            if let Err(error) = lists.write() {
                tracing::warn!(%error, "cannot write the host list for a job's prolog and epilog");
            }
            if let Err(error) = json_file::write(&path, &record) {
                tracing::warn!(%error, "cannot record a job; its epilog will not run if the agent restarts");
            }
        });
        Some((job, written))
    }

    /// The attempts whose epilog an earlier agent has not finished.
    pub(super) fn load(dir: &Path) -> io::Result<Vec<Job>> {
        let paths = fs::read_dir(dir)?.filter_map(|entry| Some(entry.ok()?.path()));
        let paths =
            paths.filter(|path| path.extension().is_some_and(|extension| extension == EXTENSION));
        Ok(paths.filter_map(|path| json_file::read(&path).ok()).collect())
    }

    pub(super) async fn forget(&self, dir: &Path) {
        let _ = tokio::fs::remove_file(self.host_file(dir)).await;
        let _ = tokio::fs::remove_file(self.path(dir)).await;
    }

    fn host_file(&self, dir: &Path) -> PathBuf {
        self.path(dir).with_extension("nodelist")
    }

    fn path(&self, dir: &Path) -> PathBuf {
        dir.join(format!("{}-{}.{EXTENSION}", self.allocation, self.begun_ms))
    }

    pub(super) fn has(&self, key: &TaskKey) -> bool {
        (key.allocation, key.epoch) == (self.allocation, self.epoch)
    }

    /// Adds the job's variables to a prolog or an epilog.
    pub(super) async fn describe(&self, mut batch: Batch) -> Batch {
        let name = self.env.get("SLURM_JOB_USER").cloned().unwrap_or_default();
        (batch.allocation, batch.env) = (Some(self.allocation), self.env.clone());
        batch.env.insert("SLURM_SCRIPT_CONTEXT".into(), format!("{}_slurmd", batch.trigger));
        match timeout(LOOKUP_LIMIT, spawn_blocking(move || User::from_name(&name))).await {
            Ok(Ok(Ok(Some(User { uid, gid, .. })))) => {
                let ids = [
                    ("SLURM_JOB_UID", uid.as_raw()),
                    ("SLURM_UID", uid.as_raw()),
                    ("SLURM_JOB_GID", gid.as_raw()),
                ];
                batch.env.extend(ids.map(|(name, id)| (name.to_owned(), id.to_string())));
            }
            // The job cannot launch without its user, and the scripts would blame the node.
            Ok(Ok(Ok(None))) if !self.env["SLURM_JOB_USER"].is_empty() => batch.checks.clear(),
            _ => {}
        }
        batch
    }
}

/// The environment variables that select the GPUs for a check.
pub(super) fn gpu_variables(gpus: &[u32]) -> BTreeMap<String, String> {
    let list = gpus.iter().map(u32::to_string).collect::<Vec<_>>().join(",");
    let all = [
        ("ROWEN_GPUS", &*list),
        ("CUDA_VISIBLE_DEVICES", &list),
        ("CUDA_DEVICE_ORDER", "PCI_BUS_ID"),
    ];
    all.map(|(name, value)| (name.to_owned(), value.to_owned())).into()
}
