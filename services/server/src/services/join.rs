//! `JoinService`: manages join tokens, and gives credentials to the machines that present them.
//!
//! The state decides who may join. Credentials are returned only after that decision is committed, and therefore audited.

use std::sync::Arc;

use rowen_api::v1;
use rowen_state::{
    Cluster,
    access::{Admits, Enrollment, JoinToken, Joining, RejoinObstacle, SecretHash, Service},
    command::Command,
    scheduler::guests::Guest,
};
use rowen_tls::{Authority, DEFAULT_DAYS, Identity, Role, SigningRequest};
use rowen_topology::{DEFAULT_SITE, NodeRecord};
use sha2::{Digest, Sha256};
use tonic::{Request, Response, Status};

use super::{
    access::{now_ms, secret},
    shared::invalid,
};
use crate::{
    consensus::members,
    convert,
    identity::principal::{Principal, Proof, principal},
    server::Server,
    system_time::unix_s,
};

pub(super) struct JoinApi(pub(super) Arc<Server>);

impl v1::join_service_server::JoinService for JoinApi {
    async fn add_join_token(
        &self,
        request: Request<v1::AddJoinTokenRequest>,
    ) -> Result<Response<v1::AddJoinTokenResponse>, Status> {
        let (principal, request) = (principal(&request)?, request.into_inner());
        let id = convert::request_id(request.request).map_err(invalid)?;
        let admits = match (request.role.as_str(), request.replaces.as_str()) {
            ("node", "") => Admits::Nodes,
            ("node", node) => Admits::Replacement(identity(Role::Agent, node)?.name),
            ("guest", "") => Admits::Guests,
            ("login", "") => Admits::Service(Service::Login),
            ("gateway", "") => Admits::Service(Service::Gateway),
            ("replica", "") => Admits::Replicas,
            ("returning-node", "") => Admits::ReturningNodes,
            ("replica" | "returning-node" | "guest" | "login" | "gateway", _) => {
                return Err(Status::invalid_argument("replaces: requires the role node"));
            }
            _ => {
                return Err(Status::invalid_argument(
                    "role: must be node, returning-node, guest, login, gateway or replica",
                ));
            }
        };
        let view = self.0.log.read().await?;
        if let Admits::Replacement(node) = &admits
            && view.node_named(node).is_none()
            && !view.is_node_name_used(node)
        {
            return Err(Status::not_found(format!(
                "there is no node {node} to replace; see `rowen node list`"
            )));
        }
        let expires_ms = now_ms(&view).saturating_add(request.good_for_ms);
        let authority = self.authority()?.certificate_pem().to_owned();
        let token = JoinToken { name: request.name, admits, expires_ms, joins: 0 };
        let command = Joining::AddToken(secret(request.secret_sha256)?, token);
        let index = self.0.log.propose(&principal, id, Command::Joining(command)).await?.index;
        let replicas = replicas(&self.0);
        Ok(Response::new(v1::AddJoinTokenResponse {
            index,
            expires_unix_ms: expires_ms,
            authority,
            replicas,
        }))
    }

    async fn list_join_tokens(
        &self,
        request: Request<v1::ListJoinTokensRequest>,
    ) -> Result<Response<v1::ListJoinTokensResponse>, Status> {
        let view = self.0.read_for(&request).await?;
        let mut tokens: Vec<_> = view.join_tokens().map(token_to_proto).collect();
        tokens.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(view.answer(v1::ListJoinTokensResponse { tokens }))
    }

    async fn revoke_join_token(
        &self,
        request: Request<v1::RevokeJoinTokenRequest>,
    ) -> Result<Response<v1::RevokeJoinTokenResponse>, Status> {
        let (principal, request) = (principal(&request)?, request.into_inner());
        let id = convert::request_id(request.request).map_err(invalid)?;
        let command = Command::Joining(Joining::RevokeToken(request.name));
        let index = self.0.log.propose(&principal, id, command).await?.index;
        Ok(Response::new(v1::RevokeJoinTokenResponse { index }))
    }

    async fn get_authority(
        &self,
        _: Request<v1::GetAuthorityRequest>,
    ) -> Result<Response<v1::GetAuthorityResponse>, Status> {
        let authority = self.authority()?.certificate_pem().to_owned();
        Ok(Response::new(v1::GetAuthorityResponse { authority }))
    }

