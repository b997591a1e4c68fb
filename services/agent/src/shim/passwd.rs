//! Adds the entry of an assigned user ID to a task's view of `/etc/passwd` and `/etc/group`.
//!
//! OpenSSH, Open MPI and container runtimes fail for an ID without an entry. Creating real accounts would change
//! files that belong to the node's configuration management.

use std::{
    fs::{self, Permissions},
    io,
    os::{
        fd::AsFd as _,
        unix::fs::{MetadataExt as _, PermissionsExt as _},
    },
    path::Path,
    thread,
};

use nix::{
    mount::{MsFlags, mount},
    poll::{PollFd, PollFlags, poll},
};

use crate::spec::{Bind, Spec};

/// The socket through which the C library would ask the node's cache instead of reading the files.
const NSCD: &str = "/var/run/nscd/socket";
/// The time until a mount that has failed is tried again.
const RETRY_MS: u16 = 10_000;

/// Writes the two files into the task's directory, and records their mounts in `spec`.
pub(crate) fn prepare(spec: &mut Spec, dir: &Path, [user, group]: [String; 2]) -> io::Result<()> {
    for (name, entry) in [("passwd", user), ("group", group)] {
        let bind = Bind { source: dir.join(name), target: Path::new("/etc").join(name) };
        write(&bind, &entry)?;
        spec.isolation.binds.push(bind);
    }
    if Path::new(NSCD).exists() {
        spec.isolation.binds.push(Bind { source: "/dev/null".into(), target: NSCD.into() });
    }
    Ok(())
}

/// Mounts the files again after `useradd` has replaced the node's, because the kernel then drops their mounts. Call
/// this in the task's mount namespace.
pub(super) fn keep_mounted(spec: &Spec) {
    let binds = spec.isolation.binds.iter().filter(|bind| bind.target.starts_with("/etc"));
    let binds: Vec<Bind> = binds.cloned().collect();
    if binds.is_empty() {
        return;
    }
    thread::spawn(move || {
        let Ok(mounts) = fs::File::open("/proc/thread-self/mountinfo") else { return };
        loop {
            binds.iter().for_each(|bind| _ = restore(bind));
            // The kernel signals every change of the mounts.
            let _ = poll(&mut [PollFd::new(mounts.as_fd(), PollFlags::POLLPRI)], RETRY_MS);
        }
    });
}

fn restore(bind @ Bind { source, target }: &Bind) -> io::Result<()> {
    let (own, seen) = (source.metadata()?, target.metadata()?);
    if (own.dev(), own.ino()) != (seen.dev(), seen.ino()) {
        let text = String::from_utf8_lossy(&fs::read(source)?).into_owned();
        write(bind, text.lines().last().unwrap_or_default())?;
        mount(Some(source), target, None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
    }
    Ok(())
}

fn write(Bind { source, target }: &Bind, entry: &str) -> io::Result<()> {
    let node = fs::read(target)?;
    fs::write(source, [node.trim_ascii_end(), b"\n", entry.as_bytes(), b"\n"].concat())?;
    fs::set_permissions(source, Permissions::from_mode(0o644))
}
