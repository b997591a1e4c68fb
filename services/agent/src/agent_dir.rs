//! The agent's data directory, which only one agent on one machine may use at a time.
//!
//! This module manages the files `lock`, `machine` and `folder`. An agent that starts with a different directory has no
//! record of this directory's tasks, so each directory has an ID that is reported to the leader. The agent rejects a
//! directory that was copied from another machine: the tasks recorded in it may still run on the original machine, and
//! only an operator can decide which of the two machines is the real node.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use anyhow::Context;
use nix::fcntl::{Flock, FlockArg};
use rowen_atomic::Flush;
use rowen_tls::private;

use crate::{clock, fencing::lease::LeaseFile};

/// The lease file that tasks on a node leased to a buyer read instead of the node lease.
pub(crate) const ENDLESS_LEASE: &str = "endless-lease";
/// The expiry time in that file: a hundred years after boot.
const ENDLESS_MS: u64 = 100 * 365 * 86_400_000;

/// The ID that an operating system receives when it is installed. If the file is missing, the ID is not checked.
const MACHINE_ID: &str = "/etc/machine-id";
/// The ID of the hardware or virtual machine. Clones of an image often have the same [`MACHINE_ID`], but differ in this
/// ID. Only root can read it.
const PRODUCT_UUID: &str = "/sys/class/dmi/id/product_uuid";

/// The data directory, which stays locked until this value is dropped.
pub(crate) struct AgentDir {
    _lock: Flock<File>,
    /// The absolute path of the directory.
    pub(crate) path: PathBuf,
    /// The subdirectory that contains one directory per task.
    pub(crate) tasks: PathBuf,
    /// The directory's ID, which stays the same across agent restarts.
    pub(crate) id: String,
    /// The machine's current boot ID.
    pub(crate) boot_id: String,
}

impl AgentDir {
    /// Opens and locks the directory, and creates it if necessary.
    pub(crate) fn open(path: &Path) -> anyhow::Result<Self> {
        let tasks = path.join("tasks");
        fs::create_dir_all(&tasks)
            .with_context(|| format!("dir: cannot create {}", tasks.display()))?;
        let path = fs::canonicalize(path)?;
        let lock = lock(&path)?;
        make_private(&path).context("dir: cannot change the permissions")?;
        check(&path, &Machine { id: known(MACHINE_ID), product: known(PRODUCT_UUID) })?;
        let id = folder_id(&path).context("dir: cannot write the directory ID")?;
        let boot_id = clock::boot_id().context("cannot read the machine's boot ID")?;
        Ok(AgentDir { _lock: lock, tasks: path.join("tasks"), path, id, boot_id })
    }

    /// The file from which shims read the expiry time of the node lease.
    pub(crate) fn lease_file(&self) -> PathBuf {
        self.path.join("lease")
    }

    /// Writes [`ENDLESS_LEASE`] in the agent's directory, for tasks that must outlive the node lease.
    pub(crate) fn write_endless_lease(dir: &Path) -> io::Result<()> {
        LeaseFile::open(&dir.join(ENDLESS_LEASE))?.write(ENDLESS_MS)
    }
}

/// Closes the directory to other users. The tasks of a root agent must still reach their own directories and files.
fn make_private(dir: &Path) -> io::Result<()> {
    let others = if nix::unistd::geteuid().is_root() { 0o011 } else { 0 };
    private::restrict(dir, others)?;
    private::restrict(&dir.join("tasks"), others)?;
    private::restrict(&dir.join("lock"), 0)?;
    private::restrict_all(&dir.join("tls"))
}

fn lock(dir: &Path) -> anyhow::Result<Flock<File>> {
    let file = File::options().write(true).create(true).truncate(false).open(dir.join("lock"))?;
    Flock::lock(file, FlockArg::LockExclusiveNonblock).map_err(|(_, error)| {
        anyhow::anyhow!(
            "dir: another agent is using {} ({error}); stop it or pass a different --dir",
            dir.display()
        )
    })
}

/// The ID of the directory. A new directory gets a new ID, and so does a copy at another path, because an agent finds
/// its tasks by the path.
fn folder_id(dir: &Path) -> io::Result<String> {
    let (path, recorded) = (dir.to_string_lossy(), read(&dir.join("path"))?);
    let is_copy = recorded.as_deref().is_some_and(|recorded| recorded != path.trim());
    let id = match read(&dir.join("folder"))?.filter(|_| !is_copy) {
        Some(id) => id,
        None => {
            let id = new_id()?;
            write(dir, "folder", &id)?;
            id
        }
    };
    if is_copy || recorded.is_none() {
        write(dir, "path", &path)?;
    }
    Ok(id)
}

