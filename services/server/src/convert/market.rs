//! Converts prices, rules, leases and invoices.

use rowen_api::v1;
use rowen_state::{
    Cluster,
    commerce::{
        Commerce,
        market::{
            Billed, Buyer, Discount, Invoice, InvoiceRow, Lease, LeasePhase, MarketRules, Price,
            RateLimits, SaleRules, TokenLimits,
        },
    },
    messages::{Reader, Words},
    model::{FieldError, TenureStage},
    scheduler::{claims::LEASED_QUEUE, nodes::Node},
};

use rowen_topology::hostlist;

use super::{hosting::charge_to_proto, on_wire};
use crate::market::{keys::SshKey, ssh_key};

pub(crate) fn price_from_proto(price: v1::Price) -> Result<Price, FieldError> {
    let hour = |hour: u32| u8::try_from(hour).unwrap_or(u8::MAX);
    let discount = |one: &v1::Discount| Discount {
        term_ms: one.term_ms,
        bp: u16::try_from(one.basis_points).unwrap_or(u16::MAX),
    };
    Ok(Price {
        model: price.gpu_model,
        kind: price.kind.parse()?,
        notice_ms: price.notice_ms,
        hours: price.hours.map(|hours| (hour(hours.from), hour(hours.to))),
        from_ms: price.from_unix_ms,
        micros: price.gpu_hour_micros,
        discounts: price.discounts.iter().map(discount).collect(),
        set_ms: 0.into(),
        voids_quotes: false.into(),
        site: price.site.into(),
    })
}

pub(crate) fn price_to_proto(price: &Price, state: &str) -> v1::Price {
    let discount =
        |one: &Discount| v1::Discount { term_ms: one.term_ms, basis_points: one.bp.into() };
    v1::Price {
        gpu_model: price.model.clone(),
        kind: price.kind.as_str().into(),
        notice_ms: price.notice_ms,
        hours: price.hours.map(|(from, to)| v1::Hours { from: from.into(), to: to.into() }),
        from_unix_ms: price.from_ms,
        gpu_hour_micros: price.micros,
        site: price.site.0.clone(),
        discounts: price.discounts.iter().map(discount).collect(),
        state: state.into(),
    }
}

/// The rules with the changes that a request asks for.
pub(crate) fn changed_rules(
    old: &MarketRules,
    request: v1::SetRulesRequest,
) -> Result<MarketRules, FieldError> {
    let new = request.rules.unwrap_or_default();
    let SaleRules { is_closed, nodes, kind_gpus, .. } = old.sales.0.clone();
    let sales = match request.recommended {
        true => SaleRules { is_closed, nodes, kind_gpus, ..SaleRules::recommended() },
        false => old.sales.0.clone(),
    };
    Ok(MarketRules {
        sales: changed_sales(sales, &new)?.into(),
        seller_address: new.seller_address.map_or_else(|| old.seller_address.clone(), Into::into),
        payment_term_ms: new.payment_term_ms.or(*old.payment_term_ms).into(),
        max_notice_ms: new.max_notice_ms.or(*old.max_notice_ms).into(),
        seller: new.seller.unwrap_or_else(|| old.seller.clone()),
        hand_over_ms: new.hand_over_ms.unwrap_or(old.hand_over_ms),
        hand_back_ms: new.hand_back_ms.unwrap_or(old.hand_back_ms),
        removes_agent: new.removes_agent.unwrap_or(old.removes_agent),
        replace_after_ms: new.replace_after_ms.unwrap_or(old.replace_after_ms),
        floor_micros: new.floor_micros.unwrap_or(old.floor_micros),
        max_gpus: new.max_gpus.or(old.max_gpus).filter(|_| !request.no_max_gpus),
        keep_ms: new.keep_ms.unwrap_or(old.keep_ms),
        queue: new.queue.map_or_else(|| old.queue.clone(), super::given),
    })
}

