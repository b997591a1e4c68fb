//! Computes the instance counts of autoscaled fillers from the demand that gateways report. It has no clock and does no
//! I/O, so the leader and the simulator share it.
//!
//! Demand changes several times a second and stays in the leader's memory. Only the decisions enter the log. A count
//! rises at once, and falls only to the highest count that was needed during the filler's idle time.

pub(crate) mod sites;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, VecDeque},
};

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    Cluster,
    commerce::{
        Commerce,
        batches::{Batch, Spare},
        hosting::autoscale::sites::{Origin, SiteDemand},
        market::tokens::PICOS_PER_MICRO,
    },
    model::{Earlier, FillerId, Since, reasons::Why},
    scheduler::{
        accounting::HOUR_MS,
        fillers::{Filler, FillerState, Serve},
        jobs::spec::MAX_VALUE_MICROS,
        nodes::WHOLE_MILLI,
        sites::{SiteRules, SiteTargets},
    },
};

/// A gateway's demand no longer counts when the gateway has not reported for this long.
const STALE_MS: u64 = 2_000;
/// The value of a filler is computed at most this often, and only from at least this much request time.
const MEASURE_MS: u64 = 30_000;
/// A new value is logged only if it differs from the logged value by more than this fraction.
const CHANGE_DIVISOR: u64 = 5;
/// A batch asks for one slot for this many lines, so that an instance is not started for a single round of answers.
const LINES_PER_SLOT: u32 = 16;

/// The demand for a model at one gateway, since the gateway's previous report.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Demand {
    /// The model.
    pub model: String,
    /// The tenant, if the model has a filler that serves only this tenant.
    pub tenant: Option<String>,
    /// The highest number of requests that were in progress or held at once.
    pub active: u32,
    /// The number of requests that were rejected for lack of capacity.
    pub rejected: u32,
    /// The price of the tokens that were served, in trillionths of a dollar.
    pub earned_picos: u64,
    /// The site of the gateway, or empty if it has none.
    pub site: String,
    /// The sites that the requests' keys allow, or empty for all sites.
    pub only_in: Vec<String>,
}

/// A decision about an autoscaled filler.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scaling {
    /// The filler.
    pub filler: FillerId,
    /// The number of instances that demand requires.
    pub wanted: u32,
    /// A newly measured value per GPU-hour. `None` keeps the logged value.
    pub value_micros: Option<u64>,
    /// The part of `wanted` that only batches need.
    pub spare: Since<5, Spare>,
    /// Where the instances are needed.
    pub sites: Since<6, SiteTargets>,
}

/// The recent demand for all models. A new leader starts with an empty one, and keeps each logged count for at least
/// the filler's idle time.
#[derive(Clone, Debug, Default)]
pub struct Autoscaler {
    /// The last report of each gateway, and its time.
    gateways: BTreeMap<String, (u64, Vec<Demand>)>,
    /// The highest load and the total earnings of each pool since the last decision.
    recent: BTreeMap<Pool, (Load, u128)>,
    /// The highest load of each model from each origin since the last decision.
    origins: BTreeMap<String, BTreeMap<Origin, Load>>,
    sites: SiteDemand,
    meters: BTreeMap<String, Meter>,
    /// The needs of each filler without and with batches.
    fillers: BTreeMap<FillerId, [History; 2]>,
    decided_ms: Option<u64>,
    census: Census,
    /// Whether no gateway can run batches, so that they need no instances.
    pub lacks_store: bool,
    /// The batches that need no instances, because no gateway is in their keys' sites.
    pub stranded: BTreeSet<u128>,
}

/// Counts the instances of each filler, and reads only the instances that have changed since the last count.
#[derive(Clone, Debug, Default)]
struct Census {
    view: Option<Box<Cluster>>,
    fillers: BTreeMap<FillerId, Counts>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    staying: u32,
    ready: u32,
}

/// A model, and the tenant that has its own fillers for the model.
type Pool = (String, Option<String>);

