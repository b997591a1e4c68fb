//! The fields of `sacct --format`.

use super::usage::{
    End::{Max, Min},
    Figure::{Cpu, Memory},
    Statistic, cpu_time, figure, tres,
};
use crate::{
    CLUSTER,
    columns::Named,
    record::{Part, Record, uid},
    value::Value,
};

pub(crate) type Get = fn(&Record<'_>) -> Value;

const UNKNOWN: &str = "Unknown";

/// An abbreviation selects the first field that matches, so the fields that Rowen does not record come last.
#[rustfmt::skip]
pub(crate) const FIELDS: &[Named<Get>] = &[
    ("Account", 10, |job| job.account().into()),
    ("AllocCPUS", 10, |job| Value::Number(job.cpus())),
    ("AllocNodes", 10, |job| Value::Number(if job.start_ms() > 0 { job.nodes() } else { 0 })),
    ("AllocTRES", 10, |job| job.allocated_tres(true).into()),
    ("AveCPU", 10, |job| figure(job, Cpu, Statistic::Average)),
    ("AveRSS", 10, |job| figure(job, Memory, Statistic::Average)),
    ("Cluster", 10, |_| CLUSTER.into()),
    ("Comment", 14, |job| of_job(job, Value::or(job.attribute("comment"), ""))),
    ("Constraints", 19, |job| of_job(job, Value::or(job.attribute("SLURM_JOB_CONSTRAINTS"), ""))),
    ("CPUTime", 10, |job| Value::Clock(job.cpus() * job.elapsed_s())),
    ("CPUTimeRAW", 10, |job| Value::Number(job.cpus() * job.elapsed_s())),
    ("DerivedExitCode", 15, derived_exit),
    ("Elapsed", 10, |job| Value::Clock(job.elapsed_s())),
    ("ElapsedRaw", 10, |job| Value::Number(job.elapsed_s())),
    ("Eligible", 19, |job| Value::Time(job.eligible_ms(), UNKNOWN)),
    ("End", 19, |job| Value::Time(job.end_ms(), UNKNOWN)),
    ("ExitCode", 8, |job| job.exit_text().into()),
    ("Group", 9, |job| of_job(job, job.spec.tenant.as_str().into())),
    ("GID", 6, |job| of_job(job, gid(job.user()))),
    ("JobID", -12, |job| job.id().into()),
    ("JobIDRaw", -12, |job| format!("{}{}", job.job.id, job.step_suffix()).into()),
    ("JobName", 10, |job| job.name().into()),
    ("MaxRSS", 10, |job| figure(job, Memory, Statistic::Value(Max))),
    ("MaxRSSNode", 10, |job| figure(job, Memory, Statistic::Node(Max))),
    ("MaxRSSTask", 10, |job| figure(job, Memory, Statistic::Task(Max))),
    ("MinCPU", 10, |job| figure(job, Cpu, Statistic::Value(Min))),
    ("MinCPUNode", 10, |job| figure(job, Cpu, Statistic::Node(Min))),
    ("MinCPUTask", 10, |job| figure(job, Cpu, Statistic::Task(Min))),
    ("NCPUS", 10, |job| Value::Number(job.cpus())),
    ("NNodes", 8, |job| Value::Number(job.nodes())),
    ("NodeList", 15, |job| Value::or(Some(&job.node_list()), "None assigned")),
    ("NTasks", 8, |job| if matches!(job.part, Part::Job) { "".into() } else { Value::Number(job.task_count()) }),
    ("Partition", 10, |job| of_job(job, job.partition().into())),
    ("Planned", 10, |job| of_job(job, Value::Clock(wait_s(job)))),
    ("PlannedCPU", 10, |job| of_job(job, Value::Clock(job.cpus() * wait_s(job)))),
    ("PlannedCPURAW", 13, |job| of_job(job, Value::Number(job.cpus() * wait_s(job)))),
    ("Priority", 10, |job| of_job(job, Value::count(job.spec.priority))),
    ("QOS", 10, |job| of_job(job, job.qos().into())),
    ("Reason", 22, |job| of_job(job, job.reason().into())),
    ("ReqCPUS", 8, |job| Value::Number(job.cpus())),
    ("ReqMem", 10, |job| of_job(job, Value::Memory(job.memory_per_node_mib() * job.nodes()))),
    ("ReqNodes", 8, |job| Value::Number(job.nodes())),
    ("ReqTRES", 10, |job| of_job(job, job.tres(true).into())),
    ("Reservation", 20, |job| of_job(job, Value::or(job.attribute("SLURM_JOB_RESERVATION"), ""))),
    ("Restarts", 8, |job| of_job(job, Value::count(job.restarts()))),
    // The names of the `Planned` fields before Slurm 23.02.
    ("Reserved", 10, |job| of_job(job, Value::Clock(wait_s(job)))),
    ("ResvCPU", 10, |job| of_job(job, Value::Clock(job.cpus() * wait_s(job)))),
    ("ResvCPURAW", 10, |job| of_job(job, Value::Number(job.cpus() * wait_s(job)))),
    ("Start", 19, |job| Value::Time(job.start_ms(), if job.end_ms() > 0 { "None" } else { UNKNOWN })),
    ("State", 10, |job| job.accounted_state().long().into()),
    ("StdErr", 20, |job| of_job(job, job.file(true).into())),
    ("StdOut", 20, |job| of_job(job, job.file(false).into())),
    ("Submit", 19, |job| Value::Time(job.job.submitted_ms, UNKNOWN)),
    ("Suspended", 10, |_| Value::Clock(0)),
    ("SystemCPU", 10, |job| cpu_time(job.system_ms())),
    ("Timelimit", 10, |job| of_job(job, Value::limit(job.limit_s(), Value::Clock))),
    ("TimelimitRaw", 10, |job| of_job(job, Value::limit(job.limit_s(), |seconds| Value::Number(seconds.div_ceil(60))))),
    ("TotalCPU", 10, |job| cpu_time(Some(job.cpu_ms()))),
    ("TRESUsageInAve", 14, |job| tres(job, Statistic::Average)),
    ("TRESUsageInMax", 14, |job| tres(job, Statistic::Value(Max))),
    ("TRESUsageInMaxNode", 18, |job| tres(job, Statistic::Node(Max))),
    ("TRESUsageInMaxTask", 18, |job| tres(job, Statistic::Task(Max))),
    ("TRESUsageInMin", 14, |job| tres(job, Statistic::Value(Min))),
    ("TRESUsageInMinNode", 18, |job| tres(job, Statistic::Node(Min))),
    ("TRESUsageInMinTask", 18, |job| tres(job, Statistic::Task(Min))),
    ("TRESUsageInTot", 14, |job| tres(job, Statistic::Total)),
    ("UID", 6, |job| of_job(job, Value::count(uid(job.user())))),
    ("User", 9, |job| of_job(job, job.user().into())),
    ("UserCPU", 10, |job| cpu_time(job.system_ms().map(|ms| job.cpu_ms().saturating_sub(ms)))),
    ("WCKey", 10, |job| of_job(job, Value::or(job.attribute("wckey"), ""))),
    ("WorkDir", 20, |job| of_job(job, job.spec.working_dir.as_str().into())),

    ("AdminComment", 15, none), ("AssocID", 7, none), ("AveCPUFreq", 10, none),
    ("AveDiskRead", 14, none), ("AveDiskWrite", 14, none), ("AvePages", 10, none),
    ("AveVMSize", 10, none), ("BlockID", 16, none), ("ConsumedEnergy", 14, none),
    ("ConsumedEnergyRaw", 17, none), ("Container", 19, none), ("DBIndex", -10, none),
    ("Extra", 14, none), ("FailedNode", 8, none), ("Flags", 19, none),
    ("Layout", 9, none), ("Licenses", 10, none), ("MaxDiskRead", 12, none),
    ("MaxDiskReadNode", 15, none), ("MaxDiskReadTask", 15, none), ("MaxDiskWrite", 12, none),
    ("MaxDiskWriteNode", 16, none), ("MaxDiskWriteTask", 16, none), ("MaxPages", 8, none),
    ("MaxPagesNode", 12, none), ("MaxPagesTask", 14, none), ("MaxVMSize", 10, none),
    ("MaxVMSizeNode", 14, none), ("MaxVMSizeTask", 14, none), ("McsLabel", 12, none),
    ("QOSRAW", 6, none), ("ReqCPUFreq", 10, none), ("ReqCPUFreqGov", 13, none),
    ("ReqCPUFreqMax", 13, none), ("ReqCPUFreqMin", 13, none), ("ReservationId", 8, none),
    ("StdIn", 20, none), ("SubmitLine", 20, none), ("SystemComment", 15, none),
    ("TRESUsageOutAve", 15, none), ("TRESUsageOutMax", 15, none), ("TRESUsageOutMaxNode", 19, none),
    ("TRESUsageOutMaxTask", 19, none), ("TRESUsageOutMin", 15, none), ("TRESUsageOutMinNode", 19, none),
    ("TRESUsageOutMinTask", 19, none), ("TRESUsageOutTot", 15, none), ("WCKeyID", 10, none),
];

/// A value that steps do not have.
fn of_job(job: &Record<'_>, value: Value) -> Value {
    if matches!(job.part, Part::Job) { value } else { "".into() }
}

pub(crate) fn none(_: &Record<'_>) -> Value {
    "".into()
}

/// The primary group of the Unix user with this name on this machine.
fn gid(user: &str) -> Value {
    let user = nix::unistd::User::from_name(user).ok().flatten();
    user.map_or("".into(), |user| Value::count(user.gid.as_raw()))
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
