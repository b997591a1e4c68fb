//! The life of a `rowen guest` process: it starts the servers and the feeder, and ends or restarts them at a signal.

use std::{any::Any, fs::File, net::TcpListener, path::absolute};

use anyhow::{Context as _, Result};
use futures::future::{BoxFuture, LocalBoxFuture};
use rowen_client::Client;
use rowen_terminal::ClusterArgs;
use tokio::{
    signal::unix::{SignalKind, signal},
    time::sleep,
};

use crate::{
    config::Config,
    control::{self, Restart},
    directory::{Directory, open_log, private_dir},
    feeder::{Feeder, TURN},
    launch::Launcher,
    partition::Partition,
    services::Services,
    slurm::Slurm,
};

/// The parts of a daemon that all of Rowen's daemons share, which the binary provides.
pub struct Shell<'a> {
    /// Selects the cluster, if the feeder starts none.
    pub cluster: &'a ClusterArgs,
    /// Completes at SIGTERM or SIGINT.
    pub interrupted: BoxFuture<'static, ()>,
    /// Starts logging, with a copy in the file. Logging ends when the result is dropped.
    pub start_log: fn(File) -> Box<dyn Any>,
}

/// Runs until a signal arrives. `partition` is `None` if the check is still to be made.
pub fn run<'a>(
    args: &'a Config,
    slurm: Slurm,
    partition: Option<Partition>,
    shell: Shell<'a>,
) -> LocalBoxFuture<'a, Result<()>> {
    Box::pin(serve(args, slurm, partition, shell))
}

async fn serve(
    args: &Config,
    slurm: Slurm,
    partition: Option<Partition>,
    shell: Shell<'_>,
) -> Result<()> {
    let Shell { cluster, mut interrupted, start_log } = shell;
    let mut released = signal(SignalKind::user_defined1())?;
    let mut directory = Directory::open(&args.dir, control::restart_error())?;
    let path = directory.path.clone();
    let _logging = start_log(open_log(&path.join("feeder.log"))?);
    let _ = Restart::take(&path); // It was meant for an earlier run.
    let (mut services, earlier) = (Services::default(), control::take_listener()?);
    let started = start(args, &slurm, cluster, (&directory, &mut services), earlier.as_ref()).await;
    let (client, launcher) = match started {
        Ok(started) => started,
        Err(error) => {
            tracing::error!("cannot start: {error:#}");
            services.stop(false).await;
            directory.flush();
            return Err(Restart::undo(error, earlier));
        }
    };
    drop(earlier);
    let own = Restart::own(&slurm)?;
    tracing::info!("submitting Slurm jobs named {} while fillers lack instances", launcher.name);
    let mut feeder = Feeder::new(slurm, client, &mut directory, launcher, partition);
    loop {
        tokio::select! {
            () = &mut interrupted => break,
            _ = released.recv() => {
                let restart = Restart::take(&path);
                tracing::info!("{}, and keeping the guests", if restart.is_some() { "restarting" } else { "stopping" });
                let listener = services.stop(restart.is_some()).await;
                directory.flush();
                return restart.map_or(Ok(()), |restart| Err(restart.replace(&own, listener)));
            }
            () = sleep(TURN) => {}
        }
        services.revive();
        feeder.turn().await;
    }
    let result = feeder.stop().await.inspect_err(|error| tracing::error!("{error:#}"));
    services.stop(false).await;
    result
}

async fn start<'a>(
    args: &'a Config,
    slurm: &Slurm,
    cluster: &ClusterArgs,
    (directory, services): (&Directory, &mut Services),
    listener: Option<&TcpListener>,
) -> Result<(Client, Launcher<'a>)> {
    let name = directory.name.clone();
    let shared = args
        .shared_dir
        .as_ref()
        .map_or(Ok(directory.path.join("jobs")), |shared| absolute(shared.join(&name)))?;
    private_dir(&shared)?;
    let mut client = match args.connect {
        true => cluster.client(),
        false => {
            services
                .start(
                    args,
                    &slurm.rowen,
                    directory,
                    listener.map(TcpListener::try_clone).transpose()?,
                )
                .await?
        }
    };
    let mut launcher =
        Launcher { args, name, shared, addr: services.addr.clone(), token: String::new() };
    launcher
        .renew_token(&mut client)
        .await
        .context("guests need a cluster with TLS and join tokens")?;
    Ok((client, launcher))
}
