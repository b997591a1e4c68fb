//! The `cluster` subcommands: manage, back up and restore the control plane replicas.
//!
//! Initializing a data directory does not require a running server. `rowen serve` then starts the replica.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use clap::{Args, Subcommand};
use nix::unistd::{Uid, User};
use rowen_api::v1::{
    GetStatusRequest, RemoveReplicaRequest, SetClockRequest, TransferLeadershipRequest,
    TransferLeadershipResponse,
};
use rowen_client::{Client, now_ms};
use rowen_spec::requests::TimingRequest;
use rowen_terminal::note;
use rowen_views::{ClockView, ClusterView, ReplicaChangedView, SetUpView, TimingChangedView};

use super::backup::{self, BackupArgs, RestoreArgs};
use super::cluster_wait::{self, WaitArgs};
use super::replace_ca::{self, ReplaceCaArgs};
use super::runtime::on_all_cores;
use super::serve::{self, ServeArgs};
use super::session::{Session, WatchArgs, client};
use super::settings::Subject;
use super::share_logs::{self, ShareLogsArgs};
use crate::exit::{DONE, Outcome};
use crate::global::GlobalArgs;
use crate::output::Output;
use crate::output::cluster as output;

/// Subcommands of `rowen cluster`.
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterVerb {
    /// Initialize an empty data directory as the first replica of a new cluster.
    ///
    /// Afterward, start the replica with `rowen serve`.
    #[command(after_help = "Example:\n  rowen cluster init --config serve.toml")]
    Init(ServeArgs),
    /// Initialize an empty data directory as an additional replica of an existing cluster.
    ///
    /// Afterward, start the replica with `rowen serve`.
    #[command(after_help = "Example:\n  rowen cluster join --config serve.toml --peer head1:7077")]
    Join(JoinArgs),
    /// Show the replicas with their roles, log positions, latencies, clocks and pending changes.
    #[command(after_help = "Example:\n  rowen cluster status")]
    Status(WatchArgs),
    /// Wait until the cluster has a leader, enough voters and nodes, and no pending membership change.
    #[command(after_help = "Example:\n  rowen cluster wait --voters 3 --nodes 4")]
    Wait(WaitArgs),
    /// Remove a replica permanently; its ID is never reused.
    #[command(after_help = "Example:\n  rowen cluster remove 3")]
    Remove(RemoveArgs),
    /// Transfer leadership to another replica, and wait until it leads.
    #[command(after_help = "Example:\n  rowen cluster transfer-leader --to 2")]
    TransferLeader(TransferArgs),
    /// Change the cluster's heartbeat timeout, heartbeat interval, kill time, witnesses, site failover or defaults.
    ///
    /// Settings that you omit keep their current values.
    #[command(after_help = "Example:\n  rowen cluster set-timing --node-lease 30s --heartbeat 3s")]
    SetTiming(TimingRequest),
    /// Let everybody who can view a job or a filler read its logs.
    #[command(after_help = "Example:\n  rowen cluster share-logs on")]
    ShareLogs(ShareLogsArgs),
    /// Advance the cluster's clock to the current time.
    ///
    /// The cluster's clock can lag after a long outage that no agent outlasted. It advances only as far as the system clocks of this machine and of most replicas agree. The skipped time counts against the time limits of running jobs, and the change cannot be undone.
    #[command(after_help = "Example:\n  rowen cluster set-clock")]
    SetClock(ClockArgs),
    /// Back up the cluster state and the archive to one file.
    ///
    /// The backup is verified before it is renamed to FILE.
    #[command(after_help = "Example:\n  rowen cluster backup rowen.backup")]
    Backup(BackupArgs),
    /// Restore a backup into an empty data directory, as the cluster's first replica.
    #[command(after_help = "Example:\n  rowen cluster restore rowen.backup --config serve.toml")]
    Restore(RestoreArgs),
    /// Confirm that the cluster from before a restore is stopped, which shortens the wait of the backup's jobs.
    ///
    /// First stop all old replicas, and all nodes that were added after the backup. The jobs then start after one heartbeat timeout plus the longest tolerance and grace period, if every node has reported.
    #[command(after_help = "Example:\n  rowen cluster confirm-restore --i-checked")]
    ConfirmRestore(backup::ConfirmArgs),
    /// Replace the cluster's certificate authority (CA) without stopping jobs.
    ///
    /// Run `start`, `switch` and `finish` in this order, each on the machine of every replica. Each step prints what remains to be done, and refuses to run while a certificate still needs the old CA.
    #[command(
        after_help = "Example:\n  rowen cluster replace-ca start --ca new-ca --config serve.toml"
    )]
    ReplaceCa(ReplaceCaArgs),
}