#[derive(Clone, Copy, Debug, Default)]
struct Load {
    active: u64,
    rejected: u64,
}

/// Measures the earnings of a model per millisecond of a request.
#[derive(Clone, Copy, Debug)]
struct Meter {
    since_ms: u64,
    picos: u128,
    request_ms: u128,
}

#[derive(Clone, Debug, Default)]
struct History {
    /// Needed counts with the time at which each was last needed. The counts decrease toward the back.
    needs: VecDeque<(u64, u32)>,
}

/// A served filler during one decision.
struct ServedFiller<'a> {
    filler: &'a Filler,
    serve: &'a Serve,
    has: Counts,
    /// The number of instances that have been assigned so far.
    count: u32,
    /// The part of `count` that interactive requests need.
    interactive: u32,
    /// The number of instances that can be assigned.
    most: u32,
    /// The number of instances that the filler has or is expected to get.
    available: u32,
    /// The number of requests that have been assigned so far.
    requests: u64,
    /// Its targets, and the number of instances that meet them.
    sites: (SiteTargets, u32),
}

impl Autoscaler {
    /// Replaces the demand of a gateway.
    pub fn report(&mut self, gateway: &str, demand: Vec<Demand>, now_ms: u64) {
        for one in &demand {
            let pool = (one.model.clone(), one.tenant.clone());
            self.recent.entry(pool).or_default().1 += u128::from(one.earned_picos);
        }
        self.gateways.insert(gateway.to_owned(), (now_ms, demand));
        self.note_peaks(now_ms);
    }

    /// Returns the decisions that differ from the state. The caller logs them with [`crate::commerce::hosting::Hosting::Scale`].
    pub fn decide(&mut self, view: &Cluster, now_ms: u64) -> Vec<Scaling> {
        self.note_peaks(now_ms);
        let (recent, mut origins) =
            (std::mem::take(&mut self.recent), std::mem::take(&mut self.origins));
        let elapsed_ms = now_ms.saturating_sub(self.decided_ms.replace(now_ms).unwrap_or(now_ms));
        if !view.fillers().values().any(is_autoscaled) {
            (self.meters, self.fillers, self.census, self.sites) = Default::default();
            return Vec::new();
        }
        self.census.advance(view);
        let models = members_by_model(view, &self.census);
        self.meters.retain(|model, _| models.contains_key(model.as_str()));
        self.fillers.retain(|id, _| view.fillers().get(*id).is_some_and(is_autoscaled));
        self.sites.fillers.retain(|id, _| self.fillers.contains_key(id));
        let mut decisions = Vec::new();
        for (model, mut members) in models {
            let pools = recent.range((model.to_owned(), None)..);
            let pools: Vec<_> = pools.take_while(|((name, _), _)| name == model).collect();
            let mut shared = 0;
            for ((_, tenant), (load, _)) in &pools {
                shared += match tenant {
                    Some(tenant) => assign(&mut members, Some(tenant), load.requests()),
                    None => load.requests(),
                };
            }
            assign(&mut members, None, shared);
            let batches = || {
                let own = Commerce::runnable_batches(view).filter(|it| it.input.model == model);
                own.filter(|it| !self.lacks_store && !self.stranded.contains(&it.id))
            };
            assign_batches(&mut members, batches());
            if view.has(Earlier::Sites) && SiteRules::apply_to(view) {
                let mut loads = Vec::from_iter(origins.remove(model).unwrap_or_default());
                // A batch whose key is limited to sites would never use the spare instances elsewhere.
                loads.extend(batches().filter_map(|batch| {
                    let only_in = view
                        .commerce
                        .keys()
                        .get(batch.key)
                        .filter(|key| !key.sites.is_empty())?
                        .sites
                        .clone();
                    let origin =
                        Origin { tenant: Some(batch.tenant.clone()), site: String::new(), only_in };
                    Some((origin, Load { active: 1, rejected: 0 }))
                }));
                self.sites.assign(view, &mut members, &loads, now_ms);
            }

            let active: u64 = pools.iter().map(|(_, (load, _))| load.active).sum();
            let busy = active.min(members.iter().map(ServedFiller::ready_slots).sum());
            let picos = pools.iter().map(|(_, (_, picos))| picos).sum();
            let new = Meter { since_ms: now_ms, picos: 0, request_ms: 0 };
            let meter = self.meters.entry(model.to_owned()).or_insert(new);
            let measured = meter.add(picos, busy * elapsed_ms.min(STALE_MS), now_ms);
            let scaled = members.iter().filter(|member| is_autoscaled(member.filler));
            decisions.extend(scaled.filter_map(|one| self.scaling(view, one, measured, now_ms)));
        }
        decisions
    }

