//! Summarizes the whole cluster, and records how its GPUs were used in the last day.

use std::{sync::Arc, time::Duration};

use rowen_api::v1;
use rowen_state::Cluster;
use tokio::time::Instant;

use super::{cache::Overviews, gpu_use::Classifier};
use crate::{
    consensus::log::Log,
    convert::{self, money},
    identity::principal::Principal,
    monitoring::Monitor,
    mutex::lock,
    problems,
    questions::Questions,
    system_time::unix_s,
};

const SAMPLE_PERIOD: Duration = Duration::from_secs(10);
const MAX_SAMPLES: usize = 24 * 360;
/// The most samples in a response.
const SHOWN_SAMPLES: usize = 144;
/// All callers share one summary for this long.
const KEPT: Duration = Duration::from_secs(1);

/// Samples the use of the GPUs, and never returns.
pub(crate) async fn sample(overviews: Arc<Overviews>, log: Arc<Log>, questions: Arc<Questions>) {
    loop {
        tokio::time::sleep(SAMPLE_PERIOD).await;
        let count = |view: &Cluster| Classifier::new(view).count(view.nodes().values());
        let gpus = questions.scan(&Principal::own("console"), &log.view(), count).await;
        let mut history = lock(&overviews.history);
        if history.len() == MAX_SAMPLES {
            history.pop_front();
        }
        history.push_back(v1::UseSample { unix_ms: unix_s() * 1_000, gpus: gpus.ok() });
    }
}

/// This walks all nodes and allocations, so it must run through [`Questions::scan`].
pub(crate) fn get(overviews: &Overviews, view: &Cluster) -> v1::Overview {
    let mut last = lock(&overviews.last);
    last.take_if(|(made, _)| made.elapsed() >= KEPT);
    last.get_or_insert_with(|| (Instant::now(), summarize(overviews, view))).1.clone()
}

/// The list that `rowen status` prints.
pub(crate) async fn problems(
    overviews: &Overviews,
    monitor: &Monitor,
    view: &Cluster,
) -> Vec<v1::Problem> {
    let mut last = overviews.problems.lock().await;
    if let Some((_, all)) = last.as_ref().filter(|(made, _)| made.elapsed() < KEPT) {
        return all.clone();
    }
    let all = problems::list(monitor, view).await.all.iter().map(|one| one.to_proto()).collect();
    last.insert((Instant::now(), all)).1.clone()
}

fn summarize(overviews: &Overviews, view: &Cluster) -> v1::Overview {
    let (jobs_queued, jobs_running) = convert::job_counts(view);
    let history = {
        let all = lock(&overviews.history);
        all.iter().step_by(all.len().div_ceil(SHOWN_SAMPLES).max(1)).copied().collect()
    };
    let (troubled_nodes, troubled_node_count) = super::troubled_nodes::list(view);
    v1::Overview {
        now_ms: unix_s() * 1_000,
        gpus: Some(Classifier::new(view).count(view.nodes().values())),
        history,
        nodes: view.nodes().len() as u32,
        jobs_queued,
        jobs_running,
        revenue: Some(revenue(view)),
        troubled_nodes,
        troubled_node_count,
        ..Default::default() // The caller adds the problems.
    }
}

fn revenue(view: &Cluster) -> v1::Revenue {
    let (mut billed, mut closed_picos, mut open_picos) = (0, 0, 0);
    for buyer in view.commerce().buyers().values() {
        billed += buyer.ledger.micros();
        closed_picos += *buyer.ledger.token_picos;
        open_picos += *buyer.open_token_picos;
    }
    let micros = |picos: u128| (picos / 1_000_000) as i128;
    let active = view.commerce().leases().values().filter(|lease| lease.phase.serves());
    let rates = active.map(|lease| {
        let per_gpu = lease.micros_an_hour(view.now_ms()) / u64::from(lease.gpus.max(1));
        per_gpu * u64::from(lease.gpus - lease.missing_gpus())
    });
    v1::Revenue {
        lease_hour_micros: rates.sum(),
        gpu_time_micros: money(billed - micros(closed_picos)),
        token_micros: money(micros(closed_picos + open_picos)),
    }
}
