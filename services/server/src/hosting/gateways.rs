//! What the leader knows about gateways: which are live, their rate limit use, and their demand. Like heartbeats, this
//! information is never logged, and a new leader rebuilds it from the next exchanges. Time is passed as an argument.

use std::collections::BTreeMap;

use rowen_api::v1;
use rowen_state::{
    Cluster,
    commerce::{
        Commerce,
        hosting::{ApiKey, Autoscaler, Demand, Hosting, Scaling},
        market::Trade,
    },
    model::{KeyId, reasons::NoSale},
    scheduler::nodes::Allocation,
};
use rowen_state::{commerce::hosting::TeamModels, scheduler::teams::Teams};
use tonic::Status;

use super::{
    batches::Runners,
    buckets::{Buckets, Requester},
    failed::FailedInstances,
    holdings::Holdings,
    sites::{self, SiteReport},
    traffic::Traffic,
};
use crate::convert::given;

/// A gateway is live for this long after its last exchange.
const LIVE_MS: u64 = 2_000;
const MAX_GATEWAYS: usize = 1_024;
/// By this time after its election, a leader has heard from every gateway that can reach it.
const ROLL_CALL_MS: u64 = 3_000;
/// A gateway lists its use for a moment after the log has billed it, so only a longer shortage of credit is real.
const SHORTAGE_MS: u64 = 1_500;
/// How often unused buckets are forgotten.
const SWEEP_MS: u64 = 10_000;

/// The gateways of one leader.
#[derive(Debug, Default)]
pub struct Gateways {
    started_ms: Option<u64>,
    live: BTreeMap<String, Session>,
    last_session: u64,
    holdings: Holdings,
    /// The log index of the latest purchase.
    purchase_index: u64,
    /// Since when the gateways have held all the credit that each tenant's running charges need.
    shortages: BTreeMap<String, u64>,
    buckets: Buckets,
    swept_ms: u64,
    autoscaler: Autoscaler,
    traffic: Traffic,
    pub(crate) runners: Runners,
    pub(crate) failed: FailedInstances,
}

/// A gateway process that has made exchanges without interruption.
#[derive(Debug)]
struct Session {
    number: u64,
    process: u64,
    seen_ms: u64,
    loads: Vec<v1::InstanceLoad>,
    url: String,
    store_problem: String,
    sites: SiteReport,
}

impl Gateways {
    /// Records a gateway's use, demand and load, and returns its shares and the load of the other gateways.
    pub fn exchange(
        &mut self,
        view: &Cluster,
        request: v1::SyncGatewayRequest,
        now_ms: u64,
    ) -> Result<v1::SyncGatewayResponse, Status> {
        let v1::SyncGatewayRequest {
            gateway,
            process,
            buckets,
            demand,
            loads,
            url,
            holdings,
            failed_instances,
            store_problem,
            site,
            site_address,
            unreachable_sites,
            peer_identities,
            exchange,
            ..
        } = request;
        self.expire(now_ms);
        let known = self.live.get(&gateway);
        if known.is_some_and(|known| known.process != process) {
            return Err(Status::already_exists(format!(
                "another process is running as gateway {gateway}; give each gateway its own \
                 --data-dir, and do not copy that directory"
            )));
        }
        if known.is_none() && self.live.len() >= MAX_GATEWAYS {
            return Err(Status::resource_exhausted(format!(
                "the cluster has reached the limit of {MAX_GATEWAYS} gateways; stop another gateway"
            )));
        }
        let is_new = known.is_none();
        self.last_session += u64::from(is_new);
        let number = known.map_or(self.last_session, |known| known.number);
        let priced = demand.iter().filter(|one| {
            view.commerce().market().token_prices.contains_key(&one.model)
                || TeamModels::is_offered(view, &one.model)
        });
        priced.for_each(|one| self.traffic.record(one, now_ms));
        self.autoscaler.report(
            &gateway,
            demand.into_iter().map(|one| demand_from_proto(one, &site)).collect(),
            now_ms,
        );
        let peers = self.peers_of(&site);
        let sites = SiteReport { site, address: site_address, unreachable: unreachable_sites };
        self.live.insert(
            gateway,
            Session { number, process, seen_ms: now_ms, loads, url, store_problem, sites },
        );
        failed_instances.iter().for_each(|one| self.failed.report(view, one, now_ms));
        let known_exchange = self.holdings.list(number, exchange, holdings);
        let live = self.live.values().map(|one| one.number).collect();
        let member = Requester { session: number, is_new, live: &live };
        Ok(v1::SyncGatewayResponse {
            buckets: self.buckets.exchange(member, buckets, |id| limit_of(view, id), now_ms),
            other_loads: self.loads_except(number),
            other_holdings: self.holdings.except(number),
            index: view.applied().max(self.purchase_index),
            // A gateway that this leader has not heard from yet does not know the claims.
            known_exchange: if self.knows_all(now_ms) { known_exchange } else { 0 },
            gateways: self.live.len() as u32,
            peers,
            revoked_gateways: peer_identities
                .into_iter()
                .filter_map(|one| revocation(view, one))
                .collect(),
        })
    }

