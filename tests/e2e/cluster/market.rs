//! Sales rules, SSH access, events and replica settings, with real processes.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Command, Stdio};

use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::buyer::{Buyer, key, reachable, ssh};
use super::group::Group;
use super::leases::lines;
use crate::rig::{ROWEN, error_code, shared, skip, text, wait};

/// Restarts a replica with more lines in its `serve.toml`.
pub(super) fn configure(group: &mut Group, number: usize, settings: &str) {
    let config = fs::read_to_string(group.config(number)).unwrap();
    fs::write(group.config(number), format!("{settings}\n{config}")).unwrap();
    group.end(number, Signal::SIGTERM);
    group.serve(number);
}

pub(super) fn open_market(group: &mut Group, nodes: u32) -> Buyer {
    group.start_agents(nodes);
    group.ok(&["price", "set", "H100", "--kind", "spot", "--per-gpu-hour", "1", "--notice", "2s"]);
    group.ok(&["price", "set", "H100", "--kind", "on-demand", "--per-gpu-hour", "100"]);
    group.ok(&["buyer", "set", "acme", "--credit", "5000", "--address", "Acme <Inc>"]);
    Buyer::of(group, "acme")
}

#[test]
fn a_large_purchase_needs_an_unedited_quote_approval_and_confirmation() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start(folder.path(), 1);
    let buyer = open_market(&mut group, 2);
    group.ok(&["market", "set", "--approval-above", "1000", "--seller-address", "1 Main St"]);
    let short = buyer.json(&["quote", "--gpus", "8", "--for", "1m"]);
    assert!(short["why_not"].as_str().unwrap().contains("minimum term"), "{short}");
    let quoted = buyer.json(&["quote", "--gpus", "9", "--for", "1h"])["quote"].clone();
    assert_eq!((&quoted["gpus"], &quoted["node_types"][0]["gpus"]), (&json!(16), &json!(8)));
    let quote = quoted["body"]["quote"].as_str().unwrap();
    let error = |quote: &str| text(&buyer.rowen(&["lease", "buy", quote]).stderr);
    assert!(error(&quote.replace(".1-2.", ".2-2.1-1.")).contains("edited"));
    assert!(error(quote).contains("--approve 1600"));
    let unapproved = buyer.rowen(&["lease", "buy", quote, "-o", "json"]);
    assert_eq!(error_code(&text(&unapproved.stderr)), "needs_approval");

    group.ok(&["buyer", "set", "acme", "--approve", "1600"]);
    assert!(text(&buyer.rowen(&["lease", "buy", quote, "--dry-run"]).stdout).contains("$1600.00"));
    for (answer, leases) in [("n\n", 0), ("y\n", 1)] {
        let mut terminal = Command::new("script")
            .args(["-qec", &format!("'{ROWEN}' lease buy {quote} --tenant acme"), "/dev/null"])
            .env("ROWEN_ADDR", &group.addrs[0])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        terminal.stdin.as_ref().unwrap().write_all(answer.as_bytes()).unwrap();
        let _open = terminal.stdin.take();
        assert!(text(&terminal.wait_with_output().unwrap().stdout).contains("Continue?"));
        assert_eq!(buyer.json(&["lease", "list"])["leases"].as_array().unwrap().len(), leases);
    }
    group.ok(&["buyer", "paid", "acme", "100", "--reason", "wire 7"]);
    let page = text(&buyer.rowen(&["invoice", "--html"]).stdout);
    for part in ["1 Main St", "Acme &lt;Inc&gt;", "wire 7", "-$100.00", "Due date"] {
        assert!(page.contains(part), "{part}: {page}");
    }
}

