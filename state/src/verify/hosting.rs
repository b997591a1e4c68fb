//! The invariants of hosted models.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    Cluster,
    commerce::hosting::KeyIndex,
    model::{BuyerId, months::month_start_ms},
    verify::{Check, Findings},
};

impl Cluster {
    pub(super) fn verify_hosting(&self, findings: &mut Findings) {
        let (mut names, mut hashes) = (BTreeSet::new(), BTreeSet::new());
        for key in self.commerce.hosted.keys.values() {
            let found = || format!("key {} of {}", key.id, key.tenant);
            let is_unique = hashes.insert(key.sha256)
                && (key.revoked_ms.is_some() || names.insert((&key.tenant, &key.name)));
            findings.check(is_unique, Check::KeysUnique, found);
            let buyer = self.commerce.buyers.get(key.buyer);
            findings.check(
                buyer.map_or(key.team.is_some(), |buyer| buyer.spec.tenant == key.tenant),
                Check::KeyOfBuyer,
                found,
            );
            findings.check(key.id.0 <= *self.meta.last_key, Check::IdsOnce, found);
        }
        let is_derived = KeyIndex::of(&self.commerce.hosted.keys) == self.commerce.key_index;
        findings.check(is_derived, Check::KeysDerived, String::new);

        let (mut open, now_ms) = (BTreeMap::<BuyerId, u128>::new(), self.meta.now_ms);
        for (id, row) in self.commerce.hosted.sums.iter() {
            *open.entry(id.buyer).or_default() += row.sum.picos();
            let is_current =
                now_ms < id.closes_ms && (month_start_ms(now_ms)..=now_ms).contains(&id.from_ms);
            findings.check(is_current, Check::SumsCurrent, || format!("{row:?}"));
        }
        for buyer in self.commerce.buyers.values() {
            let picos = open.remove(&buyer.id).unwrap_or(0);
            findings.check(picos == *buyer.open_token_picos, Check::TokensOwed, || {
                format!("{}: {picos}, not {}", buyer.spec.tenant, *buyer.open_token_picos)
            });
        }
        findings.check(open.is_empty(), Check::TokensOwed, || format!("{open:?} have no buyer"));
    }
}
