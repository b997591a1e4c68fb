//! Shrinks a spot lease. The reclaimed nodes are split into a separate lease, which then ends like any other lease.

use std::collections::BTreeSet;

use crate::{
    Cluster,
    commerce::{
        Commerce,
        market::{Fact, Lease, LeasePhase, Ledger, micros},
    },
    model::{Effect, LeaseId, NodeId, Outcome, Since},
    scheduler::queues::Windows,
};

impl Commerce {
    /// Moves the `wanted` nodes of a lease to a new lease, and returns its ID. `None`: the lease has to end as a whole.
    pub(crate) fn split_off(
        cluster: &mut Cluster,
        id: LeaseId,
        wanted: &BTreeSet<NodeId>,
        outcome: &mut Outcome,
    ) -> Option<LeaseId> {
        let lease = cluster
            .commerce
            .leases
            .get(id)
            .filter(|lease| *lease.shrinks && lease.phase != LeasePhase::Ending)?;
        let (taken, kept): (Vec<NodeId>, Vec<NodeId>) =
            lease.nodes.iter().partition(|node| wanted.contains(node));
        if taken.is_empty() || kept.is_empty() {
            return None;
        }
        Self::change_lease(cluster, id, |this| Commerce::bill(this, id));
        outcome.effects.extend(kept.iter().map(|node| Effect::Push(*node))); // their list of peers changes
        let part = Self::part_of_lease(cluster, id, taken);
        let (part_id, labels) = (part.id, Box::new(part.labels.clone()));
        Self::change_lease(cluster, id, |this| {
            let lease = this.commerce.leases.get_mut(id).expect("looked up above");
            lease.nodes = kept;
            let unbilled = (i128::from(lease.amount_micros) - lease.ledger.micros())
                .clamp(0, lease.amount_micros.into());
            let share = unbilled * i128::from(part.gpus) / i128::from(lease.gpus);
            this.commerce
                .buyers
                .get_mut(lease.buyer)
                .expect("buyers are never removed")
                .owed_micros -= share - i128::from(part.amount_micros);
            lease.gpus -= part.gpus;
            lease.sound_gpus -= part.sound_gpus;
            lease.tenures -= part.tenures;
            lease.amount_micros -= share as u64;
            *lease.split_priced_ms += lease.priced_ms_so_far() * u128::from(part.gpus);
        });
        for node in &part.nodes {
            Self::promise(cluster, id, *node, false);
            if Self::tenure(cluster, *node).is_some_and(|tenure| tenure.lease == id) {
                Self::tenure_mut(cluster, *node).lease = part_id;
            }
        }
        // Invoices take a lease's kind and labels from this record. The time was paid for with the original lease.
        let (kind, model, gpus) = (part.kind, part.model.clone(), part.gpus);
        cluster.meta.last_lease = part_id.0;
        cluster.commerce.leases.insert(part_id, part);
        Self::list_lease(cluster, part_id);
        Self::note_lease(
            cluster,
            part_id,
            Fact::Bought { kind, model, gpus, amount_micros: 0, labels },
        );
        Some(part_id)
    }

    /// A lease for some nodes of another, for the length of its notice and at the same prices.
    fn part_of_lease(view: &Cluster, id: LeaseId, nodes: Vec<NodeId>) -> Lease {
        let lease = view.commerce.leases.get(id).expect("the caller looked it up");
        let (mut gpus, mut sound_gpus, mut tenures) = (0, 0, 0);
        for node in nodes.iter().filter_map(|node| view.nodes.get(*node)) {
            let tenure = node.sold.as_deref().filter(|tenure| tenure.lease == id);
            gpus += node.gpus.len() as u32;
            sound_gpus +=
                node.gpus.len() as u32 * u32::from(tenure.is_some_and(|one| one.is_sound));
            tenures += u32::from(tenure.is_some());
        }
        let start_ms = lease.start_ms.max(view.meta.now_ms);
        let part = Lease {
            id: LeaseId(view.meta.last_lease + 1),
            nodes,
            gpus,
            sound_gpus,
            tenures,
            start_ms,
            windows: Windows::once(start_ms, lease.notice_ms.min(lease.end_ms() - start_ms)),
            breach_gpus: 0,
            breaches: 0,
            failures: 0,
            last_failure: String::new(),
            ledger: Ledger::default(),
            part_of: Since(Some(id)),
            split_priced_ms: Since(0),
            ..lease.clone()
        };
        let priced_ms = Lease { billed_ms: part.end_ms(), ..part.clone() }.priced_ms_so_far();
        Lease { amount_micros: micros(priced_ms * u128::from(gpus)) as u64, ..part }
    }
}
