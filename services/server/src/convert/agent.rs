//! Converts the messages between the leader and agents.

use std::collections::BTreeMap;

use rowen_api::v1;
use rowen_state::model::Feature;
use rowen_state::{
    Cluster,
    command::Command,
    commerce::Commerce,
    messages::{Reader, Words},
    model::{AllocationId, FieldError, GpuMask, NodeId, Since, User, reasons::Why},
    scheduler::{
        fillers::{CACHED_FILES, CachedFile, Serving},
        jobs::{Group, Job, Probe, RunOptions, Text, TextId},
        nodes::{
            Allocation, InstanceReport, Node, NodeReport, Owner, StopReason, TaskPhase, TaskReport,
        },
        roles::Roles,
        secrets::SecretRefs,
        steps::LIVE_STEPS,
    },
};

use super::{
    control::{signal_to_proto, usage_from_proto},
    epoch_from_proto, epoch_to_proto, given, on_wire, ordinals, owner_to_proto,
    reason::{end_cause_from_proto, stop_kind_to_proto},
    unix_user,
};
use crate::core::desired_tasks;

/// Everything that a node should run, without the data that [`rendezvous`] and [`hints`] compute once for a whole gang.
/// `term` is the number of this leader. Remaining times count from `now_ms`.
pub(crate) fn desired(cluster: &Cluster, node: NodeId, term: u64, now_ms: u64) -> v1::Desired {
    let tasks = desired_tasks(cluster, node).into_iter();
    let tasks = tasks.map(|(allocation, rank)| desired_task(cluster, allocation, rank, now_ms));
    let tasks: Vec<_> = tasks.chain(ssh_task(cluster, node, now_ms)).collect();
    v1::Desired {
        generation: cluster.nodes().get(node).map_or(0, |node| node.generation),
        term,
        awaits_witnesses: !tasks.is_empty()
            && cluster.nodes().get(node).is_some_and(|node| node.awaits_witnesses(cluster)),
        tasks,
        for_buyer: is_for_buyer(cluster, node),
    }
}

fn desired_task(
    cluster: &Cluster,
    allocation: &Allocation,
    rank: usize,
    now_ms: u64,
) -> v1::DesiredTask {
    let mut task = task(cluster, allocation, rank, now_ms);
    if allocation.is_instance_gang() {
        let port = on_wire(allocation.port).into();
        task.rendezvous = Some(v1::Rendezvous { port, ..Default::default() });
        task.has_probe &= rank == 0;
    }
    if let Owner::Gang { job, .. } = allocation.owner {
        let job = cluster.jobs().get(job).expect("an owner outlives its allocation");
        task.env.extend(array_variables(cluster, job).into_iter().flatten());
        if let Some(start_ms) = job.bound_ms.filter(|_| !task.slurm.is_empty()) {
            let end_ms = job.attempt_limit_ms(cluster).map(|limit_ms| start_ms + limit_ms);
            let times = [("SLURM_JOB_START_TIME", Some(start_ms)), ("SLURM_JOB_END_TIME", end_ms)];
            let known = |(name, ms): (&str, Option<u64>)| {
                Some((name.to_owned(), (ms? / 1_000).to_string()))
            };
            task.slurm.extend(times.into_iter().filter_map(known));
            if let Some(team) = &*job.spec.team {
                task.slurm.entry("SLURM_JOB_ACCOUNT".into()).or_insert_with(|| team.clone());
            }
        }
        // A role that has no deadline of its own still reports progress for its job.
        let watched = cluster.role_of(job).map_or(job, |(whole, _)| whole);
        task.progress =
            watched.spec.control.progress.as_deref().map(super::control::progress_to_proto);
        if cluster.has(Feature::Ledger) && !task.gpus.is_empty() {
            task.idle_percent =
                Some(cluster.policies(&job.spec.queue).idle_rules().threshold_percent);
        }
        let warning =
            watched.idle_warning.as_deref().filter(|one| one.at_ms >= allocation.bound_ms);
        task.warning = warning.and_then(|warning| {
            let words = Words::new(cluster, Reader::Tenant(&allocation.tenant));
            Some(v1::TaskWarning {
                unix_ms: warning.at_ms,
                text: words.event(Some(watched), &warning.note()?).sentence,
            })
        });
        task.diagnose = job.current_hang().is_some();
        task.kind = super::step::kind_to_proto(&job.spec);
        task.steps = super::step::desired_steps(cluster, allocation, task.rank);
        let sent = job.signals.iter().flat_map(|signals| &signals.sent);
        task.signals = sent.map(|(seq, signal)| (*seq, signal_to_proto(*signal))).collect();
        let port = on_wire(allocation.port).into();
        task.rendezvous = Some(v1::Rendezvous { port, ..Default::default() });
        if let Some(account) = job.spec.account.as_ref() {
            task.hints.insert("SLURM_JOB_ACCOUNT".into(), account.clone());
            task.hints.insert("ROWEN_TENANT".into(), job.spec.accounted_to().into());
        }
        unix_user::set(cluster, &cluster.user_of_job(job), &mut task);
        if allocation.has_finished(rank) {
            task.stop = Some(v1::Stop {
                reason: "its pod has finished".into(),
                kind: v1::StopKind::Other.into(),
                ..Default::default()
            });
        }
        if job.spec.is_replica() {
            describe_member(cluster, (job, allocation), &mut task);
        }
    }
    task
}

