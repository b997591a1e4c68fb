//! Tests dry runs on a group of replicas.

use rowen_api::v1::{
    dryrun_service_server::DryRunService as _, guarded_request::Kind,
    job_service_server::JobService as _,
};
use tonic::{Code, Request};

use super::*;
use crate::{
    identity::principal::Right,
    leader::set_clock,
    rehearsal::Rehearsal,
    services::{JobApi, dry_run::DryRunApi},
};

fn operator<T>(message: T) -> Request<T> {
    RunningReplica::authorized(message)
}

fn tenant<T>(name: &str, message: T) -> Request<T> {
    let mut request = RunningReplica::authorized_for(name, message);
    request.extensions_mut().get_mut::<Principal>().unwrap().rights = &[Right::SubmitJobs];
    request
}

fn requests(kinds: impl IntoIterator<Item = Kind>) -> v1::DryRunRequest {
    let requests = kinds.into_iter().map(|kind| v1::GuardedRequest { kind: Some(kind) });
    v1::DryRunRequest { requests: requests.collect() }
}

fn cancel(id: &str) -> Kind {
    Kind::CancelJob(v1::CancelJobRequest { request: None, id: id.into() })
}

/// The messages of the effects, and the codes of the rejections.
async fn dry_run(
    server: &Arc<Server>,
    request: Request<v1::DryRunRequest>,
) -> (Vec<String>, Vec<Code>) {
    let result = Box::pin(DryRunApi(server.clone()).dry_run(request)).await.unwrap().into_inner();
    let codes = result.rejections.iter().map(|rejection| Code::from(rejection.code)).collect();
    (result.effects.into_iter().map(|effect| effect.message).collect(), codes)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dry_run_has_the_effects_and_errors_of_its_requests_and_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let leader = group(configs(dir.path()).map(patient), |_, machine| machine).await.remove(0);
    let mut views = leader.log.feed.views.clone();
    in_time("the first tick", views.wait_for(|view| view.now_ms() > 0)).await.unwrap();
    let fabric = rowen_topology::drawing::parse("block a: n[1-2] x2").unwrap();
    leader.log.propose(&Principal::own("test"), None, Command::SetFabric(fabric)).await.unwrap();
    for name in ["lab", "shop"] {
        let resources = Some(v1::Resources { gpus: 1, ..Default::default() });
        let command = vec!["true".into()];
        let spec = v1::JobSpec {
            name: "train".into(),
            workers: 1,
            resources,
            command,
            ..Default::default()
        };
        let request = v1::SubmitJobRequest { spec: Some(spec), ..Default::default() };
        JobApi(leader.clone()).submit_job(tenant(name, request)).await.unwrap();
    }

    // The second request sees the result of the first.
    let found = dry_run(&leader, tenant("shop", requests(["1", "1", "2"].map(cancel)))).await;
    assert_eq!(found.0, ["cancel waiting job 1 (train, user shop)"]);
    assert_eq!(found.1, [Code::FailedPrecondition, Code::NotFound]);

    let forget = || {
        Kind::ForgetNode(v1::ForgetNodeRequest { request: None, name: "n1".into(), checked: true })
    };
    let found = dry_run(&leader, tenant("shop", requests([forget()]))).await;
    assert_eq!(found, (vec![], vec![Code::PermissionDenied]));

    let smaller = rowen_topology::drawing::parse("block a: n1 x2").unwrap();
    let fabric = Some(convert::fabric_to_proto(&smaller));
    let set_fabric = Kind::SetFabric(v1::SetFabricRequest { fabric, ..Default::default() });
    let found = dry_run(&leader, operator(requests([set_fabric]))).await;
    assert_eq!(found.0, ["remove n2 from the fabric, and discard the faults and drains"]);

    let rehearsal = Some(Rehearsal::new((*leader.log.view()).clone()));
    let tomorrow_ms = leader.log.view().now_ms() + 86_400_000;
    let actor = Principal { rehearsal, ..Principal::own("test") };
    assert!(set_clock::advance(&leader.log, &actor, tomorrow_ms).await.unwrap().by_ms > 0);

    let view = leader.log.read().await.unwrap();
    assert!(
        leader.leader.leading().unwrap().clock.now_ms() < tomorrow_ms
            && view.now_ms() < tomorrow_ms
    );
    assert_eq!((view.queue_len(), view.nodes().len()), (2, 2));

    let after = vec![v1::Dependency { condition: "ok".into(), job: "1".into(), satisfied: false }];
    let resources = Some(v1::Resources { gpus: 1, ..Default::default() });
    let (name, command) = ("test".into(), vec!["true".into()]);
    let spec = v1::JobSpec { name, workers: 1, resources, command, after, ..Default::default() };
    let request = v1::SubmitJobRequest { spec: Some(spec), ..Default::default() };
    JobApi(leader.clone()).submit_job(tenant("shop", request)).await.unwrap();
    let found = dry_run(&leader, tenant("shop", requests([cancel("1")]))).await;
    assert!(found.0.len() == 2 && found.0[1].ends_with("job 2 (test, user shop)"), "{found:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dry_run_names_what_a_change_strands() {
    use rowen_state::scheduler::{
        queues::QueueSpec,
        teams::{TeamCommand, TeamSettings},
    };
    let dir = tempfile::tempdir().unwrap();
    let leader = group(configs(dir.path()).map(patient), |_, machine| machine).await.remove(0);
    let mut views = leader.log.feed.views.clone();
    in_time("the first tick", views.wait_for(|view| view.now_ms() > 0)).await.unwrap();
    let listing = Arc::new(std::collections::BTreeSet::from(["team:nlp".to_owned()]));
    let team = TeamSettings {
        account: QueueSpec::named("nlp"),
        queue: Some("small".into()),
        members: None,
        leads: None,
        guarantee_gpus: None,
        token_limits: None,
    };
    for command in [
        Command::SetFabric(rowen_topology::drawing::parse("block a: n1 x2").unwrap()),
        Command::SetQueue(QueueSpec::named("default")),
        Command::SetQueue(QueueSpec::named("small")),
        Command::Team(TeamCommand::Set(Box::new(team))),
        Command::SetQueue(QueueSpec { members: listing.into(), ..QueueSpec::named("closed") }),
    ] {
        leader.log.propose(&Principal::own("test"), None, command).await.unwrap();
    }
    let last = async |kind| dry_run(&leader, operator(requests([kind]))).await.0.pop().unwrap();
    let queue = v1::RemoveQueueRequest { name: "small".into(), ..Default::default() };
    assert!(last(Kind::RemoveQueue(queue)).await.contains("new jobs of team nlp"));
    let team = v1::RemoveTeamRequest { name: "nlp".into(), ..Default::default() };
    assert!(last(Kind::RemoveTeam(team)).await.contains("out of queue closed"));

    let resources = Some(v1::Resources { gpus: 2, ..Default::default() });
    let (name, command) = ("train".into(), vec!["true".into()]);
    let spec = v1::JobSpec { name, workers: 1, resources, command, ..Default::default() };
    let request = v1::SubmitJobRequest { spec: Some(spec), ..Default::default() };
    JobApi(leader.clone()).submit_job(operator(request)).await.unwrap();
    let lower = QueueSpec { user_limit_gpus: Some(1), ..QueueSpec::named("default") };
    let lower =
        v1::SetQueueRequest { request: None, spec: Some(convert::queue_spec_to_proto(&lower)) };
    let request = operator(requests([Kind::SetQueue(lower)]));
    let result = Box::pin(DryRunApi(leader.clone()).dry_run(request)).await.unwrap().into_inner();
    assert_eq!(result.warnings, ["the new limit of 1 GPU is below the request of 1 waiting job"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dry_run_is_not_audited_as_a_denied_request() {
    let dir = tempfile::tempdir().unwrap();
    let leader = group(configs(dir.path()).map(patient), |_, machine| machine).await.remove(0);
    let mut views = leader.log.feed.views.clone();
    in_time("the first tick", views.wait_for(|view| view.now_ms() > 0)).await.unwrap();
    let found = dry_run(&leader, tenant("shop", requests([cancel("7")]))).await;
    assert_eq!(found.1, [Code::NotFound]);
    assert_eq!(leader.audit.take(), []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_power_limit_in_the_past_replaces_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let leader = group(configs(dir.path()).map(patient), |_, machine| machine).await.remove(0);
    let mut views = leader.log.feed.views.clone();
    in_time("the first tick", views.wait_for(|view| view.now_ms() > 0)).await.unwrap();
    let fabric = rowen_topology::drawing::parse("block a: n[1-2] x2").unwrap();
    let domain = format!("site={}", fabric.nodes[0].site);
    leader.log.propose(&Principal::own("test"), None, Command::SetFabric(fabric)).await.unwrap();
    let past = |replace| {
        Kind::SetPowerLimit(v1::SetPowerLimitRequest {
            domain: domain.clone(),
            start_unix_ms: 1,
            end_unix_ms: Some(2),
            replace,
            ..Default::default()
        })
    };
    let found = dry_run(&leader, operator(requests([past(false), past(true)]))).await;
    assert_eq!(found.1, [Code::InvalidArgument]);
}
