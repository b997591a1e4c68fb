//! `cluster …`: the replicas of the control plane, their backup, and how a cluster is restored from it.
//!
//! Setting up a data folder needs no running server; `rowen serve` runs what was set up.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use clap::{Args, Subcommand};
use rowen_api::v1::{
    BackupRequest, GetStatusRequest, RemoveReplicaRequest, SetClockRequest, SetTimingRequest,
    TimingChange, TransferLeadershipRequest,
};
use rowen_client::{CallError, Client, cluster, note, now_ms};
use serde::Serialize;

use super::runtime::on_all_cores;
use super::serve::{self, ServeArgs};
use super::session::{Session, WatchArgs, client};
use crate::exit::{DONE, Outcome, UsageError};
use crate::files;
use crate::global::GlobalArgs;
use crate::output::Output;
use crate::output::cluster::{self as output, ClusterView};

/// Verbs of the replicas.
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterVerb {
    /// Make an empty data folder the first replica of a new cluster; `rowen serve` then runs it.
    Init(ServeArgs),
    /// Make an empty data folder a further replica of a cluster; `rowen serve` then runs it.
    Join(JoinArgs),
    /// Show the replicas: who leads, who votes, how much of the log each has.
    Status(WatchArgs),
    /// Take a replica out for good; its id is never used again.
    Remove(RemoveArgs),
    /// Hand the leadership to another replica.
    TransferLeader(TransferArgs),
    /// Change the timing of the cluster: the node lease, the heartbeats of agents, and the kill time.
    SetTiming(TimingArgs),
    /// Move the cluster's clock forward to this machine's: it lags after a long outage. Running jobs
    /// count it towards their time limits.
    SetClock,
    /// Write the state and the archive into one file, checked before it gets its name.
    Backup(BackupArgs),
    /// Make an empty data folder the first replica of a cluster that goes on from a backup.
    Restore(RestoreArgs),
}

/// `cluster join`.
#[derive(Debug, Args)]
pub(crate) struct JoinArgs {
    /// Which folder, and where the others reach it.
    #[command(flatten)]
    serve: ServeArgs,
    /// Replicas of the cluster, HOST:PORT with commas between; one that answers is enough.
    #[arg(long, value_name = "ADDR", value_delimiter = ',', required = true)]
    peer: Vec<String>,
}

/// `cluster remove`.
#[derive(Debug, Args)]
pub(crate) struct RemoveArgs {
    /// Its id, as `cluster status` has it.
    #[arg(value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
    id: u64,
}

/// `cluster transfer-leader`.
#[derive(Debug, Args)]
pub(crate) struct TransferArgs {
    /// Id of the replica that is to lead. Left out: the one that has most of the log.
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
    to: Option<u64>,
}

/// `cluster set-timing`. What is left out stays.
#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
pub(crate) struct TimingArgs {
    /// The node lease: how long tasks may run without contact to the leader.
    #[arg(long, value_name = "TIME", value_parser = files::duration)]
    node_lease: Option<Duration>,
    /// Time between two heartbeats of an agent; at most a third of the node lease.
    #[arg(long, value_name = "TIME", value_parser = files::duration)]
    heartbeat: Option<Duration>,
    /// The kill time: the longest time from SIGKILL until a process has ended; at least 500ms.
    #[arg(long, value_name = "TIME", value_parser = files::duration)]
    kill: Option<Duration>,
    /// Bound on the drift between two machines' clocks, in millionths.
    #[arg(long, value_name = "N")]
    drift_ppm: Option<u64>,
}

/// `cluster backup`.
#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    /// The file to write.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Replace a file of that name.
    #[arg(long)]
    force: bool,
}

/// `cluster restore`.
#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// What `cluster backup` wrote.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// The longest node lease that an agent may still hold from before the restore. A node that does not come back
    /// keeps its GPUs for as long. Jobs of the backup start only after that time, because they may have been started
    /// since the backup and still run. Jobs submitted after the restore start at once. 1h is the longest lease there can
    /// be: give less only if you know which leases were granted since the backup.
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = files::duration)]
    longest_lease: Duration,
    /// Which folder, and where clients and agents reach it.
    #[command(flatten)]
    serve: ServeArgs,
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
        ClusterVerb::Restore(args) => restore(out, &args),
        ClusterVerb::Status(args) => client(global, async |s| status(s, args).await),
        ClusterVerb::Remove(args) => client(global, async |s| remove(s, args).await),
        ClusterVerb::TransferLeader(args) => {
            client(global, async |s| transfer(s, args.to.unwrap_or(0)).await)
        }
        ClusterVerb::SetTiming(args) => client(global, async |s| set_timing(s, args).await),
        ClusterVerb::SetClock => client(global, async |s| set_clock(s).await),
        ClusterVerb::Backup(args) => client(global, async |s| backup(s, args).await),
    }
}