fn describe_member(
    cluster: &Cluster,
    (member, allocation): (&Job, &Allocation),
    task: &mut v1::DesiredTask,
) {
    let Some((job, first_rank)) = cluster.job_of_gang(allocation) else { return };
    if job.spec.runs_once() {
        (task.first_rank, task.workers) = (first_rank, job.spec.roles().map_or(0, Roles::workers));
        if first_rank > 0 {
            // An agent that ignores `first_rank` must not run the script again.
            task.kind = "holder".into();
        }
        return;
    }
    let is_file = |pattern: &&mut String| !pattern.is_empty() && !pattern.starts_with("/dev/");
    for pattern in [&mut task.output, &mut task.error].into_iter().filter(is_file) {
        *pattern = format!("{pattern}.{}", on_wire(member.part_name()));
    }
    task.probe_port = given(task.probe_port).unwrap_or(on_wire(allocation.port).into());
    task.has_probe &= task.rank == 0;
}

/// Whether a node is being leased or runs a buyer's task.
pub(crate) fn is_for_buyer(cluster: &Cluster, node: NodeId) -> bool {
    let is_billed = |(allocation, _): &(&Allocation, usize)| allocation.service.billed_to.is_some();
    cluster.nodes().get(node).is_some_and(|node| node.sold.is_some())
        || desired_tasks(cluster, node).iter().any(is_billed)
}

/// The variables that tell a task of an array which one it is.
fn array_variables(cluster: &Cluster, job: &Job) -> Option<[(String, String); 8]> {
    let task = job.task_of?;
    let head = cluster.jobs().get(task.array)?;
    let array = head.spec.control.whole_array.as_deref().unwrap_or(&head.array.as_ref()?.spec);
    let variables = [
        ("ROWEN_ARRAY_ID", head.own_id),
        ("ROWEN_ARRAY_INDEX", task.index.into()),
        ("SLURM_ARRAY_JOB_ID", head.own_id),
        ("SLURM_ARRAY_TASK_ID", task.index.into()),
        ("SLURM_ARRAY_TASK_COUNT", array.count().into()),
        ("SLURM_ARRAY_TASK_MIN", array.indexes().next()?.into()),
        ("SLURM_ARRAY_TASK_MAX", array.indexes().next_back()?.into()),
        ("SLURM_ARRAY_TASK_STEP", array.step().into()),
    ];
    Some(variables.map(|(name, value)| (name.to_owned(), value.to_string())))
}

/// What a task runs, whether it belongs to a job or to a filler.
struct Program<'a> {
    queue: &'a str,
    command: &'a [String],
    env: &'a BTreeMap<String, String>,
    working_dir: Option<&'a str>,
    processes: u32,
    probe: Option<&'a Probe>,
    serving: Option<&'a Serving>,
    job_number: u64,
    run: RunOptions,
}

