//! The sites in which an autoscaled filler needs its instances. The autoscaler decides, and the planner follows.

use std::collections::BTreeMap;

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    Cluster,
    scheduler::{nodes::Allocation, sites::SiteRules},
};

/// Where a filler's demand is. Without targets, its instances can start anywhere.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteTargets {
    /// The targets. One instance counts toward each target that includes its site.
    pub all: Vec<SiteTarget>,
    /// The instances for the requests that any site may serve.
    pub anywhere: u32,
}

/// A number of instances that should be in one of some sites.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteTarget {
    /// The sites, sorted.
    pub sites: Vec<String>,
    /// Whether the requests' keys allow no other site.
    pub is_required: bool,
    /// The number of instances. It is 0 if the target is required, but the filler's maximum leaves it none.
    pub instances: u32,
}

impl SiteTarget {
    /// Whether all of its sites are [unreachable](SiteRules::unreachable).
    pub fn is_unreachable(&self, view: &Cluster) -> bool {
        self.sites.iter().all(|own| SiteRules::unreachable(view).any(|site| site == own))
    }
}

/// The number of instances in each site.
#[derive(Clone, Debug, Default)]
pub struct SiteCounts<'a>(BTreeMap<&'a str, u32>);

impl<'a> SiteCounts<'a> {
    /// Counts these instances.
    pub fn of<'i>(view: &'a Cluster, instances: impl Iterator<Item = &'i Allocation>) -> Self {
        let mut counts = SiteCounts::default();
        instances.for_each(|one| counts.add(Self::site_of(view, one), 1));
        counts
    }

    /// The site of an instance.
    pub fn site_of(view: &'a Cluster, instance: &Allocation) -> &'a str {
        view.failure_domain(instance.tasks[0].node, "site").unwrap_or_default()
    }

    /// Adds or removes instances.
    pub fn add(&mut self, site: &'a str, instances: i32) {
        let count = self.0.entry(site).or_default();
        *count = count.saturating_add_signed(instances);
    }

    /// The instances in any of these sites.
    pub fn within(&self, sites: &[String]) -> u32 {
        sites.iter().filter_map(|site| self.0.get(&**site)).sum()
    }

    /// Removes one instance from a site, unless a target needs it. Returns whether it was removed.
    pub fn take_surplus(&mut self, site: &'a str, targets: &SiteTargets) -> bool {
        let mut own =
            targets.all.iter().filter(|target| target.sites.iter().any(|one| one == site));
        let is_surplus = own.all(|target| self.within(&target.sites) > target.instances);
        self.add(site, -i32::from(is_surplus));
        is_surplus
    }
}

impl SiteTargets {
    /// How many instances would have to start in a site to meet all targets that include it.
    pub fn lack_in(&self, site: &str, counts: &SiteCounts<'_>) -> u32 {
        let own = self.all.iter().filter(|target| target.sites.iter().any(|one| one == site));
        own.map(|target| target.instances.saturating_sub(counts.within(&target.sites)))
            .max()
            .unwrap_or(0)
    }

    /// Moves the instances that no target needs beside the `others` to the end, newest last.
    pub(crate) fn sort_by_need<'a>(
        &self,
        view: &Cluster,
        instances: &mut Vec<&'a Allocation>,
        others: impl Iterator<Item = &'a Allocation>,
    ) {
        let mut counts = SiteCounts::of(view, instances.iter().copied().chain(others));
        let (surplus, needed): (Vec<_>, Vec<_>) = instances
            .drain(..)
            .rev()
            .partition(|one| counts.take_surplus(SiteCounts::site_of(view, one), self));
        instances.extend(surplus.into_iter().chain(needed).rev());
    }
}
