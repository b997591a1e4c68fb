//! Tests which SSH sessions and keys of a lease outlast a revocation, and a replacement of the market's secret.

use std::{
    fs,
    io::{BufRead as _, BufReader, Write as _},
    os::unix::fs::PermissionsExt as _,
    process::{Child, Command, Stdio},
};

use serde_json::{Value, json};

use super::{
    buyer::{key, reachable, ssh},
    group::Group,
    market::open_market,
};
use crate::rig::{shared, text, wait};

const HOP: &str = "ssh -o BatchMode=yes -F $ROWEN_SSH_CONFIG $(tail -n 1 $ROWEN_HOSTFILE)";

/// A session that runs `cat`.
struct Session(Child);

impl Session {
    fn open(mut ssh: Command) -> Session {
        let child = ssh.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut session = Session(child);
        assert!(session.echoes());
        session
    }

    fn echoes(&mut self) -> bool {
        let mut line = String::new();
        let _ = self.0.stdin.as_mut().unwrap().write_all(b"ping\n");
        BufReader::new(self.0.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
        line == "ping\n"
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Logs in from an address that no node has.
fn from_outside(node: &Value, key: &str, script: &str) -> Command {
    let mut command = Command::new("ssh");
    command.args(["-b", "127.0.0.2"]).args(ssh(node, key, script).get_args()).stdin(Stdio::null());
    command
}

#[test]
fn a_revocation_ends_only_its_own_sessions_and_replaces_the_internal_key() {
    let _slot = shared();
    let (folder, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (Some(ann), Some(bob)) = (key(folder.path()), key(other.path())) else { return };
    let mut group = Group::start(folder.path(), 1);
    let buyer = open_market(&mut group, 2);
    let keys = ["--ssh-key", &format!("{ann}.pub"), "--ssh-key", &format!("{bob}.pub")];
    buyer.buy(&["--gpus", "16", "--for", "1h"], &keys);
    let (node, lease) = (reachable(&buyer), buyer.json(&["lease", "show", "1"]));
    let works =
        |key: &str, script: &str| ssh(&node, key, script).output().unwrap().status.success();
    let wait_for_hop = || {
        wait("a login on the other node", 20, || works(&ann, &format!("{HOP} true")).then_some(()))
    };
    let copy = other.path().join("copy").display().to_string();
    let copy_internal_key = || {
        let read = r#"cat "$(dirname "$ROWEN_SSH_CONFIG")/peer_key""#;
        fs::write(&copy, ssh(&node, &ann, read).output().unwrap().stdout).unwrap();
        fs::set_permissions(&copy, fs::Permissions::from_mode(0o600)).unwrap();
        assert!(works(&copy, "true"));
    };
    wait_for_hop();
    copy_internal_key();
    let mut kept = [
        Session::open(from_outside(&node, &ann, "cat")),
        Session::open(ssh(&node, &ann, &format!("{HOP} cat"))),
    ];
    let mut revoked =
        [Session::open(from_outside(&node, &bob, "cat")), Session::open(ssh(&node, &bob, "cat"))];

    let fingerprint = lease["ssh_key_fingerprints"][1].as_str().unwrap();
    buyer.json(&["lease", "keys", "1", "--revoke", fingerprint]);
    for session in &mut revoked {
        wait("the session to end", 20, || (!session.echoes()).then_some(()));
    }
    assert!(!works(&bob, "true") && !works(&copy, "true"));
    wait_for_hop();
    assert!(kept.iter_mut().all(Session::echoes));

    copy_internal_key();
    group.ok(&["market", "replace-secret"]);
    wait("the internal key to change", 20, || (!works(&copy, "true")).then_some(()));
    wait_for_hop();
    assert!(kept.iter_mut().all(Session::echoes));
    assert_eq!(buyer.json(&["lease", "show", "1"])["ssh_host_key"], lease["ssh_host_key"]);
    assert_eq!(text(&ssh(&node, &ann, "echo $ROWEN_LEASE").output().unwrap().stdout), "1");
    assert_eq!(group.json(&["status"])["violations"], json!([]));
}
