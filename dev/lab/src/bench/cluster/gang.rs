//! The life of one gang on all nodes: it preempts a filler instance on every GPU, loses a node, outlives the leader, and
//! is canceled.

use anyhow::{Result, ensure};
use rowen_api::v1::{self, JobState};

use super::processes::Order;
use super::results::Phase;
use super::rig::Rig;

const GPUS: u32 = 8;
const FILLER: &str = "chat";
/// The node that is killed. It does not run rank 0.
const VICTIM: usize = 7;

pub(super) async fn run(rig: &mut Rig, is_quick_reboot: bool) -> Result<()> {
    fill(rig).await?;
    rig.idle(Phase::IdleFilled).await?;
    let job = start(rig).await?;
    restart(rig, is_quick_reboot).await?;
    expect(rig, job, JobState::Running, 2).await?;
    fail_over(rig).await?;
    expect(rig, job, JobState::Running, 2).await?;
    cancel(rig, job).await?;
    rig.call("remove the filler", rig.rpc.remove_filler(FILLER)).await
}

/// A job whose workers each need a whole node.
pub(super) fn spec(name: String, workers: u32) -> v1::JobSpec {
    v1::JobSpec {
        name,
        workers,
        resources: Some(v1::Resources { gpus: GPUS, ..Default::default() }),
        command: vec!["train".into()],
        ..Default::default()
    }
}

async fn fill(rig: &mut Rig) -> Result<()> {
    let instances = rig.nodes * GPUS;
    let spec = v1::FillerSpec {
        name: FILLER.into(),
        resources: Some(v1::Resources { gpus: 1, ..Default::default() }),
        max_instances: instances,
        value_micros: 1_000_000,
        notice_ms: 30_000,
        withdraw_ms: 1_000,
        // The instances do not return after the gang stops, so the later phases measure only the gang.
        settle_ms: Some(86_400_000),
        readiness: Some(v1::Probe { http_path: "/health".into(), ..Default::default() }),
        command: vec!["serve".into()],
        ..Default::default()
    };
    let start = rig.begin(Phase::Fill).await?;
    rig.call("deploy the filler", rig.rpc.deploy(spec)).await?;
    rig.wait("instances are ready", instances.into(), &|now| now.instances_ready).await?;
    rig.end(start).await
}

async fn start(rig: &mut Rig) -> Result<u64> {
    let start = rig.begin(Phase::Start).await?;
    let spec = v1::JobSpec { restarts: 3, ..spec("train".into(), rig.nodes) };
    let job = rig.call("submit the gang", rig.rpc.submit(spec)).await?;
    rig.wait("workers have started", rig.nodes.into(), &|now| now.workers_started).await?;
    rig.end(start).await?;
    expect(rig, job, JobState::Running, 1).await?;
    Ok(job)
}

/// The gang has no spare node, so the killed node must come back.
async fn restart(rig: &mut Rig, is_quick_reboot: bool) -> Result<()> {
    let start = rig.begin(Phase::Restart).await?;
    let (before, nodes) = (start.reading.counts, u64::from(rig.nodes));
    rig.agents().order(&Order::PowerOff(VICTIM));
    if !is_quick_reboot {
        rig.wait("workers were stopped", nodes - 1, &|now| now.stopped - before.stopped).await?;
    }
    rig.agents().order(&Order::PowerOn(VICTIM));
    rig.wait("workers have restarted", nodes, &|now| now.workers_started - before.workers_started)
        .await?;
    rig.end(start).await
}

async fn fail_over(rig: &mut Rig) -> Result<()> {
    rig.await_standbys().await?; // A node has just rebooted.
    let start = rig.begin(Phase::Failover).await?;
    let term = start.reading.counts.term;
    let killed = rig.kill_leader();
    rig.wait("agents have a new leader", rig.nodes.into(), &|now| {
        if now.term > term { now.agents_in_term } else { 0 }
    })
    .await?;
    rig.end(start).await?;
    rig.revive(killed).await
}

async fn cancel(rig: &mut Rig, job: u64) -> Result<()> {
    let start = rig.begin(Phase::Cancel).await?;
    let before = start.reading.counts.workers_ended;
    rig.call("cancel the gang", rig.rpc.cancel(job)).await?;
    rig.wait("workers have ended", rig.nodes.into(), &|now| now.workers_ended - before).await?;
    rig.end(start).await?;
    expect(rig, job, JobState::Cancelled, 2).await
}

/// Checks that the leader agrees with the agents. The response lists all workers, so it is not part of any phase.
pub(super) async fn expect(rig: &Rig, job: u64, state: JobState, attempt: u32) -> Result<()> {
    let job = rig.call("read the gang", rig.rpc.job(job)).await?;
    ensure!(
        (job.state(), job.attempt) == (state, attempt),
        "the gang is {:?} in attempt {}, instead of {state:?} in attempt {attempt}: {}",
        job.state(),
        job.attempt,
        job.reason
    );
    Ok(())
}
