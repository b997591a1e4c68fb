//! Ends the SSH sessions of a leased node whose keys were revoked. OpenSSH checks a key only at the login.
//!
//! The server's log says which key each connection has used. That also works for a server that an earlier agent started,
//! and for a connection that only forwards ports, unlike a variable or a forced command in `authorized_keys`.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs},
    path::{Path, PathBuf},
    sync::Mutex,
    thread,
    time::Duration,
};

use anyhow::Context as _;
use base64::{
    Engine as _,
    engine::general_purpose::{STANDARD, STANDARD_NO_PAD},
};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use procfs::net::{TcpNetEntry, TcpState};
use rowen_api::v1::LeaseAccess;
use sha2::{Digest as _, Sha256};

use super::lease_files::RETIRED_KEYS;
use crate::{
    json_file,
    logs::reader::{Log, Part},
    process,
    spec::{self, Spec, Status},
};

/// Contains the last value of [`LeaseAccess::revocations`] that was enforced, so that a restart of the agent loses none.
const ENFORCED: &str = "revocations";
/// How long a connection may take to appear in the log.
const LOGIN_TIME: Duration = Duration::from_secs(2);

/// Enforces the lease's revocations in the background. Call this after `authorized_keys` was updated.
pub(super) fn enforce(dir: PathBuf, access: LeaseAccess) {
    static TURN: Mutex<()> = Mutex::new(());
    let count = access.revocations;
    let is_due =
        move |dir: &Path| count != json_file::read::<u32>(&dir.join(ENFORCED)).unwrap_or(0);
    if count == 0 || !is_due(&dir) {
        return;
    }
    thread::spawn(move || {
        let _turn = TURN.lock();
        let run = || {
            end_revoked(&dir, &access)?;
            anyhow::Ok(fs::write(dir.join(ENFORCED), count.to_string())?)
        };
        // If the file could not be written, or has changed again, the next update repeats this.
        let written = fs::read_to_string(dir.join("authorized_keys")).unwrap_or_default();
        if written.lines().eq(&access.authorized_keys)
            && dir.join(spec::STATUS_FILE).exists()
            && is_due(&dir)
            && let Err(error) = run()
        {
            tracing::error!("cannot end the SSH sessions of revoked keys: {error:#}");
        }
    });
}

fn end_revoked(dir: &Path, access: &LeaseAccess) -> anyhow::Result<()> {
    let spec: Spec = json_file::read(&dir.join(spec::SPEC_FILE))?;
    let status: Status = json_file::read(&dir.join(spec::STATUS_FILE))?;
    let mut open = connections(spec.port)?;
    if open.is_empty() || !process::lives(status.shim) {
        return Ok(());
    }
    let mut logins = read_logins(dir, &open)?;
    if open.iter().any(|one| !logins.contains_key(&client(one))) {
        thread::sleep(LOGIN_TIME);
        logins = read_logins(dir, &open)?;
    }
    let authorized = fingerprints(&access.authorized_keys.join("\n"));
    let retired = fingerprints(&fs::read_to_string(dir.join(RETIRED_KEYS)).unwrap_or_default());
    let key_of = |one: &TcpNetEntry| logins.get(&client(one));
    open.retain(|one| key_of(one).is_none_or(|key| !authorized.contains(key)));
    if open.is_empty() {
        return Ok(());
    }
    // The logins between the lease's nodes carry the work of the remaining members, for example `mpirun`.
    let nodes = node_addresses(access);
    open.retain(|one| {
        let from = client(one).ip();
        let is_internal = nodes.contains(&from) || from == one.local_address.ip().to_canonical();
        !(is_internal && key_of(one).is_none_or(|key| retired.contains(key)))
    });
    let sockets: BTreeSet<PathBuf> =
        open.iter().map(|one| format!("socket:[{}]", one.inode).into()).collect();
    for pid in process::descendants(status.shim.pid) {
        if holds_any(pid, &sockets) {
            hang_up(pid);
        }
    }
    open.iter().for_each(|one| tracing::info!(from = %client(one), "ended a revoked SSH session"));
    Ok(())
}

