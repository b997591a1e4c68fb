//! A gang runs in each of three sites. One site is cut off for three heartbeat timeouts, and then all its agents return at
//! once. No task may stop.

use anyhow::{Result, ensure};
use rowen_api::v1::JobState;
use rowen_local::fabric;

use super::{gang, processes::Order, results::Phase, rig::Rig};

pub(super) const SITES: u32 = 3;

pub(super) async fn run(rig: &mut Rig) -> Result<()> {
    let (nodes, per_site) = (rig.nodes, fabric::site_nodes(rig.nodes, SITES));
    rig.prepare("a gang in each site").await?;
    let mut jobs = Vec::new();
    for first in (0..nodes).step_by(per_site as usize) {
        let spec = gang::spec(format!("train-{first}"), per_site.min(nodes - first));
        jobs.push(rig.call("submit a gang", rig.rpc.submit(spec)).await?);
    }
    rig.wait("workers have started", nodes.into(), &|now| now.workers_started).await?;
    rig.prepare("cut").await?;
    rig.agents().order(&Order::CutOff(per_site as usize));
    rig.outlast_timeouts(3).await?;

    let start = rig.begin(Phase::SiteReturn).await?;
    let before = start.reading.counts.connections;
    rig.agents().order(&Order::CutOff(0));
    rig.wait("agents have returned", per_site.into(), &|now| now.connections - before).await?;
    rig.end(start).await?;
    rig.outlast_timeouts(3).await?;
    ensure!(rig.read()?.counts.stopped == 0, "a task was stopped after the site had returned");
    for job in jobs {
        gang::expect(rig, job, JobState::Running, 1).await?;
    }
    Ok(())
}
