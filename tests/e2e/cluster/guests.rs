//! Tests guests with Slurm's variables and signals. `tests/slurm/guests.py` runs them under Slurm itself.

use std::{
    env, fs,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::Path,
};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};

use super::site::{Site, agent};
use crate::rig::{ROWEN, shared, wait};

fn guest(node: &str, dir: &str) -> String {
    agent(node, dir) + " --guest --grace 5s"
}

fn json(site: &Site, line: &str) -> Value {
    serde_json::from_str(&site.run(0, &format!("-o json {line}"))).unwrap()
}

/// Deploys one instance that ignores SIGTERM.
fn deploy(site: &Site, name: &str, flags: &str) {
    let spec = json!({
        "name": name, "command": "trap '' TERM; echo $$ >pid; exec sleep 300", "resources": {"gpus": 1},
        "instances": {"min": 1, "max": 1}, "value_per_gpu_hour": 1, "warm_up": "1s", "notice": "5m",
    });
    fs::write(site.path("filler.json"), spec.to_string()).unwrap();
    site.run(0, &format!("filler deploy filler.json{flags}"));
}

fn next_task(site: &Site) -> Pid {
    let pid =
        wait("an instance", 30, || fs::read_to_string(site.path("pid")).ok()?.trim().parse().ok());
    fs::remove_file(site.path("pid")).unwrap();
    Pid::from_raw(pid)
}

fn preempt(site: &mut Site, task: Pid) {
    let agent = site.running.get_mut("guest").unwrap();
    let status = wait("the guest's exit", 30, || {
        kill(Pid::from_raw(agent.id() as i32), Signal::SIGTERM).unwrap();
        agent.try_wait().unwrap()
    });
    assert!(status.success() && kill(task, None).is_err());
}

#[test]
fn no_task_outlives_a_guest_however_it_leaves() {
    let (_slot, mut site) = (shared(), Site::bootstrap());
    let token = site.run(0, "join-token create --role guest");
    deploy(&site, "chat", "");
    site.start("guest", &token, &guest("g1", "first"));
    let task = next_task(&site);
    preempt(&mut site, task);
    site.wait_for(1, "node list", "nodes", |node| node["state"] == "absent");
    // The replica rightly reports a nearly full disk, and the test does not control the machine's.
    let mut problems = json(&site, "status")["problem_details"].as_array().unwrap().clone();
    problems.retain(|problem| problem["kind"] != "replica_disk_full");
    assert_eq!(json!(problems), json!([]));
    assert!(!site.run(0, "status").contains("GpuSlot"), "an invariant is broken");

    site.start("guest", &token, &guest("g1", "second"));
    let task = next_task(&site);
    site.stop("guest");
    wait("the orphan's end", 30, || kill(task, None).err());

    site.start("guest", &token, &guest("g1", "second"));
    let (task, totals) = (next_task(&site), json(&site, "guest status"));
    assert_eq!(
        ["visits", "preemptions", "losses"].map(|key| totals[key].as_u64().unwrap()),
        [3, 1, 1]
    );
    site.stop("c1");
    preempt(&mut site, task);
}

#[test]
fn a_guest_and_its_credentials_serve_only_the_operators_fillers() {
    let (_slot, mut site) = (shared(), Site::bootstrap());
    let [guests, nodes] =
        ["--role guest", "--rejoin"].map(|flag| site.run(0, &format!("join-token create {flag}")));
    site.start("n1", &nodes, &agent("n1", "n1"));
    site.wait_for(1, "node list", "nodes", |node| node["state"] == "up");
    fs::write(site.path("own.yaml"), site.run(0, "fabric get")).unwrap();
    site.run(0, "node cordon n1");
    site.start("guest", &guests, &guest("g1", "g1"));
    site.wait_for(1, "guest status", "nodes", |node| node["stage"] == "open");
    site.rejects(&guests, &agent("n2", "n2"), "--role guest");
    site.rejects(&nodes, &guest("g2", "g2"), "--role guest");
    site.rejects(&guests, &guest("n1", "g2"), "belongs to another machine");
    site.run(4, "node list --tls g1/g1/tls");
    site.run(0, "fabric set own.yaml");
    for line in ["node repair g1 --reason fan", "node test g1"] {
        let refused = site.command(line).output().unwrap();
        assert!(crate::rig::text(&refused.stderr).contains("is a guest"), "{refused:?}");
    }

    site.command("submit --gpus 1 -- true").output().unwrap();
    site.run(0, "buyer set acme --credit 1");
    deploy(&site, "foreign", " --set tenant=acme");
    deploy(&site, "slow", " --set warm_up=30m");
    deploy(&site, "own", " --set serve.model=own --set serve.engine=vllm");
    next_task(&site);
    let status = json(&site, "guest status");
    assert_eq!(
        (&status["nodes"][0]["instances"], &status["demand"][0]["filler"]),
        (&json!(1), &json!("slow"))
    );
    assert_eq!(json(&site, "job show 1")["state"], "queued");
    site.run(0, "model price own --input 1 --output 1");
    let reserved =
        site.command("model reserve own --tenant acme --tpm 10k --per-hour 4").output().unwrap();
    assert!(crate::rig::text(&reserved.stderr).contains("runs on guests"), "{reserved:?}");
}

