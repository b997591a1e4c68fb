//! Gives each buyer its own `/tmp`, `/var/tmp` and `/run/lock` on this node, and deletes them when the buyer leaves.
//!
//! They are directories below `--dir` that the buyer's jobs and shells share. A tmpfs would count as their memory.

use std::{
    collections::BTreeMap,
    fs::{self, File, Permissions},
    io,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use rowen_api::{accounts::is_buyers, v1::DesiredTask};
use tokio::task::spawn_blocking;

use super::tmp_dir;
use crate::{
    clock,
    core::TaskKey,
    spec::{Bind, Spec},
    wire,
};

/// The directories that every user can write to, other than `/dev/shm`.
const SHARED: [&str; 3] = ["/tmp", "/var/tmp", "/run/lock"];
/// The home directory of a buyer who has no account on the node.
pub(crate) const HOME: &str = "/var/tmp/home";

/// The directories of the buyers on this node. No I/O happens while the state is locked.
#[derive(Clone)]
pub(crate) struct BuyerDirs {
    root: PathBuf,
    /// The agent's directory and executable, which tasks need even if they are in one of [`SHARED`].
    kept: [PathBuf; 2],
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// The tenant of each directory. A name is `TENANT@TIME`, so that no directory is reused while it is being deleted.
    dirs: BTreeMap<PathBuf, String>,
    /// The tenants of the buyers' tasks that are desired or still stopping.
    tasks: BTreeMap<TaskKey, String>,
    /// The tenant of the latest of those tasks.
    latest: Option<String>,
    /// Whether the leader has reported that no buyer has the node.
    is_unsold: bool,
}

impl BuyerDirs {
    pub(crate) fn open(agent_dir: &Path, program: &Path) -> BuyerDirs {
        let root = agent_dir.join("buyers");
        let dirs = fs::read_dir(&root).into_iter().flatten().flatten().filter_map(|entry| {
            Some((entry.path(), entry.file_name().to_str()?.split_once('@')?.0.to_owned()))
        });
        let state = Arc::new(Mutex::new(State { dirs: dirs.collect(), ..State::default() }));
        BuyerDirs { root, kept: [agent_dir.to_owned(), program.to_owned()], state }
    }

    /// Applies a new desired state. Call this before its tasks are launched.
    pub(crate) fn want(&self, tasks: &[DesiredTask], for_buyer: bool) {
        let mut state = self.state();
        state.is_unsold = !for_buyer;
        for task in tasks.iter().filter(|task| is_buyers(task)) {
            state.tasks.insert(wire::key(task), task.tenant.clone());
            state.latest = Some(task.tenant.clone());
        }
    }

    /// Records a running task of an earlier agent.
    pub(crate) fn adopt(&self, spec: &Spec) {
        if spec.isolation.binds.iter().any(|bind| bind.source.starts_with(&self.root)) {
            self.state().tasks.insert(wire::key_of(spec), spec.tenant.clone());
        }
    }

    /// Creates the directories of the task's buyer unless they exist, and records them in `spec`. This call blocks.
    pub(crate) fn prepare(&self, spec: &mut Spec) -> io::Result<()> {
        static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
        let _turn = ONE_AT_A_TIME.lock();
        let dir = self.dir_of(&spec.tenant);
        fs::DirBuilder::new().mode(0o700).recursive(true).create(&dir)?;
        for shared in SHARED {
            let Ok(target) = fs::canonicalize(shared) else { continue };
            let source = dir.join(shared.replace('/', "_"));
            fs::create_dir_all(&source)?;
            fs::set_permissions(&source, Permissions::from_mode(0o1777))?;
            for kept in &self.kept {
                let Ok(inside) = kept.strip_prefix(&target) else { continue };
                let target = mount_point(&source, inside, kept.is_dir())?;
                spec.isolation.binds.push(Bind { source: kept.clone(), target });
            }
            if let (Ok(home), Some(user)) = (Path::new(HOME).strip_prefix(shared), &spec.user) {
                // It exists already if this is not the buyer's first task.
                let _ = tmp_dir::create_for(&source.join(home), user.uid, user.gid);
            }
            spec.isolation.binds.push(Bind { source, target });
        }
        Ok(())
    }

    /// Deletes, in the background, the directories of the buyers who have left.
    pub(crate) fn sweep(&self, is_present: impl Fn(&TaskKey) -> bool) {
        let mut state = self.state();
        let State { dirs, tasks, latest, is_unsold } = &mut *state;
        tasks.retain(|key, _| is_present(key));
        let has_left = |_: &PathBuf, tenant: &mut String| {
            let may_hold_lease = !*is_unsold && latest.as_ref().is_none_or(|one| one == tenant);
            !may_hold_lease && !tasks.values().any(|one| one == tenant)
        };
        for (dir, _) in dirs.extract_if(.., has_left) {
            spawn_blocking(move || {
                if let Err(error) = fs::remove_dir_all(&dir) {
                    tracing::warn!(dir = %dir.display(), %error, "cannot delete a buyer's files");
                }
            });
        }
    }

    fn dir_of(&self, tenant: &str) -> PathBuf {
        let dirs = &mut self.state().dirs;
        let newest = dirs.iter().rev().find(|(_, owner)| *owner == tenant).map(|(dir, _)| dir);
        let new = || self.root.join(format!("{tenant}@{}", clock::unix_ms()));
        let dir = newest.cloned().unwrap_or_else(new);
        dirs.insert(dir.clone(), tenant.to_owned());
        dir
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Creates `inside` below `dir`. The buyer can write to `dir`, but its sticky bit protects what the agent owns.
fn mount_point(dir: &Path, inside: &Path, is_dir: bool) -> io::Result<PathBuf> {
    let (mut path, end) = (dir.to_owned(), dir.join(inside));
    for name in inside {
        path.push(name);
        let created = match path == end && !is_dir {
            true => File::create_new(&path).map(drop),
            false => fs::create_dir(&path),
        };
        if created.is_ok() {
            fs::set_permissions(&path, Permissions::from_mode(0o755))?;
        }
        if path.symlink_metadata()?.uid() != dir.metadata()?.uid() {
            return Err(io::Error::other(format!("the buyer has created {}", name.display())));
        }
    }
    Ok(path)
}
