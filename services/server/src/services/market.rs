//! `MarketService`: prices, quotes, leases and bills.

use std::{collections::BTreeSet, sync::Arc};

use jiff::{Timestamp, civil::Date, tz::TimeZone};
use rowen_api::v1::{self, preview_lease_request::Change};
use rowen_state::{
    Cluster,
    command::{Command, Entry},
    commerce::{
        Commerce,
        market::{
            Adjustment, Buyer, BuyerChange, BuyerSpec, BuyerStatus, Lease, LeasePhase, Price,
            Remittance, Trade,
        },
    },
    messages::{Reader, Words},
    model::{
        FieldError, LeaseId, LeaseKind, NodeId, Reply, User, UserKind,
        reasons::{Absent, NoSale, Refusal},
    },
    scheduler::{queues::Windows, sites::SiteRules},
};
use tonic::{Request, Response, Status};

use super::{
    purchase,
    shared::{invalid, limited, planned, sent},
};
use crate::{
    consensus::log::{Done, refusal_status},
    convert::{self, given},
    hosting::models,
    identity::principal::{Principal, Right, principal},
    leader::{market_secret, root_buyers},
    market::ssh_key,
    questions::pool::Cost,
    server::Server,
    storage::billing,
};

/// Billing records in one answer.
const PAGE: usize = 2_000;

pub(crate) struct MarketApi(pub(crate) Arc<Server>);

type Answer<T> = Result<Response<T>, Status>;

impl MarketApi {
    /// Refuses a lease until `end_ms` on nodes that the planner keeps for a waiting gang. The state does not know these.
    async fn spare_runs(
        &self,
        principal: &Principal,
        (kind, nodes): (LeaseKind, Vec<NodeId>),
        end_ms: u64,
    ) -> Result<(), Status> {
        let view = self.0.log.view();
        if view.queue_len() > 0
            && planned(&self.0, principal, (&view, Cost::Short), move |basis| {
                rowen_placement::delays_a_run(basis, kind, &nodes, end_ms)
            })
            .await?
        {
            return Err(refusal_status(
                &NoSale::Taken.into(),
                Words::new(&self.0.log.view(), principal.reader()),
            ));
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
        let claim = purchase::claim(&self.0, principal, (&id, &trade)).await?;
        let Done { index, reply } =
            self.0.log.propose(principal, id, Command::Trade(Box::new(trade))).await?;
        if let Some(mut claim) = claim {
            claim.index = index;
        }
        let lease = if let Reply::Lease(lease) = reply { lease.0 } else { 0 };
        let index = principal.shown_index(index);
        Ok(Response::new(v1::Traded { index, lease, warnings: Vec::new() }))
    }
}

/// The tenant that a request is about. `None`: all, which only a caller without a tenant can mean.
pub(super) fn tenant_of(principal: &Principal, named: &str) -> Result<Option<String>, Status> {
    match principal.tenant() {
        Some(own) if named.is_empty() || named == own => Ok(Some(own.to_owned())),
        Some(own) => {
            let problem = format!("you can act only for tenant {own}");
            Err(rowen_api::field_error(tonic::Code::PermissionDenied, "tenant", problem))
        }
        None => Ok(given(named.to_owned())),
    }
}

pub(super) fn one_tenant(principal: &Principal, named: &str) -> Result<String, Status> {
    let missing = || {
        invalid(FieldError::new(
            "tenant",
            "is missing",
            "specify the buyer with --tenant or the `tenant` parameter",
        ))
    };
    tenant_of(principal, named)?.ok_or_else(missing)
}

pub(super) fn buyer<'v>(view: &'v Cluster, tenant: &str) -> Result<&'v Buyer, Status> {
    view.commerce()
        .buyer_named(tenant)
        .ok_or_else(|| Status::not_found(Refusal::from(Absent::Buyer(tenant.into())).to_string()))
}

/// A lease that the caller may see.
fn own_lease<'v>(view: &'v Cluster, principal: &Principal, id: u64) -> Result<&'v Lease, Status> {
    let lease = view
        .commerce()
        .leases()
        .get(LeaseId(id))
        .filter(|lease| principal.tenant().is_none_or(|own| own == lease.tenant));
    lease.ok_or_else(|| Status::not_found(Refusal::from(Absent::Lease(LeaseId(id))).to_string()))
}