fn changed_sales(old: SaleRules, new: &v1::MarketRules) -> Result<SaleRules, FieldError> {
    let limit = |new: Option<v1::Limit>, old| new.map_or(old, |limit| limit.value);
    let invalid = |error: hostlist::HostlistError| {
        FieldError::new("nodes", error.to_string(), "use a host list such as n[1-8]")
    };
    let nodes = match new.nodes.as_deref() {
        None => old.nodes,
        Some("") => None,
        Some(list) => Some(hostlist::expand(list).map_err(invalid)?.into_iter().collect()),
    };
    let kind_gpus = [new.max_spot_gpus, new.max_on_demand_gpus, new.max_reserved_gpus];
    Ok(SaleRules {
        is_closed: new.closed.unwrap_or(old.is_closed),
        min_term_ms: new.min_term_ms.unwrap_or(old.min_term_ms),
        max_term_ms: limit(new.max_term_ms, old.max_term_ms),
        max_start_ms: limit(new.max_start_ms, old.max_start_ms),
        nodes,
        kind_gpus: std::array::from_fn(|kind| limit(kind_gpus[kind], old.kind_gpus[kind])),
        approval_micros: limit(new.approval_above_micros, old.approval_micros),
        uses_forecast: new.uses_forecast.unwrap_or(old.uses_forecast),
    })
}

pub(crate) fn rules_to_proto(rules: &MarketRules) -> v1::MarketRules {
    let (sales, limit) = (&rules.sales, |value| Some(v1::Limit { value }));
    let [max_spot_gpus, max_on_demand_gpus, max_reserved_gpus] = sales.kind_gpus.map(limit);
    v1::MarketRules {
        closed: Some(sales.is_closed),
        min_term_ms: Some(sales.min_term_ms),
        max_term_ms: limit(sales.max_term_ms),
        max_start_ms: limit(sales.max_start_ms),
        nodes: sales.nodes.as_ref().map(|names| hostlist::compress(&Vec::from_iter(names.clone()))),
        max_spot_gpus,
        max_on_demand_gpus,
        max_reserved_gpus,
        approval_above_micros: limit(sales.approval_micros),
        uses_forecast: Some(sales.uses_forecast),
        seller_address: Some(rules.seller_address.0.clone()),
        payment_term_ms: Some(rules.due_after_ms()),
        max_notice_ms: Some(rules.longest_notice_ms()),
        seller: Some(rules.seller.clone()),
        hand_over_ms: Some(rules.hand_over_ms),
        hand_back_ms: Some(rules.hand_back_ms),
        removes_agent: Some(rules.removes_agent),
        replace_after_ms: Some(rules.replace_after_ms),
        floor_micros: Some(rules.floor_micros),
        max_gpus: rules.max_gpus,
        keep_ms: Some(rules.keep_ms),
        queue: rules.queue.clone(),
    }
}

pub(crate) fn money(micros: i128) -> i64 {
    micros.clamp(i64::MIN.into(), i64::MAX.into()) as i64
}

pub(crate) fn token_limits_to_proto(limits: TokenLimits) -> v1::TokenLimits {
    v1::TokenLimits {
        requests_per_minute: limits.rates.requests_per_minute,
        tokens_per_minute: limits.rates.tokens_per_minute,
        concurrency: limits.concurrency,
        weight: limits.weight,
        storage_mib: *limits.storage_mib,
        batches_are_off: *limits.batches_are_off,
    }
}

/// The limits with the changes that a request asks for.
pub(crate) fn changed_token_limits(old: TokenLimits, new: &v1::SetBuyerRequest) -> TokenLimits {
    let limit = |new: Option<v1::Limit>, old| new.map_or(old, |limit| limit.value);
    TokenLimits {
        rates: RateLimits {
            requests_per_minute: limit(new.requests_per_minute, old.rates.requests_per_minute),
            tokens_per_minute: limit(new.tokens_per_minute, old.rates.tokens_per_minute),
        },
        concurrency: limit(new.concurrency, old.concurrency),
        weight: new.weight.unwrap_or(old.weight),
        storage_mib: new.storage_mib.or(*old.storage_mib).into(),
        batches_are_off: new.batches_are_off.unwrap_or(*old.batches_are_off).into(),
    }
}

