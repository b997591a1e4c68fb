//! Keeps the pod scheduler away from the fillers that run no pods. `identity/rights.rs` does the same for jobs.

use rowen_api::v1::{
    FillerSpec,
    change_pods_request::{Change, Submit, submit::Spec},
};
use rowen_state::{model::FillerId, scheduler::fillers::Filler};
use tonic::Status;

use crate::{identity::principal::Principal, server::Server};

/// This applies to operators too, because `rowen-kube` may have an operator's certificate. Apply ignores the changes to
/// jobs that run no pods.
pub(crate) async fn check_change(
    server: &Server,
    principal: &Principal,
    change: &Change,
) -> Result<(), Status> {
    match change {
        Change::Submit(Submit { spec: Some(Spec::Filler(spec)), .. }) => {
            if principal.is_pod_scheduler() && !only_holds_resources(spec) {
                return Err(deny(
                    server,
                    principal,
                    "deploy a filler with settings that pods do not use",
                ));
            }
            check_filler(server, principal, server.log.read().await?.filler_named(&spec.name))
        }
        Change::Resize(resize) => check_filler(
            server,
            principal,
            server.log.read().await?.fillers().get(FillerId(resize.filler)),
        ),
        _ => Ok(()),
    }
}

/// Fails if the filler exists and runs no pods.
pub(crate) fn check_filler(
    server: &Server,
    principal: &Principal,
    filler: Option<&Filler>,
) -> Result<(), Status> {
    if filler.is_some_and(|filler| filler.spec.serving.pods.is_none()) {
        return Err(deny(server, principal, "change a filler that runs no pods"));
    }
    Ok(())
}

/// Other settings could attract the requests for a hosted model, guarantee GPUs, or download files to the nodes.
fn only_holds_resources(spec: &FillerSpec) -> bool {
    let FillerSpec {
        name, tenant, resources, value_micros, notice_ms, command, max_instances, ..
    } = spec.clone();
    *spec
        == FillerSpec {
            name,
            tenant,
            resources,
            value_micros,
            notice_ms,
            command,
            max_instances,
            ..Default::default()
        }
}

fn deny(server: &Server, principal: &Principal, what: &str) -> Status {
    server.audit.denied(principal.to_string(), what.into());
    Status::permission_denied(format!(
        "the pod scheduler cannot {what}; run `rowen filler` as an operator"
    ))
}
