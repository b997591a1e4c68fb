//! `rowen bench apply`: measures the cost of deterministic work on one thread, without disk or network.
//!
//! Each workload executes the same instructions in every run, so `dev/benches/instructions/run.sh` counts them and
//! compares the counts with their budgets. For the default workload, a simulated cluster runs jobs once and records its
//! log. The benchmark then applies that log again, as the leader would.

mod gateway;
mod planner;
mod replica;
mod teams;

use anyhow::{Result, ensure};
use clap::ValueEnum;
use rowen_experiment::{Check, Figure, Report};
use rowen_server::{Core, Planner};

use rowen_state::{
    command::{Command, Entry},
    model::{Replan, codec},
};

use super::common::Common;
use super::placement::world::{NODE_GPUS, fabric, gang};
use super::proc::counted;
use crate::sim::{Pace, World};

const NODES: u32 = 128;
/// Time between two submissions: so little that half of the jobs wait for others, and each plan has a queue.
const APART_MS: u64 = 250;

/// Arguments of `rowen bench apply`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Number of jobs to submit, place, run and finish.
    #[arg(long, default_value_t = 1_000, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    jobs: u32,
    /// The work to measure.
    #[arg(long, default_value = "jobs", value_name = "NAME")]
    workload: Workload,
    #[command(flatten)]
    pub(super) common: Common,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Workload {
    /// Decode, apply and plan the entries of --jobs jobs.
    Jobs,
    /// Commit 1,000 commands on one replica, one at a time.
    Commits,
    /// Acknowledge ten heartbeats of each of 256 nodes that run fillers.
    Heartbeats,
    /// Plan a gang that must wait, because the cluster is 95% full.
    FullCluster,
    /// Choose the fillers that a large gang preempts.
    Victims,
    /// Plan 1,000 large waiting jobs for the first time.
    Backlog,
    /// Preview a drain behind those jobs.
    Preview,
    /// Plan 100,000 waiting jobs of 1,000 users again.
    Users,
    /// The same, in queues that have every limit on jobs and GPU-hours.
    UsersWithLimits,
    /// Plan 1,800 jobs in 64 queues, most of which are at their limits.
    FullQueues,
    /// Apply one submission of each of 5,000 users in 5 teams.
    SubmitFewTeams,
    /// The same in 500 teams.
    SubmitManyTeams,
    /// Plan 20,000 waiting jobs of 5,000 users in 5 teams again.
    PlanFewTeams,
    /// The same in 500 teams.
    PlanManyTeams,
    /// Read and rewrite 1,000 inference requests.
    Requests,
    /// Relay 100 streams of 50 tokens.
    Streams,
}

pub(super) async fn measure(args: &Args) -> Result<Report> {
    let run = match args.workload {
        Workload::Jobs => return jobs(args),
        Workload::Commits => replica::commits,
        Workload::Heartbeats => replica::heartbeats,
        Workload::FullCluster => planner::full_cluster,
        Workload::Victims => planner::victims,
        Workload::Backlog => planner::backlog,
        Workload::Preview => planner::preview,
        Workload::Users => || planner::users(false),
        Workload::UsersWithLimits => || planner::users(true),
        Workload::FullQueues => planner::full_queues,
        Workload::SubmitFewTeams => || teams::submit(5),
        Workload::SubmitManyTeams => || teams::submit(500),
        Workload::PlanFewTeams => || teams::cycle(5),
        Workload::PlanManyTeams => || teams::cycle(500),
        Workload::Requests => gateway::requests,
        Workload::Streams => gateway::streams,
    };
    let us = tokio::task::spawn_blocking(run).await??;
    let case = args.workload.to_possible_value().expect("no value is hidden");
    Ok(Report::new(
        "bench apply",
        1,
        vec![Figure::new("cpu", case.get_name(), us, "us")],
        Vec::new(),
    ))
}

fn jobs(args: &Args) -> Result<Report> {
    let (core, log) = draw(args.jobs)?;
    let mut done = Done { plans: 0, other_plans: 0 };
    let used_us = counted(&mut || replay(core.clone(), &log, &mut done))?;
    let case = format!("jobs={}", args.jobs);
    let us = used_us / f64::from(args.jobs);
    let figures = vec![
        Figure::new("apply_and_plan", &*case, us, "us/job"),
        Figure::new("entries", case, log.len() as f64 / f64::from(args.jobs), "1/job"),
    ];
    let checks = vec![Check {
        name: "the log gives the same plans again".into(),
        ok: done.other_plans == 0,
        detail: format!("{} plans, {} differ", done.plans, done.other_plans),
    }];
    Ok(Report::new("bench apply", 1, figures, checks))
}

/// Entries of a log, each with its index.
type Log = Vec<(u64, Vec<u8>)>;

/// A cluster before its first job, and the log of all its jobs.
fn draw(jobs: u32) -> Result<(Core, Log)> {
    let mut world = World::new(fabric(NODES)?, Pace::default());
    let core = world.core().clone();
    world.keep_log();
    for number in 0..jobs {
        // Gangs of 1 to 128 GPUs, the small ones more often, for 1 to 100 seconds.
        let drawn = number.wrapping_mul(2_654_435_761) >> 8;
        let workers = 1 << (drawn % 16).min((drawn >> 4) % 5);
        let gpus = if workers == 1 { 1 << ((drawn >> 8) % 4) } else { NODE_GPUS };
        let duration_ms = 1_000 * u64::from(1 + (drawn >> 12) % 100);
        let mut spec = gang(workers * gpus, gpus, None);
        spec.name = format!("job-{number}");
        world.submit(u64::from(number) * APART_MS, spec, duration_ms);
    }
    world.run(&|_| ());
    ensure!(world.failures().is_empty(), "{}", world.failures().join("; "));
    let version = world.cluster().meta().version;
    let entries = world.log().iter().map(|(index, entry)| {
        // A client asks for it, as in production, where such entries are audited.
        let mut entry = entry.clone();
        if let Command::SubmitJob(_) = entry.command {
            entry.principal = "operator/bench@127.0.0.1".into();
        }
        Ok((*index, codec::encode(version, entry)?))
    });
    Ok((core, entries.collect::<Result<_>>()?))
}

struct Done {
    plans: u64,
    /// Plans that differ from those in the log.
    other_plans: u64,
}

fn replay(mut core: Core, log: &[(u64, Vec<u8>)], done: &mut Done) -> Result<()> {
    let (mut planner, mut replan) = (Planner::default(), Replan::All);
    for (index, bytes) in log {
        let entry: Entry = codec::decode(bytes)?;
        if let Command::CommitPlan(logged) = &entry.command {
            let plan = planner.plan(core.cluster(), std::mem::take(&mut replan));
            done.plans += 1;
            done.other_plans +=
                u64::from(!matches!(plan, Some(Command::CommitPlan(plan)) if plan == *logged));
        }
        let step = core.apply_entry(*index, &entry);
        replan = replan.max(step.replan);
    }
    Ok(())
}