#[test]
fn a_job_without_a_queue_uses_its_buyers_lease_instead_of_paying_by_the_hour() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start(folder.path(), 1);
    let buyer = open_market(&mut group, 2);
    group.ok(&["market", "set", "--queue", "default"]);
    let script = group.folder.join("job.sh");
    fs::write(&script, "#!/bin/sh\n#SBATCH --gpus=1\ntrue\n").unwrap();
    let queue = |id: &str, args: &[&str]| {
        buyer.json(&[&["submit", "--hold"], args].concat());
        buyer.json(&["job", "show", id])["spec"]["queue"].clone()
    };
    assert_eq!(queue("1", &["--", "true"]), "default");
    buyer.buy(&["--gpus", "8", "--for", "1h"], &[]);
    assert_eq!(queue("2", &["--", "true"]), "@leased");
    assert_eq!(queue("3", &[script.to_str().unwrap()]), "@leased");
    assert_eq!(queue("4", &["--queue", "default", "--", "true"]), "default");
}

#[test]
fn a_buyer_changes_keys_reaches_its_other_nodes_and_keeps_them_when_the_lease_shrinks() {
    let _slot = shared();
    let (folder, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (Some(first), Some(second)) = (key(folder.path()), key(other.path())) else { return };
    let mut group = Group::start(folder.path(), 1);
    let events = group.folder.join("events");
    configure(&mut group, 1, &format!("on_lease_event = 'cat >> {}'", events.display()));
    group.wait_voters(&[1]);
    let buyer = open_market(&mut group, 2);
    let public = |key: &str| format!("{key}.pub");
    buyer.buy(
        &["--gpus", "16", "--for", "1h", "--kind", "spot"],
        &["--shrink", "--ssh-key", &public(&first)],
    );
    let (node, lease) = (reachable(&buyer), buyer.json(&["lease", "show", "1"]));
    let run = |key: &str, script: &str| ssh(&node, key, script).output().unwrap();
    let hop = "for node in $(cat $ROWEN_HOSTFILE); do ssh -o BatchMode=yes -F $ROWEN_SSH_CONFIG $node 'echo $ROWEN_NODE'; done";
    let names = format!(
        "{}\n{}",
        node["name"].as_str().unwrap(),
        lease["nodes"][1]["name"].as_str().unwrap()
    );
    wait("a login on each node", 20, || (text(&run(&first, hop).stdout) == names).then_some(()));
    let scan = Command::new("ssh-keyscan")
        .args(["-p", &node["ssh_port"].to_string(), "127.0.0.1"])
        .output()
        .unwrap();
    assert!(
        text(&scan.stdout)
            .ends_with(lease["ssh_host_key"].as_str().filter(|key| !key.is_empty()).unwrap())
    );

    let old = lease["ssh_key_fingerprints"][0].as_str().unwrap();
    buyer.json(&["lease", "keys", "1", "--add", &public(&second), "--revoke", old]);
    wait("the new key", 20, || run(&second, "true").status.success().then_some(()));
    assert!(!run(&first, "true").status.success());

    let job = group.submit(&[
        "--nodes",
        lease["nodes"][1]["name"].as_str().unwrap(),
        "--gpus",
        "8",
        "--",
        "true",
    ]);
    group.wait_state(&job, "completed");
    assert_eq!(text(&run(&second, "cat $ROWEN_HOSTFILE").stdout), node["name"]);
    let events = wait("the events", 20, || Some(lines(&events)).filter(|all| all.len() >= 3));
    let kinds: Vec<&Value> = events.iter().map(|event| &event["type"]).collect();
    assert_eq!(kinds, ["rowen.billing.start", "rowen.billing.reclaim", "rowen.billing.end"]);
    assert_eq!(group.json(&["status"])["violations"], json!([]));
}

#[test]
fn a_leader_without_the_hand_back_command_waits_for_one_that_has_it() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start(folder.path(), 3);
    let wiped = group.folder.join("wiped");
    configure(&mut group, 3, &format!("hand_back = 'cat >> {}'", wiped.display()));
    group.wait_voters(&[1, 2, 3]);
    group.ok(&["cluster", "transfer-leader", "--to", "1"]);
    let buyer = open_market(&mut group, 1);
    wait("the warning", 20, || {
        group.ok(&["status"]).contains("`hand_back` in serve.toml differs").then_some(())
    });
    buyer.buy(&["--gpus", "8", "--for", "1h"], &[]);
    buyer.wait_lease("the hand-over", |lease| lease["state"] == "active");
    buyer.json(&["lease", "end", "1"]);
    let job = group.submit(&["--gpus", "8", "--", "test", "-s", &wiped.display().to_string()]);
    buyer.wait_lease("the wait", |lease| {
        lease["last_failure"].as_str().unwrap().contains("lacks `hand_back`")
    });
    group.ok(&["cluster", "transfer-leader", "--to", "3"]);
    group.wait_state(&job, "completed");
}

