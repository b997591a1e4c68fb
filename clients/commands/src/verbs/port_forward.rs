//! `port-forward`: makes a job's ports available on this machine.

use rowen_client::Client;
use std::{
    net::{IpAddr, Ipv4Addr},
    process::ExitCode,
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, bail};
use clap::Args;
use rowen_api::v1::GetJobRequest;
use rowen_terminal::{ClusterArgs, line, note};
use rowen_views::has_ended;
use tokio::{net::TcpListener, task::JoinSet, time::sleep};

use super::{exec::WorkerArgs, session::Session};
use crate::exit::{DONE, Outcome};

const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// `port-forward`.
#[derive(Debug, Args)]
pub(crate) struct PortForwardArgs {
    #[command(flatten)]
    worker: WorkerArgs,
    /// Ports to forward, such as 8888, 9000:8888 for local port 9000, or :8888 for any free local port [default: the job's own
    /// port, from `rowen submit --port`]
    #[arg(value_name = "[LOCAL:]PORT", value_parser = ports)]
    ports: Vec<(u16, u16)>,
    /// Local address to listen on. Anyone who can reach it can use the forwarded ports.
    #[arg(long, value_name = "IP", default_value_t = Ipv4Addr::LOCALHOST.into())]
    listen: IpAddr,
}

/// Parses a local port and a port in the job.
fn ports(text: &str) -> Result<(u16, u16), String> {
    let (local, remote) = text.split_once(':').unwrap_or((text, text));
    let local = if local.is_empty() { Some(0) } else { local.parse().ok() };
    let remote = remote.parse().ok().filter(|port| *port > 0);
    local
        .zip(remote)
        .ok_or_else(|| "expected PORT or LOCAL:PORT, with ports from 1 to 65535".into())
}

/// Forwards the ports until the job ends.
pub(super) async fn run(session: &mut Session, args: PortForwardArgs) -> Outcome {
    let WorkerArgs { job, rank } = args.worker;
    rowen_attach::check_access(&mut session.client, &job, rank).await?;
    // A name could later refer to another job.
    let found = session.client.get_job(GetJobRequest { id: job.clone(), at_leader: false }).await?;
    let job: Arc<str> = if found.task_of.is_some() { job } else { found.id.to_string() }.into();
    let mut listeners = JoinSet::new();
    if args.ports.is_empty() {
        own_port(&mut session.client, &job, rank).await?;
        // If this machine is a node, the job's own number would take the port from its server.
        let listener = TcpListener::bind((args.listen, 0)).await.context("cannot listen")?;
        line(&format!("Forwarding http://{}/ to job {job}.", listener.local_addr()?))?;
        listeners.spawn(accept(listener, session.cluster.clone(), job.clone(), rank, None));
    }
    for (local, port) in args.ports {
        let failed =
            || format!("cannot listen on local port {local}; use :{port} to select a free port");
        let listener = TcpListener::bind((args.listen, local)).await.with_context(failed)?;
        line(&format!("Forwarding {} to port {port} of job {job}.", listener.local_addr()?))?;
        listeners.spawn(accept(listener, session.cluster.clone(), job.clone(), rank, Some(port)));
    }
    // Open connections outlast an outage, so this command does too.
    while session.client.watch_until(&job, |job| has_ended(job.state())).await.is_err() {
        sleep(RETRY_PAUSE).await;
    }
    note(&format!("Job {job} has ended."));
    Ok(ExitCode::from(DONE))
}

/// The port that the node has given to a worker.
async fn own_port(client: &mut Client, job: &str, rank: u32) -> anyhow::Result<u16> {
    let found = client.get_job(GetJobRequest { id: job.to_owned(), at_leader: false }).await?;
    let port = found.tasks.iter().find(|task| task.rank == rank).map_or(0, |task| task.port);
    match (u16::try_from(port), found.spec.is_some_and(|spec| spec.port)) {
        (Ok(port @ 1..), _) => Ok(port),
        (_, true) => bail!("job {job} has no port yet; try again when it is running"),
        (_, false) => bail!("job {job} has no port of its own; name a port, or submit with --port"),
    }
}

/// Forwards connections to `port`, or else to the worker's own, which changes when the job restarts.
async fn accept(
    listener: TcpListener,
    cluster: ClusterArgs,
    job: Arc<str>,
    rank: u32,
    port: Option<u16>,
) {
    loop {
        let Ok((socket, _)) = listener.accept().await else {
            sleep(RETRY_PAUSE).await;
            continue;
        };
        let (mut client, job) = (cluster.client(), job.clone());
        tokio::spawn(async move {
            let forward = async {
                let port = match port {
                    Some(port) => port,
                    None => own_port(&mut client, &job, rank).await?,
                };
                let forwarded = rowen_attach::forward(&mut client, &job, rank, port, socket).await;
                forwarded.with_context(|| format!("cannot forward a connection to port {port}"))
            };
            if let Err(error) = forward.await {
                note(&format!("{error:#}"));
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_local_port_defaults_to_the_jobs_port() {
        let cases = [("8888", Some((8888, 8888))), ("1:2", Some((1, 2))), (":2", Some((0, 2)))];
        let invalid = ["", "0", "1:", "65536", "1:2:3", "http"].map(|text| (text, None));
        for (text, expect) in cases.into_iter().chain(invalid) {
            assert_eq!(ports(text).ok(), expect, "{text}");
        }
    }
}
