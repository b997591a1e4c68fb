//! Records faults and recoveries of GPUs and links, and stops the affected jobs and fillers if necessary.

use std::{collections::BTreeSet, sync::Arc};

use rowen_topology::FaultyLink;

use crate::{
    Cluster,
    model::{
        Answer, Earlier, GpuMask, NodeId, Outcome, Part, Replan, Reply,
        reasons::{Absent, Counted, Refusal, Why},
        rules::clip,
    },
    scheduler::{
        care::{NodeEvent, NodeEventKind},
        nodes::{
            Node, Owner, PartReport, Seer, StopReason, WHOLE_MILLI,
            health::{self, FAULTS},
        },
        old_rules::OldWords,
    },
};

impl Cluster {
    pub(crate) fn set_health(&mut self, reports: &[PartReport], outcome: &mut Outcome) -> Answer {
        health::validate(reports)?;
        for report in reports {
            self.check_part(&report.part)?;
        }
        let known = self.health.rows();
        let new = reports.iter().filter(|report| !known.contains_key(&report.part)).count();
        if known.len() + new > FAULTS {
            return Err(Refusal::too_many(Counted::Faults, FAULTS));
        }
        let mut changed = Vec::new();
        for report in reports {
            if self.health.hear(report, clip(report.reason.clone()), self.meta.now_ms) {
                changed.push(report.part.clone());
            }
        }
        self.health_changed(&changed, outcome);
        if self.has(Earlier::GpuCordons) {
            // Tasks may still be running on a GPU that was cordoned before this report.
            let known = reports.iter().filter(|report| !changed.contains(&report.part));
            for report in known.filter(|report| report.stops_tasks()) {
                self.stop_tasks_on(&report.part, outcome);
            }
        }
        Ok(Reply::Done)
    }

    /// Refuses a part that is not in the fabric, so that a misspelt name is noticed.
    pub(crate) fn check_part(&self, part: &Part) -> Result<(), Absent> {
        let node_of =
            |name: &String| self.node_named(name).ok_or_else(|| Absent::NodeNamed(name.clone()));
        let leaf_of = |name: &String| {
            let known = self.fabric.leafs.iter().find(|leaf| leaf.name == *name);
            known.ok_or_else(|| Absent::Leaf(name.clone()))
        };
        let link = |of: &String, to: &String| Absent::Link { of: of.clone(), to: to.clone() };
        match part {
            Part::Gpu { node, gpu } | Part::Link(FaultyLink::NvLink { node, gpu }) => {
                match usize::from(*gpu) < node_of(node)?.gpus.len() {
                    true => Ok(()),
                    false => Err(Absent::Gpu { node: node.clone(), gpu: *gpu }),
                }
            }
            Part::Link(FaultyLink::Rail { node, leaf }) => {
                let row = node_of(node)?;
                leaf_of(leaf)?;
                let pos = self.pos_of(row.id).expect("every node of the fabric has a position");
                let record = &self.fabric.nodes[self.derived.index.node_record(pos)];
                match record.leafs.contains(leaf) {
                    true => Ok(()),
                    false => Err(link(node, leaf)),
                }
            }
            Part::Link(FaultyLink::Uplink { leaf, spine }) => {
                match leaf_of(leaf)?.spines.contains(spine) {
                    true => Ok(()),
                    false => Err(link(leaf, spine)),
                }
            }
        }
    }

    /// Trusts parts that have been better for long enough. Called at every tick.
    pub(crate) fn mend_parts(&mut self, outcome: &mut Outcome) {
        let mended = self.health.mend(self.meta.now_ms);
        self.health_changed(&mended, outcome);
    }

    /// Takes over which GPUs an agent found to be healthy when it connected.
    pub(crate) fn gpus_seen(&mut self, id: NodeId, healthy: GpuMask, outcome: &mut Outcome) {
        let node = self.nodes.get(id).expect("the caller looked it up");
        let (name, count) = (node.name.clone(), node.gpus.len() as u16);
        let mut changed = Vec::new();
        for gpu in 0..count {
            let left_milli = if healthy.contains(gpu.into()) { WHOLE_MILLI } else { 0 };
            let part = Part::Gpu { node: name.clone(), gpu };
            let known = self.health.rows().contains_key(&part);
            if left_milli == WHOLE_MILLI && !known {
                continue; // nothing is or was wrong with it, as almost always
            }
            let reason = self.unfit_in_words();
            let report = PartReport { part, left_milli, mended: false, seer: Seer::Agent, reason };
            if self.health.hear(&report, report.reason.clone(), self.meta.now_ms) {
                changed.push(report.part);
            }
        }
        self.health_changed(&changed, outcome);
    }

    /// After a change of the fabric: forgets the faults of parts that are not in it any more, and those of the nodes
    /// that were added. A node with one of these names may have had faults before, but it was another machine.
    pub(crate) fn forget_parts(&mut self, new: &BTreeSet<String>) {
        let of_new = |part: &Part| part.node().is_some_and(|node| new.contains(node));
        let parts = self.health.rows().keys();
        let gone = parts.filter(|part| of_new(part) || self.check_part(part).is_err());
        for part in gone.cloned().collect::<Vec<_>>() {
            self.health.forget(&part);
        }
        self.derive_impaired();
    }

