//! Determines a caller's identity and permissions.
//!
//! A certificate or token identifies the caller, and its role determines the permissions. A replica that runs without
//! certificates accepts only requests from its own machine, and grants all permissions to its own Unix user and to root.

use rowen_state::{
    Cluster,
    access::{Role, SecretHash},
    commerce::Commerce,
    model::{AllocationId, Epoch, User, UserKind},
    scheduler::nodes::{Allocation, Owner},
};
use sha2::{Digest as _, Sha256};
use tonic::codegen::http;

use crate::{
    accept::Caller,
    identity::{
        principal::{
            Principal, Proof,
            Right::{
                self, Buy, Join, ManageMembers, Operate, PlanJobs, ReadAudit, ReadCluster,
                ReadJobs, ReadMarket, ReadUsage, RecordPayments, Replicate, Report, SchedulePods,
                ServeModels, SubmitJobs, Vouch,
            },
            Scope, valid_token,
        },
        session::Session,
        unix_login::UnixLogin,
    },
};

pub(super) const SUSPENDED: &str = "the account is suspended or closed; contact the operator";

const OPERATOR: &[Right] = &[
    Join,
    ReadJobs,
    PlanJobs,
    SubmitJobs,
    ReadUsage,
    ReadCluster,
    Operate,
    ReadAudit,
    ReadMarket,
    Buy,
];
/// A tenant reaches its own jobs alone.
pub(super) const TENANT: &[Right] = &[ReadJobs, PlanJobs, SubmitJobs];
/// For the owner of a replica that runs without certificates.
const LOCAL: &[Right] = &[
    Report,
    ServeModels,
    Replicate,
    Join,
    ReadJobs,
    PlanJobs,
    SubmitJobs,
    ReadUsage,
    ReadCluster,
    Operate,
    ReadAudit,
    ReadMarket,
    Buy,
];

/// Who makes the request. The error says why that is unknown.
pub(super) fn authenticate(
    view: &Cluster,
    caller: Option<&Caller>,
    headers: &http::HeaderMap,
) -> Result<Principal, &'static str> {
    let found = identify(view, caller, headers)?;
    let found = match headers.get(rowen_api::TASK_KEY) {
        Some(task) if found.rights.contains(&Report) => inside_a_task(view, found, task)?,
        _ => found,
    };
    let found = match headers.get(rowen_api::USER_KEY) {
        Some(key) if found.rights.contains(&Vouch) => {
            unix_user(found, UnixLogin::of_key(view, key.to_str().unwrap_or_default())?.user)
        }
        Some(_) => return Err("only a login node can vouch for a user"),
        None => found,
    };
    match found.tenant().map(|tenant| view.commerce().check_buyer(tenant)) {
        Some(Err(_)) => Err(SUSPENDED),
        _ => Ok(found),
    }
}

/// The user for whom a login node vouches. The proof stays the machine's, so revoking that ends the user's calls.
fn unix_user(login_node: Principal, name: &str) -> Principal {
    Principal {
        name: format!("user/{name}"),
        user: User::new(None, UserKind::Person, name),
        is_person: true,
        rights: rights_of_token(Role::Submitter, false),
        ..login_node
    }
}

