//! Serves probes and Prometheus metrics. They need no credentials, so they never name a namespace or a workload.

use std::{
    convert::Infallible,
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};

use anyhow::Context as _;
use axum::{Router, extract::State, http::StatusCode, routing::get};
use rowen_api::v1;
use rowen_client::{Client, Options};
use tokio::{
    net::TcpListener,
    time::{sleep, timeout},
};

use crate::plan::Input;

/// The pause between two checks of the connections, and the time limit of each.
const PERIOD: Duration = Duration::from_secs(5);
/// The active copy is not ready if it has finished no round for this long.
const STALE: Duration = Duration::from_secs(60);
/// The process is unhealthy if its main task has been blocked for this long.
const BLOCKED: Duration = Duration::from_secs(120);

#[derive(Clone)]
pub(super) struct Monitor(Arc<Mutex<Status>>);

struct Status {
    checked: Instant,
    connections: Result<(), &'static str>,
    /// When the last round ended or the term began. `None` unless this copy holds the Lease.
    progressed: Option<Instant>,
    waiting_pods: usize,
    rejected_groups: usize,
    rounds: u64,
    failed_rounds: u64,
    busy: Duration,
}

impl Monitor {
    pub(super) fn new() -> Self {
        Monitor(Arc::new(Mutex::new(Status {
            checked: Instant::now(),
            connections: Err("the connections have not been checked yet"),
            progressed: None,
            waiting_pods: 0,
            rejected_groups: 0,
            rounds: 0,
            failed_rounds: 0,
            busy: Duration::ZERO,
        })))
    }

    /// Starts the HTTP server in a task of its own, so that it responds during a long round.
    pub(super) async fn listen(&self, addr: SocketAddr) -> anyhow::Result<()> {
        let listener = TcpListener::bind(addr)
            .await
            .with_context(|| format!("--listen: cannot listen on {addr}"))?;
        let probe = |check: fn(&Status, Instant) -> Result<(), &'static str>| {
            get(move |State(own): State<Monitor>| async move {
                check(&own.status(), Instant::now())
                    .map_err(|why| (StatusCode::SERVICE_UNAVAILABLE, why))
            })
        };
        let routes = Router::new()
            .route("/healthz", probe(Status::health))
            .route("/readyz", probe(Status::readiness))
            .route("/metrics", get(async |State(own): State<Monitor>| own.status().metrics()));
        tokio::spawn(axum::serve(listener, routes.with_state(self.clone())).into_future());
        Ok(())
    }

    /// Checks that this copy could take over. Poll it in the task of the rounds, because it also detects their hangs.
    pub(super) async fn check(&self, kube: &kube::Client, rowen: &Options) -> Infallible {
        loop {
            // A new client reads the current certificate. `GetPodState` would make Rowen count this copy as working.
            let mut rowen = Client::new(rowen.clone());
            let connections = match tokio::join!(
                timeout(PERIOD, kube.apiserver_version()),
                timeout(PERIOD, rowen.await_change(v1::AwaitChangeRequest { after_index: 0 })),
            ) {
                (Ok(Ok(_)), Ok(Ok(_))) => Ok(()),
                (Ok(Ok(_)), _) => Err("Rowen is unreachable, or rejects the certificate"),
                _ => Err("Kubernetes is unreachable, or rejects the credentials"),
            };
            let earlier = std::mem::replace(&mut self.status().connections, connections);
            if let Some(why) = connections.err().filter(|_| earlier != connections) {
                tracing::warn!("not ready: {why}");
            }
            self.status().checked = Instant::now();
            sleep(PERIOD).await;
        }
    }

    pub(super) fn set_active(&self, is_active: bool) {
        let mut status = self.status();
        status.progressed = is_active.then(Instant::now);
        (status.waiting_pods, status.rejected_groups) = (0, 0);
    }

    pub(super) fn count_round(&self, input: Input<'_>, took: Duration) {
        let unbound =
            input.objects.pods.values().filter(|pod| pod.is_active() && pod.node().is_none());
        let waiting_pods = unbound
            .filter(|pod| input.config.is_scheduler(pod.spec.scheduler_name.as_deref()))
            .count();
        let mut status = self.status();
        (status.waiting_pods, status.rejected_groups) = (waiting_pods, input.rejections.len());
        status.progressed = Some(Instant::now());
        status.rounds += 1;
        status.busy += took;
    }

    pub(super) fn count_failure(&self) {
        self.status().failed_rounds += 1;
    }

    fn status(&self) -> MutexGuard<'_, Status> {
        self.0.lock().expect("nothing panics under this lock")
    }
}

impl Status {
    /// An outage of either cluster does not count, because a restart would not help.
    fn health(&self, now: Instant) -> Result<(), &'static str> {
        if now < self.checked + BLOCKED { Ok(()) } else { Err("the main loop is blocked") }
    }

    fn readiness(&self, now: Instant) -> Result<(), &'static str> {
        self.connections?;
        match self.progressed {
            Some(at) if at + STALE <= now => {
                Err("this copy holds the Lease, but finishes no round")
            }
            _ => Ok(()),
        }
    }

    fn metrics(&self) -> String {
        let is_ready = self.readiness(Instant::now()).is_ok();
        let all: [(_, _, f64); _] = [
            ("active", "Whether this copy holds the Lease", self.progressed.is_some().into()),
            ("ready", "Whether /readyz succeeds", is_ready.into()),
            ("waiting_pods", "Pods without a node", self.waiting_pods as f64),
            ("rejected_groups", "Groups that wait after a rejection", self.rejected_groups as f64),
            ("rounds_total", "Scheduling rounds", self.rounds as f64),
            ("round_seconds_total", "Time spent reading and planning", self.busy.as_secs_f64()),
            (
                "failed_rounds_total",
                "Rounds with a failed call to Rowen",
                self.failed_rounds as f64,
            ),
        ];
        let lines = all.map(|(name, help, value)| {
            let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
            let name = format!("rowen_kube_{name}");
            format!("# HELP {name} {help}.\n# TYPE {name} {kind}\n{name} {value}\n")
        });
        lines.concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_blocked_copy_is_restarted_and_only_the_active_copy_needs_rounds() {
        let monitor = Monitor::new();
        let probes = |after| {
            let (status, now) = (monitor.status(), Instant::now() + after);
            (status.health(now).is_ok(), status.readiness(now).is_ok())
        };
        assert_eq!(probes(PERIOD), (true, false));
        monitor.status().connections = Ok(());
        assert_eq!(probes(STALE), (true, true));
        monitor.set_active(true);
        assert_eq!(
            [PERIOD, STALE, BLOCKED].map(probes),
            [(true, true), (true, false), (false, false)]
        );
    }
}