/// `cluster join`.
#[derive(Debug, Args)]
pub(crate) struct JoinArgs {
    /// The replica's configuration, including its data directory and address.
    #[command(flatten)]
    serve: ServeArgs,
    /// Comma-separated addresses of existing replicas, as HOST:PORT; only one needs to respond.
    #[arg(long, value_name = "ADDR", value_delimiter = ',', required = true)]
    peer: Vec<String>,
}

/// `cluster remove`.
#[derive(Debug, Args)]
pub(crate) struct RemoveArgs {
    /// ID of the replica, as shown by `cluster status`.
    #[arg(value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
    id: u64,
}

/// `cluster transfer-leader`.
#[derive(Debug, Args)]
pub(crate) struct TransferArgs {
    /// ID of the new leader, which must be healthy [default: the most up-to-date replica]
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
    to: Option<u64>,
}

/// `cluster set-clock`.
#[derive(Debug, Args)]
pub(crate) struct ClockArgs {
    /// Advance the clock by at most this much; required if it is more than 7 days behind [default: no limit]
    #[arg(long, value_name = "TIME", value_parser = rowen_spec::duration)]
    at_most: Option<Duration>,
}

/// `cluster …`.
pub(super) fn run(global: &GlobalArgs, verb: ClusterVerb) -> Outcome {
    let out = Output::new(global.output);
    match verb {
        ClusterVerb::Init(args) => {
            let config = serve::config(&args)?;
            set_up(out, &config, async { rowen_server::init(&config).await })
        }
        ClusterVerb::Join(args) => {
            let config = serve::config(&args.serve)?;
            set_up(out, &config, async { rowen_server::join(&config, &args.peer).await })
        }
        ClusterVerb::Restore(args) => {
            let config = serve::config(&args.serve)?;
            set_up(out, &config, async { backup::restore(global, &config, &args) })
        }
        ClusterVerb::Status(args) => client(global, async |s| status(s, args).await),
        ClusterVerb::ReplaceCa(args) => replace_ca::run(out, &args),
        ClusterVerb::Wait(args) => client(global, async |s| cluster_wait::run(s, args).await),
        ClusterVerb::Remove(args) => client(global, async |s| remove(s, args).await),
        ClusterVerb::TransferLeader(args) => {
            client(global, async |s| transfer(s, args.to.unwrap_or(0)).await)
        }
        ClusterVerb::SetTiming(args) => client(global, async |s| set_timing(s, args).await),
        ClusterVerb::ShareLogs(args) => {
            client(global, async |s| share_logs::run(s, None, args).await)
        }
        ClusterVerb::SetClock(args) => client(global, async |s| set_clock(s, args).await),
        ClusterVerb::ConfirmRestore(args) => {
            client(global, async |s| backup::confirm(s, args).await)
        }
        ClusterVerb::Backup(args) => client(global, async |s| backup::take(s, args).await),
    }
}

fn set_up(
    out: Output,
    config: &rowen_server::Config,
    work: impl Future<Output = anyhow::Result<u64>>,
) -> Outcome {
    on_all_cores(async {
        let view =
            SetUpView { replica: work.await?, data: config.data.clone(), addr: config.address() };
        let sentence = |view: &SetUpView| {
            let data = view.data.display();
            format!("Replica {} is set up in {data}; run it with `rowen serve`.", view.replica)
        };
        out.emit(&view, sentence)?;
        if Uid::effective().is_root() && User::from_name("rowen").is_ok_and(|user| user.is_some()) {
            note(
                "the new files belong to root, but the systemd unit runs as the user rowen; run `chown -R rowen:` on \
                 the paths in `data`, `tls` and `secret_key`",
            );
        }
        Ok(ExitCode::from(DONE))
    })
}

