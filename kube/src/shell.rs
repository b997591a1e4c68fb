//! The main loop, which runs rounds while this copy holds the Lease.

mod bind;
mod election;
mod monitor;
mod rejections;
mod watch;
mod writer;
mod writes;

use std::{convert::Infallible, net::SocketAddr, time::Duration};

use anyhow::Context as _;
use rowen_api::v1::{self, change_pods_request::Change};
use rowen_client::{CallError, Client, Options};
use tokio::{
    signal::unix::{SignalKind, signal},
    time::{Instant, sleep},
};

use self::{
    election::Election, monitor::Monitor, rejections::Rejections, watch::Watches, writer::Writer,
};
use crate::{
    config::Config,
    plan::{Input, Request, Timers, plan},
};

/// Submissions that take much longer are left to the next round, so that a burst of them delays no eviction.
const ROUND_LIMIT: Duration = Duration::from_secs(1);

/// Schedules pods until the process receives SIGTERM or SIGINT. `listen` is the address for probes and metrics.
pub async fn run(
    config: Config,
    rowen: Options,
    lease_namespace: Option<String>,
    listen: Option<SocketAddr>,
) -> anyhow::Result<()> {
    let monitor = Monitor::new();
    if let Some(addr) = listen {
        monitor.listen(addr).await?;
    }
    let kube = kube::Client::try_default()
        .await
        .context("cannot connect to Kubernetes; set KUBECONFIG")?;
    let election = Election::new(kube.clone(), lease_namespace);
    let (mut terminate, mut interrupt) =
        (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let terms = async {
        loop {
            let held = election.acquire().await;
            tracing::info!("this copy now schedules the pods");
            // The caches are new in each term, so they contain every pod that an earlier holder has seen.
            let mut term = Term::new(&config, &kube, &rowen, monitor.clone());
            monitor.set_active(true);
            tokio::select! {
                biased;
                () = election.keep(held) => tracing::warn!("lost the Lease; waiting to acquire it again"),
                never = term.run() => match never {},
            }
            monitor.set_active(false);
        }
    };
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
        () = Box::pin(terms) => {}
        never = Box::pin(monitor.check(&kube, &rowen)), if listen.is_some() => match never {},
    }
    election.release().await;
    Ok(())
}

struct Term<'a> {
    config: &'a Config,
    options: &'a Options,
    rowen: Client,
    watches: Watches,
    writer: Writer,
    rejections: Rejections,
    timers: Timers,
    monitor: Monitor,
}

impl<'a> Term<'a> {
    fn new(
        config: &'a Config,
        kube: &kube::Client,
        options: &'a Options,
        monitor: Monitor,
    ) -> Self {
        let (watches, writer) = (Watches::start(kube.clone()), Writer::new(kube.clone()));
        Term {
            config,
            options,
            rowen: Client::new(options.clone()),
            watches,
            writer,
            rejections: Rejections::default(),
            timers: Timers::new(),
            monitor,
        }
    }

    async fn run(&mut self) -> Infallible {
        loop {
            if let Err(error) = self.round().await {
                tracing::warn!("{error}");
                self.monitor.count_failure();
                sleep(Duration::from_secs(1)).await;
                self.rowen = Client::new(self.options.clone()); // The certificate may have been renewed.
            }
        }
    }

    /// Runs one round, and waits until another may have work.
    async fn round(&mut self) -> Result<(), CallError> {
        self.watches.load().await;
        let began = Instant::now();
        let has_gpu_policy = self.watches.objects.has_gpu_policy();
        let state = self.rowen.get_pod_state(v1::GetPodStateRequest { has_gpu_policy }).await?;
        self.watches.catch_up();
        self.writer
            .collect()
            .into_iter()
            .for_each(|(key, why)| self.rejections.by_kubernetes(key, &why, began));
        let rejections = self.rejections.current(began);
        let (objects, now_ms) = (&self.watches.objects, rowen_client::now_ms());
        let input = Input {
            config: self.config,
            objects,
            rowen: &state,
            rejections: &rejections,
            timers: &self.timers,
            now_ms,
        };
        let plan = plan(input);
        if !objects.missing.borrow().is_empty() {
            return Ok(());
        }
        let (took, mut has_changed) = (began.elapsed(), false);
        self.monitor.count_round(input, took);
        self.timers = plan.timers;
        plan.failures
            .into_iter()
            .for_each(|(key, why)| self.rejections.by_kubernetes(key, &why, began));
        plan.writes.into_iter().for_each(|write| self.writer.start(write));
        let is_due = |request: &Request| {
            !matches!(request, Request::Change(Change::Submit(_)))
                || began.elapsed() < 3 * took + ROUND_LIMIT
        };
        for request in plan.requests.into_iter().filter(is_due) {
            has_changed |= self.send(request).await?;
        }
        // Rounds without a result take a small part of the time, however busy either cluster is.
        if !has_changed {
            let share = if self.writer.is_binding() { 20 } else { 2 };
            sleep((share * took).clamp(Duration::from_millis(20), ROUND_LIMIT)).await;
        }
        tokio::select! {
            changed = self.rowen.await_change(v1::AwaitChangeRequest { after_index: state.index }) => changed.map(drop),
            () = self.watches.changed() => Ok(()),
        }
    }

    /// Returns whether Rowen has accepted the request.
    async fn send(&mut self, request: Request) -> Result<bool, CallError> {
        tracing::debug!(?request);
        let mut group = None;
        let result = match request {
            Request::Cancel(id) => self
                .rowen
                .cancel_job(v1::CancelJobRequest { request: None, id: id.to_string() })
                .await
                .map(drop),
            Request::Requeue(id) => self
                .rowen
                .requeue_job(v1::RequeueJobRequest { id: id.to_string(), ..Default::default() })
                .await
                .map(drop),
            Request::RemoveFiller(name) => self
                .rowen
                .remove_filler(v1::RemoveFillerRequest { request: None, name })
                .await
                .map(drop),
            Request::Change(change) => {
                if let Change::Submit(submit) = &change {
                    group = submit.group.clone().map(|group| (group.namespace, group.key));
                }
                self.rowen
                    .change_pods(v1::ChangePodsRequest { request: None, change: Some(change) })
                    .await
                    .map(drop)
            }
        };
        match result {
            Ok(()) => Ok(true),
            Err(CallError::Refused { status }) if !rowen_client::may_pass(&status) => {
                let why = format!("Rowen has rejected the request: {}", status.message());
                tracing::warn!(?group, "{why}");
                if let Some(key) = group {
                    self.rejections.by_rowen(key, why, Instant::now());
                }
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }
}
