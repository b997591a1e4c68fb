//! Replaces the fabric, which adds, changes and removes nodes. Nodes that are in use must keep their GPUs.

use std::collections::{BTreeMap, BTreeSet};

use rowen_topology::{FabricRecord, NodeRecord};

use crate::scheduler::accounting::Ledger;
use crate::scheduler::queues::KeptGpus;
use crate::{
    Cluster,
    model::{
        Answer, FieldError, NodeId, Outcome, Replan, Reply,
        reasons::{Problem, Refusal},
    },
    scheduler::{claims::ClaimEvents, nodes::Node, sites::SiteRules},
};

impl Cluster {
    pub(crate) fn set_fabric(&mut self, record: &FabricRecord, outcome: &mut Outcome) -> Answer {
        record.validate().map_err(|(field, cause)| {
            Refusal::Fabric(FieldError::invalid(&field, Problem::Fabric { cause }))
        })?;
        let mut wanted: BTreeMap<&str, &NodeRecord> =
            record.nodes.iter().map(|node| (node.name.as_str(), node)).collect();
        let mut gone = Vec::new();
        for node in self.nodes.values() {
            let same = wanted.get(node.name.as_str()).is_some_and(|record| same_gpus(node, record));
            if !same {
                // A node whose hand-back never ends may go, since it may be dead.
                let is_sold = !self.promises_of(node.id).is_empty()
                    || node.sold.as_ref().is_some_and(|tenure| !tenure.is_late);
                if is_sold || !node.owners().is_empty() || !self.pending_on(node.id).is_empty() {
                    return Err(Refusal::NodeInUse(node.name.clone()));
                }
                gone.push(node.id);
            }
        }
        let before = (!self.derived.exclusive.is_empty()).then(|| self.clone());
        for id in gone {
            self.retire(id);
        }
        let now_ms = self.meta.now_ms;
        let kept: Vec<NodeId> = self.nodes.iter().map(|(id, _)| id).collect();
        for id in kept {
            let node = self.nodes.get(id).expect("just listed");
            let record = wanted.remove(node.name.as_str()).expect("the others are gone");
            if (node.cpus, node.memory_mib) != node.capacity(record) {
                let node = self.nodes.get_mut(id).expect("just listed");
                (node.cpus, node.memory_mib) = node.capacity(record);
            }
            self.nodes.touch(id);
        }
        // New nodes receive their IDs in the order in which the operator listed them.
        for record in record.nodes.iter().filter(|node| wanted.contains_key(node.name.as_str())) {
            self.meta.last_node += 1;
            let id = NodeId(self.meta.last_node);
            let mut node = Node::new(id, record, now_ms);
            *node.guest = self.access.joins.guests.contains(&node.name).then(Default::default);
            node.meter_unowned(now_ms);
            self.nodes.insert(id, node);
        }
        let new: BTreeSet<String> = wanted.into_keys().map(str::to_owned).collect();
        let had_sites = SiteRules::apply_to(self);
        self.fabric = record.clone().into();
        self.rebuild_for_fabric();
        if let Some(id) = self.crowded()
            && let Some(before) = before
        {
            *self = before;
            return Err(Refusal::JobNotAlone(id));
        }
        KeptGpus::recount(self);
        Ledger::follow_all(self);
        self.reseat();
        self.forget_parts(&new);
        if had_sites || SiteRules::apply_to(self) {
            SiteRules::pin_all(self);
        }
        outcome.replan = Replan::All;
        Ok(Reply::Done)
    }

    /// A client cannot make this check by itself, because a node may join after the client has read the fabric.
    pub(crate) fn extend_fabric(&mut self, record: &FabricRecord, outcome: &mut Outcome) -> Answer {
        let names: BTreeSet<&String> = record.nodes.iter().map(|node| &node.name).collect();
        if let Some(node) = self.nodes.values().find(|node| !names.contains(&node.name)) {
            return Err(Refusal::NodeOmitted(node.name.clone()));
        }
        self.set_fabric(record, outcome)
    }

    fn retire(&mut self, id: NodeId) {
        self.drop_spare(id);
        self.node_retires(id);
        self.care.remove(id);
        let node = self.nodes.remove(id).expect("the caller looked it up");
        for slot in node.gpus {
            let totals = slot.meter.totals_us(self.meta.now_ms);
            for (total, us) in self.meta.retired_us.iter_mut().zip(totals) {
                *total += u128::from(us);
            }
        }
    }
}

fn same_gpus(node: &Node, record: &NodeRecord) -> bool {
    node.gpu_model == record.gpu_model && node.gpus.len() == usize::from(record.gpu_count)
}
