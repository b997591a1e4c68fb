//! Runs the writes to Kubernetes in the background, so that binding a large gang delays no eviction.
//!
//! Each round plans a write again until the cache shows its result. This module drops those repetitions.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio::{sync::Semaphore, task::JoinSet, time::Instant};

use super::{
    bind,
    writes::{self, Calls},
};
use crate::plan::{Key, Write};

/// The most concurrent calls in each lane.
const CONCURRENCY: usize = 32;
/// The most concurrent calls that only report.
const REPORT_CONCURRENCY: usize = 4;
/// Further reports are left to later rounds, because they could be outdated when their turn comes.
const REPORT_BACKLOG: usize = 64;
/// How long the cache may take to show a write.
const CACHE_DELAY: Duration = Duration::from_secs(10);
const RETRY: Duration = Duration::from_secs(1);

/// Writes of different lanes never wait for each other.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Lane {
    Bind,
    Evict,
    Patch,
    Report,
}

/// A lane, and the object that a write changes.
type Target = (Lane, String);

struct Done {
    lane: Lane,
    targets: Vec<Target>,
    group: Option<Key>,
    result: anyhow::Result<()>,
}

pub(super) struct Writer {
    /// By lane.
    calls: [Calls; 4],
    running: [usize; 4],
    tasks: JoinSet<Done>,
    /// When each target can be written again. `None` while a write is running.
    busy: BTreeMap<Target, Option<Instant>>,
}

impl Writer {
    pub(super) fn new(client: kube::Client) -> Self {
        let lane = |most| Calls { client: client.clone(), permits: Arc::new(Semaphore::new(most)) };
        let calls = [CONCURRENCY, CONCURRENCY, CONCURRENCY, REPORT_CONCURRENCY].map(lane);
        Writer { calls, running: [0; 4], tasks: JoinSet::new(), busy: BTreeMap::new() }
    }

    pub(super) fn is_binding(&self) -> bool {
        self.running[Lane::Bind as usize] > 0
    }

    pub(super) fn start(&mut self, mut write: Write) {
        let mut group = None;
        let (lane, objects) = match &mut write {
            Write::Bind(all) => {
                all.retain(|one| !self.busy.contains_key(&(Lane::Bind, one.pod.uid.clone())));
                group = all.first().map(|one| one.group.clone());
                (Lane::Bind, all.iter().map(|one| one.pod.uid.clone()).collect())
            }
            Write::Evict(all) => {
                all.pods.retain(|pod| !self.busy.contains_key(&(Lane::Evict, pod.uid.clone())));
                (Lane::Evict, all.pods.iter().map(|pod| pod.uid.clone()).collect())
            }
            Write::Patch(one) => {
                (Lane::Patch, vec![format!("{:?}/{}", one.object.generation, one.patch)])
            }
            // The pod must not be bound while its claim is being deleted.
            Write::DeleteClaim { pod, .. } if pod.is_active() => {
                (Lane::Bind, vec![pod.uid.clone()])
            }
            Write::CreateTemplate(one) => (Lane::Report, vec![one["metadata"].to_string()]),
            Write::DeleteClaim { name, .. } => (Lane::Evict, vec![name.clone()]),
            Write::NodeCondition { node, reason, message, .. } => {
                (Lane::Report, vec![format!("{node}/{reason}/{message}")])
            }
            Write::Report { .. } | Write::Nudge(_) | Write::Explain(_)
                if self.running[Lane::Report as usize] >= REPORT_BACKLOG =>
            {
                return;
            }
            Write::Explain(one) => (Lane::Report, one.object.uid.iter().cloned().collect()),
            Write::Report { pod, .. } | Write::Nudge(pod) => (Lane::Report, vec![pod.uid.clone()]),
        };
        let targets: Vec<Target> = objects.into_iter().map(|object| (lane, object)).collect();
        if targets.iter().all(|target| self.busy.contains_key(target)) {
            return;
        }
        self.busy.extend(targets.iter().map(|target| (target.clone(), None)));
        self.running[lane as usize] += 1;
        let calls = self.calls[lane as usize].clone();
        self.tasks.spawn(async move {
            Done { lane, targets, group, result: perform(&calls, write).await }
        });
    }

    /// Handles the finished writes. Returns the groups whose pods Kubernetes has refused to bind, with the reason.
    pub(super) fn collect(&mut self) -> Vec<(Key, String)> {
        let (now, mut rejections) = (Instant::now(), Vec::new());
        self.busy.retain(|_, until| until.is_none_or(|until| now < until));
        while let Some(done) = self.tasks.try_join_next() {
            let Done { lane, targets, group, result } = done.expect("writes do not panic");
            let until = now + if result.is_ok() { CACHE_DELAY } else { RETRY };
            self.busy.extend(targets.into_iter().map(|target| (target, Some(until))));
            self.running[lane as usize] -= 1;
            let Err(error) = result else { continue };
            match writes::status(&error) {
                // The object has changed or is gone, which the next rounds will see.
                Some(status) if matches!(status.code, 404 | 409) => tracing::debug!("{error}"),
                Some(status) if matches!(status.code, 400 | 403 | 422) => {
                    tracing::warn!("Kubernetes has rejected a write: {}", status.message);
                    rejections.extend(
                        group.zip(Some(format!("cannot bind the pods: {}", status.message))),
                    );
                }
                _ => tracing::warn!("cannot write to Kubernetes: {error}"),
            }
        }
        rejections
    }
}

async fn perform(calls: &Calls, write: Write) -> anyhow::Result<()> {
    match write {
        Write::Bind(all) => bind::bind(calls, &all).await,
        Write::Evict(all) => calls.evict(&all).await,
        Write::Nudge(pod) => calls.run(calls.nudge(&pod)).await,
        Write::Report { pod, message, needs_nodes } => {
            calls.run(calls.report(&pod, &message, needs_nodes)).await
        }
        Write::NodeCondition { node, status, reason, message } => {
            calls.run(calls.set_node_condition(&node, status, &reason, &message)).await
        }
        Write::Patch(one) | Write::Explain(one) => calls.run(calls.patch(&one)).await,
        Write::CreateTemplate(one) => {
            let namespace = one["metadata"]["namespace"].as_str().unwrap_or_default();
            calls.run(calls.create(crate::objects::CLAIM_TEMPLATE, namespace, one.clone())).await
        }
        Write::DeleteClaim { pod, name } => {
            calls.run(calls.delete_claim(&pod.namespace, &name)).await
        }
    }
}