/// The warning about a lease that outlasts a suspension.
fn kept_lease(lease: &Lease) -> String {
    let access =
        if lease.removes_agent { ", and Rowen cannot lock the buyer out of its nodes" } else { "" };
    format!("lease {} continues and is billed{access}; to end it, add --end-leases", lease.id)
}

fn extension(request: &v1::ExtendLeaseRequest) -> Trade {
    Trade::Extend {
        lease: LeaseId(request.id),
        more_ms: request.more_ms,
        max_micros: given(request.max_gpu_hour_micros),
    }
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
    found.ok_or_else(|| {
        invalid(FieldError::new(
            "month",
            "is not a valid month",
            "use YYYY-MM, for example 2026-12",
        ))
    })
}

/// Like [`month`], but fails if some of the billing records have expired.
pub(super) fn retained_month(view: &Cluster, text: &str) -> Result<(String, u64), Status> {
    let (month, from_ms) = month(view, text)?;
    let keep_ms = view.commerce().market().rules.keep_ms;
    if from_ms + keep_ms < view.now_ms() {
        let days = keep_ms / 86_400_000;
        return Err(Status::not_found(format!(
            "month: billing records are kept for {days} days, and {month} started earlier \
                 than that"
        )));
    }
    Ok((month, from_ms))
}

/// A buyer's invoice for a month. The caller checks that `principal` may read it.
pub(super) async fn invoice(
    server: &Server,
    principal: &Principal,
    view: Arc<Cluster>,
    tenant: &str,
    month: &str,
) -> Result<v1::Invoice, Status> {
    let (buyer, (month, from_ms)) = (buyer(&view, tenant)?.id, retained_month(&view, month)?);
    let replica = server.log.replica.clone();
    let invoice =
        move || billing::query(&replica, |read| Commerce::invoice(&view, buyer, from_ms, read));
    let invoice = limited(server, principal, Cost::Long, invoice).await??;
    Ok(convert::invoice_to_proto(tenant, (&month, from_ms), invoice))
}

impl v1::market_service_server::MarketService for MarketApi {
    async fn set_price(&self, request: Request<v1::SetPriceRequest>) -> Answer<v1::Traded> {
        let (principal, request) = (principal(&request)?, request.into_inner());
        let price = convert::price_from_proto(sent("price", request.price)?).map_err(invalid)?;
        let price = Price { voids_quotes: request.void_quotes.into(), ..price };
        if principal.rehearsal.is_none() {
            market_secret::ensure_secret(&self.0.log).await?;
        }
        let warnings = crate::hosting::price_warnings::about_gpus(&self.0.log.view(), &price);
        let traded = self.trade(&principal, request.request, Trade::SetPrice(price)).await?;
        Ok(traded.map(|traded| v1::Traded { warnings, ..traded }))
    }

    async fn list_prices(
        &self,
        request: Request<v1::ListPricesRequest>,
    ) -> Answer<v1::ListPricesResponse> {
        let view = self.0.read_for(&request).await?;
        let (market, now_ms) = (view.commerce().market(), view.now_ms());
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
        let hidden = principal(&request)?.tenant().map(|own| {
            // A request for an alias costs the price of its model.
            let aliases = market.aliases.keys().map(String::as_str);
            let mut hidden = models::hidden_from(&view, own);
            hidden.extend(aliases.filter(|name| {
                rowen_state::commerce::hosting::TeamModels::resolve(&view, name) != *name
            }));
            hidden
        });
        let hidden = hidden.unwrap_or_default();
        let token_prices = market
            .token_price_list(now_ms)
            .filter(|(price, _)| !hidden.contains(price.model.as_str()))
            .filter(|(_, state)| request.get_ref().all || *state != "past")
            .map(|(price, state)| convert::token_price_to_proto(price, state))
            .collect();
        let hourly_queue = view.commerce().market().rules.queue.clone().unwrap_or_default();
        Ok(view.answer(v1::ListPricesResponse {
            prices: prices.collect(),
            token_prices,
            hourly_queue,
        }))
    }

