//! Compares the authorization table with an independently written policy that lists, by name, who may call each RPC.

use std::collections::BTreeMap;

use prost::Message as _;
use rowen_state::{
    access::{Role, SecretHash, Token},
    command::{Command, Entry},
    commerce::{
        market::{BuyerSpec, Trade},
        members::{MemberChange, MemberCommand},
    },
    model::NodeId,
};
use sha2::{Digest as _, Sha256};

use super::{authentication::TENANT, *};
use crate::{
    identity::{
        principal::{Proof, Scope},
        rights::Kind,
    },
    system_time::unix_s,
};

/// What each caller may call: RPCs, all RPCs of a service as `Service/*`, or a word for many. Every caller may also ask
/// whether a replica is healthy, and as whom the replica knows it.
const POLICY: &[(&str, &[&str])] = &[
    ("replica/r1", &["ReplicaService/*", "RaftTransport/*", "ClusterService/AdmitReplica"]),
    ("agent/n1", &["AgentService/*", "JoinService/RenewCertificate"]),
    ("login/l1", &["TeamsService/IntroduceUser", "JoinService/RenewCertificate"]),
    ("gateway/g1", &["BatchService/*", "GatewayService/*", "JoinService/RenewCertificate"]),
    (
        "kube/k1",
        &[
            "PodService/*",
            "JobService/CancelJob",
            "JobService/RequeueJob",
            "FillerService/RemoveFiller",
        ],
    ),
    ("tenant/lab", &["see jobs", "submit jobs"]),
    ("operator/ann", &["operate"]),
    ("token viewer", &["see jobs", "see all"]),
    ("token viewer of lab", &["see jobs"]),
    ("token submitter", &["see jobs", "submit jobs", "see all", "use models"]),
    ("token submitter of lab", &["see jobs", "submit jobs"]),
    (
        "token auditor",
        &[
            "see jobs",
            "see all",
            "ConsoleService/ListActivity",
            "AccessService/ReadAudit",
            "see market",
        ],
    ),
    ("token billing", &["see usage", "see market"]),
    ("token buyer of lab", &["see jobs", "submit jobs", "see market", "buy"]),
    ("token member of lab", &["see jobs", "submit jobs", "see market", "buy"]),
    ("token admin of lab", &["see jobs", "submit jobs", "see market", "buy", "TeamService/*"]),
    ("token payments", &["MarketService/RecordPayment"]),
    ("token operator", &["operate"]),
    ("on this machine, without TLS", &["operate", "machines"]),
    ("nobody", &[]),
    ("another Unix user, without TLS", &[]),
    ("elsewhere, without TLS", &[]),
    ("a revoked certificate", &[]),
    ("an unknown token", &[]),
    ("an expired token", &[]),
];

