//! `rowen bench`: benchmarks of the production code, each compared with a theoretical bound or an equivalent system.

mod agents;
mod apply;
mod billing;
mod bounds;
mod cluster;
mod commit;
mod common;
mod cpu;
mod disk;
mod etcd;
mod failover;
mod faults;
mod folder;
mod gateway;
mod hostile;
mod jobs;
mod leases;
mod placement;
mod proc;
mod soak;
mod submit;
mod submitters;
mod wire;

use std::path::Path;
use std::process::ExitCode;

use anyhow::Result;
use futures::future::LocalBoxFuture;
use rowen_experiment::Report;
use rowen_local::interrupted;

use self::common::Common;
use self::folder::folder;
pub(crate) use self::jobs::kueue::Args as KueueArgs;

/// Arguments of `rowen bench`.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(subcommand)]
    what: What,
}

#[derive(Debug, clap::Subcommand)]
enum What {
    /// Measure the latency from `rowen submit` to the task's first instruction, one job at a time.
    #[command(after_help = "Example:\n  rowen bench submit --jobs 50")]
    Submit(submit::Args),
    /// Measure durable commit throughput and latency, compared with etcd if it is installed.
    #[command(after_help = "Example:\n  rowen bench commit --replicas 3 --clients 1,128")]
    Commit(commit::Args),
    /// Measure failover time under load, and check that no acknowledged write is lost.
    ///
    /// The benchmark kills the leader, or all replicas at once.
    #[command(after_help = "Example:\n  rowen bench failover --kills 10")]
    Failover(failover::Args),
    /// Inject twenty faults, one at a time, into three replicas and eight agents under load.
    #[command(after_help = "Example:\n  rowen bench faults --json")]
    Faults(faults::Args),
    /// Measure the cost of applying, planning and other deterministic work on one thread, without disk or network.
    #[command(after_help = "Example:\n  rowen bench apply --jobs 5000")]
    Apply(apply::Args),
    /// Measure the size of the state after months of token billing.
    #[command(after_help = "Example:\n  rowen bench billing --keys 100 --days 30")]
    Billing(billing::Args),
    /// Measure the planner's decision latency on 1,024 to 131,072 GPUs.
    #[command(after_help = "Example:\n  rowen bench placement --gpus 8192 --gangs 8,512")]
    Placement(placement::Args),
    /// Measure the cost of quotes and purchases with 131,072 GPUs and 10,000 leases.
    #[command(after_help = "Example:\n  rowen bench leases --leases 1000")]
    Leases(leases::Args),
    /// Measure job throughput with 1,000 simulated agents, then kill the leader under load.
    ///
    /// Throughput is the number of jobs submitted, placed and running per second.
    #[command(after_help = "Example:\n  rowen bench jobs --agents 100 --seconds 10")]
    Jobs(jobs::Args),
    /// Measure the CPU time that the heartbeats of idle agents cost the leader.
    #[command(after_help = "Example:\n  rowen bench heartbeats --agents 1000 --baseline old/rowen")]
    Heartbeats(jobs::heartbeats::Args),
    /// Measure the whole control plane with up to 16,384 simulated agents and one gang on all of them.
    ///
    /// The benchmark fills the cluster with fillers, starts the gang, kills a node, kills the leader and cancels the
    /// gang. It then measures small jobs and questions behind a backlog of large jobs.
    #[command(after_help = "Example:\n  rowen bench cluster --nodes 256,1024 --parts gang")]
    Cluster(cluster::Args),
    /// Run a part of the simulated agents of `rowen bench cluster`.
    #[command(hide = true, after_help = "Example:\n  rowen bench cluster")]
    Agents,
    /// Measure a replica's disk usage and restart time over millions of log entries.
    #[command(after_help = "Example:\n  rowen bench disk --entries 200000")]
    Disk(disk::Args),
    /// Measure the cost of malicious clients and their effect on other clients.
    #[command(after_help = "Example:\n  rowen bench hostile --seconds 5")]
    Hostile(hostile::Args),
    /// Check that memory, disk usage and latency remain stable on three replicas under steady load.
    #[command(after_help = "Example:\n  rowen bench soak --minutes 60")]
    Soak(soak::Args),
    /// Measure the inference gateway's overhead, fault isolation and limits.
    ///
    /// The overhead is compared with that of nginx, smg and vllm-router. With --enforce, all three must be installed.
    #[command(after_help = "Example:\n  rowen bench gateway --parts compare --rounds 3")]
    Gateway(gateway::Args),
}

/// Measures what was asked for.
pub fn run(args: Args) -> LocalBoxFuture<'static, Result<ExitCode>> {
    Box::pin(measure(args))
}

async fn measure(args: Args) -> Result<ExitCode> {
    match args.what {
        What::Submit(args) => {
            report(&args.common, async |at| submit::measure(&args, at).await).await
        }
        What::Commit(args) => {
            report(&args.common, async |at| commit::measure(&args, at).await).await
        }
        What::Failover(args) => {
            report(&args.common, async |at| failover::measure(&args, at).await).await
        }
        What::Faults(args) => {
            report(&args.common, async |at| faults::measure(&args, at).await).await
        }
        What::Apply(args) => report(&args.common, async |_| apply::measure(&args).await).await,
        What::Billing(args) => report(&args.common, async |_| billing::measure(&args)).await,
        What::Placement(args) => report(&args.common, async |_| placement::measure(&args)).await,
        What::Leases(args) => report(&args.common, async |_| leases::measure(&args)).await,
        What::Hostile(args) => {
            report(&args.common, async |at| hostile::measure(&args, at).await).await
        }
        What::Gateway(args) => {
            report(&args.common, async |at| gateway::measure(&args, at).await).await
        }
        What::Jobs(args) => report(&args.common, async |at| jobs::measure(&args, at).await).await,
        What::Heartbeats(args) => {
            report(&args.common, async |at| jobs::heartbeats::measure(&args, at).await).await
        }
        What::Cluster(args) => {
            report(&args.common, async |at| Box::pin(cluster::measure(&args, at)).await).await
        }
        What::Agents => Box::pin(cluster::processes::serve()).await,
        What::Disk(args) => {
            Box::pin(report(&args.common, async |at| Box::pin(disk::measure(&args, at)).await))
                .await
        }
        What::Soak(args) => report(&args.common, async |at| soak::measure(&args, at).await).await,
    }
}

/// `rowen sim kueue`. It measures real replicas, so it does not run in virtual time.
pub(crate) async fn kueue(args: KueueArgs) -> Result<ExitCode> {
    report(&args.common, async |at| jobs::kueue::measure(&args, at).await).await
}

/// Measures in a folder of its own and prints the report. Ctrl-C ends it.
async fn report(
    common: &Common,
    measure: impl AsyncFnOnce(&Path) -> Result<Report>,
) -> Result<ExitCode> {
    let folder = folder(common.data.as_deref())?;
    tokio::select! {
        report = measure(folder.path()) => Ok(report?.finish(common.json, common.enforce)),
        () = interrupted() => Ok(ExitCode::from(130)),
    }
}
