//! The command line of `rowen-kube`.

use std::{io::IsTerminal as _, net::SocketAddr, path::PathBuf, process::ExitCode};

use anyhow::Context as _;
use clap::Parser;
use rowen_api::v1;
use rowen_kube::Config;
use tracing_subscriber::EnvFilter;

const MAX_CONFIG_BYTES: u64 = 1 << 20;

/// Schedule Kubernetes pods in Rowen's queues.
///
/// It connects to Kubernetes with KUBECONFIG or its pod's service account, and to Rowen with a certificate of the role
/// `kube`. An operator's certificate or ROWEN_TOKEN also works. Set ROWEN_LOG to change the log level.
#[derive(Parser)]
#[command(version)]
struct Args {
    /// YAML file that maps namespaces to teams, tenants and queues.
    #[arg(long, value_name = "FILE", required_unless_present = "check_idle")]
    config: Option<String>,
    /// Control plane addresses as HOST:PORT, comma-separated.
    #[arg(long, env = "ROWEN_ADDR", value_delimiter = ',', required_unless_present = "check")]
    addr: Vec<String>,
    /// Directory with `ca.crt`, `tls.crt` and `tls.key` [default: no TLS]
    #[arg(long, env = "ROWEN_TLS", value_name = "DIR")]
    tls: Option<PathBuf>,
    /// Namespace of the Lease with which several copies elect one [default: the current namespace]
    #[arg(long, value_name = "NAME")]
    lease_namespace: Option<String>,
    /// Address that serves /healthz, /readyz and /metrics over plain HTTP [default: none]
    #[arg(long, value_name = "IP:PORT")]
    listen: Option<SocketAddr>,
    /// Exit at once, with an error if any job of pods is running.
    #[arg(long, conflicts_with_all = ["config", "check"])]
    check_idle: bool,
    /// Validate the configuration, print it as it was read, and exit.
    #[arg(long)]
    check: bool,
}

#[tokio::main(worker_threads = 2)]
async fn main() -> ExitCode {
    let filter =
        EnvFilter::try_from_env("ROWEN_LOG").unwrap_or_else(|_| "warn,rowen_kube=info".into());
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr);
    log.with_ansi(std::io::stderr().is_terminal()).init();
    let Err(error) = run(Args::parse()).await else { return ExitCode::SUCCESS };
    eprintln!("error: {error:#}");
    ExitCode::FAILURE
}

async fn run(args: Args) -> anyhow::Result<()> {
    let token = std::env::var("ROWEN_TOKEN").ok().filter(|token| !token.is_empty());
    let addrs = args.addr.iter().map(|addr| addr.trim().to_owned()).collect();
    let rowen = rowen_client::Options { addrs, tls: args.tls, token, read: None };
    let Some(path) = args.config else { return check_idle(rowen).await };
    let read =
        || Config::parse(&rowen_text::without_fences(rowen_text::read(&path, MAX_CONFIG_BYTES)?));
    let config = read().with_context(|| path.clone())?;
    let reachable = config.check_reachable().context(path);
    if args.check {
        reachable?;
        return Ok(serde_json::to_writer_pretty(std::io::stdout(), &config)?);
    }
    if let Err(error) = reachable {
        tracing::warn!("{error:#}");
    }
    rowen_kube::run(config, rowen, args.lease_namespace, args.listen).await
}

async fn check_idle(rowen: rowen_client::Options) -> anyhow::Result<()> {
    let state =
        rowen_client::Client::new(rowen).get_pod_state(v1::GetPodStateRequest::default()).await;
    let workloads = state.context("cannot check for running jobs")?.workloads;
    let owners =
        workloads.iter().filter(|one| !one.allocations.is_empty()).flat_map(|one| &one.owner);
    let jobs = owners.filter(|owner| owner.kind() == v1::OwnerKind::Job).count();
    anyhow::ensure!(jobs == 0, "jobs are still running ({jobs}); wait for them or cancel them");
    Ok(())
}
