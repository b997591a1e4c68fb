//! `MarketService`: prices, quotes, leases and bills.

use std::{collections::BTreeSet, sync::Arc};

use jiff::{Timestamp, civil::Date, tz::TimeZone};
use rowen_api::v1;
use rowen_state::{
    Absent, Adjustment, Buyer, BuyerSpec, Cluster, Command, FieldError, Lease, LeaseId, LeaseKind,
    LeasePhase, NoSale, NodeId, Price, Refusal, Reply, Trade, Windows,
};
use tonic::{Request, Response, Status};

use super::shared::{invalid, planned, sent};
use crate::{
    convert::{self, given},
    principal::{Principal, principal},
    root_buyers,
    server::{Done, Server},
};

/// Billing records in one answer.
const PAGE: usize = 2_000;

pub(super) struct MarketApi(pub(super) Arc<Server>);

type Answer<T> = Result<Response<T>, Status>;

impl MarketApi {
    /// Refuses a lease until `end_ms` on nodes that the planner keeps for a waiting gang. The state does not know these.
    async fn spare_runs(
        &self,
        principal: &Principal,
        (kind, nodes): (LeaseKind, Vec<NodeId>),
        end_ms: u64,
    ) -> Result<(), Status> {
        let view = self.0.view();
        if view.queue_len() > 0
            && planned(&self.0, principal, move || {
                rowen_placement::delays_a_run(&view, kind, &nodes, end_ms)
            })
            .await?
        {
            return Err(Status::failed_precondition(Refusal::from(NoSale::Taken).to_string()));
        }
        Ok(())
    }

    async fn trade(
        &self,
        principal: &Principal,
        id: Option<v1::RequestId>,
        trade: Trade,
    ) -> Answer<v1::Traded> {
        let id = convert::request_id(id).map_err(invalid)?;
        let Done { index, reply } =
            self.0.propose(principal, id, Command::Trade(Box::new(trade))).await?;
        let lease = if let Reply::Lease(lease) = reply { lease.0 } else { 0 };
        let index = principal.shown_index(index);
        Ok(Response::new(v1::Traded { index, lease, warnings: Vec::new() }))
    }

    fn shares_network(&self) -> bool {
        self.0.config.hand_over.is_none()
    }
}

/// The tenant that a request is about. `None`: all, which only a caller without a tenant can mean.
fn tenant_of(principal: &Principal, named: &str) -> Result<Option<String>, Status> {
    match principal.tenant() {
        Some(own) if named.is_empty() || named == own => Ok(Some(own.to_owned())),
        Some(own) => {
            Err(Status::permission_denied(format!("tenant: you can only speak for {own}")))
        }
        None => Ok(given(named.to_owned())),
    }
}

fn one_tenant(principal: &Principal, named: &str) -> Result<String, Status> {
    let missing =
        || invalid(FieldError::new("tenant", "is missing", "name the buyer with --tenant"));
    tenant_of(principal, named)?.ok_or_else(missing)
}

fn buyer<'v>(view: &'v Cluster, tenant: &str) -> Result<&'v Buyer, Status> {
    view.buyer_named(tenant)
        .ok_or_else(|| Status::not_found(Refusal::from(Absent::Buyer(tenant.into())).to_string()))
}

/// A month as YYYY-MM, and when it begins.
fn month(view: &Cluster, text: &str) -> Result<(String, u64), Status> {
    let today = || {
        Timestamp::from_millisecond(view.now_ms() as i64)
            .map(|now| TimeZone::UTC.to_datetime(now).date())
    };
    let day = if text.is_empty() { today() } else { format!("{text}-01").parse::<Date>() };
    let first =
        day.and_then(|day| TimeZone::UTC.to_timestamp(day.first_of_month().at(0, 0, 0, 0))).ok();
    let found = first.and_then(|first| {
        Some((first.strftime("%Y-%m").to_string(), first.as_millisecond().try_into().ok()?))
    });
    found.ok_or_else(|| invalid(FieldError::new("month", "is no month", "write one like 2026-12")))
}

#[tonic::async_trait]
impl v1::market_service_server::MarketService for MarketApi {
    async fn set_price(&self, request: Request<v1::SetPriceRequest>) -> Answer<v1::Traded> {
        let (principal, request) = (principal(&request)?, request.into_inner());
        let price = convert::price_from_proto(sent("price", request.price)?).map_err(invalid)?;
        self.trade(&principal, request.request, Trade::SetPrice(price)).await
    }

    async fn list_prices(
        &self,
        request: Request<v1::ListPricesRequest>,
    ) -> Answer<v1::ListPricesResponse> {
        let view = self.0.read_for(&request).await?;
        let (market, now_ms) = (view.market(), view.now_ms());
        let current: BTreeSet<*const Price> =
            market.prices_at(now_ms).into_iter().map(std::ptr::from_ref).collect();
        let prices = market.prices.iter().filter_map(|price| {
            let state = match current.contains(&std::ptr::from_ref(price)) {
                true => "current",
                false if price.from_ms > now_ms => "coming",
                false => request.get_ref().all.then_some("past")?,
            };
            Some(convert::price_to_proto(price, state))
        });
        Ok(view.answer(v1::ListPricesResponse { prices: prices.collect() }))
    }

