//! Tests the conversion of directives to job file keys.

use rowen_api::v1::{NodeClass, QueueNodes, QueuePolicy};
use serde_json::json;

use super::*;

/// Four nodes with 8 GPUs, 32 CPUs and 256,000 MiB each, in the queue `long`. The queue `short` has one such node.
fn cluster() -> DescribeQueuesResponse {
    let queue = |queue: &str, nodes| {
        let class = NodeClass {
            nodes,
            gpu_model: "H100-80GB".into(),
            gpus: 8,
            cpus: 32,
            memory_mib: 256_000,
            ..NodeClass::default()
        };
        QueueNodes { queue: queue.into(), classes: vec![class], ..Default::default() }
    };
    DescribeQueuesResponse {
        queues: vec![queue("short", 1), queue("long", 4)],
        ..Default::default()
    }
}

fn convert(lines: &str, flags: Flags, by_sbatch: bool) -> Result<(Value, Script), String> {
    let directives: String = lines.split(';').map(|line| format!("#SBATCH {line}\n")).collect();
    let first = |problems: Vec<Problem>| problems[0].to_string();
    let mut script =
        Script::parse(format!("#!/bin/sh\n{directives}"), flags, by_sbatch.then(Vec::new))
            .map_err(first)?;
    let keys = script.resolve("job.sh", Some(&cluster())).map_err(first)?;
    Ok((Value::Object(keys), script))
}

fn on_every_node() -> Flags {
    Flags { is_batch: Some(false), ..Flags::default() }
}

fn sbatch(lines: &str) -> Result<(Value, Script), String> {
    convert(lines, Flags::default(), true)
}

#[test]
fn sizes_are_those_of_slurm() {
    // The nodes, and the GPUs, CPUs and MiB of each.
    let check = |lines: &str, expect: [u64; 4]| {
        let (keys, _) = sbatch(lines).unwrap();
        let values = [
            &keys["workers"],
            &keys["resources"]["gpus"],
            &keys["resources"]["cpus"],
            &keys["resources"]["memory"],
        ];
        assert_eq!(values.map(|value| value.as_u64().unwrap_or(0)), expect, "{lines}");
    };
    check("-N 4 --gres=gpu:8", [4, 8, 1, 0]);
    check("--gpus=32 --gpus-per-node=8", [4, 8, 1, 0]);
    check("-G 12", [2, 6, 1, 0]);
    check("-n 40 --gres=gpu:1", [2, 1, 20, 0]);
    check("-n 32 --ntasks-per-node=8 --gpus-per-task=1 -c 4 --mem-per-cpu=1G", [4, 8, 32, 32_768]);
    check("-G 4 --ntasks-per-gpu=2", [1, 4, 8, 0]);
    check("-G 2 --cpus-per-gpu=4 --mem-per-gpu=10G", [1, 2, 8, 20_480]);
    check("-N 2 --exclusive --mem=0", [2, 8, 32, 256_000]);
    check("-N 4 -n 1", [1, 0, 1, 0]);
    check("-O -n 8 -c 2 -N 2 -G 2", [2, 1, 2, 0]);
    check("-N 2 -c 2 --mem=1G", [2, 0, 0, 0]);
    check("--tres-per-task=cpu=3,gres/gpu=2 -n 2", [1, 4, 6, 0]);
    // An array cannot have roles, so it remains one gang.
    check("-N 1 -c 2 --array=1-2;hetjob;-N 1 --gres=gpu:1", [2, 1, 2, 0]);
}

#[test]
fn components_become_roles() {
    let roles = |lines: &str| {
        let (_, mut script) = sbatch(lines).unwrap();
        let mut cluster = cluster();
        cluster.queues.remove(0);
        script.resolve("job.sh", Some(&cluster)).unwrap().remove("roles")
    };
    let role = |name: &str, replicas: u32, gpus: u32, cpus: u32| serde_json::json!({"name": name, "replicas": replicas, "workers": 1, "resources": {"gpus": gpus, "cpus": cpus}});
    let expect = vec![
        role("component-0", 1, 8, 1),
        role("component-1", 2, 1, 1),
        role("component-3", 2, 0, 4),
    ];
    assert_eq!(roles("-G 8;hetjob;-G 1;hetjob;-G 1;hetjob;-c 4;hetjob;-c 4"), Some(expect.into()));
    // The cluster has a node for each of these components.
    let apart = vec![role("component-0", 1, 1, 1), role("component-1", 1, 1, 1)];
    assert_eq!(roles("-G 1;hetjob;-G 1"), Some(apart.into()));
    let many: Vec<String> = (1..=17).map(|cpus| format!("-c {cpus}")).collect();
    assert_eq!(roles(&many.join(";hetjob;")), None);
}

