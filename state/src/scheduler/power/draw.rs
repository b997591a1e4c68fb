//! The planned draw of each domain that has a limit. It is derived from the nodes, and updated when one changes.
//!
//! The unit is the milliwatt, so that a thousandth of a GPU has a whole number.

use std::{collections::BTreeMap, sync::Arc};

use imbl::Vector;
use rowen_topology::{NodePos, NodeRecord};

use crate::{
    Cluster,
    model::{NodeId, Place, PowerDomain, PowerLimit, PowerShortage, TenureStage},
    scheduler::{
        claims::Claims,
        nodes::{GpuSlot, Node, WHOLE_MILLI},
        power::PowerCost,
    },
};

/// The draws of all limited domains, in the order of [`crate::scheduler::power::Power::limits`]. It is empty without limits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PowerDraws {
    pub(super) domains: Vector<DomainDraw>,
    /// For each node: what a busy GPU adds in watts, and the node's limited domains.
    pub(super) wiring: Arc<[(u64, Vec<usize>)]>,
    /// What each limited node's work adds now, and after its stopping work has exited.
    work_mw: Vector<[u64; 2]>,
}

/// The planned draw of one domain, in milliwatts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DomainDraw {
    /// The domain.
    pub domain: Arc<PowerDomain>,
    /// With all GPUs idle.
    pub idle_mw: u64,
    /// With all GPUs busy.
    pub peak_mw: u64,
    /// With all allocations, pending placements and leases.
    pub now_mw: u64,
    /// Without the allocations and leases that have received their notice.
    pub staying_mw: u64,
}

impl PowerDraws {
    pub(crate) fn of(view: &Cluster) -> Self {
        let (power, mut all) = (&view.meta.power, PowerDraws::default());
        if power.limits.is_empty() {
            return all;
        }
        let mut numbers = BTreeMap::new();
        for domain in power.limits.keys() {
            numbers.insert((&*domain.kind, &*domain.name), numbers.len());
            let domain = Arc::new(domain.clone());
            all.domains.push_back(DomainDraw {
                domain,
                idle_mw: 0,
                peak_mw: 0,
                now_mw: 0,
                staying_mw: 0,
            });
        }
        let mut wiring = Vec::new();
        for pos in (0..view.index().node_count()).map(NodePos) {
            let record = &view.fabric.nodes[view.index().node_record(pos)];
            let rating = power.ratings.get(&record.gpu_model).copied().unwrap_or_default();
            let with =
                |gpu_watts| (rating.host_watts + u64::from(record.gpu_count) * gpu_watts) * 1_000;
            let (idle_mw, watts) =
                (with(rating.idle_gpu_watts), rating.busy_gpu_watts - rating.idle_gpu_watts);
            let own: Vec<usize> =
                Self::domains_of(record).filter_map(|one| numbers.get(&one).copied()).collect();
            let milli = if own.is_empty() { [0; 2] } else { busy_milli(view, view.node_at(pos)) };
            let work_mw = milli.map(|milli| milli * watts);
            for at in &own {
                let draw = &mut all.domains[*at];
                draw.idle_mw += idle_mw;
                draw.peak_mw += with(rating.busy_gpu_watts);
                draw.now_mw += idle_mw + work_mw[0];
                draw.staying_mw += idle_mw + work_mw[1];
            }
            wiring.push((watts, own));
            all.work_mw.push_back(work_mw);
        }
        PowerDraws { wiring: wiring.into(), ..all }
    }

    /// The kind and name of each domain that contains a node.
    pub fn domains_of(node: &NodeRecord) -> impl Iterator<Item = (&str, &str)> {
        let others = node.failure_domains.iter().map(|(kind, name)| (&**kind, &**name));
        [("site", &*node.site)].into_iter().chain(others)
    }

    /// Counts a node again.
    pub(crate) fn refresh(cluster: &mut Cluster, pos: NodePos) {
        if !cluster.derived.power.is_limited(pos) {
            return;
        }
        let (milli, all) = (busy_milli(cluster, cluster.node_at(pos)), &mut cluster.derived.power);
        let (watts, domains) = &all.wiring[pos.0 as usize];
        let new = milli.map(|milli| milli * watts);
        let old = all.work_mw.set(pos.0 as usize, new);
        for at in domains {
            let draw = &mut all.domains[*at];
            draw.now_mw = draw.now_mw + new[0] - old[0];
            draw.staying_mw = draw.staying_mw + new[1] - old[1];
        }
    }

    /// Counts nodes again before their entry ends, for the checks that follow in it.
    pub(crate) fn refresh_all(cluster: &mut Cluster, nodes: impl Iterator<Item = NodeId>) {
        if !cluster.derived.power.is_empty() {
            nodes.for_each(|id| {
                cluster.pos_of(id).into_iter().for_each(|pos| Self::refresh(cluster, pos))
            });
        }
    }

    /// Whether no domain has a limit.
    pub fn is_empty(&self) -> bool {
        self.domains.is_empty()
    }

    /// The limited domains.
    pub fn iter(&self) -> impl Iterator<Item = &DomainDraw> {
        self.domains.iter()
    }

