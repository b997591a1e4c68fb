//! Implements `rowen serve`: exposes a replica on its sockets and serves requests until shutdown or failure.

use std::{sync::Arc, time::Duration};

use anyhow::Context;
use futures::{FutureExt as _, future::BoxFuture};
use rowen_raft::task::Thread;
use rowen_tls::{Connector, Credentials};
use tokio::{runtime::Handle, task::JoinSet};
use tonic::service::Routes;
use tonic_health::server::HealthReporter;

use crate::{
    accept::{self, Incoming},
    audit::delivery,
    auth::Authorization,
    config::Config,
    consensus::{
        incarnation::{self, Superseded},
        peers::{self, Transport},
        timing,
    },
    console::overview,
    hooks::{job_ends, lease_events, mail, partitions, provisioning, repairs},
    http::{
        self,
        backend::{self, Connect},
    },
    identity::{limits, login::SignIn},
    leader::{idle, settings, unkillable},
    problems,
    replica::{RunningReplica, failure},
    server::Server,
    services,
    storage::{
        billing,
        data_dir::{self, Identity},
        hourly_backups,
        keys::Passphrase,
        superseded,
    },
};

/// How long a replica that stops may take to deliver the last lines of the audit.
const LAST_WORDS: Duration = Duration::from_millis(500);
/// Most requests that one connection may have open at once.
const STREAMS: u32 = 1_024;

/// Serves the replica of `config` until `shutdown` resolves. `sign_in` checks people at the provider of the configured
/// `login`, if there is one. `rest` builds the routes of the REST API and the console.
///
/// An error means that the replica could not start, or that it stopped itself: because its
/// disk or Raft failed, or because its state differs from the other replicas'.
pub fn serve(
    config: Config,
    sign_in: Option<SignIn>,
    rest: fn(Connect) -> axum::Router,
    shutdown: BoxFuture<'static, ()>,
) -> BoxFuture<'static, anyhow::Result<()>> {
    Box::pin(run(config, sign_in, rest, shutdown))
}

async fn run(
    config: Config,
    sign_in: Option<SignIn>,
    rest: fn(Connect) -> axum::Router,
    shutdown: BoxFuture<'static, ()>,
) -> anyhow::Result<()> {
    config.validate().map_err(anyhow::Error::msg)?;
    limits::raise_open_files();
    let listener = accept::bind(config.listen).with_context(|| {
        format!("listen: cannot listen on {}; choose another address", config.listen)
    })?;
    let identity = data_dir::identify(&config)?;
    superseded::check(&config.data, config.ignore_incarnation)?;
    if let Some(file) = &config.backup_passphrase_file {
        Passphrase::read(file).context("backup_passphrase_file")?;
    }
    let open = |dir| Credentials::with_public(dir, config.public_tls.as_deref());
    let credentials = config.tls.as_deref().map(open).transpose()?.map(Arc::new);
    match &credentials {
        Some(credentials) => drop(credentials.server()?),
        None => tracing::warn!(
            "running without TLS: every user of this machine has all permissions; set `tls` in \
             the configuration to require authentication"
        ),
    }
    let connector = Connector::new(credentials.clone());
    let raft = Thread::start("rowen-raft").context("cannot start a thread")?;
    let runtime = Some(raft.runtime().clone());
    let (replica, feed) = data_dir::open(&config, identity, &connector, runtime).await?;
    let (own, members) = (config.address(), replica.members());
    let listed =
        members.iter().find(|status| status.member.id == replica.id() && members.len() > 1);
    if let Some(listed) = listed.map(|status| &status.member.addr).filter(|addr| **addr != own) {
        tracing::error!(
            "the cluster expects this replica at {listed}, but its address is now {own}; restore `listen` or `advertise`. \
             To move it, run `rowen cluster remove {}`, then `rowen cluster join` with an empty data directory",
            replica.id().0
        );
    }
    let mut failed = replica.failed();
    let peers = Transport::Grpc(identity.cluster, connector.clone());
    let RunningReplica { server, agents, tasks } =
        RunningReplica::start(config, replica.clone(), feed, peers, sign_in);
    let mut stopped = server.log.stopped.subscribe();
    let (reporter, health) = tonic_health::server::health_reporter();
    replica.within_cluster().set_incarnation(server.log.view().meta().incarnation);
    let mut beside = spawn_loops(&server, reporter);
    if let Some(own) = connector.credentials() {
        let renew = server.config.renew_certificate.clone();
        beside.spawn(rowen_tls::keep_valid(own.clone(), renew));
    }
    beside.spawn(peers::distrust(connector.clone(), server.log.feed.views.clone()));
    let health = health.max_decoding_message_size(services::OPEN_BYTES);
    let reflection = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(rowen_api::DESCRIPTORS)
        .build_v1()?;
    let routes = Routes::new(replica.service()).add_service(health).add_service(reflection);
    let routes = services::add(routes, &server, agents);
    let rest = rest(backend::connect(&server, routes.clone(), connector));
    let routes = http::add(routes, &server, rest);
    let (close, closed) = tokio::sync::oneshot::channel::<()>();
    let views = server.log.feed.views.clone();
    let incoming = accept::incoming(listener, credentials, views, raft.runtime())?;
    let mut serving = answer(&server, routes, incoming, raft.runtime(), closed.map(drop).boxed());
    let Identity { replica: id, cluster, .. } = identity;
    tracing::info!(listen = %server.config.listen, replica = id, %cluster, "serving");

    let outcome = tokio::select! {
        result = &mut serving => result.context("the gRPC server stopped"),
        () = shutdown => Ok(()),
        why = stop_if_superseded(&server) => Err(why).context("the replica stopped itself"),
        why = failure(&mut failed) => Err(anyhow::anyhow!("the replica stopped itself: {why}")),
        why = failure(&mut stopped) => Err(anyhow::anyhow!("the replica stopped itself: {why}")),
    };
    let _ = tokio::time::timeout(LAST_WORDS, delivery::deliver(&server.log, &server.audit)).await;
    hand_over(&server).await;
    // This ends the streams of agents. All other streams get half a second.
    server.leader.leading().iter().for_each(|leading| leading.sessions.close());
    server.leader.standbys.close();
    let _ = close.send(());
    let _ = tokio::time::timeout(Duration::from_millis(500), &mut serving).await;
    tasks.iter().for_each(|task| task.abort());
    beside.abort_all();
    replica.shutdown().await;
    outcome
}

