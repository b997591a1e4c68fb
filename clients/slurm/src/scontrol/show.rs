//! The `Key=Value` records of `scontrol show`.

use std::collections::BTreeMap;

use anyhow::{Context as _, ensure};
use rowen_api::v1::GetJobRequest;
use rowen_spec::sbatch::site_name;
use rowen_terminal::note;

use super::{Args, policy};
use crate::{
    CLUSTER, Command, Outcome, VERSION, host_file,
    jobs::{self, Filter, INVALID_ID, MIN_JOB_AGE_S, Selector},
    json,
    nodes::{Cluster, DEFAULT_PARTITION, Machine, tres},
    print,
    record::{Record, records_since, uid},
    sinfo::node_list,
    value::{Value, ranges},
    variable,
};

const NULL: &str = "(null)";
const UNKNOWN: &str = "Unknown";

/// The lines of one record.
pub(super) type Lines = Vec<String>;

/// Builds a line of pairs. Each value is anything that converts to a [`Value`].
macro_rules! pairs {
    ($($key:literal = $value:expr),+ $(,)?) => {
        [$(format!("{}={}", $key, Value::from($value))),+].join(" ")
    };
}
pub(super) use pairs;

pub(super) fn text(records: &[Lines], is_one_line: bool) -> String {
    let (between, after) = if is_one_line { (" ", "\n") } else { ("\n   ", "\n\n") };
    records.iter().map(|lines| lines.join(between) + after).collect()
}

pub(super) fn config() -> String {
    let age = format!("{MIN_JOB_AGE_S} sec");
    let settings = [
        ("AccountingStorageType", "accounting_storage/slurmdbd"),
        ("ClusterName", CLUSTER),
        ("GresTypes", "gpu"),
        ("JobRequeue", "1"),
        ("MaxArraySize", "100000"),
        ("MinJobAge", &age),
        ("MpiDefault", "none"),
        ("ProctrackType", "proctrack/cgroup"),
        ("SelectType", "select/cons_tres"),
        ("SelectTypeParameters", "CR_CORE_MEMORY"),
        ("SLURM_VERSION", VERSION),
    ];
    let lines: String =
        settings.iter().map(|(name, value)| format!("{name:<23} = {value}\n")).collect();
    format!("Configuration data as of {}\n{lines}", Value::Time(rowen_client::now_ms(), UNKNOWN))
}

pub(super) async fn jobs(command: &mut Command, id: Option<&str>, args: &Args) -> Outcome {
    let filter = Filter {
        ids: Selector::parse(&Vec::from_iter(id.map(str::to_owned)))?,
        ..Filter::default()
    };
    let jobs = jobs::recent(&mut command.client, filter.choice(), false).await?;
    let records = filter.apply(records_since(&jobs, jobs::recent_since_ms()), Record::state);
    match (&records[..], id) {
        ([], Some(_)) => {
            note(&format!("slurm_load_jobs error: {INVALID_ID}"));
            Ok(1)
        }
        _ if args.json => print(&json::queue(&records)),
        ([], None) => print("No jobs in the system\n"),
        _ => print(&text(
            &records.iter().map(|record| job(record, args.details > 0)).collect::<Vec<_>>(),
            args.oneliner,
        )),
    }
}