    async fn set_rules(&self, request: Request<v1::SetRulesRequest>) -> Answer<v1::Traded> {
        let (principal, mut request) = (principal(&request)?, request.into_inner());
        let id = request.request.take();
        let view = self.0.log.read().await?;
        let queue = request.rules.as_ref().and_then(|rules| rules.queue.as_deref());
        let is_unknown =
            |name: &&str| !["", "default"].contains(name) && view.queue_named(name).is_none();
        let warning = queue.filter(is_unknown).map(|name| {
            format!("there is no queue {name} yet, so buyers cannot run jobs in it; create it with `rowen queue set`")
        });
        let rules =
            convert::changed_rules(&view.commerce().market().rules, request).map_err(invalid)?;
        let mut answer = self.trade(&principal, id, Trade::SetRules(rules)).await?;
        answer.get_mut().warnings.extend(warning);
        Ok(answer)
    }

    async fn replace_market_secret(
        &self,
        request: Request<v1::ReplaceMarketSecretRequest>,
    ) -> Answer<v1::MarketSecretReplaced> {
        let principal = principal(&request)?;
        let id = convert::request_id(request.into_inner().request).map_err(invalid)?;
        super::replace_secret::run(&self.0.log, &principal, id).await.map(Response::new)
    }

    async fn get_rules(&self, request: Request<v1::GetRulesRequest>) -> Answer<v1::MarketRules> {
        let view = self.0.read_for(&request).await?;
        Ok(view.answer(convert::rules_to_proto(&view.commerce().market().rules)))
    }