#[test]
fn the_options_of_a_later_component_apply_or_are_reported() {
    let (keys, script) = sbatch("-d afterok:1;hetjob;-d afterany:2 -t 5 -H -o b.out").unwrap();
    assert_eq!(
        json!([keys["after"], keys["time_limit"], keys["hold"]]),
        json!(["any:2,ok:1", "300s", true])
    );
    assert!(script.notes().iter().any(|note| note.line == Some(4) && note.field == "--output"));
    for lines in
        ["-t 9;hetjob;-t 5", "-A a;hetjob;-A b", "-d 1?2;hetjob;-d 3", "-n1;hetjob;--wrap=a"]
    {
        assert!(sbatch(lines).unwrap_err().starts_with("line 4: "), "{lines}");
    }
}

#[test]
fn a_queues_policy_selects_the_partition_and_the_size() {
    let mut cluster = cluster();
    cluster.queues[0].policy = Some(QueuePolicy { max_time_ms: 600_000, ..Default::default() });
    cluster.queues[1].policy = Some(QueuePolicy {
        default_time_ms: 60_000,
        default_cpus_per_gpu: 8,
        default_memory_per_gpu_mib: 1_000,
        default_memory_per_cpu_mib: 10,
        ..Default::default()
    });
    let check = |options: &str, expect: Value| {
        let text = format!("#!/bin/sh\n#SBATCH {options}\n");
        let mut script = Script::parse(text, Flags::default(), Some(Vec::new())).unwrap();
        let keys = Value::Object(script.resolve("job.sh", Some(&cluster)).unwrap());
        let (each, limit) = (&keys["resources"], &keys["time_limit"]);
        let found = json!([keys["queue"], keys["workers"], each["cpus"], each["memory"], limit]);
        assert_eq!(found, expect, "{options}");
    };
    check("-G 8 -t 10", json!(["short", 1, 1, null, "600s"]));
    check("-G 8 -t 11", json!(["long", 2, 32, 4_000, "660s"]));
    check("-G 2 -c 3 --mem=5 -t 11", json!(["long", 1, 3, 5, "660s"]));
    check("-n 3 -t 0", json!(["long", 1, 3, 30, "31536000s"]));
}

#[test]
fn site_names_work_as_written() {
    let (keys, script) =
        sbatch("-N 2 -p Short,LONG -A abc@H100 -J 'second try' -C 'a100|h100' --gres=gpu:1")
            .unwrap();
    assert_eq!(
        [&keys["queue"], &keys["tenant"], &keys["name"]],
        ["long", "abc-h100", "second-try"]
    );
    assert_eq!(keys["nodes"]["gpu_models"], json!(["H100-80GB"]));
    assert_eq!(script.asked.attributes["SLURM_JOB_NAME"], "second try");
    assert_eq!(script.question().queues, ["short", "long"]);
}

#[test]
fn an_error_names_the_option_and_its_line() {
    let check = |lines: &str, expect: &str| {
        let error = sbatch(lines).unwrap_err();
        assert!(error.contains(expect), "{lines}: {error}");
    };
    check("-N 2;--licenses=a", "line 3: --licenses: licenses are not supported");
    check("-N 5", "Requested node configuration is not available");
    check("--gres=gpu:a100:1", "--gres: Requested node configuration is not available");
    check("-C volta", "--constraint: Invalid feature specification");
    check("--gres=nvme:1", "--gres: Invalid feature specification");
    check("--mem=1G --mem-per-cpu=1G", "mutually exclusive");
    check("-N 2 -n 9 --ntasks-per-node=4", "--ntasks: exceeds");
    check("-p a --array=1-2;hetjob;-p b", "line 4: --partition: must be the same");
    check("-t 1x", "--time: \"1x\" is not a time");
    check("--open-mode=keep", "use append or truncate");
}