    async fn join_node(
        &self,
        request: Request<v1::JoinNodeRequest>,
    ) -> Result<Response<v1::JoinNodeResponse>, Status> {
        let (caller, request) = (principal(&request)?, request.into_inner());
        let view = self.0.log.read().await?;
        let (by, secret) = self.authenticate(&view, &caller, &request.secret)?;
        if request.guest
            != view.join_token(&secret).is_some_and(|token| token.admits == Admits::Guests)
        {
            return Err(Status::permission_denied(
                "an agent with --guest needs a token from `rowen join-token create --role guest`, and no other agent can use one",
            ));
        }
        let (authority, identity) = (self.authority()?, identity(Role::Agent, &request.node)?);
        let key = signing_request(&request.signing_request)?;
        let new = Enrollment { key: key.key_hash(), issued_s: unix_s() };
        if view.is_revoked(&identity.to_string(), new.issued_s) {
            return Err(rowen_api::try_again("the node was revoked a moment ago"));
        }
        if let Some(why) = reason_to_wait(&view, &secret, &request.node, new) {
            self.0.audit.denied(by.to_string(), format!("rejoin as {}: {why}", request.node));
            // Clients retry UNAVAILABLE at once and silently, but this wait can be long.
            return Err(Status::aborted(format!("cannot rejoin as {}: {why}", request.node)));
        }
        let record = describe(&view, &request.node, request.hardware, request.guest)?;
        // The command is idempotent. With a request ID, a caller could receive the answer to a different command.
        self.0
            .log
            .propose(&by, None, Command::Joining(Joining::Node(secret, record.into(), new)))
            .await?;
        let enrolled =
            self.0.log.read().await?.enrollment(&request.node).filter(|one| one.key == new.key);
        let enrolled =
            enrolled.ok_or_else(|| Status::aborted("another machine has replaced this node"))?;
        let certificate = sign(&authority, &key, &identity, enrolled.issued_s)?;
        Ok(Response::new(v1::JoinNodeResponse { certificate, replicas: replicas(&self.0) }))
    }

    async fn join_login_node(
        &self,
        request: Request<v1::JoinNodeRequest>,
    ) -> Result<Response<v1::JoinNodeResponse>, Status> {
        self.join_service(request, Service::Login, Role::Login).await
    }

    async fn join_gateway(
        &self,
        request: Request<v1::JoinNodeRequest>,
    ) -> Result<Response<v1::JoinNodeResponse>, Status> {
        self.join_service(request, Service::Gateway, Role::Gateway).await
    }

    async fn join_replica(
        &self,
        request: Request<v1::JoinReplicaRequest>,
    ) -> Result<Response<v1::JoinReplicaResponse>, Status> {
        let (caller, request) = (principal(&request)?, request.into_inner());
        let (by, secret) =
            self.authenticate(&*self.0.log.read().await?, &caller, &request.secret)?;
        let authority = self.authority()?;
        if self
            .0
            .log
            .view()
            .join_token(&secret)
            .is_some_and(|token| token.admits == Admits::Replicas)
        {
            members::abandon_join(&self.0.log, &by, &request.addr).await?;
        }
        self.0
            .log
            .propose(&by, None, Command::Joining(Joining::Replica(secret, request.addr)))
            .await?;
        let secret_key = self.0.config.secret_key.as_ref().map(std::fs::read).transpose();
        let secret_key = secret_key.map_err(|error| {
            Status::failed_precondition(format!("the leader cannot read its `secret_key`: {error}"))
        })?;
        Ok(Response::new(v1::JoinReplicaResponse {
            authority_key: authority.key_pem(),
            secret_key: secret_key.unwrap_or_default(),
        }))
    }

    /// The new certificate starts when the caller's did, so it cannot escape a revocation that is being committed.
    async fn renew_certificate(
        &self,
        request: Request<v1::RenewCertificateRequest>,
    ) -> Result<Response<v1::RenewCertificateResponse>, Status> {
        let caller = principal(&request)?;
        let key = signing_request(&request.get_ref().signing_request)?;
        let view = self.0.log.read().await?;
        let enrollment = |own: &Identity| match own.role {
            Role::Agent => view.enrollment(&own.name),
            Role::Login | Role::Gateway => view.service_enrollment(&own.to_string()),
            _ => None,
        };
        match (caller.name.parse::<Identity>(), &caller.proof) {
            (Ok(own), &Proof::Certificate(_, issued_s))
                if enrollment(&own).is_some_and(|one| one.key == key.key_hash()) =>
            {
                let authority = self.authority()?;
                let certificate = sign(&authority, &key, &own, issued_s)?;
                self.0.audit.done(&caller, "renew certificate");
                Ok(Response::new(v1::RenewCertificateResponse {
                    certificate,
                    authority: authority.certificate_pem().to_owned(),
                }))
            }
            _ => Err(Status::failed_precondition(
                "this key did not join with a token; replace the certificate with `rowen cert issue`",
            )),
        }
    }
}

