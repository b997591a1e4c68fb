//! Divides the demand for a model between sites, and turns it into the targets of the model's fillers.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use rowen_topology::{FabricRecord, NodeRecord};

use crate::{
    Cluster,
    commerce::{
        Commerce,
        hosting::autoscale::{History, Load, ServedFiller, is_autoscaled},
    },
    model::FillerId,
    scheduler::{
        jobs::FillerSpec,
        sites::{SiteCounts, SiteTarget, SiteTargets},
    },
};

/// The least time after which a start counts as stalled.
const STALL_MS: u64 = 120_000;

/// Where requests come from.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Origin {
    pub(super) tenant: Option<String>,
    /// The site of the gateway, or empty.
    pub(super) site: String,
    /// The sites that the key allows, or empty for all.
    pub(super) only_in: Vec<String>,
}

/// Whether other sites are acceptable, and the sites of a target. Required targets sort first.
type Key = (bool, Vec<String>);

/// The recent needs of each autoscaled filler.
#[derive(Clone, Debug, Default)]
pub(super) struct SiteDemand {
    pub(super) fillers: BTreeMap<FillerId, Needs>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Needs {
    targets: BTreeMap<Key, History>,
    anywhere: History,
    /// The sites with a node that suits the filler, and the inputs from which they were computed.
    suitable: Vec<String>,
    inputs: Option<(Arc<FabricRecord>, Arc<FillerSpec>)>,
}

impl SiteDemand {
    /// Sets the targets of a model's fillers, and the instances that these need.
    pub(super) fn assign(
        &mut self,
        view: &Cluster,
        members: &mut [ServedFiller<'_>],
        loads: &[(Origin, Load)],
        now_ms: u64,
    ) {
        let mut order: Vec<&mut ServedFiller<'_>> = members.iter_mut().collect();
        order.sort_by_key(|member| (member.serve.tenant.is_none(), is_autoscaled(member.filler)));
        let unrestricted = loads.iter().filter(|(origin, _)| origin.only_in.is_empty());
        let unrestricted: u64 = unrestricted.map(|(_, load)| load.requests()).sum();
        let mut open = open_requests(loads);
        for member in order {
            let (filler, slots) = (member.filler, u64::from(member.serve.concurrency));
            let own = open.iter_mut().filter(|((_, tenant), requests)| {
                **requests > 0 && (member.serve.tenant.is_none() || member.serve.tenant == **tenant)
            });
            if !is_autoscaled(filler) {
                let has = std::cell::LazyCell::new(|| {
                    SiteCounts::of(view, view.instances_of(filler).filter(|one| one.stays()))
                });
                own.for_each(|(((_, sites), _), left)| {
                    *left = left.saturating_sub(u64::from(has.within(sites)) * slots)
                });
                continue;
            }
            let needs = self.fillers.entry(filler.id).or_default();
            needs.follow(view, member, now_ms);
            let mut taken = BTreeMap::<Key, u64>::new();
            for (((is_optional, sites), _), left) in own {
                let sites: Vec<String> =
                    needs.suitable.iter().filter(|site| sites.contains(site)).cloned().collect();
                if !sites.is_empty() {
                    let requests = (u64::from(member.most) * slots).min(*left);
                    *taken.entry((*is_optional, sites)).or_default() += requests;
                    *left -= requests;
                }
            }
            // Requests must not wait for a start that hangs, so they also count for the other sites that they allow.
            let stalled = stalled_sites(view, member, now_ms);
            for ((is_optional, sites), requests) in taken.clone() {
                let allowed = if is_optional { &needs.suitable } else { &sites };
                let others = Vec::from_iter(
                    allowed.iter().filter(|site| !stalled.contains(&site.as_str())).cloned(),
                );
                let is_stalled = sites.iter().any(|site| stalled.contains(&site.as_str()));
                if is_stalled && !others.is_empty() && (!is_optional || unrestricted > 0) {
                    taken.entry((is_optional, others)).or_insert(requests.min(1));
                }
            }
            let instances = |requests: u64| requests.div_ceil(slots).min(member.most.into()) as u32;
            for (key, requests) in taken {
                needs.targets.entry(key).or_default().need(instances(requests), now_ms);
            }
            needs.anywhere.need(instances(unrestricted).min(member.interactive), now_ms);
            member.sites = needs.decide(member, Commerce::reserved_sites(view, filler), now_ms);
        }
    }
}

/// The sites in which a filler has no ready instance, although one has had far more than its warm-up.
fn stalled_sites<'v>(
    view: &'v Cluster,
    member: &ServedFiller<'_>,
    now_ms: u64,
) -> BTreeSet<&'v str> {
    if member.has.staying == member.has.ready {
        return BTreeSet::new();
    }
    let (filler, site) = (member.filler, |one| SiteCounts::site_of(view, one));
    let staying = || view.instances_of(filler).filter(|one| one.stays());
    let patience_ms = STALL_MS.max(3 * filler.warm_up_ms());
    let old = staying().filter(|one| one.bound_ms + patience_ms <= now_ms).map(site);
    let ready: BTreeSet<&str> = staying().filter(|one| filler.is_ready(one)).map(site).collect();
    old.filter(|site| !ready.contains(site)).collect()
}