fn program<'a>(cluster: &'a Cluster, allocation: &Allocation) -> Option<Program<'a>> {
    match allocation.owner {
        Owner::Gang { job, .. } => cluster.jobs().get(job).map(|job| Program {
            queue: &job.spec.queue,
            command: &job.spec.command,
            env: &job.spec.env,
            working_dir: job.spec.working_dir.as_deref(),
            processes: job.spec.processes_per_worker,
            probe: cluster.role_of(job).and_then(|(_, role)| role.readiness.as_ref()),
            serving: None,
            job_number: job.own_id,
            run: RunOptions {
                // An attempt may have fewer workers than the job asked for. Its program still expects several.
                ranks: job.spec.run.ranks || job.spec.workers > 1,
                ..(*job.spec.run).clone()
            },
        }),
        Owner::Instance { filler, .. } => {
            let spec = cluster.fillers().get(filler)?.spec_of(allocation);
            Some(Program {
                queue: "",
                command: &spec.command,
                env: &spec.env,
                working_dir: spec.working_dir.as_deref(),
                processes: 1,
                probe: spec.readiness.as_ref(),
                serving: Some(&spec.serving),
                job_number: 0,
                run: RunOptions {
                    ranks: spec.ranks,
                    pods: spec.serving.pods.clone(),
                    container: spec.container.clone(),
                    ..RunOptions::default()
                },
            })
        }
    }
}

fn stops_for_idleness(cluster: &Cluster, gang: &Allocation) -> bool {
    let why = cluster.job_of_gang(gang).and_then(|(job, _)| job.reason.why());
    matches!(why, Some(Why::Idle { .. }))
}

fn stop_kind(cluster: &Cluster, allocation: &Allocation, reason: StopReason) -> v1::StopKind {
    // A later cancellation changes the job's reason, but not the notice of its tasks.
    let job = cluster.job_of_gang(allocation).filter(|(job, _)| job.stopping == Some(reason));
    stop_kind_to_proto(job.and_then(|(job, _)| job.stop_kind()).unwrap_or(reason.kind()))
}

