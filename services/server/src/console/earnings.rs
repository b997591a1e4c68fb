//! Sums one month's sales, and the time that they cost the cluster's own jobs.

use rowen_api::v1;
use rowen_state::{
    Cluster,
    commerce::{Commerce, market::Charges},
    scheduler::goodput::SalesCost,
};

use crate::convert::money;

/// With a `tenant`, only its own charges are included.
pub(crate) fn describe(
    view: &Cluster,
    tenant: Option<&str>,
    (month, from_ms): (String, u64),
) -> v1::Earnings {
    let mut all = Commerce::charges(view, tenant, from_ms);
    all.retain(|(_, charges)| *charges != Charges::default());
    let sum =
        |part: fn(&Charges) -> i128| money(all.iter().map(|(_, charges)| part(charges)).sum());
    let SalesCost { delayed_starts, delay_gpu_ms, preemptions, lost_gpu_ms } =
        view.sales_cost(from_ms);
    v1::Earnings {
        month,
        total_micros: sum(Charges::total_micros),
        lease_micros: sum(|one| one.lease_micros),
        job_micros: sum(|one| one.job_micros),
        model_micros: sum(|one| one.model_micros),
        correction_micros: sum(|one| one.correction_micros),
        sold_gpu_ms: sum(|one| one.gpu_ms).try_into().unwrap_or(0),
        buyer_micros: all
            .iter()
            .map(|(buyer, own)| (buyer.spec.tenant.clone(), money(own.total_micros())))
            .collect(),
        cost: tenant.is_none().then_some(v1::SalesCost {
            delayed_starts,
            delay_gpu_ms,
            preemptions,
            lost_gpu_ms,
        }),
    }
}
