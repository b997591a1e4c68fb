//! Starts the instances of an autoscaled filler in the sites that have its demand, and moves instances there.

use rowen_state::{
    commerce::Commerce,
    model::reasons::Why,
    scheduler::{
        fillers::{Filler, Revision},
        nodes::Allocation,
        plans::Decision,
        sites::{SiteCounts, SiteTargets},
    },
};

use super::{
    Filling,
    census::Successor,
    nodes::{InSite, Tier},
};

impl<'a> Filling<'_, 'a> {
    /// Grows a filler to `wanted` instances, in the sites of its targets first.
    pub(super) fn grow(&mut self, filler: &'a Filler, revision: Revision, tier: Tier, wanted: u32) {
        let Some(targets) = filler.site_targets() else {
            return self.grow_in(filler, (revision, tier), wanted, None);
        };
        if filler.is_on_trial() && revision == Revision::Present {
            self.grow_in_sites(
                (filler, targets),
                (revision, tier),
                wanted,
                &mut SiteCounts::default(),
            );
            return self.grow_in(filler, (revision, tier), wanted, None);
        }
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
            required.clone().map(|target| counts.within(&target.sites).min(target.instances)).sum();
        let useful = if filler.former.is_empty() {
            (targets.anywhere + met).max(filler.min_instances())
        } else {
            let cut_off = required.filter(|target| target.is_unreachable(self.draft.view));
            wanted
                .saturating_sub(cut_off.map(|target| target.instances).sum())
                .max(filler.min_instances())
        };
        self.by_site.insert(filler.id, counts);
        self.grow_in(filler, (revision, tier), wanted.min(useful), None);
    }

    fn grow_in_sites(
        &mut self,
        (filler, targets): (&'a Filler, &'a SiteTargets),
        how: (Revision, Tier),
        wanted: u32,
        counts: &mut SiteCounts<'a>,
    ) {
        let reserved = Commerce::reserved_sites(self.draft.view, filler);
        // A single site comes first, because its instances also count toward the wider targets.
        let (single, wider): (Vec<_>, Vec<_>) =
            targets.all.iter().partition(|target| target.sites.len() == 1);
        for target in single.into_iter().chain(wider) {
            for site in &target.sites {
                let (before, lacks) = (
                    self.census.has(filler).of(how.0),
                    target.instances.saturating_sub(counts.within(&target.sites)),
                );
                let reserved = before + reserved.lack_in(site, counts);
                self.grow_in(filler, how, wanted, Some(InSite { name: site, lacks, reserved }));
                let added = self.census.has(filler).of(how.0).saturating_sub(before);
                counts.add(site, added as i32);
            }
        }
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
            let (how, wanted) =
                ((Revision::Present, Tier::Beyond), has.all().min(self.census.may_have(filler)));
            if !self.try_move(filler, one, |this| {
                this.grow_in_sites((filler, targets), how, wanted, counts)
            }) {
                return counts.add(site, 1);
            }
            left -= 1;
        }
    }

    /// Drains an instance if `grow` then starts a successor or promises it room. Returns whether it does.
    pub(super) fn try_move(
        &mut self,
        filler: &Filler,
        one: &Allocation,
        grow: impl FnOnce(&mut Self),
    ) -> bool {
        let (had, at) = (self.census.has(filler).all(), self.decisions.len());
        self.census.leaves(one, Successor::New);
        grow(self);
        let moves = self.census.has(filler).all() >= had;
        match moves {
            true => self.decisions.insert(at, Decision::Relocate(one.id)),
            false => self.census.returns(filler, one),
        }
        moves
    }

    /// Why a filler that has all its instances has none for some keys.
    pub(super) fn unserved_keys(&mut self, filler: &Filler) -> Option<Why> {
        let (targets, counts) = filler
            .site_targets()
            .zip(self.by_site.get(&filler.id))
            .filter(|_| filler.former.is_empty())?;
        let target = targets
            .all
            .iter()
            .find(|target| target.is_required && counts.within(&target.sites) == 0)?;
        Some(match self.short_of_power.remove(&filler.id) {
            _ if target.instances == 0 => Why::TooFewForSites,
            Some(shortage) => Why::PowerLimit(shortage.into()),
            None => Why::SitesFull,
        })
    }
}
