//! The `health` subcommands, which manage the health checks of nodes.

use clap::Subcommand;
use rowen_api::v1::{
    GetHealthPolicyRequest, GetHealthStatusRequest, ResetBreakerRequest, SetHealthPolicyRequest,
};
use rowen_client::Client;
use rowen_spec::{HealthFile, Source};
use rowen_terminal::note;

use super::{
    file::FileArgs,
    session::{Session, WatchArgs},
};
use crate::{
    exit::Outcome,
    output::{checks, words, yaml},
};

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