/// An agent passes on requests of the tasks on its node. They count as requests of the job's user, until the task ends.
fn inside_a_task(
    view: &Cluster,
    agent: Principal,
    task: &http::HeaderValue,
) -> Result<Principal, &'static str> {
    let numbers = task.to_str().unwrap_or_default().split('.').map(str::parse);
    let numbers: Result<Vec<u64>, _> = numbers.collect();
    let Ok([id, incarnation, index]) = numbers.as_deref() else {
        return Err("the request does not identify its task");
    };
    let epoch = Epoch { incarnation: *incarnation, index: *index };
    let on_its_node = |one: &&Allocation| match &agent.scope {
        Scope::Node(name) => one
            .tasks
            .iter()
            .any(|task| view.nodes().get(task.node).is_some_and(|node| node.name == *name)),
        _ => true,
    };
    let allocation = view.allocations().get(AllocationId(*id));
    let allocation = allocation.filter(|one| one.epoch == epoch).filter(on_its_node);
    let owner = allocation.ok_or("the task that sent this request has ended")?.owner;
    let Owner::Gang { job, .. } = owner else {
        return Err("`rowen` does not work inside fillers, because they belong to no user");
    };
    let job = view.jobs().get(job).ok_or("the job that sent this request has ended")?;
    if Commerce::is_orphaned(view, job) {
        return Err(
            "the member who submitted this job has been removed, so its tasks cannot use `rowen`",
        );
    }
    let submitter = rowen_state::model::Principal::from(job.user.as_str());
    // The task knows the job by the tenant's own number, so its requests have to count as the tenant's.
    let is_tenants = submitter.is_tenant() || job.own_id != job.whole().0;
    let (name, scope) = match job.spec.tenant.as_str() {
        tenant if is_tenants => {
            (format!("tenant/{tenant}/job-{}", job.own_id), Scope::Tenant(tenant.to_owned()))
        }
        _ => (format!("job/{}", job.id), Scope::All),
    };
    let user = view.user_of_job(job);
    // Earlier releases let a submitter without a tenant name any tenant. Its tasks must not pass that on.
    let granted_tenant = (!job.user.starts_with("submitter/")).then(|| job.spec.tenant.clone());
    let is_in_sold_job =
        job.spec.is_leased() || allocation.is_some_and(|one| one.service.billed_to.is_some());
    Ok(Principal {
        name,
        user,
        is_person: true,
        granted_tenant,
        is_in_sold_job,
        rights: TENANT,
        scope,
        ..agent
    })
}

/// Whose certificate the connection has, or whose token the request has. A token counts before a certificate.
fn identify(
    view: &Cluster,
    caller: Option<&Caller>,
    headers: &http::HeaderMap,
) -> Result<Principal, &'static str> {
    let Some(caller) = caller else { return Err("the connection does not identify the caller") };
    let from = caller.addr.ip().to_canonical();
    let (is_secure, is_local) = (caller.is_secure, from.is_loopback());
    let principal = |name: String, rights, scope, proof| Principal {
        from: Some(from),
        rights,
        scope,
        proof,
        ..Principal::own(&name)
    };
    let holder = |identity: &rowen_tls::Identity, proof: Proof| {
        let is_tenant = identity.role == rowen_tls::Role::Tenant;
        if is_tenant && view.commerce().check_buyer(&identity.name).is_err() {
            return Err(SUSPENDED);
        }
        if !proof.holds(view) {
            return Err(match identity.role {
                rowen_tls::Role::Login => {
                    "this login node was revoked; ask an operator to join it again"
                }
                _ => "the certificate was revoked",
            });
        }
        let scope = match identity.role {
            rowen_tls::Role::Agent => Scope::Node(identity.name.clone()),
            rowen_tls::Role::Tenant => Scope::Tenant(identity.name.clone()),
            rowen_tls::Role::Replica
            | rowen_tls::Role::Operator
            | rowen_tls::Role::Gateway
            | rowen_tls::Role::Login
            | rowen_tls::Role::Kube => Scope::All,
        };
        let found =
            principal(identity.to_string(), rights_of_certificate(identity.role), scope, proof);
        let is_operator = identity.role == rowen_tls::Role::Operator;
        let kind = if is_operator { UserKind::Operator } else { UserKind::Certificate };
        Ok(Principal { user: User::new(found.tenant(), kind, &identity.name), ..found })
    };
    if let Some(text) = bearer(headers).filter(|_| is_secure || is_local) {
        let secret: SecretHash = Sha256::digest(text).into();
        let token = valid_token(view, &secret).ok_or("the token is unknown, or has expired")?;
        let session = |holder| Proof::Session(secret, Box::new(holder));
        let (secret, token, proof) = match Session::of(view, token, text)? {
            Some(Session::Certificate(identity, issued_s)) => {
                return holder(
                    &identity,
                    session(Proof::Certificate(identity.to_string(), issued_s)),
                );
            }
            Some(Session::UnixUser(identity, issued_s, user)) => {
                let proof = session(Proof::Certificate(identity.to_string(), issued_s));
                return Ok(unix_user(holder(&identity, proof)?, &user));
            }
            Some(Session::Token(secret, token)) => (secret, token, session(Proof::Token(secret))),
            None => (secret, token, Proof::Token(secret)),
        };
        let (name, scope) = match &token.tenant {
            None => (format!("{}/{}", token.role.as_str(), token.name), Scope::All),
            Some(tenant) => {
                (format!("tenant/{tenant}/{}", token.name), Scope::Tenant(tenant.clone()))
            }
        };
        let rights = match view.access().is_admin(token) {
            true => &[ReadJobs, PlanJobs, SubmitJobs, ReadMarket, Buy, ManageMembers],
            false => rights_of_token(token.role, scope != Scope::All),
        };
        let found = principal(name, rights, scope, proof);
        let (user, is_person) = (token.acts_as(&secret), token.user.is_some());
        return Ok(Principal { user, is_person, ..found });
    }
    let Some(certificate) = &caller.certificate else {
        return match is_local && !is_secure {
            true if caller.is_owner => {
                Ok(principal("local".into(), LOCAL, Scope::All, Proof::None))
            }
            true => Err(
                "this replica runs without TLS, and belongs to another Unix user; start your own \
                 cluster, or set ROWEN_TOKEN to a token from that user",
            ),
            false if is_secure => Err(
                "there is neither a certificate nor a token; run `rowen login`, or set ROWEN_TOKEN",
            ),
            false => {
                Err("this replica runs without TLS, and accepts requests only from its own machine")
            }
        };
    };
    let identity = &certificate.identity;
    holder(identity, Proof::Certificate(identity.to_string(), certificate.issued_s))
}

