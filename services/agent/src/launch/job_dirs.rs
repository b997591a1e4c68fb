//! Creates the scratch directory and the private `/dev/shm` that a job's tasks share on this node, and removes them
//! after the last of those tasks.
//!
//! Each `/dev/shm` is a separate tmpfs. A subdirectory of the node's `/dev/shm` would be simpler, but logind's
//! `RemoveIPC` and many epilogs delete files there recursively.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    thread,
};

use anyhow::Context as _;
use nix::{
    fcntl::{FcntlArg, fcntl},
    libc,
    mount::{MntFlags, MsFlags, mount, umount2},
    sched::{CloneFlags, unshare},
    unistd::geteuid,
};
use tokio::task::spawn_blocking;

use super::tmp_dir;
use crate::{
    core::TaskKey,
    spec::{OwnerKind, Spec},
    wire,
};

/// The parent of the mount points. Only root can enter it.
const SHM_ROOT: &str = "/run/rowen-shm";

/// The directories of the jobs on this node. No I/O happens while the list is locked.
#[derive(Clone)]
pub(crate) struct JobDirs {
    /// The ID of the agent's directory.
    agent_id: String,
    is_shm_private: bool,
    dirs: Arc<Mutex<BTreeMap<PathBuf, Entry>>>,
}

struct Entry {
    /// The [`TaskKey::group`] that uses the directory.
    task: TaskKey,
    kind: Kind,
}

enum Kind {
    Shm,
    /// The open directory, if any, holds a read lock: see [`lock`].
    Scratch {
        uid: u32,
        lock: Option<File>,
    },
}

impl JobDirs {
    pub(crate) fn new(is_shm_private: bool, agent_id: &str) -> Self {
        JobDirs { agent_id: agent_id.to_owned(), is_shm_private, dirs: Arc::default() }
    }

    /// Creates the directories of the task in `task_dir` unless they exist, and records them in `spec`. This call blocks.
    pub(crate) fn prepare(
        &self,
        spec: &mut Spec,
        task_dir: &Path,
        is_buyers: bool,
    ) -> anyhow::Result<()> {
        // A buyer who is root has the whole node, and may run services that share memory with an SSH shell.
        let is_root_shell = spec.owner.kind == OwnerKind::Lease && spec.user.is_none();
        // The opt-out is for the operator's own jobs.
        if (self.is_shm_private || is_buyers) && !is_root_shell {
            let prefix = &self.agent_id;
            let group = spec.isolation.peer_group.unwrap_or(spec.allocation);
            let name = format!("{prefix}-{}-{}-{group}", spec.incarnation, spec.index);
            let shm = Path::new(SHM_ROOT).join(name);
            spec.isolation.ipc = spec.user.as_ref().map(|_| ipc_file(&shm));
            spec.isolation.shm = Some(shm);
        }
        tmp_dir::prepare(spec, task_dir).context("cannot create the directory for TMPDIR")?;
        self.adopt(spec, true);
        let shm = spec.isolation.shm.as_deref();
        shm.map_or(Ok(()), |shm| mount_shm(shm, spec.isolation.ipc.as_deref()))
            .context("cannot create the job's /dev/shm")
    }

    /// Takes responsibility for the directories of a task. This call blocks if the task `lives`.
    pub(crate) fn adopt(&self, spec: &Spec, lives: bool) {
        let uid = spec.user.as_ref().map_or(geteuid().as_raw(), |user| user.uid);
        let shm = spec.isolation.shm.iter().map(|dir| (dir, Kind::Shm));
        let scratch =
            spec.isolation.scratch.iter().map(|dir| {
                (dir, Kind::Scratch { uid, lock: lives.then(|| lock(dir).ok()).flatten() })
            });
        for (dir, kind) in shm.chain(scratch) {
            let mut dirs = self.dirs();
            if lives || !dirs.contains_key(dir) {
                let group = spec.isolation.peer_group.filter(|_| matches!(kind, Kind::Shm));
                dirs.insert(dir.clone(), Entry { task: wire::key_of(spec).group(group), kind });
            }
        }
    }

    /// Removes, in the background, the directories of each attempt for whose task `is_needed` returns false.
    pub(crate) fn sweep(&self, is_needed: impl Fn(&TaskKey) -> bool) {
        let unused: Vec<(PathBuf, Entry)> =
            self.dirs().extract_if(.., |_, entry| !is_needed(&entry.task)).collect();
        if unused.is_empty() {
            return;
        }
        spawn_blocking(move || {
            for (dir, entry) in unused {
                match remove(&dir, entry.kind) {
                    Err(error) if error.kind() != io::ErrorKind::NotFound => {
                        tracing::warn!(dir = %dir.display(), %error, "cannot remove a job's directory");
                    }
                    _ => {}
                }
            }
        });
    }

