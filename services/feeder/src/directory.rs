//! Keeps the directory of `rowen guest`: its lock, the record of its owner, and what a later run must know.
//!
//! A lock on a shared file system often holds on one host only. So the owner also rewrites the file `owner` every few
//! seconds, and another host takes the directory over only after that has stopped.

use std::{
    collections::BTreeSet,
    fs::{self, DirBuilder, File, TryLockError},
    io::Write as _,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _},
    path::{Path, PathBuf},
    sync::mpsc::{self, RecvTimeoutError},
    thread::{self, JoinHandle},
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};
use rowen_client::random_id;
use rowen_tls::write_secret;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::{snapshot::GUEST_PREFIX, waits::Totals};

pub(crate) const ID_FILE: &str = "feeder";
pub(crate) const OWNER_FILE: &str = "owner";
pub(crate) const RECORD_FILE: &str = "feeder.json";
pub(crate) const RESTART_FILE: &str = "restart";
const BEAT: Duration = Duration::from_secs(4);
/// An owner that has missed this many updates is taken to be dead.
const MISSED_BEATS: u32 = 5;
const LOG_BYTES: u64 = 16 << 20;

/// A directory that this process has locked.
pub(crate) struct Directory {
    pub(crate) path: PathBuf,
    /// The name of all its jobs, and the prefix of its tokens' names. A copy of the directory has another name.
    pub(crate) name: String,
    pub(crate) record: Record,
    /// A thread writes both files, so that a stalled file system does not keep guests from giving way.
    writer: Option<(mpsc::Sender<Record>, JoinHandle<()>)>,
    saved: Option<Record>,
    _lock: File,
}

/// What a restart and `rowen guest remove` need to know.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Record {
    /// The directory in which this record was written.
    path: PathBuf,
    /// The address of the replica, which running guests have.
    pub(crate) addr: String,
    /// The active jobs.
    pub(crate) jobs: BTreeSet<String>,
    pub(crate) waits: Totals,
    /// The nodes that guests have run on. `None` if release 0.5.0 has used the directory, which kept no list.
    pub(crate) nodes: Option<BTreeSet<String>>,
    /// The directories that guests have used on the nodes, and on the shared file system.
    pub(crate) node_dirs: BTreeSet<PathBuf>,
    pub(crate) shared_dirs: BTreeSet<PathBuf>,
    /// The account, the QOS and the partition of the last run, as options for sbatch.
    pub(crate) options: Vec<String>,
    /// The entries that the directory had before its first run.
    pub(crate) foreign: BTreeSet<String>,
}

/// The content of the file `owner`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Owner {
    pub(crate) host: String,
    pub(crate) pid: i32,
    /// Changes at each restart, which keeps the process ID.
    pub(crate) run: String,
    /// 0 until the run has started its servers.
    pub(crate) saves: u64,
    beats: u64,
    /// Why a restart was undone.
    pub(crate) error: String,
}

impl Directory {
    /// Creates and locks the directory. Fails if another process is using it, on any host.
    pub(crate) fn open(path: &Path, restart_error: String) -> Result<Directory> {
        let (path, id_path) = (std::path::absolute(path)?, path.join(ID_FILE));
        let foreign = foreign_entries(&path)?;
        let file = rowen_tls::private::create(&path)
            .and_then(|()| File::options().create(true).append(true).open(&id_path));
        let mut lock =
            file.with_context(|| format!("--dir: cannot write {}", id_path.display()))?;
        let in_use = || {
            let host =
                Owner::read(&path).map(|owner| format!(" on {}", owner.host)).unwrap_or_default();
            format!(
                "another `rowen guest`{host} is using {}; run `rowen guest stop` or `rowen guest --restart` there",
                path.display()
            )
        };
        match lock.try_lock() {
            Err(TryLockError::WouldBlock) => bail!(in_use()),
            result => result.with_context(|| format!("cannot lock {}", id_path.display()))?,
        }
        if is_used_elsewhere(&path)? {
            bail!(in_use());
        }
        let record_path = path.join(RECORD_FILE);
        let mut record: Record = if lock.metadata()?.len() == 0 {
            let record = Record { nodes: Some(BTreeSet::new()), foreign, ..Record::default() };
            write_secret(&record_path, &serde_json::to_vec(&record)?)?;
            lock.write_all(random_id().as_bytes())?;
            lock.sync_all()?;
            record
        } else if let Ok(bytes) = fs::read(&record_path) {
            serde_json::from_slice(&bytes)
                .with_context(|| format!("{} is corrupt; delete it", record_path.display()))?
        } else {
            Record::default()
        };
        // The jobs and the nodes' files of a copy belong to its original.
        let (own_path, original) = (path.canonicalize()?, std::mem::take(&mut record.path));
        if original != own_path
            && original.is_absolute()
            && fs::read(original.join(ID_FILE)).ok() == fs::read(&id_path).ok()
        {
            record = Record {
                nodes: Some(BTreeSet::new()),
                foreign: record.foreign,
                ..Record::default()
            };
        }
        record.path = own_path;
        let hash = Sha256::digest(
            [&fs::read(&id_path)?, id_path.canonicalize()?.as_os_str().as_encoded_bytes()].concat(),
        );
        let name = format!(
            "{GUEST_PREFIX}{:08x}",
            u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]])
        );
        let owner = Owner {
            host: host_name()?,
            pid: std::process::id().cast_signed(),
            run: random_id(),
            saves: 0,
            beats: 0,
            error: format!("{restart_error:.400}"),
        };
        owner.write(&path).with_context(|| format!("cannot write to {}", path.display()))?;
        let ((sender, records), own_path) = (mpsc::channel(), path.clone());
        let writer = Some((sender, thread::spawn(move || keep(&own_path, owner, &records))));
        Ok(Directory { path, name, record, writer, saved: None, _lock: lock })
    }

    /// Writes the record in the background, if it has changed.
    pub(crate) fn save(&mut self) {
        if let Some((sender, _)) =
            self.writer.as_ref().filter(|_| self.saved.as_ref() != Some(&self.record))
        {
            let _ = sender.send(self.saved.insert(self.record.clone()).clone());
        }
    }

    /// Finishes all writes. The file `owner` remains until this value is dropped.
    pub(crate) fn flush(&mut self) {
        if let Some((sender, thread)) = self.writer.take() {
            drop(sender);
            let _ = thread.join();
        }
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        self.flush();
        let _ = fs::remove_file(self.path.join(OWNER_FILE));
    }
}