/// The requests by target and tenant. A request counts both for its key's sites and for its gateway's site.
fn open_requests(loads: &[(Origin, Load)]) -> BTreeMap<(Key, &Option<String>), u64> {
    let mut open = BTreeMap::new();
    for (Origin { tenant, site, only_in }, load) in loads {
        let required = (!only_in.is_empty()).then(|| (false, only_in.clone()));
        let is_allowed = !site.is_empty() && (only_in.is_empty() || only_in.contains(site));
        for key in required.into_iter().chain(is_allowed.then(|| (true, vec![site.clone()]))) {
            *open.entry((key, tenant)).or_default() += load.requests();
        }
    }
    open
}

impl Needs {
    /// Updates the suitable sites, and keeps the logged targets whose demand cannot be observed: after a leader change,
    /// in an unreachable site, and during a warm-up.
    fn follow(&mut self, view: &Cluster, member: &ServedFiller<'_>, now_ms: u64) {
        let (filler, is_new) = (member.filler, self.inputs.is_none());
        let is_known = |(fabric, spec): &(_, _)| {
            Arc::ptr_eq(fabric, view.fabric()) && Arc::ptr_eq(spec, &filler.spec)
        };
        if !self.inputs.as_ref().is_some_and(is_known) {
            let (wants, filter) = (&filler.spec.resources, filler.spec.serving.node_filter());
            let suits = |node: &&NodeRecord| {
                u32::from(node.gpu_count) >= wants.place_gpus()
                    && wants.gpu_model.as_ref().is_none_or(|model| *model == node.gpu_model)
                    && filter.admits(&node.gpu_model, &node.labels)
                    && filler.spec.serving.labels.iter().all(|rule| rule.admits(&node.labels))
            };
            self.suitable =
                view.fabric().nodes.iter().filter(suits).map(|node| node.site.clone()).collect();
            self.suitable.sort_unstable();
            self.suitable.dedup();
            self.inputs = Some((view.fabric().clone(), filler.spec.clone()));
        }
        if is_new {
            let is_placed = !filler.sites.all.is_empty();
            self.anywhere.need(if is_placed { filler.sites.anywhere } else { 0 }, now_ms);
        }
        let warming = view.instances_of(filler).filter(|one| one.stays() && !filler.is_ready(one));
        let is_warming = !filler.sites.all.is_empty() && member.has.staying > member.has.ready;
        let warming =
            if is_warming { SiteCounts::of(view, warming) } else { SiteCounts::default() };
        for target @ SiteTarget { sites, is_required, instances } in &filler.sites.all {
            let kept = if is_new || target.is_unreachable(view) {
                *instances
            } else {
                warming.within(sites).min(1)
            };
            self.targets.entry((!is_required, sites.clone())).or_default().need(kept, now_ms);
        }
    }

    /// The targets, and the instances that meet them all. If the filler's maximum is too low, the targets take turns
    /// after those of reserved throughput.
    fn decide(
        &mut self,
        member: &ServedFiller<'_>,
        mut reserved: SiteTargets,
        now_ms: u64,
    ) -> (SiteTargets, u32) {
        reserved.all.retain_mut(|target| {
            target.sites.retain(|site| self.suitable.contains(site));
            !target.sites.is_empty()
        });
        for target in &reserved.all {
            self.targets
                .entry((false, target.sites.clone()))
                .or_default()
                .need(target.instances, now_ms);
        }
        let idle_ms = member.serve.autoscale.map_or(0, |autoscale| autoscale.idle_ms);
        self.targets.retain(|_, history| history.highest(idle_ms, now_ms) > 0);
        let needs =
            self.targets.iter_mut().map(|(key, history)| (key, history.highest(idle_ms, now_ms)));
        let mut needs: Vec<(&Key, u32)> = needs.collect();
        needs.sort_by_key(|((is_optional, sites), _)| (*is_optional, sites.len()));
        let (mut counts, mut total) = (SiteCounts::default(), 0);
        let first = reserved
            .all
            .iter()
            .flat_map(|target| (1..=target.instances).map(|round| (&target.sites, round)));
        let rounds = 1..=needs.iter().map(|(_, count)| *count).max().unwrap_or(0);
        let turns = rounds.flat_map(|round| {
            needs
                .iter()
                .filter(move |(_, count)| *count >= round)
                .map(move |((_, sites), _)| (sites, round))
        });
        for (sites, round) in first.chain(turns) {
            if counts.within(sites) < round && total < member.most {
                let shared_by = |site: &&String| {
                    needs.iter().filter(|((_, other), _)| other.contains(site)).count()
                };
                counts.add(sites.iter().max_by_key(shared_by).expect("a target has a site"), 1);
                total += 1;
            }
        }
        let target = |((is_optional, sites), count): &(&Key, u32)| {
            let instances = counts.within(sites).min(*count);
            (instances > 0 || !is_optional).then(|| SiteTarget {
                sites: sites.clone(),
                is_required: !is_optional,
                instances,
            })
        };
        let all: Vec<SiteTarget> = needs.iter().filter_map(target).collect();
        let anywhere = self.anywhere.highest(idle_ms, now_ms) * u32::from(!all.is_empty());
        (SiteTargets { all, anywhere }, total)
    }
}
