//! Starts the instances of an autoscaled filler in the sites that have its demand, and moves instances there.

use rowen_state::{Decision, Filler, Revision, SiteCounts, SiteTargets};

use super::{Filling, nodes::Tier};

impl<'a> Filling<'_, 'a> {
    /// Grows a filler to `wanted` instances, in the sites of its targets first.
    pub(super) fn grow(&mut self, filler: &'a Filler, revision: Revision, tier: Tier, wanted: u32) {
        let is_trial = filler.is_on_trial() && revision == Revision::Present;
        let Some(targets) = filler.site_targets().filter(|_| !is_trial) else {
            return self.grow_in(filler, (revision, tier), wanted, None);
        };
        let own =
            self.census.staying(filler).filter(|one| filler.revision_of(one) == Some(revision));
        let mut counts =
            self.by_site.remove(&filler.id).unwrap_or_else(|| SiteCounts::of(self.draft.view, own));
        self.grow_in_sites((filler, targets), (revision, tier), wanted, &mut counts);
        if tier == Tier::Beyond && filler.is_steady() && self.census.has(filler).all() >= wanted {
            self.relocate(filler, targets, &mut counts);
        }
        // Elsewhere, more instances would serve no request that needs them.
        let required = targets.all.iter().filter(|target| target.is_required);
        let met: u32 =
            required.map(|target| counts.within(&target.sites).min(target.instances)).sum();
        let useful = if filler.former.is_empty() {
            (targets.anywhere + met).max(filler.min_instances())
        } else {
            wanted
        };
        self.by_site.insert(filler.id, counts);
        self.grow_in(filler, (revision, tier), wanted.min(useful), None);
    }

    /// Returns whether any instance starts or is promised room.
    fn grow_in_sites(
        &mut self,
        (filler, targets): (&'a Filler, &'a SiteTargets),
        how: (Revision, Tier),
        wanted: u32,
        counts: &mut SiteCounts<'a>,
    ) -> bool {
        let mut has_grown = false;
        // A single site comes first, because its instances also count toward the wider targets.
        let (single, wider): (Vec<_>, Vec<_>) =
            targets.all.iter().partition(|target| target.sites.len() == 1);
        for target in single.into_iter().chain(wider) {
            for site in &target.sites {
                let (before, lacks) = (
                    self.census.has(filler).of(how.0),
                    target.instances.saturating_sub(counts.within(&target.sites)),
                );
                self.grow_in(filler, how, wanted, Some((site, lacks)));
                let added = self.census.has(filler).of(how.0).saturating_sub(before);
                counts.add(site, added as i32);
                has_grown |= added > 0;
            }
        }
        has_grown
    }

    /// Drains instances that no target needs, as far as their successors find room where a target lacks instances.
    fn relocate(
        &mut self,
        filler: &'a Filler,
        targets: &'a SiteTargets,
        counts: &mut SiteCounts<'a>,
    ) {
        let has = self.census.has(filler);
        let (mut left, all) = (filler.batch(has), Vec::from_iter(self.census.staying(filler)));
        for one in all.into_iter().rev() {
            let site = SiteCounts::site_of(self.draft.view, one);
            if left == 0 || !counts.take_surplus(site, targets) {
                continue;
            }
            self.census.leaves(one);
            let at = self.decisions.len();
            let wanted = has.all().min(self.census.may_have(filler));
            if !self.grow_in_sites(
                (filler, targets),
                (Revision::Present, Tier::Beyond),
                wanted,
                counts,
            ) {
                self.census.returns(filler, one);
                return counts.add(site, 1);
            }
            self.decisions.insert(at, Decision::Relocate(one.id));
            left -= 1;
        }
    }
}