fn task(cluster: &Cluster, allocation: &Allocation, rank: usize, now_ms: u64) -> v1::DesiredTask {
    let program = program(cluster, allocation).expect("an owner outlives its allocation");
    let probe = program.probe.cloned().unwrap_or_default();
    let patience = program.serving.map(|serving| serving.patience).unwrap_or_default();
    let files = program.serving.into_iter().flat_map(|serving| &serving.cache);
    let keyed = |file: &CachedFile| super::cache::keyed_file(file.key(), file);
    v1::DesiredTask {
        lease_access: None,
        account: None,             // filled in when it is sent
        kernel_key: String::new(), // filled in when it is sent
        first_rank: 0,
        has_port: allocation
            .owner
            .job()
            .and_then(|id| cluster.jobs().get(id))
            .is_some_and(|job| *job.spec.control.has_port),
        pod_namespace: on_wire(program.run.pods.as_ref().map(|group| group.namespace.clone())),
        pod: super::pods::pod_to_proto(allocation, rank as u32),
        allocation: allocation.id.0,
        rank: rank as u32,
        epoch: Some(epoch_to_proto(allocation.epoch)),
        owner: Some(owner_to_proto(cluster, allocation)),
        tenant: allocation.tenant.clone(),
        queue: program.queue.to_owned(),
        gpus: ordinals(allocation.tasks[rank].gpus),
        command: program.command.to_vec(),
        env: program.env.clone(),
        working_dir: on_wire(program.working_dir).to_owned(),
        working_dir_is_default: program
            .serving
            .is_some_and(|serving| *serving.working_dir_is_default),
        signals_main_only: program.serving.is_some_and(|serving| *serving.signals_main_only),
        workers: allocation.tasks.len() as u32,
        processes_per_worker: program.processes,
        rendezvous: None, // filled in by `desired_task`, for gangs
        notice_ms: allocation.notice_ms,
        failure_notice_ms: *allocation.service.failure_notice_ms,
        tolerance_ms: *allocation.service.tolerance_ms,
        imex_channel: on_wire(*allocation.service.imex_channel).into(),
        peer_group: allocation.service.peer_group.map_or(0, |group| group.0),
        stop: allocation.stop.map(|stop| v1::Stop {
            remaining_ms: stop.deadline_ms.saturating_sub(now_ms),
            withdraw_ms: on_wire(allocation.sigterm_ms(rank)).saturating_sub(now_ms),
            deadline_ms: stop.deadline_ms,
            grace_ms: allocation
                .service
                .failure_notice_ms
                .filter(|_| stop.deadline_ms < stop.since_ms + allocation.notice_ms),
            kind: stop_kind(cluster, allocation, stop.reason).into(),
            reason: match allocation.owner {
                Owner::Gang { .. } if stops_for_idleness(cluster, allocation) => {
                    "cancelled, because its GPUs are idle".to_owned()
                }
                Owner::Gang { .. } => Words::new(cluster, Reader::Tenant(&allocation.tenant))
                    .gang_stop(allocation, stop.reason),
                Owner::Instance { .. } => {
                    Words::new(cluster, Reader::Everything).instance_stop(stop.reason)
                }
            },
        }),
        has_probe: program.probe.is_some(),
        probe_path: on_wire(probe.http_path),
        probe_port: on_wire(probe.port).into(),
        probe_period_ms: probe.period_ms,
        probe_exec: probe.exec,
        probe_failures: on_wire(patience.failures),
        probe_timeout_ms: on_wire(patience.timeout_ms),
        cache: files.map(keyed).collect(),
        secrets: BTreeMap::new(), // filled in when it is sent
        cpus: allocation.resources.cpus,
        memory_mib: allocation.resources.memory_mib,
        gpu_milli: on_wire(allocation.resources.gpu_milli),
        job_number: program.job_number,
        user: String::new(), // filled in by `desired_task`, for gangs
        hints: BTreeMap::new(),
        signals: BTreeMap::new(),
        progress: None,
        diagnose: false,
        idle_percent: None,
        warning: None,
        kind: String::new(),
        steps: Vec::new(),
        slurm: if program.run.is_slurm() { (*program.run.slurm).clone() } else { BTreeMap::new() },
        ranks: program.run.ranks,
        container: on_wire(program.run.container),
        output: on_wire(program.run.output),
        error: on_wire(program.run.error),
        script: key(program.run.script),
        environment: key(program.run.environment),
        firm: cluster.nodes().get(allocation.tasks[rank].node).is_some_and(Node::is_firm),
        billed_hourly: allocation.service.billed_to.is_some(),
    }
}

/// The SSH server of a leased node. It runs until the lease ends, and has the lease's notice in its notice file.
fn ssh_task(cluster: &Cluster, id: NodeId, now_ms: u64) -> Option<v1::DesiredTask> {
    const NOTICE_MS: u64 = 1_000;
    let node = cluster.nodes().get(id).filter(|_| !cluster.commerce().leases().is_empty())?;
    let (tenure, lease) = node.sold.as_deref().zip(cluster.commerce().lease_on(node))?;
    let ssh = tenure.live_ssh()?;
    let stop = Commerce::ssh_ends_ms(cluster, node).map(|end_ms| v1::Stop {
        remaining_ms: end_ms.saturating_sub(now_ms) + NOTICE_MS,
        withdraw_ms: end_ms.saturating_sub(now_ms),
        deadline_ms: end_ms + NOTICE_MS,
        grace_ms: None,
        reason: match cluster.commerce().check_buyer(&lease.tenant) {
            Ok(()) => "the lease of the node ends".into(),
            Err(_) => "the buyer is suspended".into(),
        },
        kind: v1::StopKind::Preemption.into(),
    });
    let mut task = v1::DesiredTask {
        allocation: ssh.allocation.0,
        epoch: Some(epoch_to_proto(ssh.epoch)),
        owner: Some(v1::Owner {
            kind: v1::OwnerKind::Lease.into(),
            id: lease.original().0,
            name: String::new(),
            part: ssh.allocation.0,
        }),
        tenant: lease.tenant.clone(),
        // An agent that knows leases runs a script of its own instead.
        command: vec!["false".into()],
        env: [("ROWEN_SSH_KEYS".into(), lease.keys.join("\n"))].into(),
        workers: 1,
        notice_ms: NOTICE_MS,
        stop,
        firm: tenure.is_firm,
        ..Default::default()
    };
    unix_user::set(cluster, &User::parse(Some(&lease.tenant), &lease.user), &mut task);
    super::lease_access::add_access(cluster, lease, ssh.port.is_some(), &mut task);
    Some(task)
}