async fn status(session: &mut Session, args: WatchArgs) -> Outcome {
    let colour = session.out.colour;
    let fetch = async |client: &mut Client| {
        let request =
            GetStatusRequest { ask_replicas: true, skip_invariants: true, list_problems: false };
        Ok(ClusterView::new(&client.get_status(request).await?))
    };
    session.list(args.watch, fetch, |view| output::show(view, colour)).await
}

async fn remove(session: &mut Session, args: RemoveArgs) -> Outcome {
    let request = RemoveReplicaRequest { request: None, id: args.id };
    let removed = session.client.remove_replica(request).await?;
    let text = format!(
        "Removed replica {} from the cluster. Its ID is never reused, and you can delete its data \
         directory.",
        args.id
    );
    session.done(
        &ReplicaChangedView { replica: args.id, index: Some(removed.index), leader: None },
        &text,
    )
}

async fn transfer(session: &mut Session, to: u64) -> Outcome {
    let answer = session.client.transfer_leadership(TransferLeadershipRequest { to }).await?;
    let to = answer.to;
    let leader = match answer.leader {
        Some(leader) => leader,
        None => wait_for_election(&mut session.client, answer).await.with_context(|| {
            format!("the transfer to replica {to} is still pending; follow it with `rowen cluster status --read stale`")
        })?,
    };
    anyhow::ensure!(
        leader == to,
        "replica {to} did not win the election, and replica {leader} is the leader; see `rowen status`"
    );
    let view = ReplicaChangedView { replica: to, index: None, leader: Some(leader) };
    session.done(&view, &format!("Replica {to} is now the leader."))
}

/// Returns the winner of the election that a transfer has started.
async fn wait_for_election(
    client: &mut Client,
    transfer: TransferLeadershipResponse,
) -> Option<u64> {
    for _ in 0..40 {
        let request = GetStatusRequest { skip_invariants: true, ..GetStatusRequest::default() };
        let status = client.get_status(request).await.ok()?;
        let is_later = status.term > transfer.term;
        if let Some(leader) =
            status.replicas.iter().find(|one| one.leader && (is_later || one.id == transfer.to))
        {
            return Some(leader.id);
        }
        tokio::time::sleep(Duration::from_millis(250)).await;
    }
    None
}

async fn set_timing(session: &mut Session, args: TimingRequest) -> Outcome {
    let before = Subject::Timing.before(session).await;
    let answer = session.client.set_timing(args.message(None)).await?;
    let view = TimingChangedView::new(&answer);
    let text = format!(
        "In effect since log index {}: node lease {} ms, heartbeat {} ms, kill time {} ms, drift \
         {} ppm, witnesses {}. Until all previous node leases expire, the GPUs of unreachable nodes are \
         released after the longer of the two timeouts.{}",
        view.index,
        view.node_lease_ms,
        view.heartbeat_ms,
        view.kill_ms,
        view.drift_ppm,
        crate::output::cluster::witnesses(view.witnesses, view.sites),
        crate::output::cluster::defaults(view.defaults)
            .map_or(String::new(), |defaults| format!(" Defaults: {defaults}."))
    );
    session.done(&view, &text)?;
    before.print(session).await
}

async fn set_clock(session: &mut Session, args: ClockArgs) -> Outcome {
    let mut now_ms = now_ms();
    // The client applies the limit, so that it also holds when the request is retried.
    if let Some(limit) = args.at_most {
        let request = GetStatusRequest { skip_invariants: true, ..GetStatusRequest::default() };
        let cluster_ms = session.client.get_status(request).await?.now_ms;
        now_ms = now_ms.min(cluster_ms.saturating_add(limit.as_millis() as u64));
    }
    let answer = session.client.set_clock(SetClockRequest { now_ms }).await?;
    let view = ClockView { index: answer.index, by_ms: answer.by_ms };
    let text = match view.by_ms {
        0 => "The cluster's clock is not behind, and it is never set back.".to_owned(),
        by_ms => format!("Advanced the cluster's clock by {} s.", by_ms / 1_000),
    };
    session.done(&view, &text)
}
