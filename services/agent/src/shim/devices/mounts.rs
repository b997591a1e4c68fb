//! Builds a task's mount namespace, with blocked device files, its IMEX channel, its `/proc` and its temporary directories.
//!
//! The task sees all other files as before, including file systems that the node mounts later, such as a user's home.

use std::{
    fs::File,
    io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    thread,
};

use nix::{
    errno::Errno,
    fcntl::{AT_FDCWD, OFlag, open},
    mount::{MsFlags, mount},
    sched::{CloneFlags, setns, unshare},
    sys::stat::{FchmodatFlags, Mode, SFlag, fchmodat, makedev, mknod},
    unistd::mkdir,
};

use crate::spec::{Bind, Imex, Isolation};

const NONE: Option<&str> = None;

/// The differences between a task's mount namespace and the node's.
#[derive(Clone, Default, PartialEq)]
pub(crate) struct Mounts {
    hidden: Vec<PathBuf>,
    replaces_channels: bool,
    /// The path and device number of the task's only IMEX channel.
    channel: Option<(PathBuf, u64)>,
    shm: Option<PathBuf>,
    ipc: Option<PathBuf>,
    hides_processes: bool,
    binds: Vec<Bind>,
}

impl Mounts {
    /// The mounts that block the `hidden` device files, and provide the IMEX channel and shared memory of `isolation`.
    pub(crate) fn new(hidden: Vec<PathBuf>, isolation: &Isolation) -> Self {
        let channel = isolation.imex.and_then(|Imex { major, channel }| {
            let file = Path::new(Imex::DIR).join(format!("channel{}", channel?));
            Some((file, makedev(major.into(), channel?.into())))
        });
        let replaces_channels = isolation.imex.is_some();
        // A node without the directory has nothing to cover, but the task still enters its job's IPC namespace.
        let has_shm = || Path::new("/dev/shm").try_exists().unwrap_or(true);
        let shm = isolation.shm.clone().filter(|_| has_shm());
        let (hides_processes, binds) = (isolation.hides_processes, isolation.binds.clone());
        Mounts {
            hidden,
            replaces_channels,
            channel,
            shm,
            ipc: isolation.ipc.clone(),
            hides_processes,
            binds,
        }
    }

    /// The mounts that only block these device files.
    pub(crate) fn hiding(hidden: Vec<PathBuf>) -> Self {
        Mounts { hidden, ..Mounts::default() }
    }

    /// Moves the calling thread, and the processes that it starts later, into a new namespace with these mounts.
    ///
    /// This may run between fork and exec, because it does not allocate.
    pub(crate) fn enter(&self) -> io::Result<()> {
        if *self == Mounts::default() {
            return Ok(());
        }
        unshare(CloneFlags::CLONE_NEWNS)?;
        mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_SLAVE, NONE)?;
        self.hidden.iter().try_for_each(|file| hide(file))?;
        if self.replaces_channels {
            self.replace_channels()?;
        }
        if let Some(shm) = &self.shm {
            mount(Some(shm), "/dev/shm", NONE, MsFlags::MS_BIND, NONE)?;
        }
        if let Some(ipc) = &self.ipc {
            setns(open(ipc, OFlag::O_CLOEXEC, Mode::empty())?, CloneFlags::CLONE_NEWIPC)?;
            match mount(Some("mqueue"), "/dev/mqueue", Some("mqueue"), MsFlags::empty(), NONE) {
                Err(Errno::ENOENT | Errno::ENODEV) => {} // The node has no such directory either.
                mounted => mounted?,
            }
        }
        for Bind { source, target } in &self.binds {
            mount(Some(source), target, NONE, MsFlags::MS_BIND | MsFlags::MS_REC, NONE)?;
        }
        if self.hides_processes {
            // A PID namespace would also hide them, but NVML reports the node's process IDs.
            let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
            mount(Some("proc"), "/proc", Some("proc"), flags, Some("hidepid=invisible"))?;
        }
        Ok(())
    }

    /// Covers the node's channels with a tmpfs, as Slurm does. The task's channel then has no file outside its namespace.
    fn replace_channels(&self) -> nix::Result<()> {
        match mkdir(Imex::DIR, Mode::from_bits_truncate(0o755)) {
            Err(Errno::EEXIST) => {}
            created => created?,
        }
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC;
        mount(Some("tmpfs"), Imex::DIR, Some("tmpfs"), flags, Some("size=4k,mode=755"))?;
        let Some((file, number)) = &self.channel else { return Ok(()) };
        mknod(file, SFlag::S_IFCHR, Mode::empty(), *number)?;
        // The umask would restrict a mode that is passed to `mknod`.
        fchmodat(AT_FDCWD, file, Mode::from_bits_truncate(0o666), FchmodatFlags::FollowSymlink)
    }
}

fn hide(file: &Path) -> nix::Result<()> {
    match mount(Some(file), file, NONE, MsFlags::MS_BIND, NONE) {
        Err(Errno::ENOENT) => return Ok(()), // The GPU has been removed.
        bound => bound?,
    }
    // In a user namespace, the kernel rejects a remount that lacks a restriction of /dev.
    let flags = MsFlags::MS_NODEV | MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC;
    mount(NONE, file, NONE, MsFlags::MS_REMOUNT | MsFlags::MS_BIND | flags, NONE)
}

/// Explains why this process cannot isolate tasks with mounts, or returns `None` if it can.
pub(crate) fn obstacle() -> Option<String> {
    let file = "/dev/null";
    let is_hidden = move || -> io::Result<bool> {
        Mounts::hiding(vec![file.into()]).enter()?;
        Ok(File::open(file).is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied))
    };
    // The namespace ends with the thread, and does not affect other threads.
    match thread::spawn(is_hidden).join() {
        Ok(Ok(true)) => None,
        Ok(Err(error)) if error.kind() == io::ErrorKind::PermissionDenied => {
            Some("the agent lacks permission to create mounts; run it as root".to_owned())
        }
        Ok(Err(error)) => Some(format!("mounting failed: {error}")),
        _ => Some("the kernel does not block device files on a nodev mount".to_owned()),
    }
}

/// Whether tasks can have a `/proc` that hides other users. Before Linux 5.8, all mounts of `/proc` share their options.
pub(crate) fn can_hide_processes() -> bool {
    let is_separate = || -> io::Result<bool> {
        let device = || Path::new("/proc").metadata().map(|dir| dir.dev());
        let shared = device()?;
        Mounts { hides_processes: true, ..Mounts::default() }.enter()?;
        Ok(device()? != shared)
    };
    matches!(thread::spawn(is_separate).join(), Ok(Ok(true)))
}