/// The secrets of an allocation's tasks. `None`: they have none.
pub(crate) fn secrets_of<'a>(
    cluster: &'a Cluster,
    allocation: &Allocation,
) -> Option<&'a SecretRefs> {
    let secrets = match allocation.owner {
        Owner::Gang { job, .. } => &cluster.jobs().get(job)?.spec.run.secrets,
        Owner::Instance { filler, .. } => {
            &cluster.fillers().get(filler)?.spec_of(allocation).serving.secrets
        }
    };
    (!secrets.names.is_empty()).then_some(secrets)
}

/// The key by which the agent finds a text. It is empty if there is none.
fn key(text: Option<Text>) -> Vec<u8> {
    match text {
        Some(Text::Stored(TextId(key))) => key.to_vec(),
        _ => Vec::new(),
    }
}

/// The addresses and node names of a gang's workers.
pub(crate) fn rendezvous(cluster: &Cluster, allocation: &Allocation) -> v1::Rendezvous {
    let is_slurm = program(cluster, allocation).is_some_and(|one| one.run.is_slurm());
    // The script of a batch job with roles sees the workers of all its members.
    let whole = cluster
        .job_of_gang(allocation)
        .filter(|(job, _)| job.members.is_some() && job.spec.runs_once());
    let tasks: Vec<_> = match whole {
        Some((job, _)) => super::roles::tasks(cluster, job).map(|(_, task)| task).collect(),
        None => allocation.tasks.iter().collect(),
    };
    let nodes: Vec<_> =
        tasks.into_iter().filter_map(|task| cluster.nodes().get(task.node)).collect();
    v1::Rendezvous {
        hosts: nodes.iter().map(|node| node.addr.clone()).collect(),
        port: on_wire(allocation.port).into(),
        nodes: nodes.iter().map(|node| node.name.clone()).collect(),
        distinct_hosts: nodes
            .iter()
            .filter(|_| is_slurm)
            .map(|node| super::node::distinct_host(node))
            .collect(),
        host_list: Vec::new(),
    }
}

/// Environment variables that follow from the fabric. If a gang spans several nodes whose network is wired by rails,
/// NCCL should keep each ring on one rail (`NCCL_CROSS_NIC=0`, see NCCL's documentation). `ROWEN_GROUPS` has the groups
/// of the gang's ranks and the workers in each, from the outside in: `block:8,nvlink:2`.
pub(crate) fn hints(cluster: &Cluster, allocation: &Allocation) -> BTreeMap<String, String> {
    let mut hints = BTreeMap::new();
    let several = allocation.tasks.iter().any(|task| task.node != allocation.tasks[0].node);
    let railed = allocation.tasks.iter().all(|task| {
        cluster.pos_of(task.node).is_some_and(|pos| {
            cluster.fabric().nodes[cluster.index().node_record(pos)].leafs.len() > 1
        })
    });
    if several && railed {
        hints.insert("NCCL_CROSS_NIC".into(), "0".into());
    }
    if let Owner::Gang { job, .. } = allocation.owner
        && let Some(job) = cluster.jobs().get(job)
        && !job.spec.shape.groups.is_empty()
    {
        let group = |group: &Group| format!("{}:{}", group.level, group.workers);
        let groups: Vec<String> = job.spec.shape.groups.iter().map(group).collect();
        hints.insert("ROWEN_GROUPS".into(), groups.join(","));
    }
    hints
}