    fn note_peaks(&mut self, now_ms: u64) {
        self.gateways.retain(|_, (at_ms, _)| now_ms < *at_ms + STALE_MS);
        let mut loads: BTreeMap<(&String, &Option<String>), Load> = BTreeMap::new();
        let mut origins: BTreeMap<_, Load> = BTreeMap::new();
        for one in self.gateways.values().flat_map(|(_, demand)| demand) {
            loads.entry((&one.model, &one.tenant)).or_default().add(one);
            origins.entry((&one.model, &one.tenant, &one.site, &one.only_in)).or_default().add(one);
        }
        for ((model, tenant), load) in loads {
            self.recent.entry((model.clone(), tenant.clone())).or_default().0.raise_to(load);
        }
        for ((model, tenant, site, only_in), load) in origins {
            let origin =
                Origin { tenant: tenant.clone(), site: site.clone(), only_in: only_in.clone() };
            self.origins
                .entry(model.clone())
                .or_default()
                .entry(origin)
                .or_default()
                .raise_to(load);
        }
    }

    fn scaling(
        &mut self,
        view: &Cluster,
        member: &ServedFiller<'_>,
        measured: Option<Meter>,
        now_ms: u64,
    ) -> Option<Scaling> {
        let (filler, idle_ms) = (member.filler, member.serve.autoscale?.idle_ms);
        let (logged, settings) = (view.commerce.demanded_instances(filler), filler.settings());
        let [history, with_batches] = self.fillers.entry(filler.id).or_default();
        // A warm-up that is longer than the idle time must not stop the first instance before it has served anyone.
        let is_waking = member.has.staying > 0 && member.has.ready == 0;
        if history.needs.is_empty() || is_waking {
            history.need(if history.needs.is_empty() { logged } else { logged.min(1) }, now_ms);
        }
        history.need(member.interactive, now_ms);
        let (sites, for_sites) = &member.sites;
        let wanted = history.highest(idle_ms, now_ms).max(*for_sites);
        let wanted = wanted.clamp(settings.min_instances, settings.max_instances);
        if with_batches.needs.is_empty() && view.commerce.spare_instances(filler).instances > 0 {
            with_batches.need(filler.max_instances(), now_ms);
        }
        with_batches.need(if member.count > member.interactive { member.count } else { 0 }, now_ms);
        let total = with_batches.highest(idle_ms, now_ms).clamp(wanted, settings.max_instances);
        // The additional instances of an update are not spare: the old ones stop as soon as they are ready.
        let is_running = match view.headcount(filler).earlier {
            earlier if filler.is_on_trial() => earlier.min(total) > wanted,
            earlier => member.has.staying.min(total) > wanted && earlier == 0,
        };
        let spare = Spare { instances: total - wanted, is_running };
        let differs = |value: &u64| {
            let known = filler.measured_value_micros();
            known.is_none_or(|known| known.abs_diff(*value) > known / CHANGE_DIVISOR)
        };
        // The model of a team earns nothing, so it keeps its declared value.
        let measured = measured.filter(|_| member.serve.teams.is_empty());
        let value_micros = measured.map(|meter| meter.value_micros(member)).filter(differs);
        let is_news = wanted != logged
            || *sites != *filler.sites
            || value_micros.is_some()
            || spare != view.commerce.spare_instances(filler)
            || (spare.is_running && filler.value_micros() > 0);
        is_news.then_some(Scaling {
            filler: filler.id,
            wanted: total,
            value_micros,
            spare: Since(spare),
            sites: Since(sites.clone()),
        })
    }
}

