//! The life of a `rowen guest` process: it starts the servers and the feeder, and ends or restarts them at a signal.

use std::{net::TcpListener, path::absolute};

use anyhow::{Context as _, Result, ensure};
use rowen_client::Client;
use rowen_terminal::ClusterArgs;
use tokio::{
    process::Command,
    signal::unix::{SignalKind, signal},
    time::sleep,
};

use super::{
    args::GuestArgs,
    control::{self, Restart},
    directory::{Directory, open_log},
    feeder::{Feeder, TURN},
    launch::Launcher,
    partition::Partition,
    services::Services,
    slurm::{Slurm, output},
};
use crate::{
    logging,
    verbs::{runtime::interrupted, serve::survive_hangups},
};

/// Rejects the options with which no guest could run.
pub(super) async fn validate(args: &GuestArgs, slurm: &Slurm) -> Result<()> {
    ensure!(args.node_dir.is_absolute(), "--node-dir: must be an absolute path");
    ensure!(
        args.sbatch
            .iter()
            .all(|word| !word.starts_with("--export") || word.starts_with("--export=ALL")),
        "guests need this command's paths; use --pass-env or --export=ALL,NAME=VALUE to add a variable"
    );
    for name in super::environment::withheld_addresses(&args.pass_env) {
        rowen_terminal::note(&format!(
            "warning: guests do not receive {name}, because their tasks could read its password; to pass it, add --pass-env {name}"
        ));
    }
    // An invalid option is reported before a later `--help` takes effect.
    for (verb, options) in [("agent", &args.agent_arg), ("gateway", &args.gateway_arg)] {
        if !options.is_empty() {
            output(
                &format!("--{verb}-arg"),
                Command::new(&slurm.rowen).arg(verb).args(options).arg("--help"),
            )
            .await?;
        }
    }
    // The gateway would refuse too, but only after `--restart` has stopped its predecessor.
    ensure!(
        !crate::doctor::new_defaults::is_refused_http(&args.gateway_listen, &args.gateway_arg),
        "--gateway-listen: API keys and prompts would be unencrypted; add --gateway-arg=--https-cert=FILE and \
         --gateway-arg=--https-key=FILE, or --gateway-arg=--allow-http"
    );
    if let Some(addr) = &args.advertise {
        ensure!(
            addr.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok()),
            "--advertise: must be HOST:PORT"
        );
        let _ = tokio::net::lookup_host(addr)
            .await
            .with_context(|| format!("--advertise: cannot resolve {addr}"))?;
    }
    Ok(())
}

/// Runs until a signal arrives. `partition` is `None` if the check is still to be made.
pub(super) async fn run(
    args: &GuestArgs,
    slurm: Slurm,
    partition: Option<Partition>,
    cluster: &ClusterArgs,
) -> Result<()> {
    let (mut interrupted, mut released) = (interrupted()?, signal(SignalKind::user_defined1())?);
    survive_hangups()?;
    let mut directory = Directory::open(&args.dir, control::restart_error())?;
    let path = directory.path.clone();
    let _logging =
        logging::start_with_copy("rowen-guest", Some(open_log(&path.join("feeder.log"))?));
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
    args: &'a GuestArgs,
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
    super::allocation::private_dir(&shared)?;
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