    /// The changes to instance counts that the reported demand requires.
    pub(crate) fn scalings(&mut self, view: &Cluster, now_ms: u64) -> Vec<Scaling> {
        self.expire(now_ms);
        // No gateway has an empty ID.
        self.autoscaler.report("", self.failed.demand(view), now_ms);
        self.autoscaler.lacks_store =
            !self.runners.is_polled(now_ms) && self.store_problems().next().is_some();
        self.autoscaler.stranded = self.runners.stranded(view, now_ms);
        self.autoscaler.decide(view, now_ms)
    }

    /// Tells the gateways to leave the price of a purchase. Returns the number of that claim.
    pub fn claim(&mut self, tenant: &str, micros: u64) -> u64 {
        self.holdings.claim(tenant, micros)
    }

    /// Whether the credit covers a claim besides all reservations. `None` until the gateways have answered.
    pub fn check_claim(
        &mut self,
        view: &Cluster,
        (claim, tenant, micros): (u64, &str, u64),
        now_ms: u64,
    ) -> Option<Result<(), NoSale>> {
        self.expire(now_ms);
        let reserved_micros =
            self.holdings.held_before(claim).filter(|_| self.knows_all(now_ms))?;
        let free_micros =
            view.commerce().buyer_named(tenant).map_or(0, |buyer| buyer.free_micros());
        let fits =
            reserved_micros == 0 || free_micros - i128::from(reserved_micros) >= micros.into();
        Some(if fits { Ok(()) } else { Err(NoSale::CreditReserved { reserved_micros }) })
    }

    /// Ends a claim. `index` is that of the purchase, or 0 if there was none.
    pub fn release(&mut self, claim: u64, index: u64) {
        self.holdings.release(claim);
        self.purchase_index = self.purchase_index.max(index);
    }

    /// The command for a buyer whose jobs or fees have reached the credit that requests have reserved.
    pub fn exhaustion(&mut self, view: &Cluster, now_ms: u64) -> Option<Trade> {
        let is_short = |(tenant, held): &(&str, u64)| {
            let buyer =
                view.commerce().buyer_named(tenant).filter(|buyer| buyer.committed_micros() > 0);
            buyer.is_some_and(|buyer| buyer.free_micros() <= (*held).into())
        };
        let since = |tenant: &str| self.shortages.get(tenant).copied().unwrap_or(now_ms);
        let short = self.holdings.by_tenant().into_iter().filter(is_short);
        self.shortages = short.map(|(tenant, _)| (tenant.to_owned(), since(tenant))).collect();
        let mut due =
            self.shortages.extract_if(.., |_, since_ms| now_ms >= *since_ms + SHORTAGE_MS);
        let has_charges = |tenant: &String| {
            view.commerce().buyer_named(tenant).is_some_and(|buyer| {
                buyer.spending.fee_hour_micros > 0
                    || Commerce::hourly_attempts(view, buyer.id).next().is_some()
            })
        };
        due.find(|(tenant, _)| has_charges(tenant)).map(|(tenant, _)| Trade::Exhaust(tenant))
    }

    /// The command for the retiring instances that have received their first request or finished their last.
    pub(crate) fn awaited_answers(&self, view: &Cluster, now_ms: u64) -> Option<Hosting> {
        let updating = view.fillers().values().filter(|filler| !filler.former.is_empty());
        let instances = updating.flat_map(|filler| view.instances_of(filler));
        let mut retiring = instances
            .filter(|one| one.stop.is_none() && one.service.retirement.is_some())
            .peekable();
        retiring.peek()?;
        // No session has the number 0.
        let loads = self.loads_except(0);
        let change = |one: &Allocation| {
            let at = loads.binary_search_by_key(&one.id.0, |load| load.instance);
            let is_busy = at.is_ok_and(|at| loads[at].requests > 0);
            let is_news = is_busy != one.service.retirement.0?.is_busy;
            (is_news && (is_busy || self.knows_all(now_ms))).then_some((one.id, is_busy))
        };
        let changes: Vec<_> = retiring.filter_map(change).collect();
        (!changes.is_empty()).then_some(Hosting::AwaitAnswers(changes))
    }

    /// The batches that a gateway must run. Its site comes from its exchanges.
    pub(crate) fn poll_batches(
        &mut self,
        view: &Cluster,
        process: u64,
        now_ms: u64,
    ) -> v1::PollBatchesResponse {
        let session = self.live.values().find(|one| one.process == process);
        self.runners.poll(view, (process, session.map(|one| &*one.sites.site)), now_ms)
    }

    /// With a `key`, the result lists only the gateways in its sites.
    pub(crate) fn traffic(&mut self, key: Option<&ApiKey>, now_ms: u64) -> v1::Traffic {
        self.expire(now_ms);
        let is_specific = |url: &&String| {
            !(url.is_empty() || url.contains("//0.0.0.0:") || url.contains("//[::]:"))
        };
        let is_allowed = |one: &&Session| key.is_none_or(|key| sites::allows(key, &one.sites.site));
        let urls = self.live.values().filter(is_allowed).map(|one| &one.url).filter(is_specific);
        v1::Traffic { models: self.traffic.summary(now_ms), gateway_urls: urls.cloned().collect() }
    }

