//! Sums up the idle time that guests have used, their earnings, and the delays that they have caused. No bill depends
//! on these totals.

use std::{
    cell::LazyCell,
    collections::{BTreeMap, BTreeSet},
};

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    Cluster,
    model::{AllocationId, Earlier, Since},
    scheduler::{
        guests::VisitStage,
        nodes::{Allocation, Node, TaskPhase, WHOLE_MILLI},
    },
};

/// The totals of all visits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuestTotals {
    /// The number of visits.
    pub visits: u64,
    /// How often a guest has disappeared without notice.
    pub losses: u64,
    /// The number of visits that Slurm's signal has ended.
    pub preemptions: u64,
    /// The sum of their [`crate::scheduler::guests::VisitReport::delay_ms`].
    pub delay_ms: u64,
    /// The longest of these delays.
    pub longest_delay_ms: u64,
    /// The GPU time of the visits.
    pub held_gpu_us: u128,
    /// The part of that time in which instances were ready.
    pub served_gpu_us: u128,
    /// The guests' share of the billed tokens, in trillionths of a dollar.
    pub earned_picos: u128,
    /// The number of each model's instances on guests. An entry with 0 remains until another node runs the model,
    /// because tokens are billed after they were served.
    instances: BTreeMap<String, u64>,
    /// The parts of `held_gpu_us` and `served_gpu_us` in which the control plane was down.
    outage_gpu_us: Since<7, (u128, u128)>,
}

impl GuestTotals {
    /// The totals including the visits in progress, and excluding outages.
    pub fn until_now(view: &Cluster) -> GuestTotals {
        let mut totals = view.meta.guests.0.clone();
        let (held, served) = in_progress(view, view.now_ms());
        let (held_outage, served_outage) = *totals.outage_gpu_us;
        totals.held_gpu_us = (totals.held_gpu_us + held).saturating_sub(held_outage);
        totals.served_gpu_us = (totals.served_gpu_us + served).saturating_sub(served_outage);
        totals
    }

    /// Excludes a gap in the log that has outlasted the heartbeat timeout, at which guests stop their instances. Call
    /// this before the clock moves to `at_ms`.
    pub(crate) fn skip_outage(cluster: &mut Cluster, at_ms: u64) {
        let now_ms = cluster.now_ms();
        if cluster.meta.timing.is_some_and(|own| at_ms > now_ms + own.timing.node_lease_ms)
            && cluster.has(Earlier::GuestOutages)
        {
            let (before, after) = (in_progress(cluster, now_ms), in_progress(cluster, at_ms));
            let (held, served) = &mut *cluster.meta.guests.outage_gpu_us;
            *held += after.0 - before.0;
            *served += after.1 - before.1;
        }
    }

    /// Call this before a node is marked as reachable. It does nothing unless the node is a guest.
    pub(crate) fn connect(&mut self, node: &mut Node, boot_id: &str, now_ms: u64) {
        let (is_new, was_absent) = (node.boot_id != boot_id, node.is_absent());
        if is_new {
            self.disconnect(node, now_ms);
        }
        let Some(guest) = node.guest.as_deref_mut().filter(|_| is_new || was_absent) else {
            return;
        };
        if is_new {
            self.visits += 1;
            *guest = Default::default();
        }
        guest.since_ms = now_ms;
    }

    /// Call this before a node is marked as lost.
    pub(crate) fn disconnect(&mut self, node: &mut Node, now_ms: u64) {
        let stage = node.visit_stage().filter(|_| !node.is_absent());
        self.losses += u64::from(stage.is_some_and(|stage| stage < VisitStage::Leaving));
        if let Some(delay_ms) = node.guest.as_mut().and_then(|guest| guest.delay_ms.take()) {
            self.preemptions += 1;
            self.delay_ms = self.delay_ms.saturating_add(delay_ms);
            self.longest_delay_ms = self.longest_delay_ms.max(delay_ms);
        }
        self.held_gpu_us += held_gpu_us(node, now_ms);
    }

