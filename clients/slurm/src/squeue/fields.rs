//! The fields of `squeue --format` and `--Format`.

use crate::{
    CLUSTER,
    columns::Field,
    record::{Record, State, uid},
    value::Value,
};

pub(super) type Get = fn(&Record<'_>) -> Value;

const NULL: &str = "(null)";
const NOT_APPLICABLE: &str = "N/A";

const fn field(letter: char, name: &'static str, title: &'static str, get: Get) -> Field<Get> {
    Field { letter, name, title, get }
}

#[rustfmt::skip]
pub(super) const FIELDS: &[Field<Get>] = &[
    field('a', "Account", "ACCOUNT", |job| job.account().into()),
    field('A', "JobID", "JOBID", own_id),
    field('b', "tres-per-node", "TRES_PER_NODE", |job| Value::or(job.tres_per_node().as_deref(), NOT_APPLICABLE)),
    field('B', "BatchHost", "EXEC_HOST", |job| Value::or(job.workers().first().map(|task| task.node.as_str()), "n/a")),
    field('c', "MinCpus", "MIN_CPUS", |job| Value::Number(job.cpus_per_node())),
    field('C', "NumCPUs", "CPUS", |job| Value::Number(job.cpus())),
    field('d', "MinTmpDisk", "MIN_TMP_DISK", |_| Value::Number(0)),
    field('D', "NumNodes", "NODES", |job| Value::Number(job.nodes())),
    field('e', "EndTime", "END_TIME", |job| Value::Time(job.expected_end_ms(), NOT_APPLICABLE)),
    field('E', "Dependency", "DEPENDENCY", |job| Value::or(job.dependency().as_deref(), NULL)),
    field('f', "Feature", "FEATURES", |job| Value::or(job.attribute("SLURM_JOB_CONSTRAINTS"), NULL)),
    field('F', "ArrayJobID", "ARRAY_JOB_ID", |job| Value::Number(job.array_id())),
    field('g', "GroupName", "GROUP", |job| job.spec.tenant.as_str().into()),
    field('h', "OverSubscribe", "OVER_SUBSCRIBE", |job| if job.spec.exclusive.is_empty() { "OK" } else { "NO" }.into()),
    field('i', "JobArrayID", "JOBID", |job| job.id().into()),
    field('j', "Name", "NAME", |job| job.name().into()),
    field('k', "Comment", "COMMENT", |job| Value::or(job.attribute("comment"), NULL)),
    field('K', "ArrayTaskID", "ARRAY_TASK_ID", |job| Value::or(job.index().as_deref(), NOT_APPLICABLE)),
    field('l', "TimeLimit", "TIME_LIMIT", |job| Value::limit(job.limit_s(), Value::Short)),
    field('L', "TimeLeft", "TIME_LEFT", time_left),
    field('m', "MinMemory", "MIN_MEMORY", |job| job.min_memory()),
    field('M', "TimeUsed", "TIME", |job| Value::Short(job.elapsed_s())),
    field('n', "ReqNodes", "REQ_NODES", |job| job.node_filter(|spec| &spec.only_nodes).into()),
    field('N', "NodeList", "NODELIST", |job| job.node_list().into()),
    field('o', "Command", "COMMAND", |job| Value::or(job.command(), NULL)),
    field('p', "Priority", "PRIORITY", |job| Value::count(job.spec.priority)),
    field('P', "Partition", "PARTITION", |job| job.partition().into()),
    field('q', "QOS", "QOS", |job| job.qos().into()),
    field('Q', "PriorityLong", "PRIORITY", |job| Value::count(job.spec.priority)),
    field('r', "Reason", "REASON", |job| job.reason().into()),
    field('R', "ReasonList", "NODELIST(REASON)", reason_or_nodes),
    field('S', "StartTime", "START_TIME", |job| Value::Time(job.expected_start_ms(), NOT_APPLICABLE)),
    field('t', "StateCompact", "ST", |job| job.state().short().into()),
    field('T', "State", "STATE", |job| job.state().long().into()),
    field('u', "UserName", "USER", |job| job.user().into()),
    field('U', "UserID", "UID", |job| Value::count(uid(job.user()))),
    field('v', "Reservation", "RESERVATION", |job| Value::or(job.attribute("SLURM_JOB_RESERVATION"), NULL)),
    field('V', "SubmitTime", "SUBMIT_TIME", |job| Value::Time(job.job.submitted_ms, NOT_APPLICABLE)),
    field('w', "WCKey", "WCKEY", |job| Value::or(job.attribute("wckey"), NULL)),
    field('W', "Licenses", "LICENSES", |_| NULL.into()),
    field('x', "ExcNodes", "EXC_NODES", |job| job.node_filter(|spec| &spec.exclude_nodes).into()),
    field('y', "Nice", "NICE", |job| Value::or(job.attribute("nice"), "0")),
    field('Y', "SchedNodes", "SCHEDNODES", |_| NULL.into()),
    field('Z', "WorkDir", "WORK_DIR", |job| job.spec.working_dir.as_str().into()),
    field(' ', "BatchFlag", "BATCH_FLAG", |job| Value::count(job.spec.kind != "interactive")),
    field(' ', "Cluster", "CLUSTER", |_| CLUSTER.into()),
    field(' ', "cpus-per-task", "CPUS_PER_TASK", |job| Value::Number(job.cpus_per_task())),
    field(' ', "EligibleTime", "ELIGIBLE_TIME", |job| Value::Time(job.eligible_ms(), NOT_APPLICABLE)),
    field(' ', "exit_code", "EXIT_CODE", |job| Value::Number((job.exit().0 << 8 | job.exit().1) as u64)),
    field(' ', "gres", "TRES_PER_NODE", |job| Value::or(job.tres_per_node().as_deref(), NOT_APPLICABLE)),
    field(' ', "MaxNodes", "MAX_NODES", |job| Value::count(job.spec.workers)),
    field(' ', "Nodes", "NODELIST", |job| job.node_list().into()),
    field(' ', "PendingTime", "PENDING_TIME", pending_time),
    field(' ', "NumTasks", "TASKS", |job| Value::Number(job.task_count())),
    field(' ', "Requeue", "REQUEUE", |job| Value::count(!job.spec.no_requeue)),
    field(' ', "RestartCnt", "RESTART_COUNT", |job| Value::count(job.restarts())),
    field(' ', "StdErr", "STDERR", |job| job.file(true).into()),
    field(' ', "StdOut", "STDOUT", |job| job.file(false).into()),
    field(' ', "StepID", "STEPID", |job| job.id().into()),
    field(' ', "StepName", "NAME", |job| job.name().into()),
    field(' ', "tres", "TRES_ALLOC", |job| job.tres(false).into()),
    field(' ', "tres-alloc", "TRES_ALLOC", |job| job.tres(false).into()),
    field(' ', "tres-per-job", "TRES_PER_JOB", |job| Value::or(job.own("SLURM_GPUS").map(|gpus| format!("gres/gpu:{gpus}")).as_deref(), NOT_APPLICABLE)),
    field(' ', "tres-per-task", "TRES_PER_TASK", |job| Value::or(job.own("SLURM_TRES_PER_TASK"), NOT_APPLICABLE)),
    absent("admin_comment", "ADMIN_COMMENT"),
    absent("AllocNodes", "ALLOC_NODES"),
    absent("Cores", "CORES"),
    absent("cpus-per-tres", "CPUS_PER_TRES"),
    absent("Deadline", "DEADLINE"),
    absent("GroupID", "GROUP_ID"),
    absent("HetJobID", "HET_JOB_ID"),
    absent("HetJobOffset", "HET_JOB_OFFSET"),
    absent("mem-per-tres", "MEM_PER_TRES"),
    absent("MinTime", "TIME_MIN"),
    absent("PreemptTime", "PREEMPT_TIME"),
    absent("Sockets", "SOCKETS"),
    absent("Threads", "THREADS"),
    absent("tres-per-socket", "TRES_PER_SOCKET"),
    absent("tres-per-step", "TRES_PER_STEP"),
];

/// A field for which Rowen has no value.
const fn absent(name: &'static str, title: &'static str) -> Field<Get> {
    field(' ', name, title, |_| NOT_APPLICABLE.into())
}

/// A later component has no number of its own, and the job's number would make `scancel` cancel all components.
fn own_id(job: &Record<'_>) -> Value {
    match job.component {
        Some((group @ 1.., _)) => format!("{}+{group}", job.job.id).into(),
        _ => job.job.id.to_string().into(),
    }
}

fn pending_time(job: &Record<'_>) -> Value {
    let until_ms = [job.start_ms(), job.end_ms()].into_iter().find(|ms| *ms > 0);
    Value::Number(
        until_ms.unwrap_or_else(rowen_client::now_ms).saturating_sub(job.job.submitted_ms) / 1_000,
    )
}

fn time_left(job: &Record<'_>) -> Value {
    Value::limit(job.limit_s().map(|limit| limit.saturating_sub(job.elapsed_s())), Value::Short)
}

fn reason_or_nodes(job: &Record<'_>) -> Value {
    match job.state() {
        State::Pending | State::Timeout | State::Failed => format!("({})", job.reason()).into(),
        _ => job.node_list().into(),
    }
}
