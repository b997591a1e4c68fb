//! Describes the effects of a dry run on leases, buyers and billing. It performs no I/O.

use rowen_api::v1::DryRunEffect;
use rowen_state::{
    Cluster,
    commerce::{
        Commerce,
        market::{Buyer, BuyerStatus, Lease, LeasePhase, Trade},
    },
    model::{LeaseKind, Step},
};
use rowen_topology::hostlist;
use rowen_views::words::{count, money, span};

use super::item::effect;
use crate::{convert::node_name, services::job::tenant::Seen};

/// The leases that end or lose GPUs.
pub(super) fn leases(seen: &Seen<'_>, after: &Cluster) -> Vec<DryRunEffect> {
    let is_live = |lease: &&Lease| {
        matches!(lease.phase, LeasePhase::Planned | LeasePhase::Preparing | LeasePhase::Open)
    };
    let is_visible = |lease: &&Lease| seen.principal.tenant().is_none_or(|own| own == lease.tenant);
    let describe = |id| {
        let old = seen.view.commerce().leases().get(id).filter(is_live).filter(is_visible)?;
        let lease = format!("{} lease {id} of {}", old.kind.as_str(), old.tenant);
        let message = match after.commerce().leases().get(id).filter(is_live) {
            None => format!("end {lease} ({})", count(old.gpus.into(), "GPU")),
            Some(new) if new.missing_gpus() > old.missing_gpus() => {
                let gpus = count((new.missing_gpus() - old.missing_gpus()).into(), "GPU");
                format!("take {gpus} of {lease} out of service, and credit the lost time")
            }
            Some(new) if new.gpus < old.gpus => {
                format!("reclaim {} of {lease}", count((old.gpus - new.gpus).into(), "GPU"))
            }
            Some(_) => return None,
        };
        Some(effect("lease", id, message))
    };
    after
        .commerce()
        .leases()
        .changed_since(seen.view.commerce().leases())
        .into_iter()
        .filter_map(describe)
        .collect()
}

/// The buyers that lose the last of their credit.
pub(super) fn buyers(before: &Cluster, after: &Cluster) -> Vec<DryRunEffect> {
    let has_credit = |buyer: &Buyer| buyer.owes_micros() < buyer.spec.credit_micros.into();
    let describe = |id| {
        let (old, new) = (before.commerce().buyers().get(id)?, after.commerce().buyers().get(id)?);
        (has_credit(old) && !has_credit(new)).then(|| {
            let (tenant, owes) = (&new.spec.tenant, money(new.owes_micros()));
            let message = format!(
                "reject the inference requests, purchases and GPU-hour jobs of buyer {tenant}, who owes {owes} with a \
                 credit limit of {}",
                money(new.spec.credit_micros)
            );
            effect("buyer", tenant, message)
        })
    };
    after
        .commerce()
        .buyers()
        .changed_since(before.commerce().buyers())
        .into_iter()
        .filter_map(describe)
        .collect()
}

/// The `hand_back` hooks that have waited since a restore.
pub(super) fn wipes(before: &Cluster, after: &Cluster) -> Option<DryRunEffect> {
    let is_released = Commerce::holds_lease_hooks(before) && !Commerce::holds_lease_hooks(after);
    let steps = Commerce::awaited_steps(after)
        .filter(|(_, step, _)| is_released && *step == Step::HandBack);
    let names: Vec<String> = steps.map(|(_, _, node)| node_name(after, node)).collect();
    let list = hostlist::compress(&names);
    let message = format!("run `hand_back`, which wipes the buyers' data, on {list}");
    (!names.is_empty()).then(|| effect("node", list, message))
}

pub(super) fn discarded_records(before: &Cluster, after: &Cluster) -> Option<DryRunEffect> {
    let kept = after.commerce().billing(None, 0).next().map_or(u64::MAX, |record| record.number);
    let expired_ms = after.now_ms().saturating_sub(after.commerce().market().rules.keep_ms);
    let old = before
        .commerce()
        .billing(None, 0)
        .take_while(|one| one.number < kept && one.at_ms < expired_ms);
    let files =
        before.commerce().segments().filter(|one| one.first < Commerce::first_kept_segment(after));
    let (records, files) = (old.count() as u64, files.count() as u64);
    let (in_state, stored) = (count(records, "billing record"), count(files, "file"));
    let message = format!("discard {in_state}, and {stored} of token records");
    (records + files > 0).then(|| effect("billing", "", message))
}

/// The effect of an accepted market command on billing.
pub(super) fn of_trade(before: &Cluster, after: &Cluster, trade: &Trade) -> Option<DryRunEffect> {
    match trade {
        Trade::SetRules(new) if new.keep_ms < before.commerce().market().rules.keep_ms => {
            let days = count(new.keep_ms / 86_400_000, "day");
            Some(effect("billing", "", format!("discard billing records after {days}")))
        }
        Trade::SetStatus { tenant, status: BuyerStatus::Suspended, .. } => {
            let message = format!("lock out the keys, tokens and SSH sessions of buyer {tenant}");
            before.commerce().check_buyer(tenant).is_ok().then(|| effect("buyer", tenant, message))
        }
        Trade::SetStatus { tenant, status: BuyerStatus::Closed, .. } => {
            let message = format!(
                "close buyer {tenant} permanently, and delete its members, tokens, secrets, batches, files and stored \
                 Responses"
            );
            Some(effect("buyer", tenant, message))
        }
        Trade::End { lease: id, waive } => {
            let lease = after.commerce().leases().get(*id)?;
            let rest = remainder(lease, after.now_ms());
            let message = match lease.kind {
                LeaseKind::Reserved if *waive => {
                    format!("waive the rest of the term of lease {id} ({rest})")
                }
                LeaseKind::Reserved => {
                    format!("still bill the rest of the term of lease {id} ({rest})")
                }
                _ if lease.phase.serves() => {
                    format!("still bill lease {id} for the grace period of its jobs ({rest})")
                }
                _ => return None,
            };
            Some(effect("billing", id, message))
        }
        _ => None,
    }
}

/// The length and the price of a lease's windows after `now_ms`.
fn remainder(lease: &Lease, now_ms: u64) -> String {
    let ends = lease.tariffs.iter().skip(1).map(|(since_ms, _)| *since_ms).chain([u64::MAX]);
    let costs = lease.tariffs.iter().zip(ends).map(|((since_ms, tariff), until_ms)| {
        tariff.cost(lease.gpus, lease.windows.within(now_ms.max(*since_ms), until_ms)).0
    });
    let ms = lease.windows.within(now_ms, u64::MAX).map(|(from_ms, to_ms)| to_ms - from_ms).sum();
    format!("{}, {}", span(ms), money(costs.sum::<u128>().cast_signed()))
}
