//! Describes the work that a power limit would stop when it starts.

use std::collections::BTreeSet;

use rowen_api::v1::DryRunEffect;
use rowen_state::{
    Cluster,
    command::Command,
    scheduler::{
        nodes::Owner,
        power::{LimitChange, PowerBudget, PowerCommand},
    },
};
use rowen_views::words::{count, utc};

use super::item::effect;

/// Covers only limits that start later, because the others change the state at once.
pub(super) fn shedding(after: &Cluster, commands: &[Command]) -> Vec<DryRunEffect> {
    let announced = commands.iter().filter_map(|command| match command {
        Command::Power(PowerCommand::Limit(LimitChange { domain, watts, start_ms, .. })) => {
            Some((domain, (*watts)?, *start_ms)).filter(|_| *start_ms > after.now_ms())
        }
        _ => None,
    });
    let mut effects = Vec::new();
    for (domain, watts, start_ms) in announced {
        let (shed, at) = (PowerBudget::of(after).forecast(domain, watts), utc(start_ms));
        let leases =
            shed.nodes.iter().filter_map(|id| after.commerce().lease_on(after.nodes().get(*id)?));
        let leases = leases.filter(|lease| lease.windows.end_ms() > start_ms);
        for id in leases.map(|lease| lease.id).collect::<BTreeSet<_>>() {
            let message = format!("reclaim nodes of spot lease {id} at {at}");
            effects.push(effect("lease", id, message));
        }
        let owners =
            shed.allocations.iter().filter_map(|id| Some(after.allocations().get(*id)?.owner));
        let (jobs, instances): (Vec<Owner>, Vec<Owner>) =
            owners.partition(|one| one.job().is_some());
        for job in jobs.iter().filter_map(|owner| after.jobs().get(owner.job()?)) {
            let message = format!("preempt running job {} ({}) at {at}", job.id, job.spec.name);
            effects.push(effect("job", job.id, message));
        }
        let fillers: BTreeSet<_> = instances.iter().filter_map(|owner| owner.filler()).collect();
        for filler in fillers.into_iter().filter_map(|id| after.fillers().get(id)) {
            let own = instances.iter().filter(|owner| owner.filler() == Some(filler.id)).count();
            let (own, name) = (count(own as u64, "instance"), &filler.spec.name);
            effects.push(effect("filler", name, format!("stop {own} of filler {name} at {at}")));
        }
    }
    effects
}
