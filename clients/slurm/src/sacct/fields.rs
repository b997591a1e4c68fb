//! The fields of `sacct --format`.

use rowen_api::v1::TaskUsage;

use crate::{
    CLUSTER,
    columns::Named,
    record::{Part, Record, uid},
    value::Value,
};

type Get = fn(&Record<'_>) -> Value;

const UNKNOWN: &str = "Unknown";

#[rustfmt::skip]
pub(super) const FIELDS: &[Named<Get>] = &[
    ("Account", 10, |job| job.account().into()),
    ("AllocCPUS", 10, |job| Value::Number(job.cpus())),
    ("AllocNodes", 10, |job| Value::Number(if job.start_ms() > 0 { job.nodes() } else { 0 })),
    ("AllocTRES", 10, |job| job.allocated_tres(true).into()),
    ("AveCPU", 10, unmeasured),
    ("AveRSS", 10, unmeasured),
    ("AveVMSize", 10, unmeasured),
    ("Cluster", 10, |_| CLUSTER.into()),
    ("Comment", 14, |job| of_job(job, Value::or(job.attribute("comment"), ""))),
    ("Constraints", 19, |job| of_job(job, Value::or(job.attribute("SLURM_JOB_CONSTRAINTS"), ""))),
    ("ConsumedEnergy", 14, unmeasured),
    ("CPUTime", 10, |job| Value::Clock(job.cpus() * job.elapsed_s())),
    ("CPUTimeRAW", 10, |job| Value::Number(job.cpus() * job.elapsed_s())),
    ("DerivedExitCode", 15, derived_exit),
    ("Elapsed", 10, |job| Value::Clock(job.elapsed_s())),
    ("ElapsedRaw", 10, |job| Value::Number(job.elapsed_s())),
    ("Eligible", 19, |job| Value::Time(job.eligible_ms(), UNKNOWN)),
    ("End", 19, |job| Value::Time(job.end_ms(), UNKNOWN)),
    ("ExitCode", 8, |job| job.exit_text().into()),
    ("Group", 9, |job| of_job(job, job.spec.tenant.as_str().into())),
    ("JobID", -12, |job| job.id().into()),
    ("JobIDRaw", -12, |job| format!("{}{}", job.job.id, job.step_suffix()).into()),
    ("JobName", 10, |job| job.name().into()),
    ("MaxDiskRead", 12, unmeasured),
    ("MaxDiskWrite", 12, unmeasured),
    ("MaxRSS", 10, peak_memory),
    ("MaxVMSize", 10, unmeasured),
    ("NCPUS", 10, |job| Value::Number(job.cpus())),
    ("NNodes", 8, |job| Value::Number(job.nodes())),
    ("NodeList", 15, |job| Value::or(Some(&job.node_list()), "None assigned")),
    ("NTasks", 8, |job| if matches!(job.part, Part::Job) { "".into() } else { Value::Number(job.task_count()) }),
    ("Partition", 10, |job| of_job(job, job.spec.queue.as_str().into())),
    ("Planned", 10, |job| of_job(job, Value::Clock(wait_s(job)))),
    ("Priority", 10, |job| of_job(job, Value::count(job.spec.priority))),
    ("QOS", 10, |job| of_job(job, job.qos().into())),
    ("Reason", 22, |job| of_job(job, job.reason().into())),
    ("ReqCPUS", 8, |job| Value::Number(job.cpus())),
    ("ReqMem", 10, |job| of_job(job, Value::Memory(job.memory_per_node_mib() * job.nodes()))),
    ("ReqNodes", 8, |job| Value::Number(job.nodes())),
    ("ReqTRES", 10, |job| of_job(job, job.tres(true).into())),
    ("Reservation", 20, |job| of_job(job, Value::or(job.attribute("SLURM_JOB_RESERVATION"), ""))),
    ("Restarts", 8, |job| of_job(job, Value::count(job.restarts()))),
    ("Start", 19, |job| Value::Time(job.start_ms(), if job.end_ms() > 0 { "None" } else { UNKNOWN })),
    ("State", 10, |job| job.accounted_state().long().into()),
    ("StdErr", 20, |job| of_job(job, job.file(true).into())),
    ("StdOut", 20, |job| of_job(job, job.file(false).into())),
    ("Submit", 19, |job| Value::Time(job.job.submitted_ms, UNKNOWN)),
    ("Suspended", 10, |_| Value::Clock(0)),
    ("SystemCPU", 10, unmeasured),
    ("Timelimit", 10, |job| of_job(job, Value::limit(job.limit_s(), Value::Clock))),
    ("TimelimitRaw", 10, |job| of_job(job, Value::limit(job.limit_s(), |seconds| Value::Number(seconds.div_ceil(60))))),
    ("TotalCPU", 10, |job| Value::Clock(usage(job).map_or(0, |usage| usage.cpu_ms / 1_000))),
    ("UID", 6, |job| of_job(job, Value::count(uid(job.user())))),
    ("User", 9, |job| of_job(job, job.user().into())),
    ("UserCPU", 10, unmeasured),
    ("WCKey", 10, |job| of_job(job, Value::or(job.attribute("wckey"), ""))),
    ("WorkDir", 20, |job| of_job(job, job.spec.working_dir.as_str().into())),
];

/// A value that steps do not have.
fn of_job(job: &Record<'_>, value: Value) -> Value {
    if matches!(job.part, Part::Job) { value } else { "".into() }
}

fn unmeasured(_: &Record<'_>) -> Value {
    "".into()
}

/// Usage is measured for the whole job, and attributed to its script.
fn usage<'a>(job: &Record<'a>) -> Option<&'a TaskUsage> {
    job.job.usage.as_ref().filter(|_| !matches!(job.part, Part::Step(_)))
}

fn peak_memory(job: &Record<'_>) -> Value {
    let usage = usage(job).filter(|_| matches!(job.part, Part::Script));
    usage.map_or(String::new(), |usage| format!("{}K", usage.peak_memory_mib * 1_024)).into()
}

fn derived_exit(job: &Record<'_>) -> Value {
    let highest = job.job.steps.iter().filter_map(|step| step.exit_code).max();
    of_job(job, format!("{}:0", highest.unwrap_or(0)).into())
}

fn wait_s(job: &Record<'_>) -> u64 {
    let end_ms = [job.start_ms(), job.end_ms()]
        .into_iter()
        .find(|ms| *ms > 0)
        .unwrap_or_else(rowen_client::now_ms);
    Some(job.eligible_ms())
        .filter(|ms| *ms > 0)
        .map_or(0, |eligible_ms| end_ms.saturating_sub(eligible_ms) / 1_000)
}