    fn dirs(&self) -> MutexGuard<'_, BTreeMap<PathBuf, Entry>> {
        self.dirs.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Mounts a tmpfs and an IPC namespace, unless another task of the job has done so.
fn mount_shm(dir: &Path, ipc: Option<&Path>) -> io::Result<()> {
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    let _turn = ONE_AT_A_TIME.lock();
    fs::DirBuilder::new().mode(0o700).recursive(true).create(dir)?;
    if dir.metadata()?.dev() == fs::metadata(SHM_ROOT)?.dev() {
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
        mount(Some("tmpfs"), dir, Some("tmpfs"), flags, Some("mode=1777"))?;
    }
    let Some(file) = ipc.filter(|file| !file.exists()) else { return Ok(()) };
    File::create(file)?;
    // The mount keeps the namespace after this thread has ended.
    let create = || {
        unshare(CloneFlags::CLONE_NEWIPC)?;
        mount(Some("/proc/thread-self/ns/ipc"), file, None::<&str>, MsFlags::MS_BIND, None::<&str>)
    };
    let created = thread::scope(|scope| scope.spawn(create).join().expect("it does not panic"));
    Ok(created.inspect_err(|_| drop(fs::remove_file(file)))?)
}

fn ipc_file(shm: &Path) -> PathBuf {
    shm.with_extension("ipc")
}

/// Unmounts a job's `/dev/shm` and its IPC namespace, which frees their memory.
pub(crate) fn remove_shm(dir: &Path) -> io::Result<()> {
    let _ = umount2(&ipc_file(dir), MntFlags::MNT_DETACH);
    crate::json_file::remove(&ipc_file(dir))?;
    let _ = umount2(dir, MntFlags::MNT_DETACH);
    fs::remove_dir(dir)
}

fn remove(dir: &Path, kind: Kind) -> io::Result<()> {
    match kind {
        Kind::Shm => remove_shm(dir),
        Kind::Scratch { uid, lock } => {
            // A process that the agent is starting may still have a copy of the descriptor, so closing it is not enough.
            if let Some(lock) = lock {
                fcntl(lock, FcntlArg::F_OFD_SETLK(&whole_file(libc::F_UNLCK)))?;
            }
            remove_scratch(dir, uid)
        }
    }
}

/// The user controls the path, so this follows no link and deletes nothing in a file system that is mounted below it.
fn remove_scratch(dir: &Path, uid: u32) -> io::Result<()> {
    let (open, mut holder) = (open(dir)?, whole_file(libc::F_WRLCK));
    fcntl(&open, FcntlArg::F_OFD_GETLK(&mut holder))?;
    let is_locked = i32::from(holder.l_type) != libc::F_UNLCK;
    if is_locked || open.metadata()?.uid() != uid || fs::remove_dir(dir).is_ok() {
        return Ok(());
    }
    match mount_below(dir)? {
        Some(mount) => Err(io::Error::other(format!("{mount} is still mounted"))),
        None => fs::remove_dir_all(dir),
    }
}

fn mount_below(dir: &Path) -> io::Result<Option<String>> {
    // The kernel writes these characters as octal escapes. A mount point need not be valid UTF-8.
    let escape = |one: char| match one {
        ' ' | '\t' | '\n' | '\\' => format!("\\{:03o}", u32::from(one)),
        _ => one.to_string(),
    };
    let dir: String = dir.canonicalize()?.to_string_lossy().chars().map(escape).collect();
    let mounts = fs::read("/proc/self/mountinfo")?;
    let mounts = String::from_utf8_lossy(&mounts);
    let mut points = mounts.lines().filter_map(|line| line.split(' ').nth(4));
    Ok(points.find(|point| Path::new(point).starts_with(&dir)).map(str::to_owned))
}

/// Marks a scratch directory as in use. The agents of a local cluster share the directory, and the last one removes it.
/// Unlike `flock`, this kind of lock cannot conflict with a job that locks its own `TMPDIR`.
fn lock(dir: &Path) -> io::Result<File> {
    let dir = open(dir)?;
    fcntl(&dir, FcntlArg::F_OFD_SETLK(&whole_file(libc::F_RDLCK)))?;
    Ok(dir)
}

fn open(dir: &Path) -> io::Result<File> {
    File::options().read(true).custom_flags(libc::O_DIRECTORY | libc::O_NOFOLLOW).open(dir)
}

fn whole_file(kind: libc::c_int) -> libc::flock {
    libc::flock { l_type: kind as libc::c_short, l_whence: 0, l_start: 0, l_len: 0, l_pid: 0 }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use tempfile::tempdir;

    use super::*;

    #[test]
    fn the_last_agent_removes_a_shared_scratch_directory() {
        let parent = tempdir().unwrap();
        let dir = parent.path().join("scratch");
        fs::create_dir_all(dir.join("deep")).unwrap();
        let agent = || Kind::Scratch { uid: geteuid().as_raw(), lock: Some(lock(&dir).unwrap()) };
        let (first, second) = (agent(), agent());
        remove(&dir, first).unwrap();
        assert!(dir.join("deep").exists());
        remove(&dir, second).unwrap();
        assert!(!dir.exists());
    }

    #[test]
    fn removal_spares_the_targets_of_links_and_the_directories_of_other_users() {
        let (parent, uid) = (tempdir().unwrap(), geteuid().as_raw());
        let [data, link, scratch] =
            ["data", "link", "scratch"].map(|name| parent.path().join(name));
        fs::create_dir_all(data.join("kept")).unwrap();
        fs::create_dir(&scratch).unwrap();
        symlink(&data, &link).unwrap();
        symlink(&data, scratch.join("link")).unwrap();
        remove_scratch(&link, uid).unwrap_err();
        remove_scratch(&data, uid + 1).unwrap();
        remove_scratch(&scratch, uid).unwrap();
        assert!(data.join("kept").exists() && !scratch.exists());
    }
}