const SEE_JOBS: &[&str] = &[
    "AccessService/GetLogSharing",
    "QueueService/GetLedger",
    "QueueService/GetReport",
    "QueueService/ListLimits",
    "ConsoleService/GetJobGpus",
    "ConsoleService/ListIdleJobs",
    "JobService/GetJob",
    "JobService/ListJobs",
    "JobService/ListEndedJobs",
    "JobService/WhyJob",
    "JobService/WatchJob",
    "JobService/ReadLogs",
    "FillerService/ReadInstanceLogs",
    "FillerService/GetEndpoints",
];
const SUBMIT_JOBS: &[&str] = &[
    "AccessService/SetLogSharing",
    "ConsoleService/CopyJob",
    "ConsoleService/GetJobTemplate",
    "JobService/DescribeQueues",
    "JobService/PlanJob",
    "JobService/SubmitJob",
    "JobService/SubmitJobs",
    "JobService/CancelJob",
    "JobService/RequeueJob",
    "JobService/ChangeJob",
    "JobService/ChangeJobs",
    "DryRunService/DryRun",
    "SessionService/Enter",
    "SessionService/SignalStep",
    "AccessService/SetSecret",
    "AccessService/ListSecrets",
    "AccessService/RemoveSecret",
    "TeamsService/ChangeTeamMembers",
    "TeamsService/SetDefaultTeam",
];
/// Shows how much of the cluster is used and reserved, and by whom, but no jobs.
const SEE_USAGE: &[&str] = &[
    "QueueService/GetLedger",
    "QueueService/GetReport",
    "QueueService/ListLimits",
    "QueueService/ListQueues",
    "CalendarService/ListReservations",
    "CalendarService/GetInventory",
    "CalendarService/GetPower",
    "ClusterService/GetStatus",
    "ConsoleService/GetOverview",
    "TeamsService/ListTeams",
];
/// All other RPCs that show the cluster and change nothing.
const SEE_ALL: &[&str] = &[
    "JobService/WhatIf",
    "ConsoleService/GetFleet",
    "NodeService/ListNodes",
    "NodeService/GetNode",
    "NodeService/GetNodeHealth",
    "NodeService/GetHealthStatus",
    "FabricService/GetFabric",
    "FabricService/ListHealth",
    "FillerService/ListFillers",
    "FillerService/GetFiller",
    "FillerService/ReadFillerStory",
    "ClusterService/WatchOccupancy",
    "ServerReflection/*",
];
const SEE_MARKET: &[&str] = &[
    "ConsoleService/GetEarnings",
    "ConsoleService/GetTraffic",
    "MarketService/GetInvoice",
    "MarketService/GetLease",
    "MarketService/ListBuyers",
    "MarketService/ListLeases",
    "MarketService/ListOffers",
    "MarketService/ListPrices",
    "MarketService/ReadBilling",
    "ModelService/GetKey",
    "ModelService/GetKeyUsage",
    "ModelService/ListBatches",
    "ModelService/ListStoredFiles",
    "ModelService/ListKeys",
    "ModelService/ListModels",
    "TeamService/ListMembers",
];
const BUY: &[&str] = &[
    "MarketService/BuyLease",
    "MarketService/ChangeLeaseKeys",
    "MarketService/EndLease",
    "MarketService/ExtendLease",
    "MarketService/GetQuote",
    "MarketService/PreviewLease",
    "ModelService/CancelBatch",
    "ModelService/DeleteStoredFile",
    "ModelService/CreateKey",
    "ModelService/RevokeKey",
    "ModelService/SetKey",
    "TeamService/RotateToken",
    "TeamService/SetPrivacy",
];
const ANYBODY: &[&str] = &[
    "Health/*",
    "AccessService/WhoAmI",
    "AccessService/GetLogin",
    "AccessService/Login",
    "AccessService/Logout",
    "ConsoleService/CreateLink",
    "ConsoleService/RedeemLink",
    "ConsoleService/GetInvitation",
    "ConsoleService/OpenSession",
    "JoinService/GetAuthority",
    "JoinService/JoinGateway",
    "JoinService/JoinLoginNode",
    "JoinService/JoinNode",
    "JoinService/JoinReplica",
];
/// Called by machines only. No person may call them.
const MACHINES: &[&str] = &[
    "ReplicaService/*",
    "RaftTransport/*",
    "AgentService/*",
    "BatchService/*",
    "GatewayService/*",
    "JoinService/RenewCertificate",
];

fn is_in(list: &[&str], service: &str, method: &str) -> bool {
    list.iter().any(|entry| {
        let (known, rpc) = entry.split_once('/').unwrap_or((entry, ""));
        known == service && (rpc == "*" || rpc == method)
    })
}

fn allows(may: &[&str], service: &str, method: &str) -> bool {
    let found = |list| is_in(list, service, method);
    found(ANYBODY)
        || may.iter().any(|word| match *word {
            "see jobs" => found(SEE_JOBS),
            "submit jobs" => found(SUBMIT_JOBS),
            "see usage" => found(SEE_USAGE),
            "see all" => found(SEE_USAGE) || found(SEE_ALL),
            "see market" => found(SEE_MARKET),
            "buy" => found(BUY),
            "use models" => (found(BUY) || found(SEE_MARKET)) && service == "ModelService",
            "machines" => found(MACHINES),
            "operate" => !found(MACHINES) && method != "IntroduceUser",
            rpc => is_in(&[rpc], service, method),
        })
}

fn secret(name: &str) -> SecretHash {
    Sha256::digest(format!("rowen_{name}")).into()
}

