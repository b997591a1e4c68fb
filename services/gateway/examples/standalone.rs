//! The gateway as a program of its own, so that a benchmark can use a release build without building all of `rowen`.

use std::path::PathBuf;

use clap::Parser;
use rowen_client::Options;
use rowen_gateway::{Config, Gateway};
use tokio::signal::unix::{SignalKind, signal};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Runs a gateway. The options are those of `rowen gateway`.
#[derive(Parser)]
struct Args {
    /// Ignored, so that the command line of `rowen gateway` works unchanged.
    #[arg(value_parser = ["gateway"])]
    subcommand: Option<String>,
    #[arg(long, env = "ROWEN_ADDR", value_delimiter = ',', required = true)]
    addr: Vec<String>,
    #[arg(long, env = "ROWEN_TLS")]
    tls: Option<PathBuf>,
    #[arg(long)]
    listen: String,
    #[arg(long)]
    data_dir: PathBuf,
    #[arg(long)]
    max_connections: Option<usize>,
    #[arg(long)]
    threads: Option<usize>,
    #[arg(long)]
    batch_store: Option<String>,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    let cluster = Options { addrs: args.addr, tls: args.tls, ..Options::default() };
    let mut config = Config::new(args.listen, args.data_dir, cluster);
    config.max_connections = args.max_connections.unwrap_or(config.max_connections);
    config.threads = args.threads.unwrap_or(config.threads);
    config.batch_store = args.batch_store;
    let mut terminate = signal(SignalKind::terminate())?;
    let gateway = Gateway::start(config).await?;
    terminate.recv().await;
    gateway.stop().await;
    Ok(())
}
