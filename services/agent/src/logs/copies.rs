//! Copies the logs of finished tasks to a directory chosen by the operator, where they outlive the agent's own logs.
//!
//! This module defines the names of the copies. It skips a task until the leader has recorded the task's exit. After
//! copying, it creates a `copied.logs` marker next to the logs, so that a restarted agent does not copy them again.

use std::{
    collections::BTreeSet,
    fs::{self, DirBuilder, File},
    io::{self, Write},
    os::{
        fd::AsRawFd,
        unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, lchown},
    },
    path::{Path, PathBuf},
    time::Duration,
};

use nix::libc;
use rowen_api::v1::LogGap;
use rowen_atomic::{Draft, Flush};
use tokio::time::sleep;

use crate::{
    json_file,
    logs::reader::{Log, Part},
    spec::{self, OwnerKind, Spec},
};

/// The marker that a task's logs have been copied. Files with `.log` in their names are kept when the disk is full.
const COPIED_FILE: &str = "copied.logs";
/// The interval between scans for ended tasks.
const LOOK: Duration = Duration::from_secs(2);
/// The maximum number of directories for one name. There are several if an ID was reused after a restore from a backup.
const SAME_NAME_MAX: u32 = 100;

/// Copies logs for as long as the agent runs.
pub(crate) async fn run(tasks: PathBuf, folder: PathBuf) {
    let mut copies = Copies { tasks, folder, done: BTreeSet::new(), is_failing: false };
    loop {
        let look = tokio::task::spawn_blocking(move || {
            copies.look();
            copies
        });
        let Ok(back) = look.await else { return };
        copies = back;
        sleep(LOOK).await;
    }
}

struct Copies {
    tasks: PathBuf,
    folder: PathBuf,
    /// The names of the task directories whose logs have been copied.
    done: BTreeSet<std::ffi::OsString>,
    /// Whether the last copy failed. Only the first of consecutive failures is logged.
    is_failing: bool,
}

impl Copies {
    fn look(&mut self) {
        let mut there = BTreeSet::new();
        for entry in fs::read_dir(&self.tasks).into_iter().flatten().flatten() {
            let (name, dir) = (entry.file_name(), entry.path());
            let is_done = self.done.contains(&name) || dir.join(COPIED_FILE).exists();
            if is_done || dir.join(spec::ACKED_FILE).exists() && self.copy(&dir) {
                there.insert(name);
            }
        }
        self.done = there;
    }

    /// Copies a task's logs, and returns whether that succeeded. A failed copy is retried in the next scan.
    fn copy(&mut self, dir: &Path) -> bool {
        let copied = copy(dir, &self.folder).and_then(|()| fs::write(dir.join(COPIED_FILE), ""));
        let was_failing = std::mem::replace(&mut self.is_failing, copied.is_err());
        match &copied {
            Err(error) if !was_failing => {
                let (task, folder) = (dir.display(), self.folder.display());
                tracing::warn!("cannot copy the logs of {task} to {folder}: {error}; trying again");
            }
            _ => {}
        }
        copied.is_ok()
    }
}

/// Copies the logs of one task.
fn copy(dir: &Path, folder: &Path) -> io::Result<()> {
    let spec: Spec = json_file::read(&dir.join(spec::SPEC_FILE))?;
    let (of, part) = match spec.owner.kind {
        OwnerKind::Job => (spec.owner.id.to_string(), "attempt"),
        OwnerKind::Lease => (format!("lease-{}", spec.owner.id), "ssh"),
        OwnerKind::Filler => (format!("filler-{}", spec.owner.name), "instance"),
    };
    let prefix = format!("{part}-{}-rank-{}", spec.owner.part, spec.rank);
    let mut streams = Vec::new();
    for entry in fs::read_dir(dir)?.flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let stream =
            name.strip_suffix(".log").filter(|_| entry.metadata().is_ok_and(|file| file.len() > 0));
        streams.extend(stream.map(str::to_owned));
    }
    if streams.is_empty() {
        return Ok(());
    }
    fs::create_dir_all(folder)?;
    // The user may be unable to traverse the parents, so the files are reached through the open directory.
    let open = own_folder(folder, &of, &spec)?;
    let own = PathBuf::from(format!("/proc/self/fd/{}", open.as_raw_fd()));
    streams.into_iter().try_for_each(|stream| {
        let log = Log::open(dir, stream.clone(), 0)?;
        write(log, &own.join(format!("{prefix}.{stream}.log")), &spec)
    })
}

/// Opens the directory for a job's copies, which the task's user owns, and creates it if necessary.
fn own_folder(folder: &Path, name: &str, spec: &Spec) -> io::Result<File> {
    let (uid, gid) = crate::user::ids(spec.user.as_ref());
    for again in 1..=SAME_NAME_MAX {
        let own = match again {
            1 => folder.join(name),
            _ => folder.join(format!("{name}.{again}")),
        };
        let is_new = match DirBuilder::new().mode(0o700).create(&own) {
            Ok(()) => true,
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => false,
            Err(error) => return Err(error),
        };
        if is_new && spec.user.is_some() {
            lchown(&own, Some(uid), Some(gid)).inspect_err(|_| drop(fs::remove_dir(&own)))?;
        }
        let flags = libc::O_DIRECTORY | libc::O_NOFOLLOW;
        match File::options().read(true).custom_flags(flags).open(&own) {
            Ok(dir) if is_new || spec.user.is_none() || dir.metadata()?.uid() == uid => {
                return Ok(dir);
            }
            Err(error) if is_new => return Err(error),
            _ => {} // A directory that belongs to another user contains the logs of another job.
        }
    }
    Err(io::Error::other(format!("too many directories named {name}")))
}

/// Writes a log to a new file, which replaces any older copy. This uses the user's permissions, because the user could
/// have placed a symbolic link there.
fn write(mut log: Log, path: &Path, spec: &Spec) -> io::Result<()> {
    as_task_user(spec, || {
        // The name is fixed, so that the next attempt replaces a partial copy left by a killed agent.
        let mut file = Draft::named(path.with_extension("part"), 0o600)?;
        while let Some(part) = log.next(true) {
            match part {
                Part::Text(text) => file.write_all(&text)?,
                Part::Gap(LogGap { lines: 0, bytes }) => {
                    writeln!(file, "[rowen: about {} MiB were truncated here]", bytes >> 20)?;
                }
                Part::Gap(gap) => {
                    writeln!(file, "[rowen: {} lines were truncated here]", gap.lines)?
                }
            }
        }
        file.commit(path, Flush::Nothing)
    })
}

/// Calls `act` with the permissions of the task's user.
fn as_task_user<T: Send>(spec: &Spec, act: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    match &spec.user {
        Some(user) => user.sees(act)?,
        None => act(),
    }
}