    /// Whether a node is in a domain that has a limit.
    pub fn is_limited(&self, pos: NodePos) -> bool {
        self.wiring.get(pos.0 as usize).is_some_and(|(_, domains)| !domains.is_empty())
    }

    /// What these thousandths of GPUs add to each domain when they are busy.
    pub fn cost(&self, gpus: impl IntoIterator<Item = (NodePos, u64)>) -> PowerCost {
        let mut cost = PowerCost::new();
        for (pos, milli) in gpus {
            let Some((watts, domains)) = self.wiring.get(pos.0 as usize) else { break };
            domains.iter().for_each(|at| *cost.entry(*at).or_default() += milli * watts);
        }
        cost
    }

    /// What `milli` thousandths of each of these GPUs add, beyond the work that is on them now.
    pub fn cost_of_places(view: &Cluster, places: &[Place], milli: u32) -> PowerCost {
        view.power().cost(places.iter().filter(|place| !place.gpus.is_empty()).filter_map(
            |place| {
                let node = view.nodes.get(place.node)?;
                let slots = place.gpus.iter().filter_map(|gpu| node.gpus.get(gpu as usize));
                let idle = slots.filter(|slot| slot.held.is_none() && !is_lent(node));
                let idle = idle
                    .map(|slot| u32::from(WHOLE_MILLI).saturating_sub(slot.taken_milli(|_| false)));
                Some((view.pos_of(node.id)?, idle.map(|idle| u64::from(idle.min(milli))).sum()))
            },
        ))
    }

    /// The limit in force that a cost would exceed.
    pub(crate) fn exceeded_by(view: &Cluster, cost: &PowerCost) -> Option<PowerShortage> {
        cost.iter().find_map(|(at, mw)| {
            let draw = &view.power().domains[*at];
            let limit = draw.limit_at(view, view.now_ms())?;
            (draw.now_mw + mw > limit.watts * 1_000).then(|| draw.shortage(limit))
        })
    }
}

impl DomainDraw {
    /// The domain's limits, by start.
    pub fn limits<'v>(&self, view: &'v Cluster) -> &'v [PowerLimit] {
        &view.meta.power.limits[&*self.domain]
    }

    /// The lowest limit that is in force at a time.
    pub fn limit_at<'v>(&self, view: &'v Cluster, at_ms: u64) -> Option<&'v PowerLimit> {
        self.limits(view)
            .iter()
            .filter(|limit| limit.applies_at(at_ms))
            .min_by_key(|limit| limit.watts)
    }

    /// The draw up to which work may start that runs until `until_ms`, with the limit that sets it. During a ramp, it
    /// rises evenly to the peak. `None` if all GPUs may be busy.
    pub(super) fn ceiling<'v>(
        &self,
        view: &'v Cluster,
        until_ms: u64,
    ) -> Option<(u64, &'v PowerLimit)> {
        let ceiling_mw = |limit: &PowerLimit| match view.now_ms().checked_sub(limit.end_ms) {
            None => limit.watts * 1_000,
            Some(since_ms) if since_ms >= limit.ramp_ms => self.peak_mw,
            Some(since_ms) => {
                let from_mw = (limit.watts * 1_000).clamp(self.idle_mw, self.peak_mw);
                let rise_mw = u128::from(self.peak_mw - from_mw) * u128::from(since_ms);
                from_mw + (rise_mw / u128::from(limit.ramp_ms)) as u64
            }
        };
        let begun = self.limits(view).iter().take_while(|limit| limit.start_ms <= until_ms);
        let lowest = begun.map(|limit| (ceiling_mw(limit), limit)).min_by_key(|(mw, _)| *mw);
        lowest.filter(|(mw, _)| *mw < self.peak_mw)
    }

    pub(super) fn shortage(&self, limit: &PowerLimit) -> PowerShortage {
        PowerShortage { domain: PowerDomain::clone(&self.domain), limit: limit.clone() }
    }
}

/// Whether a lease may use all GPUs of a node, now or soon.
pub(super) fn is_lent(node: &Node) -> bool {
    let stage = node.sold.as_ref().map(|tenure| tenure.stage);
    !matches!(stage, None | Some(TenureStage::HandingBack | TenureStage::Rejoining))
}

/// Whether a node is lent, and its tenant has not received notice.
pub(super) fn stays_lent(view: &Cluster, node: &Node) -> bool {
    node.sold.as_ref().is_some_and(|tenure| !tenure.returns())
        && view.terms_on(node).is_some_and(|lease| !lease.is_ending)
}

/// The thousandths of a node's GPUs that are busy now, and that stay busy.
fn busy_milli(view: &Cluster, node: &Node) -> [u64; 2] {
    let is_stopping = |id| view.derived.stopping.contains(&id);
    [(is_lent(node), false), (stays_lent(view, node), true)].map(|(is_lent, is_later)| {
        let milli = |slot: &GpuSlot| match is_lent || slot.held.is_some() {
            true => u64::from(WHOLE_MILLI),
            false => slot.taken_milli(|id| is_later && is_stopping(id)).into(),
        };
        node.gpus.iter().map(milli).sum()
    })
}