/// Starts the loops that run until the replica stops. They are boxed, so that the task machinery is compiled once.
fn spawn_loops(server: &Arc<Server>, reporter: HealthReporter) -> JoinSet<()> {
    let compared = server.log.clone();
    let (moved, addr) = (server.log.clone(), server.config.address());
    let serving = [
        async move { timing::compare(&compared).await }.boxed(),
        async move { crate::consensus::members::move_only_replica(&moved, addr).await }.boxed(),
        delivery::run(server.log.clone(), server.audit.clone()).boxed(),
        job_ends::run(server.hooks.clone()).boxed(),
        mail::run(server.hooks.clone()).boxed(),
        provisioning::run(server.hooks.clone()).boxed(),
        partitions::run(server.hooks.clone()).boxed(),
        repairs::run(server.leader.clone()).boxed(),
        lease_events::run(server.hooks.clone()).boxed(),
        settings::run(server.log.clone(), server.config.clone()).boxed(),
        problems::waits::run(server.monitor.clone()).boxed(),
        overview::sample(server.overviews.clone(), server.log.clone(), server.questions.clone())
            .boxed(),
        unkillable::run(server.leader.clone()).boxed(),
        crate::services::job::last_lines::keep(server.clone()).boxed(),
        idle::enforce(server.leader.clone()).boxed(),
        hourly_backups::run(server.backups.clone()).boxed(),
    ];
    let once_served = |work: BoxFuture<'static, ()>| {
        let log = server.log.clone();
        async move {
            log.served().await;
            work.await;
        }
        .boxed()
    };
    // These loops propose nothing, and `cluster status` and `cluster remove` need them below the version floor.
    let always = [
        billing::run(server.log.replica.clone(), server.log.feed.views.clone()).boxed(),
        problems::refresh(server.monitor.clone()).boxed(),
        problems::local::sample_disk(server.monitor.clone()).boxed(),
        http::watch_health(server.clone(), reporter).boxed(),
    ];
    serving.into_iter().map(once_served).chain(always).collect()
}

/// Stops the replica when a restored cluster has replaced its own. It refuses requests while it shuts down.
async fn stop_if_superseded(server: &Arc<Server>) -> Superseded {
    let newer = incarnation::watch(server.log.clone(), server.config.ignore_incarnation).await;
    let (data, why) = (server.config.data.clone(), Superseded(newer).to_string());
    let marked = tokio::task::spawn_blocking(move || superseded::mark(&data, newer));
    let _ = server.readiness.outside.set(why.clone()); // An earlier reason refuses requests just as well.
    if let Ok(Err(error)) = marked.await {
        tracing::warn!("cannot mark the data directory as superseded: {error}");
    }
    server.log.stop(why);
    Superseded(newer)
}

/// Serves Raft's connections on its runtime `raft`. The returned future serves all others until `close` resolves.
pub(crate) fn answer(
    server: &Arc<Server>,
    routes: Routes,
    incoming: Incoming,
    raft: &Handle,
    close: BoxFuture<'static, ()>,
) -> BoxFuture<'static, Result<(), tonic::transport::Error>> {
    let serve = |routes, connections, close: BoxFuture<'static, ()>| {
        tonic::transport::Server::builder()
            .accept_http1(true)
            .http2_keepalive_interval(Some(Duration::from_secs(10)))
            .http2_keepalive_timeout(Some(Duration::from_secs(10)))
            .max_concurrent_streams(STREAMS)
            .layer(Authorization(server.clone()))
            .add_routes(routes)
            .serve_with_incoming_shutdown(connections, close)
            .boxed()
    };
    let only_raft = Routes::new(server.log.replica.service());
    raft.spawn(serve(only_raft, incoming.raft, std::future::pending().boxed()));
    serve(routes, incoming.clients, close)
}

/// Hands the leadership over, if this replica has it. Otherwise the others would have to notice first that the leader
/// is silent.
pub(crate) async fn hand_over(server: &Server) {
    let replica = &server.log.replica;
    let mut leadership = replica.leadership();
    if !leadership.borrow().is_leader {
        return;
    }
    server.log.peers.probe(replica).await; // A follower may have frozen since the last call.
    let Some(to) = server.log.peers.survey(replica).replacement() else { return };
    if replica.transfer_leadership(to).await.is_ok() {
        let gone = leadership.wait_for(|state| !state.is_leader);
        let _ = tokio::time::timeout(replica.election_timeout(), gone).await;
    }
}