pub(crate) fn buyer_to_proto(view: &Cluster, buyer: &Buyer) -> v1::Buyer {
    let reserved =
        view.commerce().market().throughput.iter().filter(|one| one.tenant == buyer.spec.tenant);
    let reserved = reserved.map(|one| v1::Throughput {
        model: one.model.clone(),
        tokens_per_minute: one.tokens_per_minute,
        instances: one.instances,
        hour_micros: one.hour_micros,
    });
    v1::Buyer {
        token_limits: Some(token_limits_to_proto(*buyer.token_limits)),
        reserved: reserved.collect(),
        tenant: buyer.spec.tenant.clone(),
        credit_micros: buyer.spec.credit_micros,
        kinds: buyer.spec.kinds.iter().map(|kind| kind.as_str().to_owned()).collect(),
        owed_micros: money(buyer.owes_micros()),
        billed_micros: money(buyer.ledger.micros()),
        approved_micros: *buyer.approved_micros,
        address: buyer.address.0.clone(),
        left_micros: money(buyer.left_micros()),
        low_credit_micros: money(buyer.low_below_micros()),
        is_low: *buyer.is_low,
        stores_no_responses: *buyer.stores_no_responses,
        status: buyer.status.as_str().into(),
    }
}

/// A lease without its nodes.
pub(crate) fn lease_to_proto(view: &Cluster, lease: &Lease) -> v1::Lease {
    let key = view.commerce().partitions().key_of(lease.buyer).filter(|_| lease.tenures > 0);
    let until = |end_ms: u64| {
        if lease.phase == LeasePhase::Over { end_ms.min(lease.billed_ms) } else { end_ms }
    };
    v1::Lease {
        id: lease.id.0,
        name: lease.labels.name.clone(),
        tenant: lease.tenant.clone(),
        kind: lease.kind.as_str().into(),
        state: lease.phase.as_str().into(),
        gpu_model: lease.model.clone(),
        gpus: lease.gpus,
        start_unix_ms: until(lease.start_ms),
        end_unix_ms: until(lease.end_ms()),
        every_ms: on_wire(lease.windows.every_ms),
        last_end_unix_ms: until(lease.windows.end_ms()),
        notice_ms: lease.notice_ms,
        amount_micros: lease.amount_micros,
        power_limit_unix_ms: None,
        billed_micros: money(lease.ledger.micros()),
        missing_gpus: lease.missing_gpus(),
        breaches: lease.breaches,
        taken_back: lease.is_recalled,
        credit_only: !lease.replaces,
        failures: lease.failures,
        last_failure: lease.last_failure.clone(),
        tags: lease.labels.tags.clone(),
        queue: LEASED_QUEUE.into(),
        shares_network: !view.commerce().partitions().is_enabled(),
        partition_key: key.unwrap_or(0).into(),
        nodes: Vec::new(),
        ssh_host_key: String::new(),
        ssh_host_key_fingerprint: String::new(),
        shrinks: *lease.shrinks,
        part_of: lease.part_of.map_or(0, |id| id.0),
        ssh_key_fingerprints: lease
            .keys
            .iter()
            .filter_map(|key| ssh_key::fingerprint(key).ok())
            .collect(),
        ssh_key_owners: (lease.keys.iter().filter(|key| ssh_key::fingerprint(key).is_ok()))
            .map(|key| lease.key_owner(key).unwrap_or_default().to_owned())
            .collect(),
    }
}

/// The public host key of a lease's SSH servers, and its fingerprint. Both are empty if Rowen does not choose the key.
pub(crate) fn host_key(view: &Cluster, lease: &Lease) -> (String, String) {
    let is_served = !lease.keys.is_empty() && !lease.removes_agent;
    let key =
        SshKey::host(view, lease).filter(|_| is_served).map(|key| key.public()).unwrap_or_default();
    let fingerprint = ssh_key::fingerprint(&key).unwrap_or_default();
    (key, fingerprint)
}