fn job(job: &Record<'_>, has_details: bool) -> Lines {
    let (spec, number) = (job.spec, Value::Number);
    let attribute = |name| Value::or(job.attribute(name), NULL);
    let identity = match (job.index(), &job.component) {
        (Some(index), _) => {
            let ids = pairs!("ArrayJobId" = number(job.array_id()), "ArrayTaskId" = index);
            let throttle = job.throttle().map(|tasks| format!(" ArrayTaskThrottle={tasks}"));
            format!(" {ids}{}", throttle.unwrap_or_default())
        }
        (_, Some((group, _))) => format!(" HetJobId={} HetJobOffset={group}", job.job.id),
        _ => String::new(),
    };
    let memory = if job.memory_per_cpu_mib().is_some() { "MinMemoryCPU" } else { "MinMemoryNode" };
    let mut lines = vec![
        format!("JobId={}{identity} {}", job.job.id, pairs!("JobName" = job.name())),
        pairs!("UserId" = format!("{}({})", job.user(), uid(job.user())), "MCS_label" = "N/A"),
        pairs!(
            "Priority" = Value::count(spec.priority),
            "Nice" = Value::or(job.attribute("nice"), "0"),
            "Account" = job.account(),
            "QOS" = job.qos()
        ),
        pairs!(
            "JobState" = job.state().long(),
            "Reason" = job.reason(),
            "Dependency" = Value::or(job.dependency().as_deref(), NULL)
        ),
        pairs!(
            "Requeue" = Value::count(!spec.no_requeue),
            "Restarts" = Value::count(job.restarts()),
            "BatchFlag" = Value::count(spec.kind != "interactive"),
            "Reboot" = "0",
            "ExitCode" = job.exit_text(),
        ),
        pairs!(
            "RunTime" = Value::Clock(job.elapsed_s()),
            "TimeLimit" = Value::limit(job.limit_s(), Value::Clock),
            "TimeMin" = "N/A"
        ),
        pairs!(
            "SubmitTime" = Value::Time(job.job.submitted_ms, UNKNOWN),
            "EligibleTime" = Value::Time(job.eligible_ms(), UNKNOWN)
        ),
        pairs!(
            "StartTime" = Value::Time(job.expected_start_ms(), UNKNOWN),
            "EndTime" = Value::Time(job.expected_end_ms(), UNKNOWN),
            "Deadline" = "N/A"
        ),
        pairs!("Partition" = job.partition()),
        pairs!(
            "ReqNodeList" = Value::or(Some(job.node_filter(|spec| &spec.only_nodes)), NULL),
            "ExcNodeList" = Value::or(Some(job.node_filter(|spec| &spec.exclude_nodes)), NULL)
        ),
        pairs!("NodeList" = job.node_list()),
    ];
    lines.extend(job.workers().first().map(|task| pairs!("BatchHost" = &task.node)));
    lines.extend([
        pairs!(
            "NumNodes" = number(job.nodes()),
            "NumCPUs" = number(job.cpus()),
            "NumTasks" = number(job.task_count()),
            "CPUs/Task" = number(job.cpus_per_task())
        ),
        pairs!("ReqTRES" = job.tres(false)),
        pairs!("AllocTRES" = Value::or(Some(&job.allocated_tres(false)), NULL)),
        pairs!(
            "Socks/Node" = "*",
            "NtasksPerN:B:S:C" =
                format!("{}:0:*:*", job.own("SLURM_NTASKS_PER_NODE").unwrap_or("0")),
            "CoreSpec" = "*"
        ),
    ]);
    for task in job.workers().iter().filter(|_| has_details) {
        let gres = if task.gpus.is_empty() {
            String::new()
        } else {
            format!("gpu:{}(IDX:{})", task.gpus.len(), ranges(&task.gpus))
        };
        lines.push(format!(
            "  {}",
            pairs!("Nodes" = &task.node, "Mem" = number(job.memory_per_node_mib()), "GRES" = gres)
        ));
    }
    lines.extend([
        format!(
            "MinCPUsNode={} {memory}={} MinTmpDiskNode=0",
            job.cpus_per_node(),
            job.min_memory()
        ),
        pairs!("Features" = attribute("SLURM_JOB_CONSTRAINTS"), "DelayBoot" = "00:00:00"),
        pairs!(
            "OverSubscribe" = if spec.exclusive.is_empty() { "OK" } else { "NO" },
            "Contiguous" = "0",
            "Licenses" = NULL,
            "Network" = NULL
        ),
        pairs!("Command" = Value::or(job.command(), NULL)),
        pairs!("WorkDir" = &spec.working_dir),
    ]);
    lines.extend(job.attribute("comment").map(|comment| pairs!("Comment" = comment)));
    lines.extend(job.attribute("mail-type").map(|types| {
        pairs!("MailUser" = job.attribute("mail-user").unwrap_or(job.user()), "MailType" = types)
    }));
    lines.extend(job.attribute("SLURM_JOB_RESERVATION").map(|name| pairs!("Reservation" = name)));
    if !spec.output.is_empty() {
        lines.extend([
            pairs!("StdErr" = job.file(true)),
            pairs!("StdIn" = "/dev/null"),
            pairs!("StdOut" = job.file(false)),
        ]);
    }
    lines.extend(job.tres_per_node().map(|tres| pairs!("TresPerNode" = tres)));
    lines
}