/// A state with the tokens and the revoked certificate of the policy.
fn view() -> Cluster {
    let (mut view, now_ms) = (Cluster::newest(), unix_s() * 1_000);
    let mut run = |at_ms, command| {
        let at_ms = now_ms + at_ms;
        let entry = Entry { at_ms, principal: "leader".into(), request: None, command };
        let answer = view.apply(view.applied() + 1, &entry).answer;
        assert!(matches!(answer, Some(Ok(_))), "{answer:?}");
    };
    let token = |name: &str, role, tenant: &str, expires_ms| {
        let (secret, name) = (secret(name), name.replace(' ', "-"));
        let tenant = (!tenant.is_empty()).then(|| tenant.into());
        let expires_ms = now_ms + expires_ms;
        let daily_cap_micros = (role == Role::Payments).then_some(1).into();
        let token = Token { tenant, daily_cap_micros, ..Token::new(name, role, expires_ms) };
        Command::AddToken { secret, token }
    };
    run(1_000, token("expired", Role::Operator, "", 2_000));
    run(1_000, token("buyer of lab", Role::Buyer, "lab", 90_000));
    for role in Role::ALL.into_iter().filter(|role| *role != Role::Buyer) {
        run(1_000, token(role.as_str(), role, "", 90_000));
    }
    run(1_000, token("submitter of lab", Role::Submitter, "lab", 90_000));
    run(1_000, token("viewer of lab", Role::Viewer, "lab", 90_000));
    let lab = BuyerSpec { tenant: "lab".into(), credit_micros: 0, kinds: Vec::new() };
    run(1_000, Command::Trade(Box::new(Trade::SetBuyer(lab))));
    for (member, is_admin) in [("member", false), ("admin", true)] {
        let (invitation, secret) = (secret(member), secret(&format!("{member} of lab")));
        let invite = MemberChange::Invite { member: member.into(), is_admin, secret: invitation };
        for change in [invite, MemberChange::Accept { invitation, secret }] {
            run(1_000, Command::Member(MemberCommand { tenant: "lab".into(), change }));
        }
    }
    let identity = "operator/eve".to_owned();
    run(2_000, Command::RevokeCertificates { identity, until_s: 1_000 });
    view
}

/// The connection and the token of the caller that a line of the policy is about.
fn caller(who: &str) -> (Caller, Option<String>) {
    let (here, there) = ("127.0.0.1:1".parse().unwrap(), "192.0.2.7:1".parse().unwrap());
    let token = |name: &str| Some(format!("Bearer rowen_{name}"));
    match who {
        "nobody" => (Caller::test(there, None, true), None),
        "on this machine, without TLS" => (Caller::test(here, None, false).trusted(), None),
        "another Unix user, without TLS" => (Caller::test(here, None, false), None),
        "elsewhere, without TLS" => (Caller::test(there, None, false), token("operator")),
        "a revoked certificate" => (Caller::test(there, Some("operator/eve"), true), None),
        // A bad token is refused even if the certificate of the connection is good.
        "an unknown token" => (Caller::test(there, Some("operator/ann"), true), token("none")),
        "an expired token" => (Caller::test(here, None, false), token("expired")),
        who => match who.strip_prefix("token ") {
            Some(name) => (Caller::test(there, None, true), token(name)),
            None => (Caller::test(there, Some(who), true), None),
        },
    }
}

fn may(view: &Cluster, who: &str, path: &str, version: http::Version) -> bool {
    let (caller, token) = caller(who);
    let mut request = http::Request::builder().uri(path).version(version);
    if let Some(token) = token {
        request = request.header("authorization", token);
    }
    authorize(view, false, Some(&caller), &request.body(Body::empty()).unwrap()).is_ok()
}

/// Every RPC of every service that is compiled in.
fn rpcs() -> Vec<(String, String, String)> {
    let sets = [
        rowen_api::DESCRIPTORS,
        rowen_raft::DESCRIPTORS,
        tonic_health::pb::FILE_DESCRIPTOR_SET,
        tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET,
    ];
    let mut rpcs = Vec::new();
    for set in sets.map(|set| prost_types::FileDescriptorSet::decode(set).unwrap()) {
        for file in &set.file {
            for service in &file.service {
                for method in &service.method {
                    let (service, method) = (service.name().to_owned(), method.name().to_owned());
                    let path = format!("/{}.{service}/{method}", file.package());
                    rpcs.push((path, service, method));
                }
            }
        }
    }
    rpcs
}

#[test]
fn role_matrix() {
    let (view, rpcs) = (view(), rpcs());
    let mut allowed: BTreeMap<&str, usize> = BTreeMap::new();
    for (path, service, method) in &rpcs {
        for (who, may_call) in POLICY {
            let expected = allows(may_call, service, method);
            let found = may(&view, who, path, http::Version::HTTP_2);
            assert_eq!(found, expected, "{who}: {path}");
            *allowed.entry(who).or_default() += usize::from(found);
        }
    }
    assert_eq!(rpcs.len(), RULES.len(), "a rule without an RPC");
    let cells = rpcs.len() * POLICY.len();
    println!("{cells} cells: {} RPCs, {} kinds of callers: {allowed:?}", rpcs.len(), POLICY.len());
}