impl Census {
    fn advance(&mut self, view: &Cluster) {
        if self.view.as_ref().is_some_and(|earlier| earlier.applied() == view.applied()) {
            return;
        }
        let earlier = self.view.replace(Box::new(view.clone())).unwrap_or_default();
        for (filler, id) in view.changed_instances(&earlier) {
            let [old, new] = [&*earlier, view].map(|view| match view.instance_with_filler(id) {
                Some((one, filler)) => {
                    Counts { staying: one.stays().into(), ready: filler.is_ready(one).into() }
                }
                None => Counts::default(),
            });
            let counts = self.fillers.entry(filler).or_default();
            counts.staying = counts.staying + new.staying - old.staying;
            counts.ready = counts.ready + new.ready - old.ready;
        }
        self.fillers.retain(|id, _| view.fillers().contains(*id));
    }
}

impl Load {
    fn add(&mut self, demand: &Demand) {
        self.active += u64::from(demand.active);
        self.rejected += u64::from(demand.rejected);
    }

    fn raise_to(&mut self, other: Load) {
        if other.requests() > self.requests() {
            *self = other;
        }
    }

    /// The number of concurrent requests to provide for. Rejections at most double it, because a client that retries in
    /// a loop is rejected many times for one request.
    fn requests(self) -> u64 {
        self.active + self.rejected.min(self.active.max(1))
    }
}

impl Meter {
    /// Returns the totals when a measurement is due. Half of them carry over, which smooths the next measurement.
    fn add(&mut self, picos: u128, request_ms: u64, now_ms: u64) -> Option<Meter> {
        self.picos += picos;
        self.request_ms += u128::from(request_ms);
        let is_due = now_ms >= self.since_ms + MEASURE_MS && self.request_ms >= MEASURE_MS.into();
        if !is_due || request_ms == 0 || self.picos == 0 {
            return None;
        }
        let carried =
            Meter { since_ms: now_ms, picos: self.picos / 2, request_ms: self.request_ms / 2 };
        Some(std::mem::replace(self, carried))
    }

    /// The earnings per GPU-hour of a fully loaded instance. Actual earnings would fall to zero with the demand, and an
    /// idle model could then never win a GPU back.
    fn value_micros(self, member: &ServedFiller<'_>) -> u64 {
        let spec = member.filler.settings();
        let gpu_milli = u128::from(spec.instance_gpus() * spec.resources.taken_milli());
        let hour_ms = u128::from(HOUR_MS) * u128::from(member.serve.concurrency);
        let picos = self.picos.saturating_mul(hour_ms * u128::from(WHOLE_MILLI));
        let micros = picos / self.request_ms / gpu_milli / PICOS_PER_MICRO;
        micros.min(MAX_VALUE_MICROS.into()) as u64
    }
}

impl History {
    fn need(&mut self, count: u32, now_ms: u64) {
        while self.needs.back().is_some_and(|(_, earlier)| *earlier <= count) {
            self.needs.pop_back();
        }
        self.needs.push_back((now_ms, count));
    }

    /// The highest count that was needed in the last `idle_ms`.
    fn highest(&mut self, idle_ms: u64, now_ms: u64) -> u32 {
        self.needs.retain(|(at_ms, _)| now_ms < at_ms + idle_ms);
        self.needs.front().map_or(0, |(_, count)| *count)
    }
}

