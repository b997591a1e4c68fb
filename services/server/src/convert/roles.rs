//! Describes the members of a job with roles to clients and to tasks.

use std::collections::BTreeMap;

use rowen_api::v1;
use rowen_state::{
    Cluster,
    messages::{Told, Words},
    scheduler::{
        jobs::{Job, JobState},
        nodes::{Allocation, Task},
        roles::{ReplicaIndex, RoleReplica},
    },
};

use super::on_wire;

/// The most workers of a job whose tasks receive the address of each one. The size of the environment is limited.
const MAX_LISTED_WORKERS: u32 = 1_024;

fn allocation<'a>(cluster: &'a Cluster, member: &RoleReplica) -> Option<&'a Allocation> {
    cluster.allocations().get(cluster.jobs().get(member.id)?.allocation?)
}

fn addr(cluster: &Cluster, task: &Task) -> String {
    cluster.nodes().get(task.node).map(|node| node.addr.clone()).unwrap_or_default()
}

/// The tasks of all members, with their ranks in the job. While the job is running, only those that have GPUs count.
pub(super) fn tasks<'a>(
    cluster: &'a Cluster,
    job: &'a Job,
) -> impl Iterator<Item = (u32, &'a Task)> {
    let is_running = cluster.workers_of(job.id, job.attempt).is_some() && !job.spec.runs_once();
    job.members.iter().flat_map(|members| members.ranked()).flat_map(move |(_, member)| {
        let tasks = allocation(cluster, member)
            .map(|own| &own.tasks)
            .or((!is_running).then_some(&member.last_tasks));
        (member.first_rank..).zip(tasks.into_iter().flatten())
    })
}

/// The replicas by role and number, without those that a smaller range has removed.
pub(super) fn replicas_to_proto(
    cluster: &Cluster,
    job: &Job,
    words: Words<'_>,
) -> Vec<v1::Replica> {
    let Some((members, roles)) = job.members.as_deref().zip(job.spec.roles()) else {
        return Vec::new();
    };
    let is_listed = |(_, member): &(&u32, &RoleReplica)| {
        member.end != Some(JobState::Cancelled)
            || ((job.state.ended() || job.spec.runs_once()) && !member.last_tasks.is_empty())
    };
    let replica = |(index, member): (&u32, &RoleReplica)| {
        let (ReplicaIndex { role, replica }, row) =
            (ReplicaIndex::of(*index), cluster.jobs().get(member.id));
        let (own, state) = (
            allocation(cluster, member),
            row.map(|row| row.state).or(member.end).unwrap_or(JobState::Queued),
        );
        let said = |sentence| Told { sentence, ..Default::default() };
        let reason = match row {
            _ if own.is_some_and(|own| *own.service.is_deferred && own.stop.is_none()) => {
                said(format!("waiting for {} to be ready", roles.all[role].after.join(", ")))
            }
            Some(row) if state == JobState::Running && cluster.has_exited(row) => {
                said("completed; keeps its GPUs while other replicas can open them".into())
            }
            Some(row) if !matches!(state, JobState::Starting | JobState::Running) => {
                words.reason(row)
            }
            _ => said(String::new()),
        };
        v1::Replica {
            role: roles.all[role].name.clone(),
            number: replica,
            state: rowen_views::job_state(super::job_state_to_proto(state)).into(),
            extra: row.is_some_and(|row| row.spec.is_extra()),
            ready: row.is_some_and(|row| cluster.is_ready(row)),
            attempt: row.map_or(member.last_attempt, |row| row.attempt),
            first_rank: member.first_rank,
            addr: on_wire(own.map(|own| addr(cluster, &own.tasks[0]))),
            port: on_wire(own.and_then(|own| own.port)).into(),
            reason: reason.sentence,
            reason_parts: super::parts_to_proto(&reason.parts),
        }
    };
    members.all.iter().filter(is_listed).map(replica).collect()
}

