//! Tests three replicas with certificates: which callers are accepted or denied, and how the audit log records both.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use nix::sys::signal::Signal;

use super::group::Group;
use crate::rig::{ROWEN, shared, text, wait};

/// What a command printed that must have been denied.
fn denied(output: &Output) -> String {
    let said = text(&output.stderr);
    assert_eq!(output.status.code(), Some(4), "{said}");
    said
}

/// Waits until a request is denied that was allowed before. Other replicas hear of such a change a moment later.
fn soon_denied(why: &str, mut ask: impl FnMut() -> Output) {
    wait(why, 10, || {
        let output = ask();
        (!output.status.success() && denied(&output).contains(why)).then_some(())
    });
}

#[test]
fn certificates_say_who_may_what() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start_secure(folder.path(), 3);
    group.start_agents(2);
    let gang = ["--name", "train", "--workers", "2", "-g", "8", "--", "echo", "from the gang"];
    let job = group.submit(&gang);
    group.wait_state(&job, "completed");
    let who = group.json(&["whoami"]);
    assert_eq!((&who["name"], &who["from"]), (&"operator/first".into(), &"127.0.0.1".into()));

    strangers_stay_out(&group);
    tenants_see_their_own(&group, &job);
    tokens_come_and_go(&group);
    certificates_are_renewed_and_revoked(&mut group);
    a_tenant_has_a_window(&group);
    the_audit_knows_it_all(&group);
}

#[test]
fn a_client_waits_for_a_replica_that_is_slow_to_accept() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let group = Group::start_secure(folder.path(), 1);
    group.signal(1, Signal::SIGSTOP);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            std::thread::sleep(std::time::Duration::from_secs(3)); // longer than one connection attempt
            group.signal(1, Signal::SIGCONT);
        });
        assert_eq!(group.json(&["whoami"])["name"], "operator/first");
    });
}

fn strangers_stay_out(group: &Group) {
    // The authority of another cluster issues a certificate with the same name.
    let other = group.folder.join("other").to_str().unwrap().to_owned();
    let stranger = group.folder.join("stranger").to_str().unwrap().to_owned();
    group.ok(&["cert", "authority", &other]);
    let names = ["--role", "operator", "--name", "first"];
    group.ok(&[&["cert", "issue", "--ca", &other, "--out", &stranger][..], &names].concat());
    let output = group.with(&stranger, &["node", "list"]);
    assert!(!output.status.success());
    assert!(text(&output.stderr).contains("invalid peer certificate"), "{}", text(&output.stderr));
    // Now the client trusts the cluster, but the cluster does not trust the client.
    fs::copy(group.folder.join("tls-1/ca.crt"), Path::new(&stranger).join("ca.crt")).unwrap();
    let said = denied(&group.with(&stranger, &["node", "list"]));
    assert!(said.contains("rejected this certificate"), "{said}");

    let mut plain = Command::new(ROWEN);
    let plain = plain.args(["node", "list"]).env("ROWEN_ADDR", &group.addrs[0]).output().unwrap();
    let plain = text(&plain.stderr);
    assert!(plain.contains("--tls"), "{plain}");

    // An agent may speak for its own node only.
    let own = group.folder.join("agent-n1").to_str().unwrap().to_owned();
    let dir = group.folder.join("nodes/impostor").to_str().unwrap().to_owned();
    let agent = ["agent", "--server", &group.addrs.join(","), "--node", "n2", "--dir", &dir];
    let rest = ["--addr", "127.0.0.1", "--simulate-gpus", "8"];
    let impostor = group.with(&own, &[&agent[..], &rest].concat());
    assert!(!impostor.status.success());
    let said = text(&impostor.stderr);
    assert!(said.contains("belongs to agent/n1; issue a certificate for agent/n2"), "{said}");
    assert!(denied(&group.with(&own, &["node", "drain", "n2"])).contains("agent/n1 may not"));
}

