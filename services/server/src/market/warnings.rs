//! The warnings about the market in `rowen status`.

use rowen_state::{Cluster, commerce::Commerce};
use rowen_topology::hostlist;
use rowen_views::words;

use crate::problem_kind::{Kind, Problem};

/// A cluster that has never set a price has no warnings.
pub(crate) fn warnings(view: &Cluster) -> Vec<Problem> {
    let (rules, mut warnings) = (view.commerce().sale_rules(), Vec::new());
    if Commerce::holds_lease_hooks(view) && Commerce::awaited_steps(view).next().is_some() {
        warnings.push(Kind::MarketClosed.problem(
            "after the restore, `hand_over` and `hand_back` wait for `rowen market open`; first save the data of any \
             buyer that the backup does not list",
        ));
    }
    if Commerce::holds_lease_hooks(view) && view.commerce().partitions().is_due() {
        warnings.push(Kind::MarketClosed.problem(
            "after the restore, the `partitions` hook waits for `rowen market open`; first end the leases that had \
             already ended",
        ));
    }
    if view.commerce().market().prices.is_empty() {
        return warnings;
    }
    if rules.is_closed {
        warnings.push(Kind::MarketClosed.problem(
            "the market is closed; after a restore, record the payments and charges made since \
             the backup, then run `rowen market open`",
        ));
    }
    let tenants: Vec<&str> = Commerce::tenants_without_tokens(view).collect();
    if !tenants.is_empty() {
        warnings.push(Kind::RestoreUnfinished.problem(format!(
            "the restore revoked the tokens of {}, so their idle leased nodes are not billed; run `rowen token \
             create NAME --role buyer --tenant TENANT`",
            words::shortened(&tenants.join(", "), 200)
        )));
    }
    if rules.are_unlimited() {
        warnings.push(Kind::SalesUnlimited.problem(
            "sales have no limits on term, start or amount, and ignore the demand forecast; run \
             `rowen market set --recommended`",
        ));
    }
    let late = Commerce::moving_nodes(view)
        .filter(|node| node.sold.as_ref().is_some_and(|tenure| tenure.is_late));
    let (names, leases): (Vec<String>, Vec<_>) =
        late.map(|node| (node.name.clone(), view.commerce().lease_on(node))).unzip();
    // A hook that waits for the operator is not late.
    if let Some(lease) =
        leases.into_iter().flatten().next().filter(|_| !Commerce::holds_lease_hooks(view))
    {
        let (nodes, id) = (hostlist::compress(&names), lease.id);
        let hook = if view.commerce().partitions().is_due() {
            "`hand_back` or `partitions`"
        } else {
            "`hand_back`"
        };
        warnings.push(Kind::DeprovisioningOverdue.problem(format!(
            "{hook} is overdue on {nodes}, which stay out of service; see `rowen lease show {id}`"
        )));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use rowen_state::{
        command::{Command, Entry},
        commerce::market::{Price, Trade},
        model::LeaseKind,
        scheduler::{accounting::HOUR_MS, timing::Timing},
    };
    use rowen_topology::drawing;

    use super::*;

    fn apply(view: &mut Cluster, at_ms: u64, command: Command) {
        let entry = Entry { at_ms, principal: "test".into(), request: None, command };
        view.apply(view.applied() + 1, &entry).answer.unwrap().unwrap();
    }

    #[test]
    fn a_wipe_is_not_overdue_while_a_restore_holds_it() {
        let mut view = Cluster::newest();
        apply(&mut view, 1, Command::SetFabric(drawing::parse("block a: n1 x8").unwrap()));
        let model = view.nodes().values().next().unwrap().gpu_model.clone();
        let price = Price::flat(model, LeaseKind::OnDemand, 0, 1_000_000);
        apply(&mut view, 1, Command::Trade(Box::new(Trade::SetPrice(price))));
        let timing =
            Timing { node_lease_ms: 10_000, heartbeat_ms: 1_000, kill_ms: 2_000, drift_ppm: 1_000 };
        let (mut view, ..) = view.reincarnate("r1:7077", 1, timing, 10_000);
        (1..=3).for_each(|hour| apply(&mut view, hour * HOUR_MS, Command::Tick));
        let is_overdue = |view: &Cluster| {
            warnings(view).iter().any(|one| one.kind == Kind::DeprovisioningOverdue)
        };
        assert!(!is_overdue(&view));

        let mut rules = view.commerce().market().rules.clone();
        rules.sales.is_closed = false;
        apply(&mut view, 3 * HOUR_MS, Command::Trade(Box::new(Trade::SetRules(rules))));
        assert!(is_overdue(&view));
    }
}
