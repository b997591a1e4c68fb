//! Derives each node's key from its lease, and allocates the buyers' keys.

use std::ops::RangeInclusive;

use crate::{
    Cluster,
    commerce::{
        Commerce,
        partitions::{Membership, Partitions},
    },
    model::{BuyerId, NodeId, TenureStage},
};

/// The key of all nodes that no buyer has.
pub const OWNER_KEY: u16 = 0x0001;
/// The keys of buyers. The lower keys are left to the operator and the hook.
pub const BUYER_KEYS: RangeInclusive<u16> = 0x1000..=0x7ffe;
const KEY_COUNT: u16 = *BUYER_KEYS.end() - *BUYER_KEYS.start() + 1;

/// Who may have access to a node.
enum Occupant {
    Owner,
    Buyer(BuyerId),
    /// After a restore, the node may be in the hands of a buyer that the backup does not list.
    Unknown,
}

impl Partitions {
    /// The key of a buyer that has nodes.
    pub fn key_of(&self, buyer: BuyerId) -> Option<u16> {
        let mut claims =
            self.index.claims_by_buyer.range((buyer, NodeId(0))..=(buyer, NodeId(u32::MAX)));
        claims.next().map(|(_, key)| *key)
    }

    /// Gives each node that the entry has changed the key of its occupant.
    pub(crate) fn follow_leases(cluster: &mut Cluster) {
        if !cluster.commerce.partitions.is_enabled() {
            return;
        }
        for node in cluster.nodes.dirty() {
            let Some(old) = cluster.commerce.partitions.members.get(node) else { continue };
            let (before, occupant) = ((old.key, old.claim), occupant(cluster, old));
            let all = &mut cluster.commerce.partitions;
            let (key, claim) = match occupant {
                Occupant::Owner => (Some(OWNER_KEY), before.1),
                Occupant::Unknown => (None, before.1),
                Occupant::Buyer(buyer) => {
                    let key = all.key_of(buyer).or_else(|| all.allocate());
                    (key, key.map(|key| (buyer, key)))
                }
            };
            if (key, claim) != before {
                let old = all.members.get(node).expect("looked up above").clone();
                all.change(Membership { key, claim, ..old }, cluster.meta.applied);
            }
        }
    }

    /// Takes the keys in rotation, so that a freed key stays unused for as long as possible.
    fn allocate(&mut self) -> Option<u16> {
        let is_free = |position: &u16| {
            let key = BUYER_KEYS.start() + position;
            let mut claims =
                self.index.claims_by_key.range((key, NodeId(0))..=(key, NodeId(u32::MAX)));
            claims.next().is_none()
        };
        let position =
            (self.status.cursor..KEY_COUNT).chain(0..self.status.cursor).find(is_free)?;
        self.status.cursor = (position + 1) % KEY_COUNT;
        Some(BUYER_KEYS.start() + position)
    }

    /// Skips the keys that the lost log may have assigned, at one per second, and discards all confirmations.
    pub(crate) fn restore(cluster: &mut Cluster, age_s: u64) {
        let (cursor, skipped) = (
            &mut cluster.commerce.partitions.status.cursor,
            age_s.min((KEY_COUNT / 2).into()) as u16,
        );
        *cursor = (*cursor + skipped) % KEY_COUNT;
        Partitions::distrust(cluster);
        Partitions::follow_leases(cluster);
    }

    /// Makes the hook apply and confirm the keys of all nodes.
    pub(super) fn distrust(cluster: &mut Cluster) {
        for member in cluster.commerce.partitions.rows().1 {
            cluster.nodes.touch(member.node);
            cluster.commerce.partitions.change(member, cluster.meta.applied);
        }
        let status = &mut cluster.commerce.partitions.status;
        (status.changed_index, status.applied_index) = (cluster.meta.applied, 0);
    }
}

fn occupant(cluster: &Cluster, member: &Membership) -> Occupant {
    let node = cluster.nodes.get(member.node).expect("a membership is removed with its node");
    match node.sold.as_deref().zip(cluster.commerce.lease_on(node)) {
        Some((tenure, _)) if tenure.stage == TenureStage::Rejoining => Occupant::Owner,
        Some((_, lease)) if lease.is_unknown() => Occupant::Unknown,
        // The lease may have ended long before the restore, and the node may have had other buyers since.
        Some((tenure, _))
            if tenure.returns()
                && (Commerce::holds_lease_hooks(cluster) || member.key.is_none()) =>
        {
            Occupant::Unknown
        }
        Some((tenure, lease)) if tenure.stage != TenureStage::Clearing => {
            Occupant::Buyer(lease.buyer)
        }
        _ if cluster.is_absent_since_restore(node)
            && (!cluster.promises_of(node.id).is_empty()
                || cluster.meta.restores.unverified.contains(&node.id)) =>
        {
            Occupant::Unknown
        }
        _ => Occupant::Owner,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_rotate_past_those_in_use_until_none_is_left() {
        let mut all = Partitions::from_rows(Default::default(), 6);
        all.index.claims_by_key.insert((0x1000, NodeId(1)));
        all.status.cursor = KEY_COUNT - 1;
        assert_eq!([(); 3].map(|()| all.allocate()), [0x7ffe, 0x1001, 0x1002].map(Some));
        all.index.claims_by_key.extend(BUYER_KEYS.map(|key| (key, NodeId(1))));
        assert_eq!(all.allocate(), None);
    }
}