    async fn set_buyer(&self, request: Request<v1::SetBuyerRequest>) -> Answer<v1::Traded> {
        let (principal, request) = (principal(&request)?, request.into_inner());
        let old = self
            .0
            .log
            .read()
            .await?
            .commerce()
            .buyer_named(&request.tenant)
            .map(|buyer| buyer.spec.clone());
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
                "set a credit limit for the new buyer with --credit",
            ))
        };
        crate::identity::account::check_tenant(&self.0.log.view(), &request.tenant)?;
        let kinds = match old {
            _ if !kinds.is_empty() => kinds.into_iter().collect(),
            Some(old) => old.kinds,
            None => LeaseKind::ALL.to_vec(),
        };
        let spec = BuyerSpec {
            tenant: request.tenant.clone(),
            credit_micros: credit_micros.ok_or_else(missing)?,
            kinds,
        };
        let view = self.0.log.view();
        let old = view
            .commerce()
            .buyer_named(&request.tenant)
            .map(|old| *old.token_limits)
            .unwrap_or_default();
        let limits = Some(convert::changed_token_limits(old, &request)).filter(|new| *new != old);
        let low_micros = request.low_credit_micros.map(|limit| limit.value).into();
        let v1::SetBuyerRequest { request, approved_micros, address, tenant, .. } = request;
        let is_new = view.commerce().buyer_named(&tenant).is_none();
        let has_account = approved_micros.is_some() || address.is_some();
        let change = BuyerChange { spec, approved_micros, address, limits, low_micros };
        change.validate().map_err(invalid)?;
        let trade = match limits {
            _ if change.low_micros.is_some() => Trade::ChangeBuyer(change),
            None if !has_account => Trade::SetBuyer(change.spec),
            _ => Trade::ChangeBuyer(change),
        };
        let mut answer = self.trade(&principal, request, trade).await?;
        if is_new
            && super::shared::changed(&self.0, &principal, answer.get_ref().index)
                .await?
                .commerce()
                .buyer_named(&tenant)
                .is_some_and(|buyer| *buyer.keeps_queues)
        {
            answer.get_mut().warnings.push(format!(
                "tenant {tenant} already submits jobs, so its submitters keep their queues, which are not billed; only the \
                 buyer's members are confined to leases and GPU-hour jobs"
            ));
        }
        Ok(answer)
    }

    async fn set_buyer_status(
        &self,
        request: Request<v1::SetBuyerStatusRequest>,
    ) -> Answer<v1::Traded> {
        let principal = principal(&request)?;
        let v1::SetBuyerStatusRequest { request, tenant, status, end_leases } =
            request.into_inner();
        let all = [BuyerStatus::Active, BuyerStatus::Suspended, BuyerStatus::Closed];
        let status = all.into_iter().find(|one| one.as_str() == status).ok_or_else(|| {
            invalid(FieldError::new("status", "is unknown", "use active, suspended or closed"))
        })?;
        let view = self.0.log.read().await?;
        let keeps_leases = status == BuyerStatus::Suspended && !end_leases;
        let kept = view
            .commerce()
            .leases()
            .values()
            .filter(|lease| keeps_leases && lease.tenant == tenant && lease.phase.promises());
        let warnings = kept.map(kept_lease).collect();
        let trade = Trade::SetStatus { tenant, status, ends_leases: end_leases };
        let traded = self.trade(&principal, request, trade).await?;
        Ok(traded.map(|traded| v1::Traded { warnings, ..traded }))
    }

    async fn list_buyers(
        &self,
        request: Request<v1::ListBuyersRequest>,
    ) -> Answer<v1::ListBuyersResponse> {
        let (principal, view) = (principal(&request)?, self.0.read_for(&request).await?);
        let seen = view
            .commerce()
            .buyers()
            .values()
            .filter(|buyer| principal.tenant().is_none_or(|own| own == buyer.spec.tenant));
        Ok(view.answer(v1::ListBuyersResponse {
            buyers: seen.map(|buyer| convert::buyer_to_proto(&view, buyer)).collect(),
        }))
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

    async fn record_payment(
        &self,
        request: Request<v1::RecordPaymentRequest>,
    ) -> Answer<v1::RecordPaymentResponse> {
        let (principal, view) = (principal(&request)?, self.0.log.read().await?);
        let v1::RecordPaymentRequest {
            request,
            tenant,
            amount_micros: micros,
            reason,
            reference,
            refunds,
        } = request.into_inner();
        let cap = (!principal.rights.contains(&Right::Operate)).then(|| {
            let token = principal.proof.secret().and_then(|secret| view.token(secret));
            (principal.name.clone(), token.and_then(|token| *token.daily_cap_micros).unwrap_or(0))
        });
        let remittance = Remittance { micros, reason, reference, refunds, cap };
        // The token's request is rejected as before, but the refund must not be lost.
        if remittance.needs_operator(&tenant, &view) {
            self.trade(&principal, None, Trade::Refer(tenant.clone(), remittance.clone())).await?;
        }
        let similar = remittance.similar_reference(&tenant, &view).map(|old| {
            format!(
                "the reference {old} differs only in letter case, and counts as another payment"
            )
        });
        let trade = Trade::Remit(tenant, remittance);
        let id = convert::request_id(request).map_err(invalid)?;
        let Done { index, reply } =
            self.0.log.propose(&principal, id, Command::Trade(Box::new(trade))).await?;
        Ok(Response::new(v1::RecordPaymentResponse {
            index,
            is_repeated: reply == Reply::Count(0),
            warnings: similar.into_iter().collect(),
        }))
    }

    async fn list_offers(
        &self,
        request: Request<v1::ListOffersRequest>,
    ) -> Answer<v1::ListOffersResponse> {
        let (principal, view) = (principal(&request)?, self.0.read_for(&request).await?);
        let offers = planned(&self.0, &principal, (&view, Cost::Short), convert::offers_to_proto);
        Ok(view.answer(offers.await?))
    }

    async fn get_quote(
        &self,
        request: Request<v1::GetQuoteRequest>,
    ) -> Answer<v1::GetQuoteResponse> {
        self.0.leader.await_roll_call().await;
        let (principal, view) = (principal(&request)?, self.0.read_for(&request).await?);
        let inquiry = convert::inquiry_from_proto(request.into_inner()).map_err(invalid)?;
        if inquiry
            .site
            .as_ref()
            .is_some_and(|site| view.fabric().nodes.iter().all(|node| node.site != *site))
        {
            return Err(rowen_api::field_error(
                tonic::Code::InvalidArgument,
                "site",
                "there is no such site; `rowen offers` lists the sites",
            ));
        }
        let model = inquiry.model.clone();
        let quoted = planned(&self.0, &principal, (&view, Cost::Short), move |basis| {
            rowen_placement::quote(basis, &inquiry)
        })
        .await?;
        let why_not = match quoted.quote {
            Ok(_) => String::new(),
            Err(NoSale::Taken) if SiteRules::apply_to(&view) => {
                "no site has enough nodes of that shape free at that time; run `rowen offers` to see \
                 available capacity".into()
            }
            Err(NoSale::Taken) => {
                "no nodes of that shape are free at that time; run `rowen offers` to see \
                 available capacity"
                    .into()
            }
            Err(NoSale::NoPrice)
                if model
                    .as_ref()
                    .is_some_and(|name| view.index().model_spelled(name).is_none()) =>
            {
                "the cluster has no GPUs of that model; `rowen offers` lists the models for sale"
                    .into()
            }
            Err(why) => Refusal::from(why).to_string(),
        };
        let others = quoted
            .others
            .into_iter()
            .map(|(differs, one)| convert::quote_to_proto(&view, Some(differs), one));
        let power_limit = quoted.quote.as_ref().ok().and_then(|quote| {
            crate::power::of_quote(&view, &quote.order, principal.tenant().is_none())
        });
        Ok(view.answer(v1::GetQuoteResponse {
            power_limit: power_limit.unwrap_or_default(),
            quote: quoted.quote.ok().map(|one| convert::quote_to_proto(&view, None, one)),
            why_not,
            others: others.collect(),
            shares_network: !view.commerce().partitions().is_enabled(),
        }))
    }

    async fn buy_lease(&self, request: Request<v1::BuyLeaseRequest>) -> Answer<v1::Traded> {
        let (principal, mut request) = (principal(&request)?, request.into_inner());
        let (id, tenant) = (request.request.take(), one_tenant(&principal, &request.tenant)?);
        self.0.leader.await_roll_call().await;
        let view = self.0.log.read().await?;
        let order = convert::order_from_proto(&view, tenant, request).map_err(invalid)?;
        let first_ms =
            order.windows.first_ms.max(view.now_ms() + view.commerce().market().rules.hand_over_ms);
        self.spare_runs(
            &principal,
            (order.kind, order.nodes.clone()),
            Windows { first_ms, ..order.windows }.end_ms(),
        )
        .await?;
        let warnings = root_buyers::check_sale(
            &self.0.leader,
            &self.0.audit,
            &principal,
            (&order.tenant, &order.nodes),
        )
        .await?;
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
            .commerce()
            .leases()
            .values()
            .filter(is_asked)
            .map(|lease| convert::lease_to_proto(&view, lease));
        Ok(view.answer(v1::ListLeasesResponse { leases: leases.collect() }))
    }

    async fn get_lease(&self, request: Request<v1::GetLeaseRequest>) -> Answer<v1::Lease> {
        let (principal, view) = (principal(&request)?, self.0.read_for(&request).await?);
        let lease = own_lease(&view, &principal, request.get_ref().id)?;
        let nodes = convert::leased_nodes(&view, lease);
        let (ssh_host_key, ssh_host_key_fingerprint) = convert::host_key(&view, lease);
        Ok(view.answer(v1::Lease {
            nodes,
            ssh_host_key,
            ssh_host_key_fingerprint,
            power_limit_unix_ms: crate::power::ends_lease_ms(&view, lease),
            ..convert::lease_to_proto(&view, lease)
        }))
    }

    async fn extend_lease(&self, request: Request<v1::ExtendLeaseRequest>) -> Answer<v1::Traded> {
        let (principal, request) = (principal(&request)?, request.into_inner());
        let view = self.0.log.view();
        let mut warnings = Vec::new();
        if let Ok(lease) = own_lease(&view, &principal, request.id) {
            warnings = root_buyers::check_sale(
                &self.0.leader,
                &self.0.audit,
                &principal,
                (&lease.tenant, &lease.nodes),
            )
            .await?;
            let end_ms = lease.windows.end_ms().saturating_add(request.more_ms);
            self.spare_runs(&principal, (lease.kind, lease.nodes.clone()), end_ms).await?;
        }
        let trade = extension(&request);
        let traded = self.trade(&principal, request.request, trade).await?;
        Ok(traded.map(|traded| v1::Traded { warnings, ..traded }))
    }

    async fn preview_lease(&self, request: Request<v1::PreviewLeaseRequest>) -> Answer<v1::Lease> {
        let (principal, view) = (principal(&request)?, self.0.read_for(&request).await?);
        let (trade, extended) = match sent("change", request.into_inner().change)? {
            Change::Buy(buy) => {
                let tenant = one_tenant(&principal, &buy.tenant)?;
                (Trade::Buy(convert::order_from_proto(&view, tenant, buy).map_err(invalid)?), None)
            }
            Change::Extend(extend) => (extension(&extend), Some(LeaseId(extend.id))),
        };
        let (mut copy, command) = (Cluster::clone(&view), Command::Trade(Box::new(trade)));
        let entry = Entry {
            at_ms: view.now_ms(),
            principal: principal.in_log(&view),
            request: None,
            command,
        };
        let answer =
            copy.apply(view.applied() + 1, &entry).answer.expect("apply always returns a reply");
        let reply =
            answer.map_err(|why| refusal_status(&why, Words::new(&view, Reader::Everything)))?;
        let id = if let Reply::Lease(id) = reply { Some(id) } else { extended };
        let lease = own_lease(&copy, &principal, id.map_or(0, |id| id.0))?;
        let (kind, nodes) = (lease.kind, lease.nodes.clone());
        self.spare_runs(&principal, (kind, nodes), lease.windows.end_ms()).await?;
        Ok(view.answer(convert::lease_to_proto(&view, lease)))
    }

    async fn change_lease_keys(
        &self,
        request: Request<v1::ChangeLeaseKeysRequest>,
    ) -> Answer<v1::Traded> {
        let principal = principal(&request)?;
        let v1::ChangeLeaseKeysRequest { request, id, add, revoke } = request.into_inner();
        let view = self.0.log.read().await?;
        let lease = own_lease(&view, &principal, id)?;
        // A key logs in as the lease's user. A lease that an operator bought has the tenant as its user, and members run
        // as that user too.
        let by = principal.in_log(&view);
        let is_shared =
            lease.user == lease.tenant || User::parse(None, &lease.user).kind == UserKind::Member;
        if by.is_tenant() && !add.is_empty() && by.user != lease.user && !is_shared {
            self.0.audit.denied(principal.to_string(), "add a key to another user's lease".into());
            return Err(Status::permission_denied(format!(
                "only the user who bought lease {id} or an operator can add keys to it"
            )));
        }
        add.iter().try_for_each(|key| ssh_key::fingerprint(key).map(drop)).map_err(invalid)?;
        let mut revoked = Vec::new();
        for named in revoke {
            let wanted = ssh_key::fingerprint(&named).unwrap_or(named);
            let keys = lease
                .keys
                .iter()
                .filter(|key| ssh_key::fingerprint(key).is_ok_and(|own| own == wanted));
            let keys: Vec<String> = keys.cloned().collect();
            if keys.is_empty() {
                return Err(Status::not_found(format!(
                    "lease {id} has no such key; `rowen lease show {id}` lists its keys"
                )));
            }
            revoked.extend(keys);
        }
        self.trade(&principal, request, Trade::ChangeKeys { lease: lease.id, add, revoke: revoked })
            .await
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
        let month = &request.get_ref().month;
        Ok(view.answer(invoice(&self.0, &principal, view.clone(), &tenant, month).await?))
    }

    async fn read_billing(
        &self,
        request: Request<v1::ReadBillingRequest>,
    ) -> Answer<v1::ReadBillingResponse> {
        let (principal, view) = (principal(&request)?, self.0.read_for(&request).await?);
        let tenant = tenant_of(&principal, &request.get_ref().tenant)?;
        let only = tenant.map(|tenant| buyer(&view, &tenant).map(|buyer| buyer.id)).transpose()?;
        let (seen, replica, after) =
            (view.clone(), self.0.log.replica.clone(), request.get_ref().after);
        let page = self.0.questions.ask(&principal, Cost::Long, move || {
            let records = billing::query(&replica, |read| {
                Commerce::billing_page(&seen, only, after, PAGE, read)
            })?;
            let tenant =
                |id| seen.commerce().buyers().get(id).map_or("", |buyer| &buyer.spec.tenant);
            Ok::<_, Status>(v1::ReadBillingResponse {
                events: records.iter().map(|record| record.event(tenant(record.buyer))).collect(),
                last: records.last().map_or(after, |record| record.number),
            })
        });
        Ok(view.answer(page.await??))
    }
}
