//! `cluster wait`: blocks until a cluster that is being set up has its replicas and nodes.

use std::time::Duration;

use clap::Args;
use rowen_api::v1::{GetStatusRequest, ListNodesRequest};
use rowen_client::{CallError, Client, may_pass};
use rowen_views::ClusterView;
use tokio::time::{Instant, sleep, timeout_at};

use super::session::Session;
use crate::exit::{Outcome, WAIT_EXPIRED};
use crate::output::words::count;

const POLL: Duration = Duration::from_millis(200);

/// `cluster wait`.
#[derive(Debug, Args)]
pub(crate) struct WaitArgs {
    /// Number of voting replicas that must be running.
    #[arg(long, value_name = "N", default_value_t = 1)]
    voters: u64,
    /// Number of nodes whose agents must be connected.
    #[arg(long, value_name = "N", default_value_t = 0)]
    nodes: u64,
    /// Exit with code 124 after this time.
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = rowen_spec::duration)]
    timeout: Duration,
}

pub(super) async fn run(session: &mut Session, args: WaitArgs) -> Outcome {
    let (deadline, mut missing) =
        (Instant::now() + args.timeout, "a replica has not responded".to_owned());
    while let Ok(result) = timeout_at(deadline, check(&mut session.client, &args)).await {
        missing = match result {
            Ok(Ok(view)) => return session.done(&view, "The cluster is ready."),
            Ok(Err(missing)) => missing,
            Err(CallError::Refused { status }) if may_pass(&status) => status.message().to_owned(),
            // The first replica creates the operator's certificate.
            Err(
                error @ (CallError::NoCertificate(_)
                | CallError::Unreachable { .. }
                | CallError::Silent { .. }),
            ) => error.to_string(),
            Err(error) => return Err(error.into()),
        };
        if Instant::now() + POLL >= deadline {
            break;
        }
        sleep(POLL).await;
    }
    rowen_terminal::note(&format!(
        "the cluster is not ready after {} s: {missing}",
        args.timeout.as_secs()
    ));
    Ok(WAIT_EXPIRED.into())
}

/// The inner error describes what is still missing.
async fn check(
    client: &mut Client,
    args: &WaitArgs,
) -> Result<Result<ClusterView, String>, CallError> {
    let request =
        GetStatusRequest { ask_replicas: true, skip_invariants: true, list_problems: true };
    let status = client.get_status(request).await?;
    let view = ClusterView::new(&status);
    let voters =
        view.replicas.iter().filter(|one| !one.down && one.role != "learner").count() as u64;
    if voters < args.voters {
        let found = count(voters, "running voter");
        return Ok(Err(format!(
            "it has only {found} of {}; read the logs of the other replicas",
            args.voters
        )));
    }
    if let Some((id, change)) =
        view.replicas.iter().find_map(|one| Some((one.id, one.pending.as_ref()?)))
    {
        return Ok(Err(format!("replica {id} is still {change}; see `rowen cluster status`")));
    }
    if let Some(problem) =
        status.problem_details.into_iter().find(|one| one.kind == "replica_not_ready")
    {
        return Ok(Err(problem.message));
    }
    if args.nodes > 0 {
        let nodes = client.list_nodes(ListNodesRequest {}).await?.nodes;
        let up = nodes.iter().filter(|node| node.state == "up").count() as u64;
        if up < args.nodes {
            let found = count(up, "connected node");
            return Ok(Err(format!(
                "it has only {found} of {}; read the logs of the other agents",
                args.nodes
            )));
        }
    }
    Ok(Ok(view))
}