/// The token in `authorization: Bearer TOKEN`.
fn bearer(headers: &http::HeaderMap) -> Option<&[u8]> {
    let value = headers.get(http::header::AUTHORIZATION)?.as_bytes();
    Some(value.strip_prefix(b"Bearer ").unwrap_or(value))
}

fn rights_of_certificate(role: rowen_tls::Role) -> &'static [Right] {
    match role {
        rowen_tls::Role::Replica => &[Replicate, Join],
        rowen_tls::Role::Agent => &[Report],
        rowen_tls::Role::Operator => OPERATOR,
        rowen_tls::Role::Tenant => TENANT,
        rowen_tls::Role::Gateway => &[ServeModels],
        rowen_tls::Role::Kube => &[SchedulePods],
        rowen_tls::Role::Login => &[Vouch],
    }
}

fn rights_of_token(role: Role, of_tenant: bool) -> &'static [Right] {
    match (role, of_tenant) {
        (Role::Viewer, true) => &[ReadJobs],
        (Role::Viewer, false) => &[ReadJobs, ReadUsage, ReadCluster],
        (Role::Submitter, true) => TENANT,
        (Role::Submitter, false) => &[ReadJobs, PlanJobs, SubmitJobs, ReadUsage, ReadCluster],
        (Role::Buyer, true) => &[ReadJobs, PlanJobs, SubmitJobs, ReadMarket, Buy],
        // The state refuses to store such a token.
        (_, true) | (Role::Buyer, false) => &[],
        (Role::Operator, false) => OPERATOR,
        (Role::Auditor, false) => &[ReadJobs, ReadUsage, ReadCluster, ReadAudit, ReadMarket],
        (Role::Billing, false) => &[ReadUsage, ReadMarket],
        (Role::Payments, false) => &[RecordPayments],
    }
}