impl<'a> ServedFiller<'a> {
    fn of(view: &Cluster, filler: &'a Filler, census: &Census) -> Option<Self> {
        let serve = filler.serve().filter(|_| filler.state == FillerState::Active)?;
        let has = census.fillers.get(&filler.id).copied().unwrap_or_default();
        let settings = filler.settings();
        let (count, most) = match serve.autoscale {
            Some(_) => (settings.min_instances, settings.max_instances),
            None => (has.staying, has.staying),
        };
        let is_stuck = has.staying < view.commerce.demanded_instances(filler)
            && !matches!(filler.reason, None | Some(Why::MakesRoom));
        let available = if is_stuck { has.staying } else { most };
        Some(ServedFiller {
            filler,
            serve,
            has,
            count,
            interactive: 0,
            most,
            available,
            requests: 0,
            sites: Default::default(),
        })
    }

    /// The number of requests that the ready instances serve at once.
    fn ready_slots(&self) -> u64 {
        u64::from(self.has.ready) * u64::from(self.serve.concurrency)
    }

    /// Takes as many requests as the assigned instances can serve, and returns the rest.
    fn take(&mut self, requests: u64) -> u64 {
        let slots = u64::from(self.count.min(self.available)) * u64::from(self.serve.concurrency);
        let taken = requests.min(slots - self.requests);
        self.requests += taken;
        requests - taken
    }
}

/// The served fillers of each model, starting with the filler that serves the most requests per GPU.
fn members_by_model<'a>(
    view: &'a Cluster,
    census: &Census,
) -> BTreeMap<&'a str, Vec<ServedFiller<'a>>> {
    let mut models: BTreeMap<&str, Vec<ServedFiller<'_>>> = BTreeMap::new();
    for member in
        view.fillers().values().filter_map(|filler| ServedFiller::of(view, filler, census))
    {
        let serve = member.serve;
        models.entry(&serve.model).or_default().push(member);
    }
    for members in models.values_mut() {
        members.sort_by_key(|member| {
            let spec = member.filler.settings();
            let gpu_milli = u64::from(spec.instance_gpus() * spec.resources.taken_milli());
            Reverse(u64::from(member.serve.concurrency) * 1_000_000 / gpu_milli)
        });
    }
    models
}

/// Assigns requests to the fillers of `tenant`: first to the instances that run regardless of demand, and then to new
/// instances. Returns the requests that these fillers cannot serve.
///
/// A filler that cannot get its instances keeps asking for them, and the next filler takes the requests meanwhile.
fn assign(members: &mut [ServedFiller<'_>], tenant: Option<&String>, mut requests: u64) -> u64 {
    let is_own = |member: &&mut ServedFiller<'_>| member.serve.tenant.as_ref() == tenant;
    for member in members.iter_mut().filter(is_own) {
        requests = member.take(requests);
    }
    for member in members.iter_mut().filter(is_own) {
        let needed = (member.requests + requests).div_ceil(member.serve.concurrency.into());
        member.count = needed.clamp(member.count.into(), member.most.into()) as u32;
        requests = member.take(requests);
    }
    requests
}

/// Adds the demand of a model's batches. An instance with interactive requests may have no slots left for them.
fn assign_batches<'a>(members: &mut [ServedFiller<'_>], batches: impl Iterator<Item = &'a Batch>) {
    for member in members.iter_mut() {
        member.interactive = member.count;
        member.requests = member.requests.next_multiple_of(member.serve.concurrency.into());
        if !matches!(member.filler.reason, None | Some(Why::MakesRoom)) {
            let busy = (member.requests / u64::from(member.serve.concurrency)) as u32;
            member.available = member.has.staying.max(busy);
        }
    }
    for batch in batches {
        let slots = batch.remaining().div_ceil(LINES_PER_SLOT).into();
        let shared = assign(members, Some(&batch.tenant), slots);
        assign(members, None, shared);
    }
}

fn is_autoscaled(filler: &Filler) -> bool {
    filler.state == FillerState::Active && filler.wanted_instances().is_some()
}