#[test]
fn a_finished_job_and_the_failed_tasks_of_an_array_run_again() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start(folder.path(), 1);
    group.start_agents(1);
    let (dir, script) = (group.folder.display(), group.folder.join("task.sh"));
    let body = format!(
        "echo $WORD $SLURM_ARRAY_TASK_ID/$SLURM_ARRAY_TASK_COUNT >> {dir}/runs\n[ -e {dir}/fixed ] || [ $ROWEN_ARRAY_INDEX != 2 ]"
    );
    fs::write(&script, format!("#!/bin/sh\n{body}\n")).unwrap();
    let array = group.submit(&[
        "--array",
        "1-3%1",
        "--set",
        "env.WORD=kept",
        "--set",
        "restarts=0",
        script.to_str().unwrap(),
    ]);
    group.wait_state(&array, "failed");
    fs::write(group.folder.join("fixed"), "").unwrap();
    for args in [&[&*array, "--failed"][..], &[&format!("{array}_3")], &[&array]] {
        let again = group.json(&[&["job", "requeue"], args].concat())["new_job"].to_string();
        group.wait_state(&again, "completed");
    }
    let runs = [1, 2, 3, 2, 3, 1, 2, 3].map(|index| format!("kept {index}/3\n")).concat();
    assert_eq!(fs::read_to_string(group.folder.join("runs")).unwrap(), runs);
    assert_eq!(group.json(&["status"])["violations"], json!([]));
}

/// The scripts create Unix users, so they run in a mount namespace with a copy of `/etc`.
#[test]
fn the_example_scripts_prepare_and_wipe_a_node() {
    if !Command::new("unshare")
        .args(["--mount", "true"])
        .output()
        .is_ok_and(|done| done.status.success())
    {
        return skip("root", "cannot create a mount namespace");
    }
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o755)).unwrap();
    let script = r#"
        cp -a /etc etc; mount --bind etc /etc; mkdir -m 1777 shared; touch shared/other
        sed -i 's/^#* *SYS_UID_MIN.*//; s/^#* *SYS_UID_MAX.*//' /etc/login.defs
        printf 'SYS_UID_MIN 61000\nSYS_UID_MAX 61099\n' >> /etc/login.defs
        export ROWEN_SCRATCH=$PWD/scratch ROWEN_SHARED_DIRS=$PWD/shared ROWEN_NODE_SHELL="sh -c '[ \$0 = up ] && eval \"\$1\"'"
        hook() { echo '{"step": "'$1'", "tenant": "'$2'", "nodes": [{"name": "n1", "addr": "up"}, {"name": "n2", "addr": "'$3'"}]}' | "$HOOK"; }
        hook hand-over acme down || echo failed
        hook hand-over acme down || true
        setpriv --reuid rowen-acme sh -c 'touch scratch/acme/data shared/left; exec sleep 600' &
        until [ -e shared/left ]; do sleep 0.05; done
        until hook hand-back '' down | grep done; do sleep 0.05; done
        wait $! || echo killed
        find scratch shared -mindepth 1
        hook hand-over bolt down || [ $(id -u rowen-bolt) != $(id -u rowen-acme) ]"#;
    let mut run = Command::new("timeout");
    run.args(["60", "unshare", "--mount", "--propagation", "private", "sh", "-ec", script])
        .current_dir(folder.path());
    let done = run
        .env("HOOK", concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/market/hook.py"))
        .output()
        .unwrap();
    let expected = "done n1\nfailed\ndone n1\ndone n1\nkilled\nshared/other\ndone n1";
    assert_eq!(text(&done.stdout), expected, "{}", text(&done.stderr));
}