/// What an agent says of its node when it connects.
pub(crate) fn node_report(node: NodeId, hello: &v1::Hello) -> Result<NodeReport, FieldError> {
    check_limits(hello)?;
    let ports = hello.ports.iter().map(|port| {
        u16::try_from(*port).map_err(|_| {
            FieldError::new("ports", format!("{port} is not a valid port"), "use 1 to 65535")
        })
    });
    let healthy = hello.gpus.iter().filter(|gpu| gpu.healthy && gpu.ordinal < 64);
    Ok(NodeReport {
        node,
        boot_id: hello.boot_id.clone(),
        addr: hello.addr.clone(),
        ports: ports.collect::<Result<_, _>>()?,
        healthy: healthy.map(|gpu| gpu.ordinal).collect::<GpuMask>(),
        simulated: hello.simulated,
        version: hello.version.clone(),
        folder: given(hello.folder.clone()),
        said_ms: given(hello.said_ms),
        tasks: hello.running.iter().map(|task| task_report(node, task)).collect(),
        witness: super::briefing::witness(node, hello).into(),
    })
}

/// Limits what a single agent can put into the state.
fn check_limits(hello: &v1::Hello) -> Result<(), FieldError> {
    let text = |field, text: &str, min, max| {
        let bytes = text.len();
        let fits = (min..=max).contains(&bytes);
        let error =
            || FieldError::new(field, format!("has {bytes} bytes"), format!("send {min} to {max}"));
        fits.then_some(()).ok_or_else(error)
    };
    let count = |field, count: usize, max| {
        let error = || {
            FieldError::new(field, format!("has {count} entries"), format!("send at most {max}"))
        };
        (count <= max).then_some(()).ok_or_else(error)
    };
    text("boot_id", &hello.boot_id, 1, 64)?;
    text("addr", &hello.addr, 0, 255)?;
    text("version", &hello.version, 0, 64)?;
    text("folder", &hello.folder, 0, 128)?;
    text("unlimited", &hello.unlimited, 0, 255)?;
    if let Some(policy) = &hello.accounts {
        text("accounts.rule", &policy.rule, 0, 128)?;
        text("accounts.own_user", &policy.own_user, 0, 256)?;
    }
    count("gpus", hello.gpus.len(), 1_024)?;
    count("ports", hello.ports.len(), 1_024)?;
    count("running", hello.running.len(), 65_536)
}

/// The command that says that a gang has saved its work.
pub(crate) fn checkpoint(node: NodeId, said: v1::WorkSaved) -> Command {
    let allocation = AllocationId(said.allocation);
    Command::Checkpoint { node, allocation, epoch: epoch_from_proto(said.epoch) }
}

/// What an agent reports of a task. An unknown phase becomes `Bound`, which changes nothing.
pub(crate) fn task_report(node: NodeId, report: &v1::TaskReport) -> TaskReport {
    let steps = report.steps.iter().take(LIVE_STEPS).filter_map(|(session, part)| {
        let usage = super::step_usage::step_usage_from_proto(report.rank, part);
        Some((super::step::session_from_proto(session)?, usage))
    });
    let phase = match report.phase() {
        v1::TaskPhase::Unspecified => TaskPhase::Bound,
        v1::TaskPhase::Running => TaskPhase::Running,
        v1::TaskPhase::Ready => TaskPhase::Ready,
        v1::TaskPhase::Lost => TaskPhase::Lost,
        v1::TaskPhase::Exited => TaskPhase::Exited { code: report.exit_code },
    };
    TaskReport {
        node,
        allocation: AllocationId(report.allocation),
        rank: report.rank,
        epoch: epoch_from_proto(report.epoch),
        phase,
        cause: end_cause_from_proto(report, phase).into(),
        port: u16::try_from(report.port).unwrap_or(0),
        message: report.message.chars().take(500).collect(),
        ended_ms: given(report.ended_ms).into(),
        steps: Since(steps.collect()),
        usage: report.usage.as_ref().map(|usage| Box::new(usage_from_proto(usage))),
        instance: (!report.probe_got.is_empty() || report.cached.is_some()).then(|| {
            let keys = |cached: &v1::CachedKeys| {
                let keys = cached.keys.iter().take(CACHED_FILES);
                keys.filter_map(|key| u128::from_str_radix(key, 16).ok()).collect()
            };
            let probe_got = given(report.probe_got.chars().take(500).collect::<String>());
            Box::new(InstanceReport { probe_got, cached: report.cached.as_ref().map(keys) })
        }),
    }
}
