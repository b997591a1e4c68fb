//! Writes the files that a lease's SSH server reads while it runs: the authorized keys, the lease's nodes and its
//! internal key.
//!
//! The files are in the task's directory, which the buyer can enter but not modify, so the buyer cannot redirect a
//! write. The internal key is written there too, and then renamed into the buyer's directory.

use std::{
    fs::{self, Permissions},
    io::{self, Write},
    os::unix::fs::{MetadataExt, PermissionsExt, fchown},
    path::Path,
};

use rowen_api::v1::{DesiredTask, LeaseAccess};
use rowen_atomic::{Draft, Flush};

use crate::{spec, user};

/// Lists the internal keys that were replaced.
pub(super) const RETIRED_KEYS: &str = "retired_keys";

/// Brings the files in `dir` up to date.
pub(super) fn write(dir: &Path, task: &DesiredTask) -> io::Result<()> {
    let LeaseAccess { authorized_keys, peers, peer_key, .. } =
        task.lease_access.clone().unwrap_or_default();
    let reachable = peers.iter().filter(|peer| peer.ssh_port > 0);
    let hosts = reachable.map(|peer| {
        format!(
            "Host {}\n  HostName {}\n  Port {}\n  HostKeyAlias rowen-lease",
            peer.name, peer.addr, peer.ssh_port
        )
    });
    replace(dir, "ssh_peers", hosts)?;
    replace(dir, "hostfile", peers.iter().map(|peer| peer.name.clone()))?;
    if let Some(public) = authorized_keys.last().filter(|_| !peer_key.is_empty()) {
        retire_other_than(dir, public)?;
    }
    replace(dir, "authorized_keys", authorized_keys.into_iter())?;
    // The buyer can make this step fail, so it comes after the revocation.
    install_peer_key(dir, &peer_key)
}

/// Records the internal key that is authorized now, unless it is `public`.
fn retire_other_than(dir: &Path, public: &str) -> io::Result<()> {
    let read = |name| fs::read_to_string(dir.join(name)).unwrap_or_default();
    let authorized = read("authorized_keys");
    let Some(old) = authorized.lines().last().filter(|old| *old != public) else { return Ok(()) };
    replace(dir, RETIRED_KEYS, read(RETIRED_KEYS).lines().chain([old]).map(str::to_owned))
}

/// Never opens a file in the buyer's directory, where it could be a link or a FIFO.
fn install_peer_key(dir: &Path, key: &str) -> io::Result<()> {
    // The script writes its files into the task's own directory if the task has no account.
    let own = Some(user::folder(dir)).filter(|own| own.is_dir()).unwrap_or_else(|| dir.to_owned());
    // Before the shim has started, the directory may not belong to the buyer yet.
    if key.is_empty() || !dir.join(spec::STATUS_FILE).exists() {
        return Ok(());
    }
    let owner = fs::metadata(&own)?;
    let mut file = Draft::new(dir, 0o600)?;
    writeln!(file, "{key}")?;
    fchown(file.file(), Some(owner.uid()), None)?;
    file.commit(&own.join("peer_key"), Flush::Nothing)
}

fn replace(dir: &Path, name: &str, lines: impl Iterator<Item = String>) -> io::Result<()> {
    let path = dir.join(name);
    let text: String = lines.map(|line| line + "\n").collect();
    if fs::read_to_string(&path).is_ok_and(|old| old == text) {
        return Ok(());
    }
    let mut file = Draft::new(dir, 0o600)?;
    file.write_all(text.as_bytes())?;
    file.file().set_permissions(Permissions::from_mode(0o644))?;
    file.commit(&path, Flush::Nothing)
}
