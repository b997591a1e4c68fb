//! Decides which of the instances that fail the gateways' tests are replaced. Time is passed as an argument.

use std::collections::BTreeMap;

use rowen_api::{RemovalLimit, v1};
use rowen_state::{
    Cluster,
    commerce::hosting::{Demand, Hosting},
    model::AllocationId,
    scheduler::fillers::{Filler, Serve, Stage},
};
use rowen_views::words;

use crate::convert;

/// How long a report counts. A gateway repeats it for as long as the instance fails.
const REPORT_MS: u64 = 2_000;
/// How long a replaced instance remains a problem, so that the operator learns of its node.
const SHOWN_MS: u64 = 600_000;
/// How long all instances of a recent update must have failed before it is rolled back.
const ROLLBACK_MS: u64 = 10_000;
/// The pause after no instance could be replaced, because counting visits all instances of a model.
const PAUSE_MS: u64 = 1_000;

/// A model, and the tenant that has its own fillers for the model.
type Pool = (String, Option<String>);

#[derive(Debug, Default)]
pub(crate) struct FailedInstances {
    all: BTreeMap<AllocationId, Failed>,
    limits: BTreeMap<Pool, RemovalLimit>,
    paused_until_ms: u64,
}

#[derive(Debug)]
struct Failed {
    /// The instance's number, filler and nodes.
    name: String,
    pool: Pool,
    cause: String,
    since_ms: u64,
    seen_ms: u64,
    /// Until when a gateway asks for a replacement.
    removed_until_ms: u64,
    is_replaced: bool,
    /// Whether it answers requests without its key.
    is_exposed: bool,
}

impl FailedInstances {
    pub(super) fn report(&mut self, view: &Cluster, report: &v1::FailedInstance, now_ms: u64) {
        let id = AllocationId(report.instance);
        let Some((instance, filler)) = view.instance_with_filler(id) else { return };
        let Some(serve) = filler.serve().filter(|_| instance.stop.is_none()) else { return };
        let failed = self.all.entry(id).or_insert_with(|| {
            let nodes =
                words::host_list(instance.nodes().map(|node| convert::node_name(view, node)));
            let number = instance.owner.number().unwrap_or_default();
            let name = format!("instance {number} of filler {} on {nodes}", filler.spec.name);
            Failed {
                name,
                pool: pool(serve),
                cause: String::new(),
                since_ms: now_ms,
                seen_ms: 0,
                removed_until_ms: 0,
                is_replaced: false,
                is_exposed: false,
            }
        });
        (failed.cause, failed.seen_ms) = (format!("{:.200}", report.cause), now_ms);
        failed.is_exposed |= report.is_exposed;
        if report.is_removed {
            failed.removed_until_ms = now_ms + REPORT_MS;
        }
    }

    /// The next replacement or rollback. The caller must wait until it is applied or lost before it asks again.
    pub(crate) fn replacement(&mut self, view: &Cluster, now_ms: u64) -> Option<Hosting> {
        self.all.retain(|_, one| {
            now_ms < one.seen_ms + if one.is_replaced { SHOWN_MS } else { REPORT_MS }
        });
        if now_ms < self.paused_until_ms {
            return None;
        }
        let mut updated = view
            .fillers()
            .values()
            .filter(|it| !self.all.is_empty() && it.is_on_probation(view.now_ms()));
        if let Some(rollback) = updated.find_map(|filler| self.rollback(view, filler, now_ms)) {
            return Some(rollback);
        }
        let mut counts = BTreeMap::new();
        for (&instance, one) in &mut self.all {
            let Some((row, filler)) =
                view.instance_with_filler(instance).filter(|(row, _)| row.stop.is_none())
            else {
                continue;
            };
            let mut may_leave = || {
                let (serving, all) =
                    *counts.entry(one.pool.clone()).or_insert_with(|| count(view, &one.pool));
                self.limits.entry(one.pool.clone()).or_default().admit(serving, all, now_ms)
            };
            // A trial can end within seconds, and the earlier revision serves meanwhile.
            let is_trial = filler.rollout.stage == Stage::Trial && !filler.is_former(row);
            if is_trial || one.is_exposed || (now_ms < one.removed_until_ms && may_leave()) {
                one.is_replaced = true;
                return Some(Hosting::ReplaceInstance { instance, cause: one.sentence() });
            }
        }
        self.limits.retain(|pool, limit| limit.applies(count(view, pool).0, now_ms));
        self.paused_until_ms = now_ms + PAUSE_MS;
        None
    }

    /// The limit on removals would otherwise keep a revision that serves nothing.
    fn rollback(&self, view: &Cluster, filler: &Filler, now_ms: u64) -> Option<Hosting> {
        let mut rollback = None;
        for one in view
            .instances_of(filler)
            .filter(|it| it.stays() && filler.is_ready(it) && !filler.is_former(it))
        {
            let failed = self.all.get(&one.id).filter(|it| now_ms >= it.since_ms + ROLLBACK_MS)?;
            rollback = Some(Hosting::RollBack { instance: one.id, cause: failed.sentence() });
        }
        rollback
    }

    /// Demand that makes an autoscaled model start a second instance, so that its only one can be removed.
    pub(super) fn demand(&self, view: &Cluster) -> Vec<Demand> {
        let fillers = self
            .all
            .keys()
            .filter_map(|id| view.instance_with_filler(*id).filter(|(one, _)| one.stays()));
        let alone = fillers
            .filter(|(_, filler)| view.headcount(filler).all() <= 2)
            .filter_map(|(_, filler)| filler.serve());
        let pools: BTreeMap<_, _> =
            alone.map(|serve| (pool(serve), serve.concurrency + 1)).collect();
        pools
            .into_iter()
            .map(|((model, tenant), active)| Demand { model, tenant, active, ..Demand::default() })
            .collect()
    }

    /// One sentence for each instance, newest first.
    pub(crate) fn messages(&self) -> impl Iterator<Item = String> {
        self.all.values().rev().map(|Failed { name, cause, is_replaced, is_exposed, .. }| match is_replaced {
            _ if *is_exposed => format!(
                "{name} gets no traffic and is stopped, because {cause}; make the engine require \
                 $ROWEN_API_KEY on all routes, as the files in examples/engines do"
            ),
            true => format!(
                "{name} failed a gateway's test ({cause}), and was stopped for a replacement; \
                 if this recurs, run `rowen node drain`"
            ),
            false => format!(
                "{name} fails a gateway's test ({cause}), and is replaced only if enough others \
                 are ready; if it stays, run `rowen filler rollback` after an update, or else \
                 `rowen filler restart`"
            ),
        })
    }
}

impl Failed {
    fn sentence(&self) -> String {
        format!("it failed a gateway's test: {}", self.cause)
    }
}

fn pool(serve: &Serve) -> Pool {
    (serve.model.clone(), serve.tenant.clone())
}

/// The number of a pool's instances that are ready, and the number that are not stopping.
fn count(view: &Cluster, wanted: &Pool) -> (u32, u32) {
    let (mut serving, mut all) = (0, 0);
    for filler in
        view.fillers().values().filter(|one| one.serve().is_some_and(|it| pool(it) == *wanted))
    {
        for instance in view.instances_of(filler).filter(|one| one.stop.is_none()) {
            (serving, all) = (serving + u32::from(filler.is_ready(instance)), all + 1);
        }
    }
    (serving, all)
}