impl JoinApi {
    async fn join_service(
        &self,
        request: Request<v1::JoinNodeRequest>,
        service: Service,
        role: Role,
    ) -> Result<Response<v1::JoinNodeResponse>, Status> {
        let (caller, request) = (principal(&request)?, request.into_inner());
        let view = self.0.log.read().await?;
        let (by, secret) = self.authenticate(&view, &caller, &request.secret)?;
        let (authority, identity) = (self.authority()?, identity(role, &request.node)?);
        let (key, name) = (signing_request(&request.signing_request)?, identity.to_string());
        let new = Enrollment { key: key.key_hash(), issued_s: unix_s() };
        let is_simultaneous = view
            .service_enrollment(&name)
            .is_some_and(|old| old.key != new.key && old.issued_s >= new.issued_s);
        if is_simultaneous || view.is_revoked(&name, new.issued_s) {
            return Err(rowen_api::try_again("this name was joined or revoked a moment ago"));
        }
        let command = Command::Joining(Joining::Service(secret, service, request.node, new));
        self.0.log.propose(&by, None, command).await?;
        let enrolled =
            self.0.log.read().await?.service_enrollment(&name).filter(|one| one.key == new.key);
        let enrolled = enrolled
            .ok_or_else(|| Status::aborted(format!("another machine has replaced {name}")))?;
        let certificate = sign(&authority, &key, &identity, enrolled.issued_s)?;
        Ok(Response::new(v1::JoinNodeResponse { certificate, replicas: replicas(&self.0) }))
    }

    /// Reads the CA on each use, so that a missing key can be supplied without a restart.
    fn authority(&self) -> Result<Authority, Status> {
        let (config, id) = (&self.0.config, self.0.log.replica.id().0);
        let dir = config.tls.as_deref().filter(|_| config.join_tokens);
        dir.and_then(|dir| Authority::open(dir).ok()).ok_or_else(|| {
            Status::failed_precondition(format!(
                "join tokens are not enabled on replica {id}; set `join_tokens = true` in its configuration, and put \
                 ca.key in its `tls` directory"
            ))
        })
    }

    /// Checks the secret before anything is proposed, so that callers without a token cannot fill the log.
    fn authenticate(
        &self,
        view: &Cluster,
        caller: &Principal,
        secret: &[u8],
    ) -> Result<(Principal, SecretHash), Status> {
        let secret = Sha256::digest(secret).into();
        let Some(token) = view.join_token(&secret).filter(|token| now_ms(view) < token.expires_ms)
        else {
            let why = "the join token is unknown, has expired or was revoked";
            self.0.audit.denied(caller.to_string(), format!("join: {why}"));
            return Err(Status::unauthenticated(format!(
                "{why}; create another with `rowen join-token create`"
            )));
        };
        Ok((
            Principal { from: caller.from, ..Principal::own(&format!("join/{}", token.name)) },
            secret,
        ))
    }
}

/// Why a machine with a rejoin token must try again later. A node often reboots faster than it is declared down.
fn reason_to_wait(
    view: &Cluster,
    secret: &SecretHash,
    node: &str,
    new: Enrollment,
) -> Option<&'static str> {
    let is_guest = view.join_token(secret)?.admits == Admits::Guests;
    let is_takeover = view.node_named(node)?.is_guest() == is_guest
        && matches!(view.join_token(secret)?.admits, Admits::ReturningNodes | Admits::Guests)
        && view.enrollment(node)?.key != new.key;
    match view.rejoin_obstacle(node, new.issued_s).filter(|_| is_takeover)? {
        // Apply rejects this join, and its error names the operator's command.
        RejoinObstacle::NeedsOperator => None,
        RejoinObstacle::MayBeAlive => Some(
            "the previous machine may still be running; wait until the node is down, or run `rowen node forget` if \
             that machine is off",
        ),
        RejoinObstacle::Leased => Some(
            "the node is leased; wait until it is deprovisioned, or use a token from `rowen join-token create --replace`",
        ),
        RejoinObstacle::JustJoined => Some("another machine has just joined under this name"),
    }
}

