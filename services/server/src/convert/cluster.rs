//! Converts the status of the cluster, its replicas and its timing.

use rowen_api::v1;
use rowen_raft::Replica;
use rowen_state::{
    Cluster,
    scheduler::{
        accounting::Class,
        defaults::ClusterDefaults,
        jobs::{Job, JobState},
        queries::gpu_ms,
        sites::SiteRules,
        timing::Timing,
    },
};

/// The part of the status that is in the state. The caller adds that of the replica itself. Walks the whole state.
pub(crate) fn cluster_to_proto(view: &Cluster) -> v1::ClusterStatus {
    let in_force = view.meta().timing;
    let time_ms = view.gpu_time_ms();
    let of = |class: Class| time_ms[class as usize];
    let (jobs_queued, jobs_running) = job_counts(view);
    v1::ClusterStatus {
        applied: view.applied(),
        now_ms: view.now_ms(),
        state_hash: format!("{:032x}", view.state_hash()),
        incarnation: view.meta().incarnation,
        gang_gpu_ms: of(Class::Gang),
        filler_gpu_ms: of(Class::Filler),
        idle_gpu_ms: of(Class::Idle),
        down_gpu_ms: of(Class::Down),
        evictions: view.meta().evictions,
        jobs_queued,
        jobs_running,
        gpus: view
            .nodes()
            .values()
            .filter(|node| !node.is_absent())
            .map(|node| node.gpus.len() as u32)
            .sum(),
        usage: view
            .usage()
            .iter()
            .map(|(key, gpu_us)| v1::UsageLine {
                tenant: key.tenant.clone(),
                class: key.class.as_str().into(),
                gpu_model: key.gpu_model.clone(),
                gpu_ms: gpu_ms(*gpu_us),
            })
            .collect(),
        version: env!("CARGO_PKG_VERSION").into(),
        simulated: view.nodes().values().any(|node| node.simulated),
        cluster_version: view.meta().version,
        timing_since: in_force.map_or(0, |in_force| in_force.since),
        timing_settling: in_force.is_some_and(|in_force| in_force.earlier.is_some()),
        witnesses: view.uses_witnesses(),
        sites: Some(site_settings(view)),
        defaults: Some(cluster_defaults(view)),
        ..Default::default()
    }
}

pub(crate) fn cluster_defaults(view: &Cluster) -> v1::ClusterDefaults {
    let ClusterDefaults { tolerance_ms, failure_notice_ms, keep_warm } = *view.meta().defaults;
    v1::ClusterDefaults { tolerance_ms, failure_notice_ms, keep_warm }
}

pub(crate) fn site_settings(view: &Cluster) -> v1::SiteSettings {
    let SiteRules { local_witnesses, local_restarts } = *view.meta().sites;
    let count = view.index().domains(rowen_topology::Level::Site).len() as u32;
    v1::SiteSettings { count, local_witnesses, local_restarts }
}

/// The members of the Raft group, as `replica` sees them.
pub(crate) fn replicas_to_proto(replica: &Replica) -> Vec<v1::ReplicaStatus> {
    let leader = replica.leadership().borrow().leader.clone();
    let members = replica.members().into_iter();
    members
        .map(|status| v1::ReplicaStatus {
            id: status.member.id.0,
            leader: leader.as_ref().is_some_and(|leader| leader.id == status.member.id),
            addr: status.member.addr,
            voter: status.voter,
            matched: status.matched,
            ..Default::default()
        })
        .collect()
}

/// `timing` after an operator's `change`. Fields that the change leaves out stay as they are.
pub(crate) fn changed_timing(timing: Timing, change: &v1::TimingChange) -> Timing {
    Timing {
        node_lease_ms: change.node_lease_ms.unwrap_or(timing.node_lease_ms),
        heartbeat_ms: change.heartbeat_ms.unwrap_or(timing.heartbeat_ms),
        kill_ms: change.kill_ms.unwrap_or(timing.kill_ms),
        drift_ppm: change.drift_ppm.unwrap_or(timing.drift_ppm),
    }
}

pub(crate) fn timing_to_proto(timing: Timing) -> v1::Timing {
    let Timing { node_lease_ms, heartbeat_ms, kill_ms, drift_ppm } = timing;
    v1::Timing { node_lease_ms, heartbeat_ms, kill_ms, drift_ppm }
}

pub(crate) fn timing_from_proto(timing: v1::Timing) -> Timing {
    let v1::Timing { node_lease_ms, heartbeat_ms, kill_ms, drift_ppm } = timing;
    Timing { node_lease_ms, heartbeat_ms, kill_ms, drift_ppm }
}

/// The numbers of waiting and of running jobs.
pub(crate) fn job_counts(view: &Cluster) -> (u32, u32) {
    let states = view.jobs().values().filter_map(|job| counted_state(view, job));
    states.fold((0, 0), |(waiting, running), state| {
        (waiting + u32::from(state.waits()), running + u32::from(state.has_gpus()))
    })
}

/// The state in which a job counts. A job with roles counts once, and its replicas do not.
pub(super) fn counted_state(view: &Cluster, job: &Job) -> Option<JobState> {
    let state = if job.spec.roles().is_some() { view.shown_state(job) } else { job.state };
    (!job.spec.is_replica()).then_some(state)
}