impl Owner {
    pub(crate) fn read(dir: &Path) -> Option<Owner> {
        serde_json::from_slice(&fs::read(dir.join(OWNER_FILE)).ok()?).ok()
    }

    /// Overwrites the file in place, because an NFS client notices a rename much later than new content.
    fn write(&self, dir: &Path) -> Result<()> {
        let mut file =
            File::options().create(true).truncate(false).write(true).open(dir.join(OWNER_FILE))?;
        Ok(file.write_all(format!("{:4095}\n", serde_json::to_string(self)?).as_bytes())?)
    }
}

/// The entries of a directory before its first run. Fails if the run would overwrite one.
fn foreign_entries(dir: &Path) -> Result<BTreeSet<String>> {
    if is_used(dir) {
        return Ok(BTreeSet::new());
    }
    let has_content = |path: &PathBuf| match fs::read_dir(path) {
        Ok(mut entries) => entries.next().is_some(),
        Err(_) => fs::metadata(path).is_ok_and(|file| file.len() > 0),
    };
    let entries = fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
        .filter(has_content);
    let names: BTreeSet<String> =
        entries.filter_map(|path| Some(path.file_name()?.to_str()?.to_owned())).collect();
    // A restored cluster can come with the other files of its predecessor.
    let of_cluster: &[&str] = if has_cluster(dir) {
        &[]
    } else {
        &["replica", "gateway", "batches", "jobs", "env", "trial.key"]
    };
    let mut own = [ID_FILE, OWNER_FILE, RESTART_FILE].iter().chain(of_cluster);
    match own.find(|name| names.contains(**name)) {
        Some(name) => bail!(
            "--dir: {} already contains {name}, which `rowen guest` would overwrite; choose another directory",
            dir.display()
        ),
        None => Ok(names),
    }
}

/// Creates a directory that only this user can enter. Other users of the machine may have created it first.
pub fn private_dir(dir: &Path) -> Result<()> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)
        .with_context(|| format!("cannot create {}", dir.display()))?;
    let owners = [dir.symlink_metadata()?.uid(), dir.metadata()?.uid()];
    ensure!(
        owners == [nix::unistd::getuid().as_raw(); 2],
        "{} belongs to another user; choose another directory",
        dir.display()
    );
    ensure!(
        dir.metadata()?.mode() & 0o002 == 0,
        "all users can write to {}; choose another directory",
        dir.display()
    );
    Ok(())
}

pub(crate) fn has_cluster(dir: &Path) -> bool {
    dir.join("replica/data/identity.toml").exists()
}

/// Whether `rowen guest` has run in a directory.
pub(crate) fn is_used(dir: &Path) -> bool {
    let id = fs::read(dir.join(ID_FILE)).unwrap_or_default();
    id.len() == random_id().len() && id.iter().all(u8::is_ascii_hexdigit)
}

pub(crate) fn host_name() -> Result<String> {
    Ok(nix::unistd::gethostname()?.to_string_lossy().into_owned())
}

/// Opens a log for appending. A large one is first renamed, and replaces its predecessor.
pub(crate) fn open_log(path: &Path) -> Result<File> {
    if fs::metadata(path).is_ok_and(|log| log.len() > LOG_BYTES) {
        fs::rename(path, path.with_extension("log.1"))?;
    }
    File::options()
        .create(true)
        .append(true)
        .open(path)
        .with_context(|| format!("cannot write {}", path.display()))
}

/// Compares the content of the file and not its time, because the clocks of two hosts can differ.
fn is_used_elsewhere(dir: &Path) -> Result<bool> {
    let host = host_name()?;
    let Some(owner) = Owner::read(dir).filter(|owner| owner.host != host) else { return Ok(false) };
    rowen_terminal::note(&format!(
        "Checking that `rowen guest` is no longer running on {}.",
        owner.host
    ));
    Ok((0..MISSED_BEATS * 4).any(|_| {
        thread::sleep(BEAT / 4);
        Owner::read(dir).is_some_and(|now| now != owner)
    }))
}

fn keep(dir: &Path, mut owner: Owner, records: &mpsc::Receiver<Record>) {
    loop {
        let record = match records.recv_timeout(BEAT) {
            Err(RecvTimeoutError::Disconnected) => return,
            first => records.try_iter().last().or(first.ok()),
        };
        if let Some(other) = Owner::read(dir).filter(|other| other.run != owner.run) {
            tracing::error!(
                "`rowen guest` on {} has taken over {}; exiting",
                other.host,
                dir.display()
            );
            // The servers receive SIGTERM, and the guests now belong to the other process.
            std::process::exit(1);
        }
        owner.beats += 1;
        owner.saves += u64::from(record.is_some());
        let saved = record.map_or(Ok(()), |record| {
            write_secret(&dir.join(RECORD_FILE), &serde_json::to_vec(&record)?)
        });
        if let Err(error) = saved.and(owner.write(dir)) {
            tracing::warn!("cannot write to {}: {error:#}", dir.display());
        }
    }
}
