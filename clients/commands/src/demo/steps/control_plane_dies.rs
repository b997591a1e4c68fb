//! Demo step: kills the control plane with SIGKILL while a gang runs and jobs are being submitted, then restarts it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use rowen_api::v1::{Job, JobSpec, JobState, RequestId};
use rowen_experiment::Figure;
use rowen_local::journal::{What, is_alive};
use rowen_local::{Rpc, ended};
use rowen_views::job_state;

use super::too_large::Gangs;
use crate::demo::stage::{Demo, until};

/// A time well within the node lease, in which no task may end.
const SHORT: Duration = Duration::from_millis(500);
/// How long a busy machine may take to start processes.
const BUSY: Duration = Duration::from_secs(10);

pub(super) async fn play(demo: &mut Demo<'_>, gangs: &Gangs) -> Result<()> {
    demo.screen.step("the control plane is killed while the gang runs");
    let before = demo.rpc.job(gangs.long).await?;
    let pids = pids(demo, &before).await?;
    let burst = tokio::spawn(submit_until_it_fails(
        Arc::new(demo.cluster.rpc()),
        demo.gang("burst", demo.cluster.node_names().len() as u32, "pod", &[]),
    ));
    tokio::time::sleep(Duration::from_millis(40 + demo.seed * 37 % 80)).await;
    demo.cluster.kill_server();
    let begun = Instant::now();
    let burst = burst.await?;
    let count = burst.acknowledged.len();
    demo.event(format!("killed (SIGKILL) after {count} acknowledged submissions"));
    let away = stays_away(demo, &pids).await;
    demo.cluster.start_server().await?;
    let (seconds, case) = (begun.elapsed().as_secs_f64(), format!("restart after {away:?}"));
    demo.figure(Figure::new("control_plane_away", case, seconds, "s"));
    nothing_lost(demo, burst).await?;
    still_waits(demo, gangs).await?;
    goes_on_or_requeues(demo, gangs, &before, &pids).await
}

/// With an odd seed the control plane is away for a moment. With an even seed it is away for longer than the node lease,
/// and the nodes keep the gang running by vouching for each other.
async fn stays_away(demo: &mut Demo<'_>, pids: &BTreeSet<u32>) -> Duration {
    let past_lease = Duration::from_millis(demo.cluster.timing().node_lease_ms + 2000);
    let away = if demo.seed % 2 == 1 { SHORT } else { past_lease };
    tokio::time::sleep(away).await;
    let alive = pids.iter().filter(|pid| is_alive(**pid)).count();
    let detail = format!("{alive} of {} processes live after {away:?}", pids.len());
    demo.check("the gang keeps running without a control plane", alive == 8, detail);
    away
}

/// What became of many submissions, each with a request id of its own.
struct Burst {
    acknowledged: BTreeMap<u64, String>,
    /// The one that was under way when the connection broke.
    open: (RequestId, JobSpec),
    rpc: Arc<Rpc>,
}

async fn submit_until_it_fails(rpc: Arc<Rpc>, spec: JobSpec) -> Burst {
    let mut acknowledged = BTreeMap::new();
    let mut count = 0;
    loop {
        count += 1;
        let spec = JobSpec { name: format!("burst-{count}"), ..spec.clone() };
        let request = rpc.request_id();
        match rpc.submit_as(request.clone(), spec.clone()).await {
            Ok(id) => acknowledged.insert(id, spec.name),
            Err(_) => return Burst { acknowledged, open: (request, spec), rpc },
        };
    }
}

/// What was acknowledged is there, and what was not is there once after a retry.
async fn nothing_lost(demo: &mut Demo<'_>, burst: Burst) -> Result<()> {
    let Burst { mut acknowledged, open: (request, spec), rpc } = burst;
    let name = spec.name.clone();
    let id = rpc.submit_as(request.clone(), spec.clone()).await?;
    let again = rpc.submit_as(request, spec).await?;
    demo.check("a retried submission happens once", id == again, format!("job {id} both times"));
    acknowledged.insert(id, name);
    let jobs: Vec<Job> = demo.rpc.jobs().await?;
    let name_of = |job: &Job| job.spec.as_ref().map(|spec| spec.name.clone()).unwrap_or_default();
    let found: BTreeMap<u64, String> = jobs
        .iter()
        .map(|job| (job.id, name_of(job)))
        .filter(|(_, name)| name.starts_with("burst-"))
        .collect();
    let detail = format!("{} acknowledged, {} found", acknowledged.len(), found.len());
    demo.check("no acknowledged job is lost or duplicated", acknowledged == found, detail);
    for id in acknowledged.keys() {
        demo.rpc.cancel(*id).await?;
    }
    Ok(())
}

async fn still_waits(demo: &mut Demo<'_>, gangs: &Gangs) -> Result<()> {
    let wide = demo.rpc.job(gangs.wide).await?;
    let state = wide.state();
    demo.check("the waiting gang still waits", state == JobState::Queued, job_state(state));
    Ok(())
}

async fn goes_on_or_requeues(
    demo: &mut Demo<'_>,
    gangs: &Gangs,
    before: &Job,
    pids_before: &BTreeSet<u32>,
) -> Result<()> {
    // Longer than the node lease: had an agent not come back, its tasks would have ended by now.
    tokio::time::sleep(Duration::from_millis(demo.cluster.timing().node_lease_ms + 500)).await;
    let nodes = demo.cluster.node_names();
    demo.cluster.wait_nodes_up(&nodes, Duration::from_secs(60)).await?;
    let up = |job: &Job| job.state() == JobState::Running || ended(job);
    let after = demo.rpc.wait_job(gangs.long, Duration::from_secs(90), up).await?;
    let pids = pids(demo, &after).await?;
    let whole = after.state() == JobState::Running && pids.len() == 8 && after.tasks.len() == 8;
    let (ok, how) = if after.attempt == before.attempt {
        (whole && pids == *pids_before, "it continued with the same processes")
    } else {
        (whole && pids.is_disjoint(pids_before), "it was requeued with new processes")
    };
    let detail = format!("{how}; it is {} {}", job_state(after.state()), after.reason);
    demo.check("the gang continues or is requeued as a whole", ok, detail);
    demo.screen.draw().await;
    Ok(())
}

/// The processes of the job's current attempt, once each has written that it started: a task runs
/// a moment before.
async fn pids(demo: &Demo<'_>, job: &Job) -> Result<BTreeSet<u32>> {
    let (owner, attempt) = (job.id.to_string(), u64::from(job.attempt));
    until("every worker to record its start", BUSY, async || {
        let lines = demo.lines().ok()?;
        let mine = lines.iter().filter(|line| line.who.kind == "job" && line.who.owner == owner);
        let mine = mine.filter(|line| line.what == What::Start && line.who.part == attempt);
        let pids: BTreeSet<u32> = mine.map(|line| line.who.pid).collect();
        (pids.len() == job.tasks.len()).then_some(pids)
    })
    .await
}