/// What setting up a data folder prints for programs.
#[derive(Serialize)]
struct SetUpView {
    /// The id in the group.
    replica: u64,
    data: PathBuf,
    addr: String,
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
        Ok(ExitCode::from(DONE))
    })
}

fn restore(out: Output, args: &RestoreArgs) -> Outcome {
    let config = serve::config(&args.serve)?;
    let bytes = fs::read(&args.file)
        .with_context(|| format!("cannot read the backup {}", args.file.display()))?;
    let done = set_up(out, &config, async {
        rowen_server::restore(&config, &bytes, args.longest_lease)
            .with_context(|| args.file.display().to_string())
    })?;
    rowen_client::note(
        "The market is closed until you run `rowen market open`. Once the replica starts, `hand_back` runs on all nodes \
         that were for sale.",
    );
    Ok(done)
}

async fn status(session: &mut Session, args: WatchArgs) -> Outcome {
    let colour = session.out.colour;
    let fetch = async |client: &mut Client| {
        let request = GetStatusRequest { ask_replicas: true, skip_invariants: true };
        let get = |ch, r| async move { cluster(ch).get_status(r).await };
        Ok(ClusterView::new(&client.call(request, get).await?))
    };
    session.list(args.watch, fetch, |view| output::show(view, colour)).await
}

/// What a change of the group prints for programs.
#[derive(Serialize)]
struct ChangedView {
    replica: u64,
    /// Log index that made it durable; null: it is no log entry.
    index: Option<u64>,
}

async fn remove(session: &mut Session, args: RemoveArgs) -> Outcome {
    let request = RemoveReplicaRequest { request: session.client.request_id(), id: args.id };
    let send = |ch, r| async move { cluster(ch).remove_replica(r).await };
    let index = session.client.call(request, send).await?.index;
    let text = format!(
        "Replica {} leaves the cluster. Its id is never used again, and its data folder can be \
         deleted.",
        args.id
    );
    session.done(&ChangedView { replica: args.id, index: Some(index) }, &text)
}

async fn transfer(session: &mut Session, to: u64) -> Outcome {
    let send = |ch, r| async move { cluster(ch).transfer_leadership(r).await };
    let to = session.client.call(TransferLeadershipRequest { to }, send).await?.to;
    let text = format!("Replica {to} is to lead; see `rowen cluster status`.");
    session.done(&ChangedView { replica: to, index: None }, &text)
}

/// `cluster set-timing -o json`.
#[derive(Serialize)]
struct TimingView {
    /// Log index that made it durable.
    index: u64,
    node_lease_ms: u64,
    heartbeat_ms: u64,
    kill_ms: u64,
    drift_ppm: u64,
}

async fn set_timing(session: &mut Session, args: TimingArgs) -> Outcome {
    let ms = |time: Option<Duration>| {
        time.map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX))
    };
    let change = TimingChange {
        node_lease_ms: ms(args.node_lease),
        heartbeat_ms: ms(args.heartbeat),
        kill_ms: ms(args.kill),
        drift_ppm: args.drift_ppm,
    };
    let request = SetTimingRequest { request: session.client.request_id(), change: Some(change) };
    let send = |ch, r| async move { cluster(ch).set_timing(r).await };
    let answer = session.client.call(request, send).await?;
    let timing = answer.timing.unwrap_or_default();
    let view = TimingView {
        index: answer.index,
        node_lease_ms: timing.node_lease_ms,
        heartbeat_ms: timing.heartbeat_ms,
        kill_ms: timing.kill_ms,
        drift_ppm: timing.drift_ppm,
    };
    let text = format!(
        "In force since log index {}: node lease {} ms, heartbeat {} ms, kill time {} ms, drift \
         {} ppm. Until no node has the old lease any more, GPUs of lost nodes come back after the \
         longer of both times.",
        view.index, view.node_lease_ms, view.heartbeat_ms, view.kill_ms, view.drift_ppm
    );
    session.done(&view, &text)
}