/// A path that nearly names an RPC is denied. Code that matches by prefix, or that cleans paths up, would let it in.
#[test]
fn what_is_nearly_a_call_is_none() {
    let view = view();
    let operator = "operator/ann";
    let mut tried = 0;
    let rpcs = rpcs();
    for (path, service, _) in &rpcs {
        let (head, method) = path.rsplit_once('/').unwrap();
        let near = [
            format!("/{path}"),
            format!("{path}/"),
            format!("{path}/x"),
            format!("{head}//{method}"),
            format!("{head}/*"),
            format!("{head}/"),
            format!("{head}/{}", method.to_lowercase()),
            format!("{head}/{}", &method[..method.len() - 1]),
            format!("{head}/%{:02X}{}", method.as_bytes()[0], &method[1..]),
            format!("{head}/../{service}/{method}"),
            format!("/x{path}"),
        ];
        let is_call = |near: &String| rpcs.iter().any(|(path, ..)| path == near);
        for near in near.into_iter().filter(|near| !is_call(near)) {
            assert!(!may(&view, operator, &near, http::Version::HTTP_2), "{near}");
            tried += 1;
        }
        assert!(!may(&view, operator, path, http::Version::HTTP_11), "{path} by plain HTTP");
    }
    println!("{tried} paths that are none");
}

/// The log's clock stands still there, and a stale read does not ask the other replicas.
#[test]
fn a_token_expires_where_a_replica_is_cut_off() {
    let (mut view, now_ms) = (Cluster::newest(), unix_s() * 1_000);
    for (name, expires_ms) in [("early", now_ms - 5_000), ("late", now_ms + 90_000)] {
        let (secret, role) = (secret(name), Role::Viewer);
        let token = Token::new(name, role, expires_ms);
        let (at_ms, principal) = (now_ms - 10_000, "test".into());
        let command = Command::AddToken { secret, token };
        view.apply(view.applied() + 1, &Entry { at_ms, principal, request: None, command });
    }
    let holds = |name| Proof::Token(secret(name)).holds(&view);
    assert!(holds("late") && view.token(&secret("early")).is_some() && !holds("early"));
}

#[test]
fn only_a_replica_can_vouch_for_a_caller() {
    let view = view();
    let original = |peer: &str, who: &str| {
        let value = forwarded::describe(&caller(who).0).unwrap();
        let headers = http::HeaderMap::from_iter([(forwarded::HEADER.parse().unwrap(), value)]);
        let (_, found) = forwarded::original(&view, &caller(peer).0, &headers)?;
        Some(authenticate(&view, Some(&found), &headers).map(|found| found.to_string()).ok())
    };
    assert_eq!(original("replica/r1", "tenant/lab"), Some(Some("tenant/lab@192.0.2.7".into())));
    assert_eq!(original("replica/r1", "nobody"), Some(None));
    assert_eq!(original("replica/r1", "a revoked certificate"), Some(None));
    for (peer, _) in POLICY.iter().filter(|(peer, _)| *peer != "replica/r1") {
        assert_eq!(original(peer, "operator/ann"), None, "{peer}");
    }
}

#[test]
fn instruments_have_their_paths() {
    let view = view();
    let may = |who, path| may(&view, who, path, http::Version::HTTP_11);
    assert!(may("nobody", "/healthz") && may("nobody", "/readyz") && !may("nobody", "/metrics"));
    assert!(may("token buyer of lab", "/offers") && !may("nobody", "/offers"));
    assert!(may("token viewer", "/metrics") && !may("tenant/lab", "/metrics"));
    assert!(!may("operator/ann", "/readyz/") && !may("operator/ann", "/consoles"));
    // The root redirects to the console, whose sign-in page needs no credentials.
    assert!(may("nobody", "/") && may("nobody", "/console/"));
}

/// Prometheus takes an answer with the status 200 for a page of metrics, whatever its headers say.
#[test]
fn a_refused_scrape_has_the_status_of_a_refusal() {
    let mut scrape = http::HeaderMap::new();
    scrape.insert("accept", "application/openmetrics-text".parse().unwrap());
    let mut call = scrape.clone();
    call.insert("content-type", "application/grpc".parse().unwrap());
    let of = |status: Status, headers| refusal(status, Protocol::of("/metrics", headers));
    let expired = || Status::unauthenticated("the token has expired");
    let answer = of(expired(), &scrape);
    assert_eq!(answer.status(), 401);
    assert_eq!(answer.headers()["www-authenticate"], "Bearer");
    assert_eq!(of(Status::permission_denied(""), &scrape).status(), 403);
    let answer = of(expired(), &call);
    assert_eq!(answer.status(), 200);
    assert_eq!(answer.headers()["grpc-status"], "16");
}

