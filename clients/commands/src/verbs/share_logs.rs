//! `cluster share-logs` and `tenant share-logs`: show or change who can read the logs of other users' jobs.

use clap::{Args, builder::BoolishValueParser};
use rowen_api::v1::{GetLogSharingRequest, LogSharing, SetLogSharingRequest};

use super::session::Session;
use crate::exit::Outcome;

/// The new setting.
#[derive(Debug, Args)]
pub(crate) struct ShareLogsArgs {
    /// Whether to share the logs [default: show the current setting]
    #[arg(value_name = "on|off", value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    setting: Option<bool>,
}

/// `tenant` is `None` for the whole cluster.
pub(super) async fn run(
    session: &mut Session,
    tenant: Option<String>,
    args: ShareLogsArgs,
) -> Outcome {
    let sharing = match args.setting {
        None => session.client.get_log_sharing(GetLogSharingRequest {}).await?,
        Some(is_shared) => {
            let tenant = tenant.clone().unwrap_or_default();
            session
                .client
                .set_log_sharing(SetLogSharingRequest { request: None, tenant, is_shared })
                .await?
        }
    };
    session.done(&sharing, &describe(&sharing, tenant.as_ref()))
}

fn describe(sharing: &LogSharing, tenant: Option<&String>) -> String {
    const PRIVATE: &str =
        "Only a job's user and operators can read its logs, unless the job shares them.";
    match tenant {
        _ if sharing.is_cluster_wide => {
            "The cluster shares logs: everybody who can view a job or a filler can read its logs."
                .into()
        }
        Some(tenant) if sharing.tenants.contains(tenant) => {
            format!("The users of {tenant} can read the logs of all its jobs and fillers.")
        }
        None if !sharing.tenants.is_empty() => {
            format!(
                "{PRIVATE} These tenants share logs among their users: {}.",
                sharing.tenants.join(", ")
            )
        }
        _ => PRIVATE.into(),
    }
}
