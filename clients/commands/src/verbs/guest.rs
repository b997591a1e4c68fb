//! `guest`: serves models on the idle nodes of a Slurm cluster, and shows the result.

pub(super) mod allocation;
mod args;
mod feeder;
mod jobs;
mod partition;
mod services;
mod slurm;
#[cfg(test)]
mod tests;

use std::process::ExitCode;

use rowen_api::v1::GetGuestsRequest;

pub(crate) use self::args::GuestArgs;
use self::{args::GuestVerb, partition::Partition, slurm::Slurm};
use super::session::{client, without_context};
use crate::exit::{DONE, Outcome};
use crate::{global::GlobalArgs, logging, output};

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
        let slurm = Slurm::find()?;
        let partition = Partition::check(&slurm.describe(args.qos.is_some()).await?, &args);
        if let Some(partition::Unprepared { lines, .. }) =
            partition.as_ref().err().and_then(|error| error.downcast_ref())
        {
            session.out.emit(lines, |lines| {
                rowen_terminal::Printable::lines(lines.iter().map(String::as_str))
            })?;
        }
        let partition = partition?;
        rowen_terminal::note(&partition.summary(&args.partition));
        if partition.signals_engines {
            rowen_terminal::note(
                "warning: Slurm signals engines directly, so a preemption fails the streams that cannot be continued; \
                 use proctrack/cgroup without SignalChildrenProcesses",
            );
        }
        if !args.check {
            let _logging = logging::start("rowen-guest");
            Box::pin(feeder::run(&args, slurm, partition, &global.cluster)).await?;
        }
        Ok(ExitCode::from(DONE))
    })
}

/// The fuzz target for the output of Slurm's commands. Empty lines separate the outputs.
pub fn fuzz_guest(text: &str) {
    let _ = check_text(text);
    let _ = slurm::parse_jobs(text);
}

fn check_text(text: &str) -> anyhow::Result<Partition> {
    let mut parts = text.split("\n\n").map(str::to_owned);
    let [config, partitions, nodes, qos] =
        std::array::from_fn(|_| parts.next().unwrap_or_default());
    let args = GuestArgs {
        partition: "guest".into(),
        qos: Some("low".into()),
        time: std::time::Duration::MAX,
        ..GuestArgs::default()
    };
    Partition::check(&slurm::Site { config, partitions, nodes, qos }, &args)
}
