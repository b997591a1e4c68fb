//! The `--json` output of `squeue`, `scontrol show job` and `sacct`: the commonly read fields of Slurm's data parser
//! v0.0.41.

use serde_json::{Value, json};

use crate::{
    CLUSTER, VERSION,
    record::{Record, State, uid},
};

pub(crate) fn queue(records: &[Record<'_>]) -> String {
    document(records.iter().map(queued).collect())
}

pub(crate) fn accounting(records: &[Record<'_>]) -> String {
    document(records.iter().map(accounted).collect())
}

fn document(jobs: Vec<Value>) -> String {
    let parts: Vec<&str> = VERSION.split('.').collect();
    let version = json!({ "major": parts[0], "minor": parts[1], "micro": parts[2] });
    let meta = json!({
        "plugin": { "data_parser": "data_parser/v0.0.41" },
        "slurm": { "version": version, "release": VERSION, "cluster": CLUSTER },
    });
    format!("{:#}\n", json!({ "jobs": jobs, "meta": meta, "errors": [], "warnings": [] }))
}

/// A number that can be absent.
fn number(value: Option<u64>) -> Value {
    json!({ "set": value.is_some(), "infinite": false, "number": value.unwrap_or(0) })
}

fn time(unix_ms: u64) -> Value {
    number(Some(unix_ms / 1_000))
}

fn limit(job: &Record<'_>) -> Value {
    let minutes = job.limit_s().map(|seconds| seconds.div_ceil(60));
    json!({ "set": minutes.is_some(), "infinite": minutes.is_none(), "number": minutes.unwrap_or(0) })
}

fn exit(job: &Record<'_>) -> Value {
    let (code, signal) = job.exit();
    let status = match (code, signal) {
        (0, 0) => "SUCCESS",
        (_, 0) => "ERROR",
        _ => "SIGNALED",
    };
    json!({
        "status": [status],
        "return_code": number(Some(code as u64).filter(|_| signal == 0)),
        "signal": { "id": number(Some(signal as u64).filter(|_| signal > 0)), "name": "" },
    })
}

fn array_id(job: &Record<'_>) -> u64 {
    job.index().map_or(0, |_| job.array_id())
}

fn waiting_tasks(job: &Record<'_>) -> String {
    job.index().filter(|_| job.tasks.is_some()).unwrap_or_default()
}

fn queued(job: &Record<'_>) -> Value {
    let text = |name| job.attribute(name).unwrap_or_default();
    let mut state = vec![job.accounted_state().long()];
    state.extend((job.state() == State::Completing).then_some("COMPLETING"));
    let allocation = job.workers().iter().enumerate().map(|(index, task)| {
        let (cpus, mib) = (job.cpus_per_node(), job.memory_per_node_mib());
        json!({ "index": index, "name": task.node, "cpus": { "count": cpus, "used": cpus }, "memory": { "used": 0, "allocated": mib } })
    });
    let nodes = json!({ "count": job.workers().len(), "list": job.node_list(), "allocation": allocation.collect::<Vec<_>>() });
    let mut all = json!({
        "account": job.account(),
        "array_job_id": number(Some(array_id(job))),
        "array_task_id": number(job.job.task_of.map(|task| task.index.into())),
        "array_task_string": waiting_tasks(job),
        "batch_flag": job.spec.kind != "interactive",
        "batch_host": job.workers().first().map_or("", |task| &task.node),
        "cluster": CLUSTER,
        "command": job.command().unwrap_or_default(),
        "comment": text("comment"),
        "cpus": number(Some(job.cpus())),
        "cpus_per_task": number(Some(job.cpus_per_task())),
        "current_working_directory": job.spec.working_dir,
        "dependency": job.dependency().unwrap_or_default(),
        "eligible_time": time(job.eligible_ms()),
        "end_time": time(job.expected_end_ms()),
        "exit_code": exit(job),
        "features": text("SLURM_JOB_CONSTRAINTS"),
        "het_job_id": number(Some(job.component.as_ref().map_or(0, |_| job.job.id))),
        "het_job_offset": number(Some(job.component.as_ref().map_or(0, |(group, _)| *group as u64))),
        "job_id": job.job.id,
        "job_resources": { "cpus": job.cpus(), "nodes": nodes },
        "job_state": state,
    });
    let more = json!({
        "memory_per_cpu": number(job.memory_per_cpu_mib()),
        "memory_per_node": number(Some(job.memory_per_node_mib()).filter(|_| job.memory_per_cpu_mib().is_none())),
        "name": job.name(),
        "node_count": number(Some(job.nodes())),
        "nodes": job.node_list(),
        "partition": job.partition(),
        "priority": number(Some(job.spec.priority.into())),
        "qos": job.qos(),
        "requeue": !job.spec.no_requeue,
        "restart_cnt": job.restarts(),
        "standard_error": job.file(true),
        "standard_output": job.file(false),
        "start_time": time(job.expected_start_ms()),
        "state_description": job.job.reason,
        "state_reason": job.reason(),
        "submit_time": time(job.job.submitted_ms),
        "tasks": number(Some(job.task_count())),
        "time_limit": limit(job),
        "tres_alloc_str": job.allocated_tres(false),
        "tres_per_node": job.tres_per_node().unwrap_or_default(),
        "tres_req_str": job.tres(false),
        "user_id": uid(job.user()),
        "user_name": job.user(),
    });
    // One literal with all fields would exceed the macro recursion limit.
    if let (Value::Object(all), Value::Object(more)) = (&mut all, more) {
        all.extend(more);
    }
    all
}

fn accounted(job: &Record<'_>) -> Value {
    let counts = [
        ("cpu", "", 1, job.cpus()),
        ("mem", "", 2, job.memory_per_node_mib() * job.nodes()),
        ("node", "", 4, job.nodes()),
        ("gres", "gpu", 1_001, job.gpus()),
    ];
    let counts = counts.into_iter().filter(|(.., count)| *count > 0);
    let tres: Vec<Value> = counts.map(|(kind, name, id, count)| json!({ "type": kind, "name": name, "id": id, "count": count })).collect();
    let step = |step: &Record<'_>| {
        json!({
            "step": { "id": step.id(), "name": step.name() },
            "state": [step.accounted_state().long()],
            "exit_code": exit(step),
            "nodes": { "count": step.nodes(), "range": step.node_list() },
            "tasks": { "count": step.task_count() },
            "time": { "elapsed": step.elapsed_s(), "start": time(step.start_ms()), "end": time(step.end_ms()) },
        })
    };
    json!({
        "account": job.account(),
        "allocation_nodes": job.workers().len(),
        "array": { "job_id": array_id(job), "task_id": number(job.job.task_of.map(|task| task.index.into())), "task": waiting_tasks(job) },
        "cluster": CLUSTER,
        "comment": { "job": job.attribute("comment").unwrap_or_default() },
        "exit_code": exit(job),
        "het": {
            "job_id": job.component.as_ref().map_or(0, |_| job.job.id),
            "job_offset": number(job.component.as_ref().map(|(group, _)| *group as u64)),
        },
        "job_id": job.job.id,
        "name": job.name(),
        "nodes": Some(job.node_list()).filter(|list| !list.is_empty()).unwrap_or_else(|| "None assigned".into()),
        "partition": job.partition(),
        "qos": job.qos(),
        "state": { "current": [job.accounted_state().long()], "reason": job.reason() },
        "steps": job.steps().iter().map(step).collect::<Vec<_>>(),
        "time": {
            "elapsed": job.elapsed_s(), "eligible": job.eligible_ms() / 1_000, "end": job.end_ms() / 1_000,
            "start": job.start_ms() / 1_000, "submission": job.job.submitted_ms / 1_000, "limit": limit(job),
        },
        "tres": { "allocated": if job.start_ms() > 0 { &tres[..] } else { &[] }, "requested": tres },
        "user": job.user(),
        "working_directory": job.spec.working_dir,
    })
}
