//! `rowen bench …`: measurements of the production code, each beside what bounds it or what does the same.

mod apply;
mod bounds;
mod commit;
mod common;
mod cpu;
mod disk;
mod etcd;
mod failover;
mod faults;
mod folder;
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
    /// From `rowen submit` to the task's first instruction, one job after the other.
    Submit(submit::Args),
    /// Commands made durable a second and how long each takes, beside etcd where it is installed.
    Commit(commit::Args),
    /// The leader, or all replicas at once, killed under load: how long until work goes on, and
    /// whether anything acknowledged was lost.
    Failover(failover::Args),
    /// Three replicas and eight agents broken in twenty ways, one after the other, under load.
    Faults(faults::Args),
    /// What a job costs the one thread that decodes, applies and plans, without disk and network.
    Apply(apply::Args),
    /// How long the planner takes for a decision, from 1,024 to 131,072 GPUs.
    Placement(placement::Args),
    /// What quotes and purchases cost at 131,072 GPUs with 10,000 leases.
    Leases(leases::Args),
    /// Jobs submitted, placed and running a second, with 1,000 simulated agents; then the leader is
    /// killed under them.
    Jobs(jobs::Args),
    /// What a replica takes on disk over millions of entries, and how long it takes to open again.
    Disk(disk::Args),
    /// Clients that mean harm: what they cost, and what others notice.
    Hostile(hostile::Args),
    /// Steady load on three replicas: whether memory, disk and latency stay what they are.
    Soak(soak::Args),
}

/// Measures what was asked for.
pub async fn run(args: Args) -> Result<ExitCode> {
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
        What::Apply(args) => report(&args.common, async |_| apply::measure(&args)).await,
        What::Placement(args) => report(&args.common, async |_| placement::measure(&args)).await,
        What::Leases(args) => report(&args.common, async |_| leases::measure(&args)).await,
        What::Hostile(args) => {
            report(&args.common, async |at| hostile::measure(&args, at).await).await
        }
        What::Jobs(args) => report(&args.common, async |at| jobs::measure(&args, at).await).await,
        What::Disk(args) => report(&args.common, async |at| disk::measure(&args, at).await).await,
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