pub(super) async fn nodes(command: &mut Command, list: Option<&str>) -> anyhow::Result<Vec<Lines>> {
    let machines = Cluster::fetch(&mut command.client).await?.machines;
    if machines.iter().any(|machine| machine.record.name.is_empty()) {
        let list = list.context(
            "listing all nodes requires the read-cluster permission; name the nodes of your job, or run `sinfo` for a summary",
        )?;
        let names = node_names(command, host_file::expand(list)?).await?;
        let own = Machine::of_own_jobs(&mut command.client, &names).await?;
        return Ok(own.iter().map(node).collect());
    }
    let Some(list) = list else { return Ok(machines.iter().map(node).collect()) };
    let find = |name: &String| {
        let found = machines
            .iter()
            .find(|machine| [&machine.record.name, &machine.record.addr].contains(&name));
        found.map(node).ok_or_else(|| anyhow::anyhow!("Node {name} not found"))
    };
    host_file::expand(list)?.iter().map(find).collect()
}

/// Replaces the addresses that a job's variables can list with the names of their nodes.
async fn node_names(command: &mut Command, hosts: Vec<String>) -> anyhow::Result<Vec<String>> {
    let Some(id) = variable("SLURM_JOB_ID") else {
        return Ok(hosts);
    };
    let job = command.client.get_job(GetJobRequest { id, at_leader: false }).await?;
    let nodes = job.tasks.into_iter().map(|task| task.node);
    let names: BTreeMap<String, String> = host_file::of_own_job().into_iter().zip(nodes).collect();
    Ok(hosts.into_iter().map(|host| names.get(&host).cloned().unwrap_or(host)).collect())
}

fn node(node: &Machine) -> Lines {
    let (record, number) = (&node.record, Value::Number);
    let flags = [(node.is_drained(), "+DRAIN"), (!node.is_responding(), "+NOT_RESPONDING")];
    let flags: String = flags.iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| *flag).collect();
    let gpus = record.gpu_count as usize;
    let mut lines = vec![
        pairs!(
            "NodeName" = &record.name,
            "Arch" = std::env::consts::ARCH,
            "CoresPerSocket" = number(node.cpus())
        ),
        pairs!(
            "CPUAlloc" = number(node.used_cpus()),
            "CPUEfctv" = number(node.cpus()),
            "CPUTot" = number(node.cpus()),
            "CPULoad" = "N/A"
        ),
        pairs!("AvailableFeatures" = node.features()),
        pairs!("ActiveFeatures" = node.features()),
        pairs!("Gres" = node.gres(gpus)),
        pairs!("GresUsed" = node.gres(node.used.gpus)),
        pairs!("NodeAddr" = node.addr(), "NodeHostName" = &record.name),
        pairs!(
            "RealMemory" = number(record.memory_mib),
            "AllocMem" = number(node.used.memory_mib),
            "FreeMem" = "N/A",
            "Sockets" = "1",
            "Boards" = "1"
        ),
        pairs!(
            "State" = node.base_state().1.to_uppercase() + &flags,
            "ThreadsPerCore" = "1",
            "TmpDisk" = "0",
            "Weight" = "1"
        ),
        pairs!("Partitions" = node.partitions.join(",")),
        pairs!("CfgTRES" = tres(node.cpus(), record.memory_mib, 0, gpus)),
        pairs!("AllocTRES" = tres(node.used_cpus(), node.used.memory_mib, 0, node.used.gpus)),
    ];
    lines.extend((!node.reason.is_empty()).then(|| pairs!("Reason" = &node.reason)));
    lines
}

