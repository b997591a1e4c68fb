//! Stops and restarts a running `rowen guest` from another process.
//!
//! SIGTERM cancels the guests, and SIGUSR1 keeps them. If the file `restart` exists, SIGUSR1 also makes the process
//! replace itself with that command. It keeps its process ID for systemd, and the gateway's socket for clients.

use std::{
    env,
    ffi::OsString,
    fs::{self, File, TryLockError},
    io,
    net::TcpListener,
    os::{
        fd::{AsFd as _, OwnedFd},
        unix::process::CommandExt as _,
    },
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use rowen_terminal::note;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::{
    directory::{Directory, ID_FILE, Owner, RESTART_FILE, host_name},
    slurm::Slurm,
};

/// Set for the new program of a restart: to `listener` if its standard input is the gateway's socket.
const RESTARTED: &str = "ROWEN_GUEST_RESTARTED";
/// The earlier command, to which the new program returns if it cannot start.
const EARLIER: &str = "ROWEN_GUEST_EARLIER";
/// Why the process has returned to its earlier command.
const ERROR: &str = "ROWEN_GUEST_RESTART_ERROR";
const LIMIT: Duration = Duration::from_secs(300);
const PAUSE: Duration = Duration::from_millis(100);

/// The command with which a running `rowen guest` continues.
#[derive(Serialize, Deserialize)]
pub(crate) struct Restart {
    program: PathBuf,
    args: Vec<OsString>,
    cwd: PathBuf,
}

impl Restart {
    pub(crate) fn take(dir: &Path) -> Option<Restart> {
        let bytes = fs::read(dir.join(RESTART_FILE)).ok()?;
        let _ = fs::remove_file(dir.join(RESTART_FILE));
        serde_json::from_slice(&bytes).ok()
    }

    /// The command of this process.
    pub(crate) fn own(slurm: &Slurm) -> Result<Restart> {
        Ok(Restart {
            program: slurm.rowen.clone(),
            args: env::args_os().skip(1).collect(),
            cwd: env::current_dir()?,
        })
    }

    /// Replaces this process, whose command is `own`. Returns only if that fails.
    pub(crate) fn replace(&self, own: &Restart, listener: Option<TcpListener>) -> anyhow::Error {
        self.exec(listener, (EARLIER, &serde_json::to_string(own).unwrap_or_default()))
    }

    /// Returns to the command from before a restart. Returns `error` if there is none.
    pub(crate) fn undo(error: anyhow::Error, listener: Option<TcpListener>) -> anyhow::Error {
        match env::var(EARLIER).ok().and_then(|text| serde_json::from_str::<Restart>(&text).ok()) {
            Some(earlier) => earlier.exec(listener, (ERROR, &format!("{error:#}"))),
            None => error,
        }
    }

    fn exec(&self, listener: Option<TcpListener>, (name, value): (&str, &str)) -> anyhow::Error {
        let mut command = Command::new(&self.program);
        command.args(&self.args).current_dir(&self.cwd).env_remove(EARLIER).env_remove(ERROR);
        command
            .env(name, value)
            .env(RESTARTED, if listener.is_some() { "listener" } else { "yes" });
        if let Some(listener) = listener {
            command.stdin(OwnedFd::from(listener));
        }
        anyhow::Error::from(command.exec())
            .context(format!("cannot run {}", self.program.display()))
    }
}

pub(crate) fn restart_error() -> String {
    env::var(ERROR).unwrap_or_default()
}

pub(crate) fn is_restarted() -> bool {
    env::var_os(RESTARTED).is_some()
}

/// The gateway's socket from before a restart. Call this once, because it closes standard input.
pub(crate) fn take_listener() -> Result<Option<TcpListener>> {
    if env::var_os(RESTARTED).is_none_or(|value| value != "listener") {
        return Ok(None);
    }
    let listener = io::stdin().as_fd().try_clone_to_owned()?.into();
    nix::unistd::dup2_stdin(File::open("/dev/null")?)?;
    Ok(Some(listener))
}

/// Makes the running process continue with this command line, and waits until it serves again.
pub async fn restart(dir: &Path, slurm: &Slurm) -> Result<()> {
    let old = running(dir)?.with_context(|| {
        format!(
            "no `rowen guest` on this host is using {}; start it without --restart",
            dir.display()
        )
    })?;
    let mut request = Restart::own(slurm)?;
    request.args.remove(
        request
            .args
            .iter()
            .position(|word| word == "--restart")
            .context("write --restart in full")?,
    );
    rowen_tls::write_secret(&dir.join(RESTART_FILE), &serde_json::to_vec(&request)?)?;
    kill(Pid::from_raw(old.pid), Signal::SIGUSR1)?;
    let (log, deadline) = (dir.join("feeder.log"), Instant::now() + LIMIT);
    while Instant::now() < deadline && kill(Pid::from_raw(old.pid), None).is_ok() {
        match Owner::read(dir) {
            Some(new) if new.run != old.run && new.saves > 0 => {
                ensure!(
                    new.error.is_empty(),
                    "`rowen guest` continues with its earlier options: {}",
                    new.error
                );
                note("`rowen guest` has restarted.");
                return Ok(());
            }
            Some(_) => sleep(PAUSE).await,
            None => break,
        }
    }
    bail!("`rowen guest` has not restarted; see {}, and start it again", log.display())
}

/// Stops the feeder that is using `dir`, if there is one.
pub async fn stop(dir: &Path, keep_guests: bool, slurm: &Slurm) -> Result<()> {
    take_over(dir, keep_guests, slurm).await.map(drop)
}

/// Stops the process, if there is one, and returns the directory with its lock.
pub(crate) async fn take_over(dir: &Path, keep_guests: bool, slurm: &Slurm) -> Result<Directory> {
    if let Some(owner) = running(dir)? {
        signal_and_wait(dir, &owner, keep_guests).await?;
    }
    let directory = Directory::open(dir, String::new())?;
    // The process may have failed to do this, or may have left its guests running.
    if !keep_guests {
        let canceled = slurm.on_own_jobs("scancel", &directory.name, &["--quiet"]).await;
        canceled.context("`rowen guest` is stopped, but its guests may still be running; repeat this command later")?;
    }
    Ok(directory)
}

async fn signal_and_wait(dir: &Path, owner: &Owner, keep_guests: bool) -> Result<()> {
    let _ = fs::remove_file(dir.join(RESTART_FILE));
    kill(Pid::from_raw(owner.pid), if keep_guests { Signal::SIGUSR1 } else { Signal::SIGTERM })?;
    let deadline = Instant::now() + LIMIT;
    while is_locked(dir)? {
        ensure!(
            Instant::now() < deadline,
            "process {} has not exited; see {}",
            owner.pid,
            dir.join("feeder.log").display()
        );
        sleep(PAUSE).await;
    }
    Ok(())
}

/// The process on this host that is using the directory.
fn running(dir: &Path) -> Result<Option<Owner>> {
    if !is_locked(dir)? {
        return Ok(None);
    }
    let owner = Owner::read(dir).filter(|owner| owner.pid > 1).with_context(|| {
        format!("an older `rowen guest` is using {}; stop it with SIGTERM, or with SIGKILL to keep its guests", dir.display())
    })?;
    ensure!(
        owner.host == host_name()?,
        "`rowen guest` is running on {}; run this command there",
        owner.host
    );
    Ok(Some(owner))
}

fn is_locked(dir: &Path) -> Result<bool> {
    let file = File::options().append(true).open(dir.join(ID_FILE));
    let file = file.with_context(|| {
        format!("{} is not a directory of `rowen guest`; name one with --dir", dir.display())
    })?;
    Ok(matches!(file.try_lock(), Err(TryLockError::WouldBlock)))
}
