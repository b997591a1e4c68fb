//! The `health` subcommands, which manage the health checks of nodes.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use rowen_api::v1::{
    GetHealthPolicyRequest, GetHealthStatusRequest, HealthCheck, ResetBreakerRequest,
    SetHealthPolicyRequest,
};
use rowen_client::Client;
use rowen_spec::{HealthFile, Source};
use rowen_terminal::note;
use rowen_views::CheckTriedView;

use super::{
    file::FileArgs,
    session::{Session, WatchArgs},
};
use crate::{
    exit::{DONE, FAILED, Outcome, UsageError},
    output::{checks, words, yaml},
};

/// The largest file that `health try` reads.
const MAX_OUTPUT_BYTES: u64 = 16 << 20;

/// Subcommands of `rowen health`.
#[derive(Debug, Subcommand)]
pub(crate) enum ChecksVerb {
    /// Show the checks, the circuit breaker, and the nodes that are suspect, in repair or on probation.
    #[command(after_help = "Example:\n  rowen health status --watch")]
    Status(WatchArgs),
    /// Replace the health checks, and the rules for repair and probation.
    #[command(after_help = "Example:\n  rowen health set health.yaml")]
    Set(FileArgs),
    /// Print the health policy with its defaults, as a file for `rowen health set`.
    #[command(after_help = "Example:\n  rowen health get")]
    Get,
    /// Reset the circuit breaker, so that checks can take nodes out of service again.
    #[command(after_help = "Example:\n  rowen health reset")]
    Reset,
    /// Show the result that a check would have with some saved output.
    ///
    /// This command reads the output as an agent does, and does not need a cluster. It exits with 0 if the result is
    /// `ok`, and otherwise with 1.
    #[command(after_help = "Example:\n  rowen health try --format dcgm --exit-code 226 diag.json")]
    Try(TryArgs),
}

/// `health try`.
#[derive(Debug, Args)]
pub(crate) struct TryArgs {
    /// File with the output of the check's command, or `-` for standard input.
    #[arg(value_name = "FILE")]
    file: String,
    /// Format of the check, as in a health policy.
    #[arg(long, value_name = "FORMAT", value_parser = ["nagios", "exit-code", "dcgm", "nccl"])]
    format: String,
    /// Exit code of the check's command; required for the formats nagios and exit-code [default: 0]
    #[arg(long, value_name = "CODE", required_if_eq_any = [("format", "nagios"), ("format", "exit-code")])]
    exit_code: Option<u8>,
    /// Lowest acceptable average bus bandwidth for the format nccl, in GB/s [default: none]
    #[arg(long, value_name = "NUMBER", value_parser = bandwidth_mbs)]
    min_bandwidth: Option<u64>,
}

pub(super) async fn run(session: &mut Session, verb: ChecksVerb) -> Outcome {
    match verb {
        ChecksVerb::Status(args) => {
            let colour = session.out.colour;
            let fetch = async |client: &mut Client| {
                client.get_health_status(GetHealthStatusRequest {}).await
            };
            session.list(args.watch, fetch, |status| checks::status(status, colour)).await
        }
        ChecksVerb::Set(args) => set(session, args).await,
        ChecksVerb::Try(args) => try_output(session, args),
        ChecksVerb::Get => {
            let file =
                HealthFile::new(session.client.get_health_policy(GetHealthPolicyRequest {}).await?);
            let yaml = yaml(&file)?;
            session.print(&file, |_| yaml)
        }
        ChecksVerb::Reset => {
            let done = session.client.reset_breaker(ResetBreakerRequest { request: None }).await?;
            session.print(&done, |_| "The circuit breaker is reset.".to_owned())
        }
    }
}

async fn set(session: &mut Session, args: FileArgs) -> Outcome {
    let policy = Some(HealthFile::policy(&Source::read(&args.file, args.format)?)?);
    let done =
        session.client.set_health_policy(SetHealthPolicyRequest { request: None, policy }).await?;
    let checks = session.client.get_health_status(GetHealthStatusRequest {}).await?.checks;
    for check in checks.iter().filter(|check| check.nodes == 0) {
        note(&format!(
            "warning: check {} applies to no node; review its gpu_model and labels",
            check.name
        ));
    }
    session.print(&done, |_| {
        format!("The health policy has {}.", words::count(checks.len() as u64, "check"))
    })
}

fn try_output(session: &Session, args: TryArgs) -> Outcome {
    let TryArgs { file, format, exit_code, min_bandwidth } = args;
    if min_bandwidth.is_some() && format != "nccl" {
        return Err(UsageError("--min-bandwidth applies only to --format nccl".into()).into());
    }
    let output = rowen_spec::read_text(&file, MAX_OUTPUT_BYTES)?;
    let min_bandwidth_mbs = min_bandwidth.unwrap_or(0);
    let check = HealthCheck { format: Some(format), min_bandwidth_mbs, ..HealthCheck::default() };
    let result = rowen_agent::try_check_output(&check, exit_code.unwrap_or(0).into(), &output);
    let view = CheckTriedView { status: result.status, message: result.message };
    session.print(&view, |CheckTriedView { status, message }| match message.is_empty() {
        true => status.clone(),
        false => format!("{status}: {message}"),
    })?;
    Ok(ExitCode::from(if view.status == "ok" { DONE } else { FAILED }))
}

/// Parses GB/s into MB/s.
fn bandwidth_mbs(text: &str) -> Result<u64, String> {
    let mbs = rowen_spec::millionths(text).ok().map(|millionths| millionths / 1_000);
    mbs.filter(|mbs| *mbs > 0)
        .ok_or("use a number in GB/s without the unit, such as 400".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{global::GlobalArgs, verbs::session::client};

    #[test]
    fn saved_output_is_tried_without_a_cluster() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "# Avg bus bandwidth : 371.5\r\n").unwrap();
        let exit_code = |least: &str| {
            let args = TryArgs {
                file: file.path().to_str().unwrap().to_owned(),
                format: "nccl".into(),
                exit_code: None,
                min_bandwidth: Some(bandwidth_mbs(least).unwrap()),
            };
            client(&GlobalArgs::default(), async |session| try_output(session, args)).unwrap()
        };
        assert_eq!(["371.5", "371.6"].map(exit_code), [DONE, FAILED].map(ExitCode::from));
    }
}
