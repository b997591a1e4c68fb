//! Tests that `import slurm` creates queues that run jobs on the nodes of their partitions.

use serde_json::Value;

use crate::rig::{Dev, shared, text};

#[test]
fn imported_partitions_run_jobs_on_their_own_nodes() {
    let _slot = shared();
    let directory = tempfile::tempdir().unwrap();
    let dev = Dev::start(&directory.path().join("data"), 2);
    let names = |command: &str, key: &str| -> Vec<String> {
        let name = |one: &Value| one["name"].as_str().unwrap().to_owned();
        dev.json(&[command, "list"])[key].as_array().unwrap().iter().map(name).collect()
    };
    let [first, second] = &names("node", "nodes")[..] else { panic!("expected two nodes") };
    let write = |name: &str, text: &str| {
        let path = directory.path().join(name);
        std::fs::write(&path, format!("\u{feff}{}", text.replace('\n', "\r\n"))).unwrap();
        path.to_str().unwrap().to_owned()
    };
    write("nodes.conf", &format!("NodeName={first},{second},extra Gres=gpu:a100:4 CPUs=8\n"));
    let conf = format!(
        "Include nodes.conf\nPartitionName=GPU Nodes={second} Default=YES MaxTime=60\n\
         PartitionName=debug Nodes={first},extra\n"
    );
    let conf = write("slurm.conf", &conf);
    let dump = write("dump", include_str!("../../examples/slurm/accounts.cfg"));
    let import = ["import", "slurm", &conf, &dump];

    let preview = dev.json(&[&import[..], &["--dry-run"]].concat());
    assert!(preview["queues"][0]["options"].to_string().contains("--max-time"), "{preview:#}");
    assert!(names("queue", "queues").is_empty());

    dev.done(&["import", "slurm", &conf, "--partition", "GPU"]);
    assert_eq!(names("node", "nodes").len(), 2, "the other node is kept");
    dev.done(&["queue", "set", "gpu", "--weight", "7"]);
    dev.done(&import);
    assert_eq!(names("node", "nodes").len(), 3);
    let queues = dev.json(&["queue", "list"]);
    let queue = |name: &str| {
        queues["queues"].as_array().unwrap().iter().find(|queue| queue["name"] == name).unwrap()
    };
    assert_eq!(queue("gpu")["weight"], 7, "the operator's setting is kept");
    assert_eq!(dev.json(&["team", "show", "vision"])["parent"], "research");
    assert_eq!(queue("default")["effective_policy"]["max_time_ms"], 3_600_000);
    let long = dev.rowen(&["submit", "--time-limit", "2h", "--", "true"]);
    assert!(text(&long.stderr).contains("allows at most 1h"), "{}", text(&long.stderr));

    let run = |options: &[&str]| {
        let job = dev.submit(0, &[options, &["-g", "1", "--", "sleep", "600"]].concat());
        dev.wait_state(&job, "running")["tasks"][0]["node"].clone()
    };
    assert_eq!(run(&[]), second.as_str());
    assert_eq!(run(&["--queue", "debug"]), first.as_str());
    run(&["--queue", "debug", "--team", "vision"]);
    assert_eq!(dev.json(&["team", "show", "research"])["used_gpus"], 1);
    dev.stop();
}

#[test]
fn a_restricted_partition_stays_closed_until_the_operator_opens_it() {
    let _slot = shared();
    let directory = tempfile::tempdir().unwrap();
    let dev = Dev::start(&directory.path().join("data"), 2);
    let nodes = dev.json(&["node", "list"]);
    let [secret, open] = [0, 1].map(|at| nodes["nodes"][at]["name"].as_str().unwrap());
    let conf = directory.path().join("slurm.conf");
    let lines = format!(
        "PrivateData=jobs\nNodeName={secret},{open} Gres=gpu:a100:4\n\
         PartitionName=secret Nodes={secret} AllowQos=high\nPartitionName=open Nodes={open}\n"
    );
    std::fs::write(&conf, lines).unwrap();
    let check = |state: &str, is_accepted: bool| {
        let report = dev.json(&["import", "slurm", conf.to_str().unwrap()]);
        assert!(report["restricted"][0].as_str().unwrap().contains(state), "{report:#}");
        assert!(report["unsupported"].to_string().contains("PrivateData=jobs: not enforced"));
        let submitted = dev.rowen(&["submit", "--queue", "secret", "--", "true"]);
        assert_eq!(submitted.status.success(), is_accepted, "{}", text(&submitted.stderr));
    };
    check("is closed", false);
    check("is closed", false);
    let job = dev.submit(0, &["-g", "1", "--", "sleep", "600"]);
    assert_eq!(dev.wait_state(&job, "running")["tasks"][0]["node"], open);
    dev.done(&["queue", "set", "secret", "--allow-accounts", "all"]);
    check("is open to all accounts", true);
    dev.stop();
}

#[test]
fn tenants_stay_until_the_operator_converts_them() {
    let _slot = shared();
    let directory = tempfile::tempdir().unwrap();
    let dev = Dev::start(&directory.path().join("data"), 1);
    let [conf, dump] =
        ["slurm.conf", "dump"].map(|name| directory.path().join(name).to_str().unwrap().to_owned());
    std::fs::write(&conf, "NodeName=extra\nPartitionName=own Nodes=extra AllowAccounts=lab\n")
        .unwrap();
    let import = |account: &str, flags: &[&str]| {
        std::fs::write(
            &dump,
            format!("Cluster - c\nAccount - lab{account}\nParent - lab\nUser - ann\n"),
        )
        .unwrap();
        dev.json(&[&["import", "slurm", &conf, &dump], flags].concat())
    };
    dev.done(&[
        "token",
        "create",
        "laptop",
        "--role",
        "submitter",
        "--user",
        "ann",
        "--tenant",
        "lab",
    ]);
    let first = import("", &[]);
    assert_eq!(
        (&first["tenants"][0]["name"], &first["teams"]),
        (&"lab".into(), &serde_json::json!([]))
    );
    assert_eq!(dev.json(&["queue", "show", "own"])["tenant"], "lab");

    assert_eq!(import(":GrpJobs=2", &["--teams"])["tokens_to_replace"][0], "laptop");
    assert!(dev.json(&["queue", "show", "own"])["tenant"].is_null());
    dev.done(&["team", "add-member", "lab", "bob"]);
    assert_eq!(import("", &[])["kept"][0], "team lab: --max-running 2 --members bob");
    dev.stop();
}