/// The nodes of a lease, and those that it has had and that are not back yet.
pub(crate) fn leased_nodes(view: &Cluster, lease: &Lease) -> Vec<v1::LeasedNode> {
    let promised = lease.nodes.iter().filter_map(|id| view.nodes().get(*id));
    let is_replaced = |node: &&Node| {
        node.sold.as_ref().is_some_and(|tenure| tenure.lease == lease.id)
            && !lease.nodes.contains(&node.id)
    };
    let row = |node: &Node| {
        let tenure = node.sold.as_deref().filter(|tenure| tenure.lease == lease.id);
        let state = match tenure {
            None if lease.phase.promises() => "promised",
            None => "returned",
            Some(tenure) if tenure.is_late => "late",
            Some(tenure) => match tenure.stage {
                TenureStage::Clearing => "clearing",
                TenureStage::Isolating | TenureStage::HandingOver => "handing-over",
                TenureStage::Held if tenure.is_sound => "ready",
                TenureStage::Held => "failed",
                TenureStage::Leaving => "leaving",
                TenureStage::HandingBack | TenureStage::Rejoining => "handing-back",
            },
        };
        let ssh = tenure.filter(|tenure| !tenure.returns()).and_then(|tenure| tenure.ssh.as_ref());
        let (running, stopped) =
            (ssh.filter(|ssh| ssh.ended_ms.is_none()), ssh.filter(|ssh| ssh.ended_ms.is_some()));
        v1::LeasedNode {
            name: node.name.clone(),
            state: state.into(),
            host: node.addr.clone(),
            ssh_port: on_wire(ssh.and_then(|ssh| ssh.port)).into(),
            ssh_user: on_wire(running.map(|ssh| ssh.said.clone())),
            ssh_error: on_wire(
                stopped.map(|ssh| Words::new(view, Reader::Everything).ssh_error(ssh)),
            ),
        }
    };
    promised.chain(Commerce::moving_nodes(view).filter(is_replaced)).map(row).collect()
}

pub(crate) fn invoice_to_proto(
    tenant: &str,
    (month, from_ms): (&str, u64),
    invoice: Invoice,
) -> v1::Invoice {
    let row = |row: InvoiceRow| v1::InvoiceRow {
        charge: match row.of {
            Some((.., billed)) => billed.as_str(),
            None if row.tokens.is_some() || row.throughput.is_some() => Billed::Usage.as_str(),
            None => "correction",
        }
        .into(),
        lease: row.of.and_then(|(lease, ..)| lease).map_or(0, |lease| lease.0),
        name: row.labels.name,
        kind: match row.of {
            Some((_, kind, _)) => kind.as_str(),
            None if row.tokens.is_some() => "tokens",
            None if row.throughput.is_some() => "throughput",
            None => "",
        }
        .into(),
        gpu_model: row.model,
        from_unix_ms: row.from_ms,
        to_unix_ms: row.to_ms,
        gpu_ms: row.gpu_ms,
        list_gpu_hour_micros: row.list_micros,
        gpu_hour_micros: row.price_micros,
        amount_micros: money(row.amount_micros),
        records: row.records,
        tags: row.labels.tags,
        tokens: row.tokens.map(charge_to_proto),
        throughput: row.throughput.map(|one| v1::ThroughputCharge {
            model: one.model,
            tokens_per_minute: one.tokens_per_minute,
            hour_micros: one.hour_micros,
            duration_ms: one.duration_ms,
        }),
    };
    v1::Invoice {
        id: format!("{tenant}-{month}"),
        tenant: tenant.into(),
        from_unix_ms: from_ms,
        to_unix_ms: invoice.to_ms,
        is_final: invoice.is_final,
        total_micros: money(invoice.total_micros()),
        seller: invoice.seller,
        seller_address: invoice.seller_address,
        buyer_address: invoice.buyer_address,
        due_unix_ms: invoice.due_ms,
        balance_micros: money(invoice.balance_micros),
        payments: invoice
            .payments
            .into_iter()
            .map(|one| v1::Payment {
                unix_ms: one.at_ms,
                amount_micros: one.micros,
                reason: one.reason,
                reference: one.reference.unwrap_or_default(),
            })
            .collect(),
        rows: invoice.rows.into_iter().map(row).collect(),
    }
}
