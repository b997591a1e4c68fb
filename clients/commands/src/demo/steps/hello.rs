//! Demo step: measures the time from submission to running for one worker on the empty cluster.

use std::time::Duration;

use anyhow::Result;
use rowen_api::v1::JobState;
use rowen_experiment::Figure;
use rowen_local::ended;
use rowen_views::job_state;

use crate::demo::stage::Demo;

pub(super) async fn play(demo: &mut Demo<'_>) -> Result<()> {
    let nodes = demo.cluster.node_names().len();
    let gpus = demo.cluster.gpu_count();
    demo.event(format!(
        "{nodes} agents are up with {gpus} GPUs; the control plane is {}",
        demo.cluster.addr()
    ));
    demo.screen.step("one worker on the empty cluster");
    let mut spec = demo.gang("hello", 1, "", &["--mib", "1", "--rounds", "10", "--pause-ms", "20"]);
    spec.resources = spec.resources.map(|r| rowen_api::v1::Resources { gpus: 1, ..r });
    let id = demo.rpc.submit(spec).await?;
    let job = demo.rpc.wait_job(id, Duration::from_secs(90), ended).await?;
    let done = job.state() == JobState::Completed && job.attempt == 1;
    demo.check("a one-worker job completes", done, job_state(job.state()));
    let delay_ms = job.running_ms.saturating_sub(job.submitted_ms);
    demo.figure(Figure::new("submit_to_running", "gpus=1 idle", delay_ms as f64, "ms"));
    Ok(())
}
