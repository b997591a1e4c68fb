//! Adds replicas to the Raft group and removes them. IDs come from a counter, so they are never reused.

use crate::{
    Cluster,
    model::{
        Answer, Earlier, Effect, FieldError, Outcome, ReplicaId, Reply,
        reasons::{Absent, Counted, Problem, Refusal},
    },
    scheduler::{nodes::TaskPhase, replicas::Replica},
};

/// The most replicas that a cluster may have. More voters would only make commits slower.
const REPLICAS: usize = 7;
const ADDR_BYTES: usize = 255;

impl Cluster {
    pub(crate) fn set_replica_settings(
        &mut self,
        id: ReplicaId,
        settings: &std::collections::BTreeMap<String, u64>,
        outcome: &mut Outcome,
    ) -> Answer {
        self.replicas.get_mut(id).ok_or(Absent::Replica(id))?.settings.0.clone_from(settings);
        // The leader holds back tasks whose secrets it cannot decrypt while the replicas' keys differ.
        let tasks = self.allocations.values().flat_map(|allocation| &allocation.tasks);
        let unlaunched = tasks.filter(|task| task.phase == TaskPhase::Bound);
        outcome.effects.extend(unlaunched.map(|task| Effect::Push(task.node)));
        Ok(Reply::Done)
    }

    pub(crate) fn admit_replica(&mut self, id: Option<ReplicaId>, addr: &str) -> Answer {
        let port = addr.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
        if addr.len() > ADDR_BYTES || port.is_none_or(|port| port == 0) {
            return Err(FieldError::invalid(
                "addr",
                Problem::InvalidAddress { addr: addr.to_owned() },
            )
            .into());
        }
        if let Some(known) = self.replicas.values().find(|replica| replica.addr == addr) {
            if id == Some(known.id) {
                return Ok(Reply::Replica(known.id)); // the leader records it again
            }
            // Reusing the ID would let an empty data directory vote in place of a full one.
            return Err(Refusal::AddressExists { replica: known.id, addr: addr.to_owned() });
        }
        // No other replica has to find the new address.
        let can_move = self.has(Earlier::ReplicaMoves) && self.replicas.len() == 1;
        if let Some(own) = id.filter(|_| can_move).and_then(|id| self.replicas.get_mut(id)) {
            addr.clone_into(&mut own.addr);
            return Ok(Reply::Replica(own.id));
        }
        if self.replicas.len() >= REPLICAS {
            return Err(Refusal::too_many(Counted::Replicas, REPLICAS));
        }
        let next = ReplicaId(self.meta.last_replica + 1);
        let id = id.unwrap_or(next);
        if id < next {
            return Err(Refusal::ReplicaIdUsed(id));
        }
        self.meta.last_replica = id.0;
        let admitted_ms = self.meta.now_ms;
        self.replicas.insert(
            id,
            Replica { id, addr: addr.to_owned(), admitted_ms, settings: Default::default() },
        );
        self.note_redundancy();
        Ok(Reply::Replica(id))
    }

    pub(crate) fn note_redundancy(&mut self) {
        *self.meta.was_redundant |= self.has(Earlier::Redundancy) && self.replicas.len() > 2;
    }

    pub(crate) fn remove_replica(&mut self, id: ReplicaId) -> Answer {
        if !self.replicas.contains(id) {
            return Err(Absent::Replica(id).into());
        }
        if self.replicas.len() == 1 {
            return Err(Refusal::LastReplica);
        }
        self.replicas.remove(id);
        Ok(Reply::Done)
    }
}