    /// The URL of each gateway that cannot use its batch store, with the cause.
    pub(crate) fn store_problems(&self) -> impl Iterator<Item = (&str, &str)> {
        let all = self.live.values().map(|one| (&*one.url, &*one.store_problem));
        all.filter(|(_, why)| !why.is_empty())
    }

    /// The URL of each live gateway, with its report about sites.
    pub(crate) fn site_reports(&self) -> Vec<(String, SiteReport)> {
        self.live.values().map(|one| (one.url.clone(), one.sites.clone())).collect()
    }

    /// The number of live gateways.
    pub(crate) fn count(&self) -> usize {
        self.live.len()
    }

    fn knows_all(&self, now_ms: u64) -> bool {
        self.started_ms.is_some_and(|started_ms| now_ms >= started_ms + ROLL_CALL_MS)
    }

    fn expire(&mut self, now_ms: u64) {
        self.started_ms.get_or_insert(now_ms);
        let before = self.live.len();
        self.live.retain(|_, session| now_ms < session.seen_ms + LIVE_MS);
        if self.live.len() < before {
            self.holdings.retain(|number| self.live.values().any(|one| one.number == number));
        }
        if now_ms >= self.swept_ms + SWEEP_MS {
            self.swept_ms = now_ms;
            self.buckets.sweep(now_ms);
        }
    }

    fn peers_of(&self, site: &str) -> Vec<v1::PeerGateway> {
        let all = self.live.values().map(|one| &one.sites);
        all.filter(|one| !site.is_empty() && one.site != site && !one.address.is_empty())
            .map(|one| v1::PeerGateway { site: one.site.clone(), address: one.address.clone() })
            .collect()
    }

    fn loads_except(&self, session: u64) -> Vec<v1::InstanceLoad> {
        let mut sums: BTreeMap<u64, u32> = BTreeMap::new();
        let others = self.live.values().filter(|one| one.number != session);
        for load in others.flat_map(|one| &one.loads) {
            let sum = sums.entry(load.instance).or_default();
            *sum = sum.saturating_add(load.requests);
        }
        sums.into_iter()
            .map(|(instance, requests)| v1::InstanceLoad { instance, requests })
            .collect()
    }
}

fn revocation(view: &Cluster, identity: String) -> Option<(String, u64)> {
    let until_s = view.revoked_until_s(&identity).unwrap_or(0);
    identity.starts_with("gateway/").then_some((identity, until_s))
}

fn limit_of(view: &Cluster, id: &v1::BucketId) -> Option<u64> {
    let limits = match id.key {
        0 if id.is_reserved => {
            let mut all = view.commerce().market().throughput.iter();
            let own = all.find(|one| one.tenant == id.tenant && one.model == id.model);
            return own.map(|one| one.tokens_per_minute);
        }
        0 if id.model.is_empty() => match id.tenant.strip_prefix('@') {
            Some(team) => Teams::of(view).roster(Teams::of(view).named(team)?).token_limits,
            None => view.commerce().buyer_named(&id.tenant)?.token_limits.rates,
        },
        0 => *view
            .commerce()
            .buyer_named(&id.tenant)
            .and(view.commerce().market().rations.get(&id.model))?,
        key => view.commerce().keys().get(KeyId(key))?.limits,
    };
    if id.counts_tokens { limits.tokens_per_minute } else { limits.requests_per_minute }
}

fn demand_from_proto(demand: v1::ModelDemand, site: &str) -> Demand {
    let v1::ModelDemand { model, tenant, active, rejected, earned_picos, only_in, .. } = demand;
    Demand {
        model,
        tenant: given(tenant),
        active,
        rejected,
        earned_picos,
        site: site.into(),
        only_in,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gateway_counts_until_it_has_been_silent_for_two_seconds() {
        let (mut gateways, view) = (Gateways::default(), Cluster::newest());
        let mut sync = |gateway: &str, process, requests, now_ms| {
            let (gateway, loads) =
                (gateway.into(), vec![v1::InstanceLoad { instance: 7, requests }]);
            let request = v1::SyncGatewayRequest { gateway, process, loads, ..Default::default() };
            let response =
                gateways.exchange(&view, request, now_ms).map_err(|status| status.code())?;
            Ok((
                response.gateways,
                response.other_loads.iter().map(|one| one.requests).sum::<u32>(),
            ))
        };
        assert_eq!(sync("a", 1, 3, 0), Ok((1, 0)));
        assert_eq!(sync("b", 2, 4, 1_000), Ok((2, 3)));
        assert_eq!(sync("c", 3, 5, 1_000), Ok((3, 7)));
        assert_eq!(sync("a", 9, 1, 1_999), Err(tonic::Code::AlreadyExists));
        assert_eq!(sync("a", 9, 1, 2_000), Ok((3, 9)), "the gateway was restarted");
        assert_eq!(sync("a", 9, 1, 3_000), Ok((1, 0)));
    }
}