/// Generates a unique ID that cannot be guessed.
pub(crate) fn new_id() -> io::Result<String> {
    procfs::sys::kernel::random::uuid().map_err(io::Error::other)
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Machine {
    /// Empty if unknown.
    id: String,
    /// Empty if unknown.
    product: String,
}

/// Rejects a directory that belongs to another machine. Machines also differ in their boot IDs, so without this check
/// the agent would assume a reboot, and report all tasks of the other machine as ended.
fn check(dir: &Path, here: &Machine) -> anyhow::Result<()> {
    let found = read(&dir.join("machine"))?.unwrap_or_default();
    let mut lines = found.lines().map(str::trim);
    let mut line = || lines.next().unwrap_or_default().to_string();
    let there = Machine { id: line(), product: line() };
    let other = |a: &str, b: &str| !a.is_empty() && !b.is_empty() && a != b;
    let (was, is) = match (other(&there.id, &here.id), other(&there.product, &here.product)) {
        (true, _) => (&there.id, &here.id),
        (_, true) => (&there.product, &here.product),
        (false, false) => return Ok(keep(dir, &there, here)?),
    };
    anyhow::bail!(
        "dir: {dir} belongs to machine {was}, but this machine is {is}, so the directory was \
         copied or cloned; pass an empty --dir, or remove {dir}/machine if the directory was \
         moved here permanently",
        dir = dir.display(),
    );
}

/// Records the machine's IDs. An ID that was recorded earlier and cannot be read now is kept.
fn keep(dir: &Path, there: &Machine, here: &Machine) -> io::Result<()> {
    let either = |a: &str, b: &str| if a.is_empty() { b.to_string() } else { a.to_string() };
    let kept =
        Machine { id: either(&here.id, &there.id), product: either(&here.product, &there.product) };
    let known = !kept.id.is_empty() || !kept.product.is_empty();
    if known && kept != *there {
        write(dir, "machine", &format!("{}\n{}\n", kept.id, kept.product))?;
    }
    Ok(())
}

fn known(path: &str) -> String {
    let text = fs::read_to_string(path).unwrap_or_default();
    // systemd writes this word until the system has an ID.
    text.trim().trim_start_matches("uninitialized").to_string()
}

fn read(path: &Path) -> io::Result<Option<String>> {
    match fs::read_to_string(path) {
        Ok(text) if !text.trim().is_empty() => Ok(Some(text.trim().to_string())),
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(None),
    }
}

/// Replaces a file atomically and durably. Only its owner can read it.
fn write(dir: &Path, name: &str, text: &str) -> io::Result<()> {
    rowen_atomic::replace(&dir.join(name), text.as_bytes(), 0o600, Flush::FileAndDirectory)
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    fn machine(id: &str, product: &str) -> Machine {
        Machine { id: id.to_string(), product: product.to_string() }
    }

    #[test]
    fn a_directory_keeps_its_id() {
        let dir = TempDir::new().unwrap();
        let name = folder_id(dir.path()).unwrap();
        assert_eq!((folder_id(dir.path()).unwrap(), name.len()), (name, 36));
    }

    #[test]
    fn a_copy_at_another_path_gets_its_own_id() {
        let (dir, copy) = (TempDir::new().unwrap(), TempDir::new().unwrap());
        let id = folder_id(dir.path()).unwrap();
        for file in ["folder", "path"] {
            fs::copy(dir.path().join(file), copy.path().join(file)).unwrap();
        }
        let new = folder_id(copy.path()).unwrap();
        assert_ne!(new, id);
        assert_eq!(folder_id(copy.path()).unwrap(), new);

        fs::remove_file(dir.path().join("path")).unwrap();
        assert_eq!(folder_id(dir.path()).unwrap(), id, "earlier releases record no path");
    }

    #[test]
    fn a_directory_belongs_to_one_machine() {
        let dir = TempDir::new().unwrap();
        let check = |id, product| check(dir.path(), &machine(id, product));
        check("", "").unwrap();
        assert!(!dir.path().join("machine").exists(), "a container may have neither");
        check("m1", "").unwrap();
        check("m1", "p1").unwrap();
        check("", "").unwrap();
        check("m1", "p1").unwrap();
        let error = check("m2", "p1").unwrap_err().to_string();
        let path = dir.path().display();
        assert_eq!(
            error,
            format!(
                "dir: {path} belongs to machine m1, but this machine is m2, so the directory was copied \
             or cloned; pass an empty --dir, or remove {path}/machine if the directory was \
             moved here permanently"
            )
        );
        // A clone of an image has the same machine ID, but a different product UUID.
        assert!(
            check("m1", "p2")
                .unwrap_err()
                .to_string()
                .contains("machine p1, but this machine is p2")
        );
        fs::remove_file(dir.path().join("machine")).unwrap();
        check("m2", "p2").unwrap();
    }
}