    async fn set_rules(&self, request: Request<v1::SetRulesRequest>) -> Answer<v1::Traded> {
        let (principal, mut request) = (principal(&request)?, request.into_inner());
        let id = request.request.take();
        let rules = convert::changed_rules(&self.0.read().await?.market().rules, request);
        self.trade(&principal, id, Trade::SetRules(rules)).await
    }

    async fn get_rules(&self, request: Request<v1::GetRulesRequest>) -> Answer<v1::MarketRules> {
        let view = self.0.read_for(&request).await?;
        Ok(view.answer(convert::rules_to_proto(&view.market().rules)))
    }

    async fn set_buyer(&self, request: Request<v1::SetBuyerRequest>) -> Answer<v1::Traded> {
        let (principal, request) = (principal(&request)?, request.into_inner());
        let old = self.0.read().await?.buyer_named(&request.tenant).map(|buyer| buyer.spec.clone());
        let kinds: BTreeSet<LeaseKind> = request
            .kinds
            .iter()
            .map(|kind| kind.parse())
            .collect::<Result<_, _>>()
            .map_err(invalid)?;
        let credit_micros = request.credit_micros.or(old.as_ref().map(|old| old.credit_micros));
        let missing = || {
            invalid(FieldError::new(
                "credit",
                "is missing",
                "give a new buyer a limit with --credit",
            ))
        };
        let kinds = match old {
            _ if !kinds.is_empty() => kinds.into_iter().collect(),
            Some(old) => old.kinds,
            None => LeaseKind::ALL.to_vec(),
        };
        let spec = BuyerSpec {
            tenant: request.tenant,
            credit_micros: credit_micros.ok_or_else(missing)?,
            kinds,
        };
        self.trade(&principal, request.request, Trade::SetBuyer(spec)).await
    }

    async fn list_buyers(
        &self,
        request: Request<v1::ListBuyersRequest>,
    ) -> Answer<v1::ListBuyersResponse> {
        let (principal, view) = (principal(&request)?, self.0.read_for(&request).await?);
        let seen = view
            .buyers()
            .values()
            .filter(|buyer| principal.tenant().is_none_or(|own| own == buyer.spec.tenant));
        Ok(view
            .answer(v1::ListBuyersResponse { buyers: seen.map(convert::buyer_to_proto).collect() }))
    }

    async fn adjust(&self, request: Request<v1::AdjustRequest>) -> Answer<v1::Traded> {
        let principal = principal(&request)?;
        let v1::AdjustRequest { request, tenant, amount_micros: micros, is_payment, reason } =
            request.into_inner();
        self.trade(
            &principal,
            request,
            Trade::Adjust(Adjustment { tenant, micros, is_payment, reason }),
        )
        .await
    }

    async fn list_offers(
        &self,
        request: Request<v1::ListOffersRequest>,
    ) -> Answer<v1::ListOffersResponse> {
        let (principal, view) = (principal(&request)?, self.0.read_for(&request).await?);
        let seen = view.clone();
        Ok(view
            .answer(planned(&self.0, &principal, move || convert::offers_to_proto(&seen)).await?))
    }

    async fn get_quote(
        &self,
        request: Request<v1::GetQuoteRequest>,
    ) -> Answer<v1::GetQuoteResponse> {
        let (principal, view) = (principal(&request)?, self.0.read_for(&request).await?);
        let (inquiry, seen) =
            (convert::inquiry_from_proto(request.into_inner()).map_err(invalid)?, view.clone());
        let quoted =
            planned(&self.0, &principal, move || rowen_placement::quote(&seen, &inquiry)).await?;
        let why_not = match quoted.quote {
            Ok(_) => String::new(),
            Err(NoSale::Taken) => "no nodes of that shape are free for that time".into(),
            Err(why) => Refusal::from(why).to_string(),
        };
        let others = quoted
            .others
            .into_iter()
            .map(|(differs, one)| convert::quote_to_proto(&view, Some(differs), one));
        Ok(view.answer(v1::GetQuoteResponse {
            quote: quoted.quote.ok().map(|one| convert::quote_to_proto(&view, None, one)),
            why_not,
            others: others.collect(),
            shares_network: self.shares_network(),
        }))
    }

    async fn buy_lease(&self, request: Request<v1::BuyLeaseRequest>) -> Answer<v1::Traded> {
        let (principal, mut request) = (principal(&request)?, request.into_inner());
        let (id, tenant) = (request.request.take(), one_tenant(&principal, &request.tenant)?);
        let order = convert::order_from_proto(tenant, request).map_err(invalid)?;
        let view = self.0.view();
        let first_ms = order.windows.first_ms.max(view.now_ms() + view.market().rules.hand_over_ms);
        self.spare_runs(
            &principal,
            (order.kind, order.nodes.clone()),
            Windows { first_ms, ..order.windows }.end_ms(),
        )
        .await?;
        let warnings = root_buyers::check_sale(&self.0, &principal, &order.nodes).await?;
        let traded = self.trade(&principal, id, Trade::Buy(order)).await?;
        Ok(traded.map(|traded| v1::Traded { warnings, ..traded }))
    }