/// The message that updates the replica addresses of a node, if they differ from the `known` ones.
pub(super) fn new_replicas(
    view: &Cluster,
    node: &str,
    known: &mut Vec<String>,
) -> Option<v1::server_message::Kind> {
    let addrs = || view.replicas().values().map(|replica| &replica.addr);
    // A node that has found the only replica needs no second address for it.
    let is_wanted = view.enrollment(node).is_some() || addrs().count() > 1;
    (is_wanted && !addrs().eq(known.iter())).then(|| {
        *known = addrs().cloned().collect();
        v1::server_message::Kind::Replicas(v1::ReplicaAddresses { addrs: known.clone() })
    })
}

/// The replicas to which the agent of `node` should keep streams, unless they are the `known` ones.
pub(super) fn new_standbys(
    server: &Server,
    view: &Cluster,
    node: &str,
    known: &mut Vec<String>,
) -> Option<v1::server_message::Kind> {
    let addrs = || view.replicas().values().map(|replica| &replica.addr);
    (!addrs().eq(known.iter())).then(|| {
        *known = addrs().cloned().collect();
        let pause_ms = 2 * crate::consensus::timing::in_force(&server.log, view)
            .heartbeat_interval_ms(view.nodes().len());
        v1::server_message::Kind::Standbys(v1::Standbys {
            addrs: known.clone(),
            sender: server.config.address(),
            node: node.to_owned(),
            pause_ms,
        })
    })
}

fn replicas(server: &Server) -> Vec<String> {
    server.log.replica.members().into_iter().map(|status| status.member.addr).collect()
}

fn identity(role: Role, node: &str) -> Result<Identity, Status> {
    Identity::new(role, node).map_err(|error| Status::invalid_argument(format!("node {error}")))
}

fn signing_request(pem: &str) -> Result<SigningRequest, Status> {
    SigningRequest::from_pem(pem)
        .map_err(|error| Status::invalid_argument(format!("signing_request: {error}")))
}

fn sign(
    authority: &Authority,
    key: &SigningRequest,
    identity: &Identity,
    issued_s: u64,
) -> Result<String, Status> {
    let signed = authority.sign(key, identity, issued_s, DEFAULT_DAYS);
    signed.map_err(|error| Status::internal(format!("cannot sign the certificate: {error}")))
}

/// The fabric's record of a joining node. A node cannot choose its labels, site or rack, because queues select by them.
fn describe(
    view: &Cluster,
    name: &str,
    hardware: Option<v1::NodeHardware>,
    is_guest: bool,
) -> Result<NodeRecord, Status> {
    let nodes = &view.fabric().nodes;
    if let Some(known) = nodes.iter().find(|node| node.name == name && !is_guest) {
        return Ok(known.clone());
    }
    let hardware = hardware.ok_or_else(|| {
        Status::failed_precondition(format!(
            "the agent could not detect the hardware of {name}; fix the cause in its log, or describe the node with \
             `rowen fabric set`"
        ))
    })?;
    let site = nodes.first().map(|node| node.site.as_str());
    let only_site = site.filter(|site| nodes.iter().all(|node| node.site == *site));
    Ok(NodeRecord {
        name: name.to_owned(),
        site: only_site.unwrap_or(DEFAULT_SITE).to_owned(),
        rack: String::new(),
        nvlink_domain: Some(hardware.nvlink_domain)
            .filter(|domain| !domain.is_empty() && !is_guest),
        leafs: Vec::new(),
        gpu_model: hardware.gpu_model,
        gpu_count: hardware.gpu_count.try_into().unwrap_or(u16::MAX),
        gpu_memory_mib: hardware.gpu_memory_mib,
        nic_model: String::new(),
        cpus: hardware.cpus,
        memory_mib: hardware.memory_mib,
        addr: None,
        failure_domains: Default::default(),
        labels: is_guest.then(|| (Guest::LABEL.into(), "true".into())).into_iter().collect(),
    })
}

fn token_to_proto(token: &JoinToken) -> v1::JoinToken {
    let (role, replaces) = match &token.admits {
        Admits::Nodes | Admits::ReturningNodes => ("node", ""),
        Admits::Replacement(node) => ("node", node.as_str()),
        Admits::Guests => ("guest", ""),
        Admits::Service(service) => (service.role(), ""),
        Admits::Replicas => ("replica", ""),
    };
    v1::JoinToken {
        name: token.name.clone(),
        role: role.into(),
        replaces: replaces.into(),
        expires_unix_ms: token.expires_ms,
        joins: token.joins,
        rejoin: token.admits == Admits::ReturningNodes,
    }
}