fn tenants_see_their_own(group: &Group, others_job: &str) {
    group.ok(&["queue", "set", "lab", "--tenant", "lab"]);
    group.ok(&["queue", "set", "open"]);
    let (lab, fab) = (group.issue("tenant", "lab", "lab"), group.issue("tenant", "fab", "fab"));
    let as_lab = |args: &[&str]| group.with(&lab, args);
    let as_fab = |args: &[&str]| group.with(&fab, args);
    let submit = ["submit", "--parsable", "--name", "secret-run", "-g", "8", "--queue", "lab"];
    let sleep = ["--", "sleep", "600"];
    let output = as_lab(&[&submit[..], &sleep].concat());
    assert!(output.status.success(), "{}", text(&output.stderr));
    let own = text(&output.stdout);
    let theirs = group.ok(&["job", "list", "--tenant", "lab"]);
    assert!(theirs.contains("secret-run"), "{theirs}");
    assert!(text(&as_lab(&["job", "list"]).stdout).contains("secret-run"));

    // The other tenant does not find the job, and may not use its queue.
    let found = text(&as_fab(&["job", "list", "--all", "-o", "json"]).stdout);
    assert!(!found.contains("secret-run") && !found.contains("train"), "{found}");
    for job in [&own, others_job, "secret-run"] {
        for verb in ["show", "why", "logs", "cancel"] {
            let said = text(&as_fab(&["job", verb, job]).stderr);
            assert!(said.contains("there is no job"), "{verb} {job}: {said}");
        }
    }
    let output = as_fab(&[&submit[..], &sleep].concat());
    assert!(
        text(&output.stderr).contains("lab does not belong to tenant fab"),
        "{}",
        text(&output.stderr)
    );
    let posing = ["submit", "--name", "x", "--queue", "lab", "--set", "tenant=lab", "--", "true"];
    assert!(denied(&as_fab(&posing)).contains("can submit only for tenant fab"));
    for args in [&["node", "list"][..], &["queue", "list"], &["audit", "export"], &["status"]] {
        assert!(denied(&as_fab(args)).contains("tenant/fab may not"), "{args:?}");
    }
    assert!(as_lab(&["job", "cancel", &own]).status.success());
}

fn tokens_come_and_go(group: &Group) {
    let create = ["token", "create", "ci", "--role", "viewer"];
    let token = group.ok(&create);
    // A client with a token needs no certificate, only the authority that it must trust.
    let trust = group.folder.join("trust");
    fs::create_dir(&trust).unwrap();
    fs::copy(group.folder.join("tls-1/ca.crt"), trust.join("ca.crt")).unwrap();
    let by_token = |args: &[&str]| {
        let mut command = Command::new(ROWEN);
        command.args(args).env("ROWEN_ADDR", group.addrs.join(",")).env("ROWEN_TLS", &trust);
        command.env("ROWEN_TOKEN", &token).output().unwrap()
    };
    assert!(by_token(&["node", "list"]).status.success());
    assert!(denied(&by_token(&["node", "drain", "n1"])).contains("viewer/ci may not"));
    assert!(group.ok(&["token", "list"]).contains("viewer"));
    group.ok(&["token", "remove", "ci"]);
    soon_denied("the token is unknown", || by_token(&["node", "list"]));

    // A debug bundle, which is made for others to read, does not tell a job's environment or arguments.
    let canary = "canary-in-the-environment";
    let env = format!("env.API_KEY={canary}");
    group.submit(&["--name", "told", "--queue", "open", "--set", &env, "--", "true", canary]);
    let bundle = group.folder.join("bundle.json");
    group.ok(&["debug", "bundle", bundle.to_str().unwrap()]);
    let bundle = fs::read_to_string(bundle).unwrap();
    assert!(bundle.contains("API_KEY") && !bundle.contains(canary), "{bundle}");

    // No file that the cluster keeps has a secret in it that can be used.
    let secrets = [token.clone(), key_of(&group.folder.join("tls-1/operator/tls.key"))];
    for secret in &secrets {
        // `-r` skips symbolic links, of which each agent has many that point to the large `rowen` binary.
        let mut grep = Command::new("grep");
        let found = grep.args(["-rlF", "--exclude=tls.key", "-e", secret]).arg(&group.folder);
        assert_eq!(text(&found.output().unwrap().stdout), "", "these files contain a secret");
    }
}

/// The second line of a key's file. It is random throughout.
fn key_of(path: &Path) -> String {
    fs::read_to_string(path).unwrap().lines().nth(1).unwrap().to_owned()
}

