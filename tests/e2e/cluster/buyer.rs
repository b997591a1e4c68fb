//! A buyer with a token, who buys leases and logs in to their nodes with OpenSSH.

use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use serde_json::Value;

use super::group::Group;
use crate::rig::{ROWEN, text, wait};

/// A text that a shell or a spreadsheet would run.
pub(super) const NAME: &str = "=HYPERLINK(\"x\"); $(touch pwned) `id` 'a',b";

pub(super) struct Buyer {
    addr: String,
    token: String,
}

impl Buyer {
    pub(super) fn of(group: &Group, tenant: &str) -> Buyer {
        let token = group.ok(&["token", "create", tenant, "--role", "buyer", "--tenant", tenant]);
        Buyer { addr: group.addrs[0].clone(), token }
    }

    pub(super) fn rowen(&self, args: &[&str]) -> Output {
        Command::new(ROWEN)
            .args(args)
            .env("ROWEN_ADDR", &self.addr)
            .env("ROWEN_TOKEN", &self.token)
            .output()
            .unwrap()
    }

    pub(super) fn json(&self, args: &[&str]) -> Value {
        let output = self.rowen(&[&["-o", "json"], args].concat());
        serde_json::from_slice(&output.stdout)
            .unwrap_or_else(|_| panic!("{args:?}: {}", text(&output.stderr)))
    }

    pub(super) fn buy(&self, quote: &[&str], flags: &[&str]) {
        let quoted = self.json(&[&["quote"], quote].concat());
        self.json(
            &[&["lease", "buy", quoted["quote"]["body"]["quote"].as_str().unwrap()], flags]
                .concat(),
        );
    }

    pub(super) fn wait_lease(&self, what: &str, is_so: impl Fn(&Value) -> bool) -> Value {
        wait(what, 20, || Some(self.json(&["lease", "show", "1"])).filter(&is_so))
    }
}

/// Makes a key whose comment is [`NAME`]. `None`: this machine has no OpenSSH.
pub(super) fn key(dir: &Path) -> Option<String> {
    let path = dir.join("key").display().to_string();
    let made = Command::new("ssh-keygen")
        .args(["-q", "-t", "ed25519", "-N", "", "-C", NAME, "-f", &path])
        .status();
    let has_all = made.is_ok_and(|status| status.success()) && Path::new("/usr/sbin/sshd").exists();
    if !has_all {
        crate::rig::skip("ssh", "the OpenSSH server is not installed");
    }
    has_all.then_some(path)
}

pub(super) fn ssh(node: &Value, key: &str, script: &str) -> Command {
    let mut ssh = Command::new("ssh");
    ssh.args([
        "-F",
        "/dev/null",
        "-i",
        key,
        "-p",
        &node["ssh_port"].to_string(),
        "-l",
        node["ssh_user"].as_str().unwrap(),
    ]);
    for option in [
        "StrictHostKeyChecking=no",
        "UserKnownHostsFile=/dev/null",
        "BatchMode=yes",
        "IdentitiesOnly=yes",
    ] {
        ssh.args(["-o", option]);
    }
    ssh.args([node["host"].as_str().unwrap(), script]).stdin(Stdio::null());
    ssh
}

/// The first node of the lease, once its server listens.
pub(super) fn reachable(buyer: &Buyer) -> Value {
    let listens = |lease: &Value| {
        TcpStream::connect(format!("127.0.0.1:{}", lease["nodes"][0]["ssh_port"])).is_ok()
    };
    buyer.wait_lease("sshd", listens)["nodes"][0].clone()
}
