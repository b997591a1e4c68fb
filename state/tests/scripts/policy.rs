//! The script commands for queue policies.
//!
//! ```text
//! policy QUEUE [parent=QUEUE max=S default=S cpus-per-gpu=N mem-per-gpu|mem-per-node|mem-per-cpu=MIB allow|deny=A,B]
//! policy QUEUE [idle-warn=S idle-stop=S]       idle JOB for=S [attempt=N]
//! set-job JOB [queue=QUEUE limit=S more=S]     rerun JOB     needs JOB…    (prints time limits and resources)
//! submit … [queue=QUEUE tenant=TENANT label=ACCOUNT cpus=N memory=MIB]
//! ```

use rowen_state::{
    Cluster,
    command::Command,
    model::{JobChange, JobId, NewLimit, Settings},
    scheduler::{
        jobs::{IdleReport, JobSpec, Rerun},
        queues::{QueuePolicy, QueueSpec},
    },
};

use super::{Options, number};

pub(super) fn command(verb: &str, name: &str, options: &Options<'_>) -> Command {
    let ms = |key| options.text(key).map(|seconds| number(seconds) * 1_000);
    let list = |key| options.text(key).into_iter().flat_map(|text| text.split(',').map(Into::into));
    match verb {
        "policy" => {
            let policy = QueuePolicy {
                max_time_ms: ms("max").unwrap_or(0),
                default_time_ms: ms("default").unwrap_or(0),
                default_cpus_per_gpu: options.number("cpus-per-gpu", 0) as u32,
                default_memory_per_gpu_mib: options.number("mem-per-gpu", 0),
                default_memory_per_node_mib: options.number("mem-per-node", 0),
                default_memory_per_cpu_mib: options.number("mem-per-cpu", 0),
                idle_warn_ms: ms("idle-warn").unwrap_or(0),
                idle_stop_ms: ms("idle-stop").unwrap_or(0),
                allow_accounts: list("allow").collect(),
                deny_accounts: list("deny").collect(),
                ..QueuePolicy::default()
            };
            let parent = options.text("parent").map(Into::into);
            Command::SetQueue(QueueSpec { parent, policy: policy.into(), ..QueueSpec::named(name) })
        }
        "idle" => Command::Idle(IdleReport {
            job: JobId(number(name)),
            attempt: options.number("attempt", 1) as u32,
            idle_ms: ms("for").unwrap_or(0),
            part: None.into(),
        }),
        "rerun" => Command::RerunJob { job: JobId(number(name)), part: Rerun::Whole },
        _ => {
            let limit = ms("limit").map(|ms| NewLimit::To(Some(ms).filter(|ms| *ms > 0)));
            let change = JobChange::Set(Settings {
                queue: options.text("queue").map(Into::into),
                time_limit: limit.or(ms("more").map(NewLimit::More)),
                ..Settings::default()
            });
            Command::ChangeJob { job: JobId(number(name)), index: None, change }
        }
    }
}

/// Applies the options of `submit` that a policy depends on.
pub(super) fn job(mut spec: JobSpec, options: &Options<'_>) -> JobSpec {
    spec.queue = options.text("queue").map_or(spec.queue, Into::into);
    spec.tenant = options.text("tenant").map_or(spec.tenant, Into::into);
    *spec.account = options.text("label").map(Into::into);
    spec.resources.cpus = options.number("cpus", spec.resources.cpus.into()) as u32;
    spec.resources.memory_mib = options.number("memory", spec.resources.memory_mib);
    spec
}

pub(super) fn needs(cluster: &Cluster, job: &str) -> String {
    let spec = &cluster.jobs().get(JobId(number(job))).expect("a job").spec;
    let limit = spec.time_limit_ms.map_or("no limit".into(), |ms| format!("{} s", ms / 1_000));
    let (cpus, mib) = (spec.resources.cpus, spec.resources.memory_mib);
    format!("job {job} ({}) in {}: {limit}, {cpus} CPUs, {mib} MiB", spec.name, spec.queue)
}