/// Certificates are renewed and revoked while a client keeps sending requests.
fn certificates_are_renewed_and_revoked(group: &mut Group) {
    let eve = group.issue("operator", "eve", "eve");
    assert!(group.with(&eve, &["node", "list"]).status.success());
    let first = text(&group.with(&eve, &["cert", "show", "-o", "json", &eve]).stdout);
    assert!(first.contains("operator/eve"), "{first}");

    std::thread::scope(|scope| {
        let renewal = scope.spawn(|| renew_two_replicas(group));
        while !renewal.is_finished() {
            group.ok(&["node", "list"]);
            std::thread::sleep(std::time::Duration::from_millis(100));
        }
    });
    // The old certificates are revoked, so the group can only go on with the new ones.
    let leader = group.leader();
    group.end(leader, Signal::SIGTERM);
    wait("the others to go on", 30, || {
        group.rowen(&["node", "cordon", "n2"]).status.success().then_some(())
    });
    group.serve(leader);

    group.ok(&["cert", "revoke", "operator/eve"]);
    soon_denied("the certificate was revoked", || group.with(&eve, &["node", "list"]));

    // Certificates are dated in whole seconds. The revocation and the new certificate shall fall into the same
    // second, which must not harm the new one.
    let past_ms = std::time::UNIX_EPOCH.elapsed().unwrap().subsec_millis();
    std::thread::sleep(std::time::Duration::from_millis((1_000 - past_ms).into()));
    group.ok(&["cert", "revoke", "operator/eve"]);
    let renewed = group.issue("operator", "eve", "eve");
    let output = group.with(&renewed, &["node", "list"]);
    assert!(output.status.success(), "{}", text(&output.stderr));
}

fn renew_two_replicas(group: &Group) {
    std::thread::sleep(std::time::Duration::from_secs(1)); // A certificate's times are whole seconds.
    for replica in 2..=3 {
        let (name, folder) = (format!("r{replica}"), format!("tls-{replica}"));
        let renewed = group.issue("replica", &name, &folder);
        std::thread::sleep(std::time::Duration::from_secs(2)); // A replica caches its certificate for one second.
        group.ok(&["cert", "revoke", &format!("replica/{name}"), "--except", &renewed]);
    }
    // Agents must know which certificates are revoked. Otherwise a stolen key could pose as the replica.
    let known = group.node_dir("n1").join("revoked");
    wait("an agent to know", 30, || {
        fs::read_to_string(&known).is_ok_and(|known| known.contains("replica/r3")).then_some(())
    });
}

/// A window that is promised to a tenant belongs to the tenant's queue.
fn a_tenant_has_a_window(group: &Group) {
    let window = ["--shape", "1xnode", "--start", "+3h", "--for", "1h"];
    let reserve =
        |tenant| [&["calendar", "reserve", "day", "--tenant", tenant], &window[..]].concat();
    assert!(group.refused(2, &reserve("fab")).contains("tenant fab has no queue"));
    group.ok(&reserve("lab"));
    assert_eq!(group.json(&["calendar"])["reservations"][0]["queue"], "lab");
}

fn the_audit_knows_it_all(group: &Group) {
    let file = group.folder.join("audit.jsonl");
    let lines = wait("the last denial to be written down", 10, || {
        let lines = group.ok(&["audit", "export"]);
        lines.contains("the certificate was revoked").then_some(lines)
    });
    fs::write(&file, format!("{lines}\n")).unwrap();
    let file = file.to_str().unwrap();
    let head = group.json(&["audit", "verify", file]);
    let hash = head["hash"].as_str().unwrap();
    group.ok(&["audit", "verify", file, "--anchor", hash]);
    for said in [
        r#""who":"operator/first","from":"127.0.0.1","what":"submit job train: ID "#,
        r#""who":"tenant/lab","from":"127.0.0.1","what":"submit job secret-run: ID "#,
        r#""who":"tenant/fab","from":"127.0.0.1","what":"/rowen.v1.NodeService/ListNodes","outcome":"denied"#,
        r#""what":"add token ci for viewer"#,
        r#""what":"revoke operator/eve""#,
    ] {
        assert!(lines.contains(said), "{said}:\n{lines}");
    }
    let kept: Vec<&str> = lines.lines().filter(|line| !line.contains("add token")).collect();
    fs::write(file, kept.join("\n")).unwrap();
    let said = group.refused(1, &["audit", "verify", file, "--anchor", hash]);
    assert!(said.contains("the hash chain is broken"), "{said}");
}