    /// Call this before an allocation is stopped, and before one of its tasks ends.
    pub(crate) fn end_service(cluster: &mut Cluster, id: AllocationId) {
        if !cluster.rooms().guests().is_empty()
            && let Some((one, filler)) = cluster.instance_with_filler(id)
            && one.stop.is_none()
            && (one.tasks[0].phase == TaskPhase::Ready || filler.serves(one, cluster.now_ms()))
        {
            cluster.meta.guests.served_gpu_us += served_gpu_us(cluster, one, cluster.now_ms());
        }
    }

    /// Counts an instance that has started (1), or that is about to be removed (-1).
    pub(crate) fn count_instance(cluster: &mut Cluster, id: AllocationId, change: i64) {
        let has_visits = cluster.meta.guests.visits > 0;
        let Some((one, filler)) = cluster.instance_with_filler(id).filter(|_| has_visits) else {
            return;
        };
        let Some(model) = filler.spec_of(one).serving.serve.as_ref().map(|it| it.model.clone())
        else {
            return;
        };
        let is_on_guest = cluster.nodes.get(one.tasks[0].node).is_some_and(Node::is_guest);
        let counts = &mut cluster.meta.guests.instances;
        if is_on_guest {
            let count = counts.entry(model).or_default();
            *count = count.saturating_add_signed(change);
        } else if counts.get(&model) == Some(&0) {
            counts.remove(&model);
        }
    }

    /// Credits guests with their share of the amounts that were billed for models. The share is that of the model's
    /// instances, because gateways do not report which instance served a token. Each amount is rounded on its own.
    pub(crate) fn earn(cluster: &mut Cluster, billed: &[(&str, u128)]) {
        let (fillers, totals) = (&cluster.fillers, &mut *cluster.meta.guests);
        let instances = LazyCell::new(|| {
            let mut by_model = BTreeMap::<&str, u64>::new();
            for filler in fillers.values() {
                if let Some(serve) = filler.settings().serving.serve.as_ref() {
                    *by_model.entry(&serve.model).or_default() += filler.instances.len() as u64;
                }
            }
            by_model
        });
        for &(model, picos) in billed {
            let Some(&own) = totals.instances.get(model) else { continue };
            let all = instances.get(model).copied().unwrap_or(0);
            totals.earned_picos +=
                if all <= own { picos } else { picos * u128::from(own) / u128::from(all) };
        }
    }
}

/// The GPU time that the current visits will have held and served at `at_ms`.
fn in_progress(view: &Cluster, at_ms: u64) -> (u128, u128) {
    let nodes = || view.rooms().guests().iter().map(|pos| view.node_at(*pos));
    let instances: BTreeSet<AllocationId> = nodes().flat_map(Node::owners).collect();
    let serving = instances
        .into_iter()
        .filter_map(|id| view.instance_with_filler(id))
        .filter(|(one, filler)| filler.serves(one, at_ms) && one.stop.is_none());
    (
        nodes().map(|node| held_gpu_us(node, at_ms)).sum(),
        serving.map(|(one, _)| served_gpu_us(view, one, at_ms)).sum(),
    )
}

fn held_gpu_us(node: &Node, now_ms: u64) -> u128 {
    let held_ms = node
        .guest
        .as_ref()
        .filter(|_| !node.is_absent())
        .map_or(0, |guest| now_ms - guest.since_ms);
    u128::from(held_ms) * node.gpus.len() as u128 * u128::from(WHOLE_MILLI)
}

/// The time of a ready instance on the GPUs of guests.
fn served_gpu_us(view: &Cluster, instance: &Allocation, at_ms: u64) -> u128 {
    let tasks =
        instance.tasks.iter().filter(|task| view.nodes.get(task.node).is_some_and(Node::is_guest));
    let milli: u32 = tasks.map(|task| task.gpus.count() * instance.resources.taken_milli()).sum();
    u128::from(at_ms - instance.tasks[0].since_ms) * u128::from(milli)
}