#[test]
fn the_log_says_who_and_from_where() {
    let (caller, _) = caller("tenant/lab");
    let request = http::Request::builder().uri("/rowen.v1.JobService/SubmitJob");
    let request = request.version(http::Version::HTTP_2).body(Body::empty()).unwrap();
    let principal = authorize(&view(), false, Some(&caller), &request).ok().unwrap();
    assert_eq!(principal.to_string(), "tenant/lab@192.0.2.7");
    assert_eq!(principal.tenant(), Some("lab"));
    assert_eq!(Principal::own("planner").to_string(), "planner");
}

/// Two nodes with one job each: the first is ann's, the second belongs to the tenant lab.
fn two_jobs() -> Cluster {
    let mut view = Cluster::newest();
    let mut run = |principal: &str, command| {
        let mut principal = rowen_state::model::Principal::from(principal);
        if principal.name == "submitter/laptop" {
            principal.user = "ann".into();
        }
        let entry = Entry { at_ms: 1_000, principal, request: None, command };
        let answer = view.apply(view.applied() + 1, &entry).answer;
        assert!(matches!(answer, Some(Ok(_))), "{answer:?}");
        view.clone()
    };
    let fabric = rowen_topology::drawing::parse("block a: n[1-2] x2").unwrap();
    run("test", Command::SetFabric(fabric));
    for node in 1..=2 {
        let gpu = |ordinal| rowen_api::v1::Gpu { ordinal, healthy: true, ..Default::default() };
        let (boot_id, gpus) = ("boot".into(), (0..2).map(gpu).collect());
        let hello = rowen_api::v1::Hello { boot_id, gpus, ..Default::default() };
        let node = NodeId(node);
        run("test", Command::NodeUp(crate::convert::node_report(node, &hello).unwrap()));
    }
    for (who, tenant) in [("submitter/laptop", ""), ("tenant/lab", "lab")] {
        let spec = rowen_api::v1::JobSpec {
            name: "job".into(),
            tenant: tenant.into(),
            workers: 1,
            resources: Some(rowen_api::v1::Resources { gpus: 2, ..Default::default() }),
            command: vec!["true".into()],
            ..Default::default()
        };
        let spec = crate::convert::job_spec_from_proto(spec).unwrap();
        run(who, Command::SubmitJob(spec));
    }
    let plan = crate::core::Core::plan(&view).unwrap();
    let mut run = |command| {
        let entry = Entry { at_ms: 1_000, principal: "leader".into(), request: None, command };
        assert!(view.apply(view.applied() + 1, &entry).answer.unwrap().is_ok());
    };
    run(plan);
    view
}

#[test]
fn a_task_asks_for_its_own_job_alone() {
    let view = two_jobs();
    let ask = |who: &str, job: usize, later: u64| {
        let one = view.allocations().values().nth(job).unwrap();
        let node = &view.nodes().get(one.tasks[0].node).unwrap().name;
        let (caller, _) = caller(&who.replace("its node", node));
        let task = format!("{}.{}.{}", one.id, one.epoch.incarnation, one.epoch.index + later);
        let headers = [(rowen_api::TASK_KEY.parse().unwrap(), task.parse().unwrap())];
        authenticate(&view, Some(&caller), &http::HeaderMap::from_iter(headers))
    };
    let job = |job| ask("agent/its node", job, 0).unwrap();
    let whose = |principal: Principal| {
        assert_eq!((principal.rights, principal.kind()), (TENANT, Kind::User));
        (principal.name, principal.user.name, principal.scope)
    };
    assert_eq!(whose(job(0)), ("job/1".into(), "ann".into(), Scope::All));
    let lab = Scope::Tenant("lab".into());
    assert_eq!(whose(job(1)), ("tenant/lab/job-1".into(), "lab".into(), lab));

    let refused = |who, later| ask(who, 0, later).unwrap_err();
    assert_eq!(
        refused("agent/another", 0),
        "the task that sent this request has ended",
        "it is not there"
    );
    assert_eq!(
        refused("agent/its node", 1),
        "the task that sent this request has ended",
        "another attempt"
    );
    // The header counts only if an agent sends it.
    assert_eq!(ask("tenant/fab", 0, 0).unwrap().name, "tenant/fab");
}
