//! `guest`: serves models on the idle nodes of a Slurm cluster, and shows the result.

mod accounting;
pub(super) mod allocation;
mod args;
mod control;
mod directory;
mod environment;
mod feeder;
mod jobs;
mod launch;
mod offers;
mod partition;
mod process;
mod remove;
mod services;
mod slurm;
mod snapshot;
#[cfg(test)]
mod tests;
mod waits;
mod way;

use std::process::ExitCode;

use anyhow::{Result, bail};
use rowen_api::v1::GetGuestsRequest;
use rowen_terminal::{Printable, note};

pub(crate) use self::args::GuestArgs;
use self::{args::GuestVerb, partition::Partition, slurm::Slurm};
use super::session::{client, without_context};
use crate::exit::{DONE, Outcome};
use crate::{global::GlobalArgs, output};

/// Runs the subcommand, or submits guest jobs until a signal arrives.
pub(super) fn run(global: &GlobalArgs, args: GuestArgs) -> Outcome {
    if let Some(GuestVerb::Status(args)) = args.verb {
        return client(global, async |session| {
            let colour = session.out.colour;
            let fetch = async |client: &mut rowen_client::Client| {
                client.get_guests(GetGuestsRequest {}).await
            };
            session.list(args.watch, fetch, |guests| output::guest::status(guests, colour)).await
        });
    }
    without_context(global, async |session| {
        let slurm = Slurm::find(&args.pass_env)?;
        match &args.verb {
            Some(GuestVerb::Stop { dir, keep_guests }) => {
                control::stop(dir.dir.as_ref().unwrap_or(&args.dir), *keep_guests, &slurm).await?;
                note("`rowen guest` is stopped.");
            }
            Some(GuestVerb::Remove { dir, wait }) => {
                Box::pin(remove::run(
                    global,
                    &args,
                    dir.dir.as_ref().unwrap_or(&args.dir),
                    *wait,
                    &slurm,
                ))
                .await?;
            }
            _ => {
                process::validate(&args, &slurm).await?;
                let partition = check(&args, &slurm, session.out).await?;
                if args.restart {
                    control::restart(&args.dir, &slurm).await?;
                } else if !args.check {
                    Box::pin(process::run(&args, slurm, partition, &global.cluster)).await?;
                }
            }
        }
        Ok(ExitCode::from(DONE))
    })
}

/// Returns `None` if the feeder must make the check itself, because its clients cannot wait for Slurm.
async fn check(args: &GuestArgs, slurm: &Slurm, out: output::Output) -> Result<Option<Partition>> {
    if control::is_restarted() && !args.check && !args.restart {
        return Ok(None);
    }
    let is_new = !if args.connect {
        directory::is_used(&args.dir)
    } else {
        directory::has_cluster(&args.dir)
    };
    slurm.program("scontrol")?;
    let site = match slurm.describe().await {
        Err(error) if !is_new && !args.check => {
            note(&format!("warning: cannot check the partition yet: {error:#}"));
            return Ok(None);
        }
        result => result?,
    };
    let partition = Partition::check(&site, args);
    if let Some(partition::Unprepared { lines, .. }) =
        partition.as_ref().err().and_then(|error| error.downcast_ref())
    {
        out.emit(lines, |lines| Printable::lines(lines.iter().map(String::as_str)))?;
    }
    let partition = partition?;
    partition.notes().for_each(|text| note(&format!("warning: {text}")));
    if is_new && !args.allow_conflicts && !partition.conflicts.is_empty() {
        bail!(
            "an exempt time, a priority or a shared limit lets guests delay other jobs; change the settings above, or add --allow-conflicts"
        );
    }
    if args.check || args.restart {
        try_submission(args, slurm).await?;
    }
    note(&partition.summary());
    if args.check {
        partition::REMAINING.lines().for_each(note);
    }
    Ok(Some(partition))
}

/// Lets Slurm judge the account, the QOS and the operator's options. Busy or drained nodes are no reason to fail.
async fn try_submission(args: &GuestArgs, slurm: &Slurm) -> Result<()> {
    let gres = format!("--gres=gpu:{}", args.gpus.unwrap_or(1));
    let options = [
        vec![gres],
        args.placement_options(),
        ["--test-only", "--time=1", "--wrap=true"].map(String::from).into(),
    ];
    let Err(error) = slurm.run("sbatch", &options.concat()).await else { return Ok(()) };
    let text = format!("{error:#}").to_lowercase();
    if ["invalid", "unrecognized", "not permitted", "permission denied"]
        .iter()
        .any(|part| text.contains(part))
    {
        return Err(error.context(
            "Slurm rejects guest jobs; check --partition, --qos and the options after `--`",
        ));
    }
    note(&format!("warning: a guest job could not start now: {error:#}"));
    Ok(())
}

/// The fuzz target for the output of Slurm's commands. Empty lines separate the outputs.
pub fn fuzz_guest(text: &str) {
    let args = GuestArgs {
        partition: "guest".into(),
        qos: Some("low".into()),
        time: std::time::Duration::MAX,
        max_jobs: 9,
        ..GuestArgs::default()
    };
    let (site, snapshot) = parse_text(text);
    if let Ok(partition) = Partition::check(&site, &args) {
        let mut way = waits::Waits::default().observe(&snapshot, &partition, 30);
        let demand =
            vec![rowen_api::v1::GuestDemand { workers: 3, gpu_milli: 1_000, ..Default::default() }];
        let guests = rowen_api::v1::Guests { demand, ..Default::default() };
        jobs::Jobs::default().plan((&snapshot, &mut way), &guests, (&partition, &args), 0);
    }
}

fn parse_text(text: &str) -> (slurm::Site, snapshot::Snapshot) {
    let mut parts = text.split("\n\n").map(str::to_owned);
    let [config, partitions, nodes, qos, associations, jobs, reservations] =
        std::array::from_fn(|_| parts.next().unwrap_or_default());
    let (own, others) = snapshot::parse_jobs(&jobs).into_iter().partition(|job| job.is_guest);
    let (parsed, reservations) =
        (snapshot::parse_nodes(&nodes), snapshot::parse_reservations(&reservations));
    let [user, group, default_account] = ["ops", "staff", "lab"].map(String::from);
    (
        slurm::Site {
            config,
            partitions,
            nodes,
            qos,
            associations,
            user,
            group,
            default_account,
            ..Default::default()
        },
        snapshot::Snapshot { now_s: 1_000, own, others, nodes: parsed, reservations },
    )
}