    async fn list_leases(
        &self,
        request: Request<v1::ListLeasesRequest>,
    ) -> Answer<v1::ListLeasesResponse> {
        let (principal, view) = (principal(&request)?, self.0.read_for(&request).await?);
        let (tenant, all) =
            (tenant_of(&principal, &request.get_ref().tenant)?, request.get_ref().all);
        let is_asked = |lease: &&Lease| {
            tenant.as_ref().is_none_or(|own| *own == lease.tenant)
                && (all || lease.phase != LeasePhase::Over || lease.tenures > 0)
        };
        let leases = view
            .leases()
            .values()
            .filter(is_asked)
            .map(|lease| convert::lease_to_proto(lease, self.shares_network()));
        Ok(view.answer(v1::ListLeasesResponse { leases: leases.collect() }))
    }

    async fn get_lease(&self, request: Request<v1::GetLeaseRequest>) -> Answer<v1::Lease> {
        let (principal, view) = (principal(&request)?, self.0.read_for(&request).await?);
        let id = LeaseId(request.get_ref().id);
        let lease = view
            .leases()
            .get(id)
            .filter(|lease| principal.tenant().is_none_or(|own| own == lease.tenant));
        let lease =
            lease.ok_or_else(|| Status::not_found(Refusal::from(Absent::Lease(id)).to_string()))?;
        let nodes = convert::leased_nodes(&view, lease);
        Ok(view
            .answer(v1::Lease { nodes, ..convert::lease_to_proto(lease, self.shares_network()) }))
    }

    async fn extend_lease(&self, request: Request<v1::ExtendLeaseRequest>) -> Answer<v1::Traded> {
        let (principal, request) = (principal(&request)?, request.into_inner());
        let view = self.0.view();
        let is_own = |lease: &&Lease| principal.tenant().is_none_or(|own| own == lease.tenant);
        let mut warnings = Vec::new();
        if let Some(lease) = view.leases().get(LeaseId(request.id)).filter(is_own) {
            warnings = root_buyers::check_sale(&self.0, &principal, &lease.nodes).await?;
            let end_ms = lease.windows.end_ms().saturating_add(request.more_ms);
            self.spare_runs(&principal, (lease.kind, lease.nodes.clone()), end_ms).await?;
        }
        let trade = Trade::Extend {
            lease: LeaseId(request.id),
            more_ms: request.more_ms,
            max_micros: given(request.max_gpu_hour_micros),
        };
        let traded = self.trade(&principal, request.request, trade).await?;
        Ok(traded.map(|traded| v1::Traded { warnings, ..traded }))
    }

    async fn end_lease(&self, request: Request<v1::EndLeaseRequest>) -> Answer<v1::Traded> {
        let (principal, request) = (principal(&request)?, request.into_inner());
        self.trade(
            &principal,
            request.request,
            Trade::End { lease: LeaseId(request.id), waive: request.waive },
        )
        .await
    }

    async fn get_invoice(&self, request: Request<v1::GetInvoiceRequest>) -> Answer<v1::Invoice> {
        let (principal, view) = (principal(&request)?, self.0.read_for(&request).await?);
        let tenant = one_tenant(&principal, &request.get_ref().tenant)?;
        let (buyer, (month, from_ms)) =
            (buyer(&view, &tenant)?.id, month(&view, &request.get_ref().month)?);
        let keep_ms = view.market().rules.keep_ms;
        if from_ms + keep_ms < view.now_ms() {
            let days = keep_ms / 86_400_000;
            return Err(Status::not_found(format!(
                "month: billing records are kept for {days} days, and {month} began before"
            )));
        }
        let seen = view.clone();
        let invoice = planned(&self.0, &principal, move || seen.invoice(buyer, from_ms)).await?;
        Ok(view.answer(convert::invoice_to_proto(&view, &tenant, (&month, from_ms), invoice)))
    }

    async fn read_billing(
        &self,
        request: Request<v1::ReadBillingRequest>,
    ) -> Answer<v1::ReadBillingResponse> {
        let (principal, view) = (principal(&request)?, self.0.read_for(&request).await?);
        let tenant = tenant_of(&principal, &request.get_ref().tenant)?;
        let only = tenant.map(|tenant| buyer(&view, &tenant).map(|buyer| buyer.id)).transpose()?;
        let mut page =
            v1::ReadBillingResponse { events: Vec::new(), last: request.get_ref().after };
        for record in view.billing(only, page.last).take(PAGE) {
            page.events.push(
                record
                    .event(view.buyers().get(record.buyer).map_or("", |buyer| &buyer.spec.tenant)),
            );
            page.last = record.number;
        }
        Ok(view.answer(page))
    }
}
