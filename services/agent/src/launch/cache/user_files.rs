//! Accesses files that a task's user controls, with that user's permissions.

use std::{
    fs::{self, File},
    os::{fd::AsRawFd, unix::fs::OpenOptionsExt},
    path::Path,
};

use anyhow::{Context, ensure};
use nix::{libc, unistd::Uid};
use tokio::{task::spawn_blocking, time::timeout};

use super::http::IDLE_TIMEOUT;
use crate::user::{self, TaskUser};

/// Looks up `user`, and runs blocking work as that user. A network file system can hang like a server.
pub(super) async fn access_as<T: Send + 'static>(
    user: Option<user::Name>,
    work: impl FnOnce() -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    let access = spawn_blocking(move || {
        let user = user.as_ref().map(user::find).transpose()?.map(|account| account.ids());
        run_as(user.as_ref(), work)
    });
    timeout(IDLE_TIMEOUT, access).await.context("timed out opening the source")??
}

/// Runs blocking work as `user`. `None` is the agent's own user.
pub(super) fn run_as<T: Send>(
    user: Option<&TaskUser>,
    work: impl FnOnce() -> anyhow::Result<T> + Send,
) -> anyhow::Result<T> {
    match user.filter(|user| user.uid != Uid::effective().as_raw()) {
        Some(user) => user.sees(work)?,
        None => work(),
    }
}

/// Opens a regular file by its real path. A link through `/proc/self/fd` would otherwise reach the agent's open files
/// without the permissions of their directories.
pub(super) fn open(path: &Path) -> anyhow::Result<File> {
    let real = fs::canonicalize(path)?;
    ensure!(real.is_file() && !real.starts_with("/proc"), "it is not a regular file");
    let file =
        File::options().read(true).custom_flags(libc::O_NONBLOCK | libc::O_NOCTTY).open(&real)?;
    let opened = fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd()))?;
    ensure!(
        opened == real && file.metadata()?.is_file(),
        "it was replaced while it was being opened"
    );
    Ok(file)
}
