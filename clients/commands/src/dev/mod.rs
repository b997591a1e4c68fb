//! `rowen dev`: runs the demo's cluster for interactive use.
//!
//! It restarts processes that exit, as systemd would on a real machine, and stops all processes on Ctrl-C.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use rowen_api::v1::Fabric;
use rowen_atomic::Flush;
use rowen_local::{Cluster, Gateway, Options, Timing, fabric, free_address, interrupted};
use rowen_server::convert::fabric_to_proto;
use rowen_spec::{Source, read_fabric};
use rowen_terminal::{Printable, line};
use rowen_views::DevReadyView;

/// Where clients look unless told otherwise.
const USUAL: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 7077);

/// Arguments of `rowen dev`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Directory to store the cluster's data in and resume from [default: a temporary directory]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Number of nodes [default: 16]
    ///
    /// By default, Rowen uses the example fabric, which has two blocks.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=200))]
    nodes: Option<u32>,
    /// Number of GPUs per node [default: 8]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=64), conflicts_with = "fabric")]
    gpus: Option<u16>,
    /// Fabric file to use; one agent is started for each of its nodes.
    #[arg(long, value_name = "FILE", conflicts_with = "nodes")]
    fabric: Option<String>,
    /// Address that the control plane listens on [default: 127.0.0.1:7077]
    ///
    /// If the default address is in use, or if the port is 0, Rowen picks a free port.
    #[arg(long, value_name = "ADDR")]
    listen: Option<SocketAddr>,
    /// Address that the gateway listens on [default: a free port on 127.0.0.1]
    #[arg(long, value_name = "ADDR")]
    gateway_listen: Option<SocketAddr>,
    /// Further option for `rowen gateway`, such as --allow-http (repeatable).
    #[arg(long, value_name = "OPTION", allow_hyphen_values = true)]
    gateway_arg: Vec<String>,
    /// Store the prompts and answers of `/v1/responses` for this long [default: they are not stored]
    #[arg(long, value_name = "DURATION", value_parser = rowen_spec::duration)]
    keep_responses: Option<Duration>,
    /// Write addresses and process IDs to this JSON file once the cluster is ready.
    #[arg(long, value_name = "FILE")]
    ready_file: Option<PathBuf>,
    /// Heartbeat timeout: how long tasks may run without contact with the control plane.
    #[arg(long, value_name = "MS", default_value_t = Timing::default().node_lease_ms)]
    node_lease_ms: u64,
    /// Interval between an agent's heartbeats.
    #[arg(long, value_name = "MS", default_value_t = Timing::default().heartbeat_ms)]
    heartbeat_ms: u64,
    /// Maximum time that a process takes to exit after SIGKILL.
    #[arg(long, value_name = "MS", default_value_t = Timing::default().kill_ms)]
    kill_ms: u64,
}

/// Runs until Ctrl-C, SIGTERM or the end of the terminal.
pub(crate) async fn run(args: Args) -> Result<ExitCode> {
    // Without --data the folder is deleted with this value. It is declared first, so that it is dropped last.
    let mut temporary = None;
    let data = match &args.data {
        Some(data) => data.clone(),
        None => {
            let made = tempfile::Builder::new().prefix("rowen-dev-").tempdir()?;
            temporary.insert(made).path().to_path_buf()
        }
    };
    let interrupted = interrupted();
    tokio::pin!(interrupted);
    let (mut cluster, mut gateway) = tokio::select! {
        started = start(&args, data) => started?,
        () = &mut interrupted => return Ok(ExitCode::from(130)),
    };
    greet(&cluster, gateway.url(), temporary.is_some());
    if let Some(path) = &args.ready_file {
        write_ready(&cluster, &gateway, path)?;
    }
    loop {
        tokio::select! {
            () = tokio::time::sleep(Duration::from_millis(200)) => {}
            () = &mut interrupted => break,
        }
        for name in cluster.revive().await? {
            say(&format!("the {name} exited and was restarted"));
        }
        if gateway.revive().await? {
            say("the gateway exited and was restarted");
        }
    }
    say("stopping all processes …");
    // The gateway stops first, so that the control plane receives its last usage report.
    gateway.stop(Duration::from_secs(3));
    cluster.stop()?;
    Ok(ExitCode::SUCCESS)
}