/// `cluster set-clock -o json`.
#[derive(Serialize)]
struct ClockView {
    /// Log index that made it durable.
    index: u64,
    /// How far it was moved; 0: it was not behind, and never goes back.
    by_ms: u64,
}

async fn set_clock(session: &mut Session) -> Outcome {
    let request = SetClockRequest { now_ms: now_ms() };
    let set = |ch, r| async move { cluster(ch).set_clock(r).await };
    let answer = session.client.call(request, set).await?;
    let view = ClockView { index: answer.index, by_ms: answer.by_ms };
    let text = match view.by_ms {
        0 => "The cluster's clock is not behind this machine's; it never goes back.".to_owned(),
        by_ms => format!("The cluster's clock was {} s behind and is set.", by_ms / 1_000),
    };
    session.done(&view, &text)
}

/// `cluster backup -o json`.
#[derive(Serialize)]
struct BackupView {
    file: PathBuf,
    /// Everything up to this log index is in it.
    index: u64,
    /// Hex, of the state.
    state_hash: String,
    archive_records: usize,
    bytes: usize,
    /// Hex; the xxh3-128 at the end of the file, of all before it.
    checksum: String,
}

async fn backup(session: &mut Session, args: BackupArgs) -> Outcome {
    let BackupArgs { file, force } = args;
    if file.exists() && !force {
        let text = format!("{} exists; choose another name, or add --force", file.display());
        return Err(UsageError(text).into());
    }
    let mut aside = file.clone().into_os_string();
    aside.push(".new");
    let aside = PathBuf::from(aside);
    let written = async {
        fetch(session, &aside).await?;
        check(&aside, &file)
    };
    let view = match written.await {
        Ok(view) => view,
        Err(error) => {
            let _ = fs::remove_file(&aside); // it may not be there
            return Err(error);
        }
    };
    name(&aside, &file)
        .with_context(|| format!("cannot rename the backup to {}", file.display()))?;
    session.print(&view, sentence)
}

/// Writes what the replica sends, and syncs it.
async fn fetch(session: &mut Session, aside: &Path) -> anyhow::Result<()> {
    let cannot = || format!("cannot write {}", aside.display());
    let mut out = File::create(aside).with_context(cannot)?;
    let open = |ch, r| async move { cluster(ch).backup(r).await };
    let mut chunks = session.client.call(BackupRequest {}, open).await?;
    while let Some(chunk) = chunks.message().await.map_err(CallError::from)? {
        out.write_all(&chunk.data).with_context(cannot)?;
        if chunk.lacks_history {
            note(
                "the backup has the whole state but lacks a part of the history, which \
                 this replica is still fetching; take another one later, or from another replica",
            );
        }
    }
    out.sync_all().with_context(cannot)
}

/// Reads it back: a backup that cannot be restored is none.
fn check(aside: &Path, file: &Path) -> anyhow::Result<BackupView> {
    let bytes = fs::read(aside)?;
    let backup = rowen_server::backup::read(&bytes).context("what came is no whole backup")?;
    let checksum = bytes.last_chunk::<16>().context("what came is no whole backup")?;
    Ok(BackupView {
        file: file.to_owned(),
        index: backup.cluster.applied(),
        state_hash: format!("{:032x}", backup.cluster.state_hash()),
        archive_records: backup.records.len(),
        bytes: bytes.len(),
        checksum: format!("{:032x}", u128::from_le_bytes(*checksum)),
    })
}

/// Renames, and makes the name durable too.
fn name(aside: &Path, file: &Path) -> std::io::Result<()> {
    fs::rename(aside, file)?;
    let folder = file.parent().filter(|folder| !folder.as_os_str().is_empty());
    File::open(folder.unwrap_or(Path::new(".")))?.sync_all()
}

fn sentence(view: &BackupView) -> String {
    format!(
        "Wrote {}: index {}, state hash {}, {} archive records, {} bytes, checksum {}.",
        view.file.display(),
        view.index,
        view.state_hash,
        view.archive_records,
        view.bytes,
        view.checksum
    )
}