#[test]
fn the_feeders_credentials_do_not_reach_a_guest() {
    let (_slot, mut site) = (shared(), Site::bootstrap());
    let partition = "GraceTime=10 MaxTime=02:00:00 OverSubscribe=NO PreemptMode=CANCEL State=UP";
    let scontrol = format!(
        "echo 'KillWait = 30 sec\nPreemptMode = CANCEL\nPreemptType = preempt/partition_prio\n\
         PartitionName=guest PriorityTier=1 {partition}'"
    );
    // Like Slurm's own, this `sbatch` passes its whole environment to the script, which is its last argument.
    let sbatch =
        "for last; do :; done; env >submitted; SLURM_JOB_PARTITION=guest sh \"$last\"; echo 7";
    let srun =
        format!("tr '\\0' '\\n' </proc/$$/environ >new; mv new '{}'", site.path("step").display());
    let commands = [
        ("scontrol", &*scontrol),
        ("sinfo", "echo 'n1|guest|idle|gpu:8|gpu:0|0/8/0/8|1000|0|'"),
        ("squeue", ""),
        ("scancel", ""),
        ("sbatch", sbatch),
        ("srun", &*srun),
    ];
    fs::create_dir(site.path("bin")).unwrap();
    for (name, script) in commands {
        let file = site.path("bin").join(name);
        fs::write(&file, format!("#!/bin/sh\n{script}\n")).unwrap();
        fs::set_permissions(file, fs::Permissions::from_mode(0o755)).unwrap();
    }
    deploy(&site, "chat", "");
    let mut feeder = site.command("guest --connect --dir feeder --poll 1s --pass-env SITE_PROJECT");
    feeder.arg("--node-dir").arg(site.path("node"));
    feeder.env("PATH", format!("{}:{}", site.path("bin").display(), env::var("PATH").unwrap()));
    let secrets = [
        "SLURM_JWT",
        "HF_TOKEN",
        "AWS_SECRET_ACCESS_KEY",
        "SSH_AUTH_SOCK",
        "GITHUB_PAT",
        "MYSQL_PWD",
    ];
    feeder.envs(secrets.map(|name| (name, "marked"))).env("HF_ENDPOINT", "marked");
    feeder.env("SITE_PROJECT", "marked").env("https_proxy", "http://ann:word@127.0.0.1:1/?=marked");
    feeder.stderr(fs::File::create(site.path("feeder.log")).unwrap());
    site.running.insert("feeder", feeder.spawn().unwrap());
    let marked = |file: &str| {
        let text = wait(file, 30, || fs::read_to_string(site.path(file)).ok());
        let mut names =
            Vec::from_iter(text.lines().filter_map(|line| line.strip_suffix("=marked")));
        names.sort_unstable();
        names.join(" ")
    };
    assert_eq!(marked("step"), "HF_ENDPOINT SITE_PROJECT");
    assert_eq!(marked("submitted"), "HF_ENDPOINT SITE_PROJECT SLURM_JWT");
    assert!(
        fs::read_to_string(site.path("feeder.log")).unwrap().contains("--pass-env https_proxy")
    );
}

#[test]
fn a_task_receives_an_index_only_if_its_guest_sees_no_other_gpus() {
    let _slot = shared();
    let check = |visible: u8, of_slurm: &str, expect: [&str; 2]| {
        let mut site = Site::bootstrap();
        let library = Path::new(ROWEN).with_file_name("examples/libnvml.so");
        assert!(library.exists(), "{} is missing: cargo build --examples", library.display());
        symlink(library, site.path("libnvidia-ml.so.1")).unwrap();
        // Without device files, the agent cannot hide GPUs, just as when it runs without privileges.
        let gpu = |at| {
            let (uuid, pci) = (format!("GPU-{at}"), format!("00000000:0{at}:00.0"));
            json!({"uuid": uuid, "pci": pci, "memory_mib": [1024, 0], "hides_minor": true})
        };
        let answers = json!({"gpus": Vec::from_iter((0..visible).map(gpu))});
        fs::write(site.path("answers"), answers.to_string()).unwrap();
        let spec = json!({
            "name": "chat", "resources": {"gpus": 1}, "instances": {"min": 2, "max": 2},
            "command": format!("echo $CUDA_VISIBLE_DEVICES >>{}; exec sleep 300", site.path("used").display()),
            "value_per_gpu_hour": 1, "warm_up": "1s", "notice": "1s",
        });
        fs::write(site.path("filler.json"), spec.to_string()).unwrap();
        site.run(0, "filler deploy filler.json");
        let token = site.run(0, "join-token create --role guest");
        let mut agent =
            site.prepare("guest", &token, "agent --node g1 --dir g1 --addr 127.0.0.1 --guest");
        agent.env("LD_LIBRARY_PATH", site.path("")).env("NVML_ANSWERS", site.path("answers"));
        agent.env("CUDA_VISIBLE_DEVICES", of_slurm).env("SLURM_CPUS_ON_NODE", "2");
        site.running.insert("guest", agent.spawn().unwrap());
        let used = wait("two instances", 60, || {
            fs::read_to_string(site.path("used")).ok().filter(|text| text.lines().count() == 2)
        });
        let mut used = Vec::from_iter(used.lines());
        used.sort_unstable();
        assert_eq!(used, expect);
    };
    check(4, "0,1", ["GPU-0", "GPU-1"]);
    check(2, "0,1", ["0", "1"]);
}