async fn start(args: &Args, data: PathBuf) -> Result<(Cluster, Gateway)> {
    let is_refused = |at: SocketAddr| {
        crate::doctor::new_defaults::is_refused_http(&at.to_string(), &args.gateway_arg)
    };
    anyhow::ensure!(
        !args.gateway_listen.is_some_and(is_refused),
        "--gateway-listen: API keys and prompts would be unencrypted; use a loopback address, or add --gateway-arg=--allow-http"
    );
    let cluster = Cluster::start(options(args, data)?).await?;
    let mut gateway = cluster.gateway("dev")?.with_batches();
    if let Some(listen) = args.gateway_listen {
        gateway = gateway.listen(listen);
    }
    gateway = gateway.args(&Vec::from_iter(args.gateway_arg.iter().map(String::as_str)));
    if let Some(keep) = args.keep_responses {
        gateway = gateway.args(&["--keep-responses", &format!("{}ms", keep.as_millis())]);
    }
    gateway.start().await?;
    Ok((cluster, gateway))
}

fn options(args: &Args, data: PathBuf) -> Result<Options> {
    let fabric = match (&args.fabric, args.nodes, args.gpus) {
        (Some(file), _, _) => Some(from_file(file)?),
        (None, None, None) => None,
        (None, nodes, gpus) => Some(fabric::of_size(nodes.unwrap_or(16), gpus.unwrap_or(8))?),
    };
    let listen = match args.listen {
        Some(listen) => listen,
        None if TcpListener::bind(USUAL).is_ok() => USUAL,
        None => free_address()?,
    };
    let timing = Timing {
        node_lease_ms: args.node_lease_ms,
        heartbeat_ms: args.heartbeat_ms,
        kill_ms: args.kill_ms,
        default_tolerance_ms: Some(0),
    };
    Ok(Options { data, fabric, listen, timing })
}

fn from_file(path: &str) -> Result<Fabric> {
    let (record, notes) = read_fabric(&Source::read(path, None)?)?;
    notes.iter().for_each(rowen_terminal::note);
    Ok(fabric_to_proto(&record))
}

fn greet(cluster: &Cluster, gateway: &str, temporary: bool) {
    let (addr, data) = (cluster.addr(), cluster.data().display().to_string());
    let (nodes, gpus) = (cluster.node_names().len(), cluster.gpu_count());
    let fate = if temporary { " (deleted on exit; use --data DIR to keep it)" } else { "" };
    // This cluster has no TLS, so the credentials for another cluster would make every command fail.
    let unset: String = ["ROWEN_TLS", "ROWEN_TOKEN", "ROWEN_CONTEXT"]
        .iter()
        .filter(|name| std::env::var_os(name).is_some())
        .map(|name| format!("  unset {name}\n"))
        .collect();
    say(&format!(
        "\
A control plane and {nodes} agents run on this machine. Their {gpus} GPUs are simulated; the
processes are real.

  control plane   {addr}
  data            {data}{fate}
  logs            {data}/logs
  console         http://{addr}/console/
  REST API        http://{addr}/v1
  gateway         {gateway}/v1

In another terminal:

{unset}  export ROWEN_ADDR={addr}
  rowen fabric show
  rowen submit --follow --name hello --workers 2 --gpus 8 -- sh -c 'echo rank $RANK of $WORLD_SIZE on $ROWEN_NODE'
  rowen queue --all

Press Ctrl-C to stop the cluster.
"
    ));
}

// The file is renamed into place, so that a program that waits for it never reads half of it.
fn write_ready(cluster: &Cluster, gateway: &Gateway, path: &Path) -> Result<()> {
    let (server, agents) = cluster.pids();
    let ready = DevReadyView {
        addr: cluster.addr(),
        agent_pids: agents.into_iter().map(|(node, pid)| (node.to_owned(), pid)).collect(),
        data: cluster.data().to_owned(),
        gateway: gateway.url().to_owned(),
        gateway_pid: gateway.pid(),
        pid: std::process::id(),
        server_pid: server,
        simulated: true,
    };
    rowen_atomic::replace(path, &serde_json::to_vec(&ready)?, 0o666, Flush::Nothing)
        .with_context(|| format!("--ready-file: cannot write {}", path.display()))
}

fn say(text: &str) {
    // The reader may have gone (`| head`); the cluster goes on.
    let _ = line(&Printable::document(text));
}