pub(super) async fn partitions(
    command: &mut Command,
    wanted: Option<&str>,
) -> anyhow::Result<Vec<Lines>> {
    let Cluster { mut partitions, machines, policies } =
        Cluster::fetch(&mut command.client).await?;
    partitions.retain(|name| wanted.is_none_or(|wanted| site_name(wanted) == *name));
    ensure!(!partitions.is_empty(), "Partition {} not found", wanted.unwrap_or(DEFAULT_PARTITION));
    let partition = |name: &String| {
        let nodes: Vec<&Machine> =
            machines.iter().filter(|node| node.partitions.contains(name)).collect();
        let sum = |value: fn(&Machine) -> u64| nodes.iter().map(|node| value(node)).sum::<u64>();
        let (cpus, gpus) = (sum(Machine::cpus), sum(|node| node.record.gpu_count.into()));
        let own = policies.get(name).cloned().unwrap_or_default();
        vec![
            pairs!("PartitionName" = name),
            format!("AllowGroups=ALL {} AllowQos=ALL", policy::accounts(&own)),
            pairs!(
                "AllocNodes" = "ALL",
                "Default" = if name == DEFAULT_PARTITION { "YES" } else { "NO" },
                "QoS" = "N/A"
            ),
            pairs!(
                "DefaultTime" = policy::time(own.default_time_ms, "NONE"),
                "DisableRootJobs" = "NO",
                "ExclusiveUser" = "NO",
                "GraceTime" = "0",
                "Hidden" = "NO"
            ),
            pairs!(
                "MaxNodes" = crate::nodes::most_nodes(&own, "UNLIMITED"),
                "MaxTime" = policy::time(own.max_time_ms, "UNLIMITED"),
                "MinNodes" = "0",
                "LLN" = "NO",
                "MaxCPUsPerNode" = "UNLIMITED"
            ),
            pairs!("Nodes" = node_list(&nodes)),
            pairs!(
                "State" = "UP",
                "TotalCPUs" = Value::Number(cpus),
                "TotalNodes" = Value::Number(nodes.len() as u64)
            ),
            pairs!("JobDefaults" = policy::gpu_defaults(&own)),
            format!("{} MaxMemPerNode=UNLIMITED", policy::memory(&own)),
            pairs!(
                "TRES" = tres(cpus, sum(|node| node.record.memory_mib), nodes.len(), gpus as usize)
            ),
        ]
    };
    Ok(partitions.iter().map(partition).collect())
}

pub(super) async fn reservations(
    command: &mut Command,
    wanted: Option<&str>,
) -> anyhow::Result<Vec<Lines>> {
    let mut all = Vec::new();
    for one in command.client.list_reservations(Default::default()).await?.reservations {
        let Some(spec) =
            one.spec.filter(|spec| wanted.is_none_or(|wanted| site_name(wanted) == spec.name))
        else {
            continue;
        };
        let nodes: Vec<String> = one.cells.into_iter().map(|cell| cell.nodes).collect();
        all.push(vec![
            pairs!(
                "ReservationName" = spec.name,
                "StartTime" = Value::Time(one.start_unix_ms, UNKNOWN),
                "EndTime" = Value::Time(one.end_unix_ms, UNKNOWN),
                "Duration" = Value::Clock(spec.duration_ms / 1_000),
            ),
            pairs!(
                "Nodes" = nodes.join(","),
                "PartitionName" = Value::or(Some(&spec.queue), NULL),
                "Flags" = if spec.queue.is_empty() { "MAINT" } else { "" }
            ),
            pairs!(
                "TRES" = tres(0, 0, 0, one.gpus as usize),
                "State" = if one.phase == "open" { "ACTIVE" } else { "INACTIVE" }
            ),
        ]);
    }
    ensure!(
        wanted.is_none() || !all.is_empty(),
        "Reservation {} not found",
        wanted.unwrap_or_default()
    );
    Ok(all)
}
