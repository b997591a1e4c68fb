//! `guest`: starts, stops and removes the feeder of guest mode, and shows its result.

pub(super) mod allocation;
mod args;

use std::{path::Path, process::ExitCode};

use anyhow::{Result, ensure};
use rowen_api::v1::GetGuestsRequest;
use rowen_feeder::{Config, Shell, Slurm, Unprepared};
use rowen_terminal::{Printable, note};

pub(crate) use self::args::GuestArgs;
use self::args::GuestVerb;
use super::{
    runtime::interrupted,
    serve::survive_hangups,
    session::{client, without_context},
};
use crate::{
    exit::{DONE, Outcome},
    global::GlobalArgs,
    guard::{self, flags::GuardArgs},
    logging,
    output::{self, Output},
};

/// Runs the subcommand, or submits guest jobs until a signal arrives.
pub(super) fn run(global: &GlobalArgs, args: GuestArgs) -> Outcome {
    let (verb, config) = args.split();
    if let Some(GuestVerb::Status(args)) = verb {
        return client(global, async |session| {
            let colour = session.out.colour;
            let fetch = async |client: &mut rowen_client::Client| {
                client.get_guests(GetGuestsRequest {}).await
            };
            session.list(args.watch, fetch, |guests| output::guest::status(guests, colour)).await
        });
    }
    without_context(global, async |session| {
        let slurm = Slurm::find(&config.pass_env)?;
        match &verb {
            Some(GuestVerb::Stop { dir, keep_guests }) => {
                let dir = dir.dir.as_ref().unwrap_or(&config.dir);
                rowen_feeder::stop(dir, *keep_guests, &slurm).await?;
                note("`rowen guest` is stopped.");
            }
            Some(GuestVerb::Remove { dir, wait }) => {
                let dir = dir.dir.as_ref().unwrap_or(&config.dir);
                let confirm = || confirm_removal(global, dir);
                Box::pin(rowen_feeder::remove(&config, dir, *wait, &slurm, &confirm)).await?;
            }
            _ => Box::pin(start(global, &config, slurm, session.out)).await?,
        }
        Ok(ExitCode::from(DONE))
    })
}

/// Checks the site, and then runs or restarts the feeder, unless only the check was requested.
async fn start(global: &GlobalArgs, config: &Config, slurm: Slurm, out: Output) -> Result<()> {
    rowen_feeder::validate(config, &slurm).await?;
    // The gateway would refuse too, but only after `--restart` has stopped its predecessor.
    ensure!(
        !crate::doctor::new_defaults::is_refused_http(&config.gateway_listen, &config.gateway_arg),
        "--gateway-listen: API keys and prompts would be unencrypted; add --gateway-arg=--https-cert=FILE and \
         --gateway-arg=--https-key=FILE, or --gateway-arg=--allow-http"
    );
    let partition = rowen_feeder::check(config, &slurm).await;
    if let Some(Unprepared { lines, .. }) =
        partition.as_ref().err().and_then(|error| error.downcast_ref())
    {
        out.emit(lines, |lines| Printable::lines(lines.iter().map(String::as_str)))?;
    }
    let partition = partition?;
    if config.restart {
        return rowen_feeder::restart(&config.dir, &slurm).await;
    }
    if config.check {
        return Ok(());
    }
    let shell = Shell {
        cluster: &global.cluster,
        interrupted: interrupted()?,
        start_log: |file| Box::new(logging::start_with_copy("rowen-guest", Some(file))),
    };
    survive_hangups()?;
    rowen_feeder::run(config, slurm, partition, shell).await
}

fn confirm_removal(global: &GlobalArgs, dir: &Path) -> Result<()> {
    ensure!(
        global.guard != GuardArgs::Confirm || global.guard.asks(),
        "this command deletes the cluster in {}, and cannot ask without a terminal; add --yes",
        dir.display()
    );
    guard::review_local(global.guard, Output::new(global.output), || {
        Ok(vec![
            "stop `rowen guest`, and cancel its guests".into(),
            format!(
                "delete the cluster in {}, with its models, keys, invoices, batches and backups",
                dir.display()
            ),
            "delete its weights and logs on the nodes, with one Slurm job for each".into(),
        ])
    })
}