    /// Pauses the meters of an absent guest, and forgets the GPU faults that its agent reported. The next visit may have other
    /// GPUs.
    pub(crate) fn reset_guest_gpus(&mut self, id: NodeId) {
        let node = self.nodes.get_mut(id).expect("the caller looked it up");
        for (gpu, slot) in (0..).zip(&mut node.gpus) {
            let part = Part::Gpu { node: node.name.clone(), gpu };
            if self
                .health
                .rows()
                .get(&part)
                .is_some_and(|fault| matches!(fault.seer, Seer::Agent | Seer::AgentCordon))
            {
                self.health.forget(&part);
                slot.healthy = true;
            }
        }
        node.meter_unowned(self.meta.now_ms);
    }

    fn health_changed(&mut self, parts: &[Part], outcome: &mut Outcome) {
        if parts.iter().any(|part| matches!(part, Part::Link(_))) {
            self.derive_impaired();
            outcome.replan = Replan::All;
        }
        for part in parts {
            self.record_part(part);
            let Part::Gpu { node, gpu } = part else { continue };
            let id = self.node_named(node).expect("its part was checked").id;
            let healthy = self.health.counts_milli(part) >= WHOLE_MILLI;
            let row = self.health.rows().get(part);
            let reason = row.map_or_else(String::new, |health| health.reason.clone());
            let stops_tasks = row.is_none_or(|health| health.seer != Seer::AgentCordon);
            if self.set_gpu(id, u32::from(*gpu), healthy, &reason, outcome) && stops_tasks {
                self.stop_tasks_on(part, outcome);
            }
        }
    }

    /// Adds a part that has failed to the history of its node. The text is stored, and is part of the state hash.
    fn record_part(&mut self, part: &Part) {
        let (node, name) = match part {
            Part::Gpu { node, gpu } => (node, format!("GPU {gpu}")),
            Part::Link(FaultyLink::NvLink { node, gpu }) => (node, format!("NVLink of GPU {gpu}")),
            Part::Link(FaultyLink::Rail { node, leaf }) => (node, format!("link to {leaf}")),
            Part::Link(FaultyLink::Uplink { .. }) => return,
        };
        let fault = self.health_of(part).filter(|_| self.health.counts_milli(part) < WHOLE_MILLI);
        if let Some((node, fault)) = self.node_named(node).zip(fault) {
            let detail = format!("{name}: {}", fault.reason);
            self.node_failed(node.id, NodeEventKind::PartFailed, &detail);
        }
    }

    /// Marks a GPU as healthy or as down, and returns whether it has just gone down. Nothing new is placed on a GPU
    /// that is down.
    fn set_gpu(
        &mut self,
        id: NodeId,
        gpu: u32,
        healthy: bool,
        reason: &str,
        outcome: &mut Outcome,
    ) -> bool {
        let now_ms = self.meta.now_ms;
        let node = self.nodes.get_mut(id).expect("the caller looked it up");
        let slot = &mut node.gpus[gpu as usize];
        if slot.healthy == healthy {
            return false;
        }
        slot.healthy = healthy;
        let held = slot.held;
        node.meter_unowned(now_ms);
        outcome.replan = Replan::All;
        if healthy {
            return false;
        }
        let why = Why::GpuDown { node: id, gpu, message: reason.to_owned() };
        self.drop_spare(id); // a plan may choose it again
        if let Some(job) = held {
            self.release_hold(job, &why, outcome);
        }
        true
    }

    /// Stops the tasks on a faulty GPU with their grace period, because they may still be able to write a checkpoint.
    fn stop_tasks_on(&mut self, part: &Part, outcome: &mut Outcome) {
        let (Part::Gpu { node, gpu }, Some(health)) = (part, self.health_of(part)) else { return };
        let node = self.node_named(node).expect("its part was checked");
        let owners: Vec<_> = node.gpus[usize::from(*gpu)].owners().collect();
        let why =
            Why::GpuDown { node: node.id, gpu: (*gpu).into(), message: health.reason.clone() };
        for owner in owners {
            match self.allocations.get(owner).map(|allocation| allocation.owner) {
                Some(Owner::Gang { job, .. }) => {
                    self.stop_gang(job, StopReason::GpuDown, &why, outcome);
                }
                Some(Owner::Instance { .. }) => self.stop(owner, StopReason::GpuDown, outcome),
                None => {}
            }
        }
    }

    /// Records the GPUs that agents had reported as unhealthy as faulty parts, during the upgrade to version 2.
    pub(crate) fn adopt_sick_gpus(&mut self) {
        let sick = |node: &Node| {
            let gpus = (0u16..).zip(&node.gpus).filter(|(_, slot)| !slot.healthy);
            let part = |(gpu, _)| Part::Gpu { node: node.name.clone(), gpu };
            gpus.map(part).collect::<Vec<_>>()
        };
        for part in self.nodes.values().flat_map(sick).collect::<Vec<_>>() {
            let reason = self.unfit_in_words();
            let report =
                PartReport { part, left_milli: 0, mended: false, seer: Seer::Agent, reason };
            self.health.hear(&report, report.reason.clone(), self.meta.now_ms);
        }
    }

    /// Updates the list of nodes that are slowed down by faulty links.
    pub(crate) fn derive_impaired(&mut self) {
        let faults = health::link_faults(self.health.rows().iter());
        let slow = rowen_topology::impaired(&self.fabric, &self.derived.index, &faults);
        self.derived.impaired = Arc::new(slow);
    }
}

impl NodeEvent {
    /// The GPU that failed, if the event was stored without a reason. This parses the frozen text of `record_part`.
    pub fn gpu_without_reason(&self) -> Option<u16> {
        self.detail.strip_prefix("GPU ")?.strip_suffix(": ")?.parse().ok()
    }
}