/// The open connections to a local port.
fn connections(port: u16) -> anyhow::Result<Vec<TcpNetEntry>> {
    let mut all = procfs::net::tcp().context("cannot list the connections")?;
    all.extend(procfs::net::tcp6().unwrap_or_default()); // IPv6 can be disabled.
    all.retain(|one| {
        one.local_address.port() == port && one.state != TcpState::Listen && one.inode != 0
    });
    Ok(all)
}

fn client(connection: &TcpNetEntry) -> SocketAddr {
    let addr = connection.remote_address;
    SocketAddr::new(addr.ip().to_canonical(), addr.port())
}

/// The fingerprint of the key of each of these connections, as far as the log still has it.
fn read_logins(dir: &Path, open: &[TcpNetEntry]) -> anyhow::Result<BTreeMap<SocketAddr, String>> {
    let clients: BTreeSet<SocketAddr> = open.iter().map(client).collect();
    let mut log = Log::open(dir, "stderr".into(), 0).context("cannot read the server's log")?;
    let mut logins = BTreeMap::new();
    while let Some(part) = log.next(true) {
        if let Part::Text(text) = part {
            let text = String::from_utf8_lossy(&text);
            logins
                .extend(text.lines().filter_map(login).filter(|(from, _)| clients.contains(from)));
        }
    }
    Ok(logins)
}

/// The client and the fingerprint in OpenSSH's log line for a successful login.
fn login(line: &str) -> Option<(SocketAddr, String)> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let ["Accepted", "publickey", "for", _, "from", ip, "port", port, _, _, key, ..] = words[..]
    else {
        return None;
    };
    let ip: IpAddr = ip.split('%').next()?.parse().ok()?;
    Some((SocketAddr::new(ip.to_canonical(), port.parse().ok()?), key.to_owned()))
}

/// The fingerprints of the keys in the lines of an `authorized_keys` file.
fn fingerprints(lines: &str) -> BTreeSet<String> {
    let fingerprint = |line: &str| {
        let blob = STANDARD.decode(line.split(' ').find(|word| word.starts_with("AAAA"))?).ok()?;
        Some(format!("SHA256:{}", STANDARD_NO_PAD.encode(Sha256::digest(blob))))
    };
    lines.lines().filter_map(fingerprint).collect()
}

/// Includes 127.0.0.1, which is the source of a connection to any other loopback address.
fn node_addresses(access: &LeaseAccess) -> BTreeSet<IpAddr> {
    let resolved = access.peers.iter().filter_map(|peer| (&*peer.addr, 0).to_socket_addrs().ok());
    let ips = resolved.flatten().map(|addr| addr.ip().to_canonical());
    ips.chain([Ipv4Addr::LOCALHOST.into()]).collect()
}

fn holds_any(pid: i32, sockets: &BTreeSet<PathBuf>) -> bool {
    let mut files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    files.any(|file| fs::read_link(file.path()).is_ok_and(|target| sockets.contains(&target)))
}

/// Kills the server's process for one connection. Its commands get SIGHUP, so work under `nohup` continues.
fn hang_up(pid: i32) {
    let commands = process::descendants(pid);
    process::kill_now(pid);
    for command in commands {
        let _ = kill(Pid::from_raw(command), Signal::SIGHUP);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_successful_login_names_a_key() {
        let check = |line: &str, from: Option<&str>| {
            let expect = from.map(|from| (from.parse().unwrap(), "SHA256:x".to_owned()));
            assert_eq!(login(line), expect, "{line}");
        };
        let accepted =
            |ip| format!("Accepted publickey for a from {ip} port 7 ssh2: RSA SHA256:x\r");
        check(&accepted("192.0.2.1"), Some("192.0.2.1:7"));
        check(&accepted("::ffff:192.0.2.1"), Some("192.0.2.1:7"));
        check(&accepted("fe80::1%eth0"), Some("[fe80::1]:7"));
        check(&format!("Invalid user {}", accepted("192.0.2.1")), None);
    }
}