/// The properties of a job's replicas whose changes a watch reports.
pub(crate) fn replica_states(
    cluster: &Cluster,
    job: &Job,
) -> Vec<(u64, JobState, u32, bool, bool)> {
    let rows = job.members.iter().flat_map(|_| cluster.tasks_of(job.id));
    rows.map(|row| (row.id.0, row.state, row.attempt, row.spec.is_extra(), cluster.is_ready(row)))
        .collect()
}

pub(super) fn replica_of(job: &Job) -> Option<v1::ReplicaOf> {
    let (role, index) = job.spec.control.member_of_role.as_deref().zip(job.replica_index())?;
    Some(v1::ReplicaOf { job: job.turn().0, role: role.into(), number: index.replica })
}

/// The variables that tell a member's worker its position, and the addresses of all roles. Empty for any other task.
pub(crate) fn role_variables(
    cluster: &Cluster,
    own: &Allocation,
    rank: u32,
) -> BTreeMap<String, String> {
    let mut all = BTreeMap::new();
    let Some((job, first_rank)) = cluster.job_of_gang(own) else { return all };
    let Some((members, roles)) = job.members.as_deref().zip(job.spec.roles()) else { return all };
    let Some((index, _)) = members.ranked().find(|(_, member)| member.first_rank == first_rank)
    else {
        return all;
    };
    let ReplicaIndex { role, replica } = ReplicaIndex::of(index);
    let role = &roles.all[role];
    let numbers = [
        ("ROWEN_REPLICA", replica),
        ("ROWEN_MIN_REPLICAS", role.min),
        ("ROWEN_MAX_REPLICAS", role.max),
        ("ROWEN_ROLE_RANK", replica * role.workers + rank),
        ("ROWEN_JOB_RANK", first_rank + rank),
    ];
    all.extend(numbers.map(|(name, value)| (name.to_owned(), value.to_string())));
    all.insert("ROWEN_ROLE".into(), role.name.clone());
    all.extend(own.port.map(|port| ("ROWEN_PORT".into(), port.to_string())));
    all.extend(host_id(cluster, job, own, rank).map(|id| ("NCCL_HOSTID".into(), id)));
    let lists_hosts = cluster
        .workers_of(job.id, job.attempt)
        .is_some_and(|all| all.ranks() <= MAX_LISTED_WORKERS);
    for (at, role) in roles.all.iter().enumerate() {
        let name = |suffix: &str| {
            format!("ROWEN_ROLE_{}_{suffix}", role.name.to_ascii_uppercase().replace('-', "_"))
        };
        let placed = || members.of_role(at).filter_map(|(_, member)| allocation(cluster, member));
        let Some(first) = placed().next() else { continue };
        all.insert(name("ADDR"), addr(cluster, &first.tasks[0]));
        all.extend(first.port.map(|port| (name("PORT"), port.to_string())));
        if lists_hosts {
            let hosts: Vec<String> =
                placed().flat_map(|own| &own.tasks).map(|task| addr(cluster, task)).collect();
            all.insert(name("HOSTS"), hosts.join(","));
        }
    }
    all
}

/// NCCL expects that ranks on one host can open each other's GPUs. A worker therefore poses as another host if its node
/// has an earlier replica that is not its peer. No other worker does, because launchers copy `NCCL_*` between nodes.
fn host_id(cluster: &Cluster, job: &Job, own: &Allocation, rank: u32) -> Option<String> {
    let task = own.tasks.get(rank as usize).filter(|task| !task.gpus.is_empty())?;
    let node = cluster.nodes().get(task.node)?;
    let group = |one: &Allocation| one.service.peer_group.unwrap_or(one.id).0;
    let is_earlier = |other: &Allocation| {
        group(other) < group(own)
            && cluster.job_of_gang(other).is_some_and(|(its, _)| its.id == job.id)
    };
    let mut owners = node.gpus.iter().filter_map(|slot| cluster.allocations().get(slot.owner?));
    owners.any(is_earlier).then(|| format!("rowen-{}-{}", node.name, group(own)))
}