#[test]
fn a_difference_from_slurm_produces_a_note() {
    let notes = |lines, by_sbatch| {
        let notes = convert(lines, on_every_node(), by_sbatch).unwrap().1.notes();
        notes.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
    };
    assert_eq!(notes("--gres=gpu:1 --wckey=a --oversubscribe", true), "");
    assert_eq!(notes("--hint=nomultithread", true), "these options are ignored: --hint");
    assert_eq!(
        notes("--nice=5 --propagate", false),
        "these options are ignored: --nice, --propagate"
    );
    assert!(notes("-N 2 -G 3", true).contains("receives 4"));
    assert!(notes("-c 1 --array=1-2;hetjob;-c 2", true).contains("largest request"));
    assert!(notes("-o $USER.out", true).contains("used as written"));
    assert!(notes("-N 2 --ntasks-per-node=4", false).contains("processes_per_worker=4"));
}

#[test]
fn a_gang_has_all_listed_nodes_and_receives_sigterm_early() {
    let (keys, script) = convert("-w n[1-3] --signal=B:TERM@8", on_every_node(), false).unwrap();
    assert_eq!(keys["workers"], 3);
    for (time_limit_ms, expect) in [(0, None), (10_000, Some(8_000)), (6_000, Some(3_000))] {
        let mut spec = JobSpec { time_limit_ms, ..JobSpec::default() };
        script.complete(&mut spec, Path::new("/"), |_| false);
        assert_eq!(spec.signal.map(|_| spec.signal_before_ms), expect);
    }
}

#[test]
fn a_script_for_several_nodes_without_srun_needs_a_choice() {
    let check = |body: &str, flags: Flags, expect: Option<&str>| {
        let mut script = Script::parse(format!("#!/bin/sh\n{body}\n"), flags, None).unwrap();
        match script.resolve("job.sh", Some(&cluster())) {
            Ok(keys) => assert_eq!(keys["kind"].as_str(), expect, "{body}"),
            Err(problems) => assert!(expect.is_none() && problems[0].text.contains("--no-batch")),
        }
    };
    let choice = |is_batch| Flags { is_batch: Some(is_batch), ..Flags::default() };
    let two_workers = || Flags { workers: Some(2), ..Flags::default() };
    check("#SBATCH -N 2\ntrain", Flags::default(), None);
    check("#SBATCH -G 16\ntrain", Flags::default(), None);
    check("#SBATCH -t 5\ntrain", two_workers(), None);
    check("#SBATCH -N 2\ntrain", choice(true), Some("batch"));
    check("#SBATCH -N 2\ntrain", choice(false), Some("gang"));
    check("#SBATCH -N 2\nsrun train", Flags::default(), Some("batch"));
    check("#SBATCH -N 1\ntrain", Flags::default(), Some("gang"));
    check("train", two_workers(), Some("gang"));
}

#[test]
fn a_script_on_every_node_is_a_gang() {
    let flags = Flags { workers: Some(4), is_batch: Some(false), ..Flags::default() };
    let (keys, _) = convert("-N 2 --gpus=32 --signal=B:TERM@300 --mem=0", flags, false).unwrap();
    let expect = json!({
        "name": "job.sh", "kind": "gang", "command": [], "queue": "long", "workers": 4,
        "resources": { "gpus": 8 }, "notice": "300s",
    });
    assert_eq!(keys, expect);
}

#[test]
fn no_requeue_also_applies_to_a_script_that_runs_as_a_gang() {
    let (_, script) = convert("-G 1 --no-requeue", Flags::default(), false).unwrap();
    let mut spec = JobSpec::default();
    script.complete(&mut spec, Path::new("/"), |_| false);
    assert!(spec.no_requeue && !script.is_batch && script.notes().is_empty());
}

#[test]
fn only_the_whole_option_declares_checkpoints_on_notice() {
    let declared =
        |lines: &str| sbatch(lines).map(|(keys, _)| keys["checkpoint_on_notice"].clone());
    assert_eq!(declared("-G 1;--checkpoint-on-notice"), Ok(json!(true)));
    assert_eq!(declared("-G 1;--checkpoint-on-notice=No"), Ok(json!(false)));
    assert_eq!(declared("-G 1;--requeue"), Ok(Value::Null));
    // Slurm accepts this abbreviation of --chdir.
    assert_eq!(declared("-G 1;--ch=/tmp"), Ok(Value::Null));
    assert!(declared("--checkpoint-on-notice=maybe").unwrap_err().contains("use yes or no"));
}
