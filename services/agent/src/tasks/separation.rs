//! Gives a task its account and the mounts that separate it from other users, just before its shim starts.

use std::path::Path;

use anyhow::Context as _;

use crate::{
    Config,
    agent_dir::AgentDir,
    launch::{
        buyer_dirs::{self, BuyerDirs},
        job_dirs::JobDirs,
        root_buyers::{self, Refused},
    },
    released::AccountError,
    shim,
    spec::Spec,
    user::{self, Account},
};

/// The mounts that this node can give its tasks.
#[derive(Clone)]
pub(super) struct NodeMounts {
    pub(super) job_dirs: JobDirs,
    pub(super) buyer_dirs: BuyerDirs,
    can_mount: bool,
    hides_processes: bool,
}

impl NodeMounts {
    pub(super) fn open(config: &Config, dir: &AgentDir) -> anyhow::Result<NodeMounts> {
        let obstacle = shim::obstacle();
        let can_mount = obstacle.is_none();
        let shm_obstacle = obstacle.or_else(|| {
            let why = "tasks could not see a --dir in /dev/shm; choose another directory";
            dir.path.starts_with("/dev/shm").then(|| why.into())
        });
        if let (Some(true), Some(why)) = (config.private_shm, &shm_obstacle) {
            anyhow::bail!("--private-shm: {why}");
        }
        // Jobs have their own IPC namespaces even without this directory.
        if !Path::new("/dev/shm").exists() {
            let why = "the node has no /dev/shm; create it";
            anyhow::ensure!(config.private_shm != Some(true), "--private-shm: {why}");
            tracing::warn!(why, "jobs cannot use POSIX shared memory");
        }
        let hides_processes = can_mount && shim::can_hide_processes();
        if nix::unistd::geteuid().is_root() {
            if let (None, Some(why)) = (config.private_shm, &shm_obstacle) {
                tracing::warn!(why, "jobs share /dev/shm and System V IPC");
            }
            if !hides_processes {
                tracing::warn!(
                    "tasks can list other users' processes; hiding them needs mounts and Linux 5.8"
                );
            }
        }
        Ok(NodeMounts {
            job_dirs: JobDirs::new(config.private_shm.unwrap_or(shm_obstacle.is_none()), &dir.id),
            buyer_dirs: BuyerDirs::open(&dir.path, &config.shim),
            can_mount,
            hides_processes,
        })
    }
}

/// How one task is separated.
pub(super) struct Separation {
    /// Whether the task is a buyer's, and must not start without its own account and `/tmp`.
    pub(super) is_required: bool,
    /// For 0.6.0: whether the task's job or lease is from before the upgrade.
    pub(super) is_earlier: bool,
    pub(super) is_buyers: bool,
    pub(super) node: NodeMounts,
}

impl Separation {
    /// Fails if the task may not run under `account`. `None` is the agent's own user.
    pub(super) fn check(&self, account: Option<&Account>) -> Result<(), Refused> {
        let is_agents = root_buyers::is_agents(account);
        let was_allowed = self.is_earlier && !(is_agents && nix::unistd::geteuid().is_root());
        match () {
            () if !self.is_required || was_allowed => Ok(()),
            () if is_agents => Err(Refused::AgentUser),
            () if !self.node.can_mount => Err(Refused::Unisolated),
            () => Ok(()),
        }
    }

    /// Creates the task's own files and directories, and records them and its user in `spec`. This call blocks.
    pub(super) fn apply(
        &self,
        account: Option<Account>,
        spec: &mut Spec,
        dir: &Path,
    ) -> anyhow::Result<()> {
        let node = &self.node;
        let has_own_tmp = self.is_buyers && !self.is_earlier && node.can_mount && account.is_some();
        if let Some(mut account) = account {
            let home = if has_own_tmp { buyer_dirs::HOME.into() } else { user::folder(dir) };
            let entries = account.register(home);
            let user = user::prepare(&account, dir, &mut spec.processes)?;
            if !user.sees(|| user::folder(dir).is_dir())? {
                let (name, dir) = (spec.processes[0]["USER"].clone(), dir.to_owned());
                return Err(AccountError::Unreachable { name, dir }.into());
            }
            spec.user = Some(user);
            spec.isolation.hides_processes = node.hides_processes;
            if let Some(entries) = entries.filter(|_| node.can_mount) {
                shim::passwd::prepare(spec, dir, entries)
                    .context("cannot write the task's passwd")?;
            }
        }
        if has_own_tmp {
            node.buyer_dirs.prepare(spec).context("cannot create the buyer's /tmp")?;
        }
        node.job_dirs.prepare(spec, dir, has_own_tmp)
    }
}
