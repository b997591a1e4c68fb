//! Makes room for the checks that need a node's GPUs. They preempt fillers above their minimum, and yield to jobs.

use std::collections::BTreeMap;

use crate::{
    Cluster,
    model::{FillerId, NodeId, Outcome},
    scheduler::{
        care::{CheckRun, HealthCheck, Trigger},
        nodes::{Node, StopReason},
    },
};

/// A node must have had no gang for this long. Otherwise, checks would start in every gap between two jobs.
const QUIET_MS: u64 = 60_000;

impl Cluster {
    pub(crate) fn start_idle_checks(&mut self, outcome: &mut Outcome) {
        let policy = self.health_policy();
        if !policy.checks.iter().any(|check| check.triggers.contains(&Trigger::Idle)) {
            return;
        }
        let running =
            self.cared_for(|row| row.run.as_ref().is_some_and(|run| run.trigger == Trigger::Idle));
        let mut room = (policy.max_idle_nodes.of(self.derived.rooms.own_nodes()) as usize)
            .saturating_sub(running.len());
        if room == 0 {
            return;
        }
        let due = self.nodes.values().filter_map(|node| Some((node.id, self.due_idle_run(node)?)));
        let mut due: Vec<_> = due.collect();
        due.sort_by_cached_key(|(id, run)| {
            run.checks.iter().map(|name| self.last_idle_ms(*id, name)).min()
        });
        let mut surplus = BTreeMap::new();
        for (id, mut run) in due {
            let node = self.nodes.get(id).expect("just listed");
            if room == 0 || !self.take_surplus(node, &mut surplus) {
                continue;
            }
            room -= 1;
            run.deadline_ms += self.clear_ms(&[id]);
            node.owners()
                .into_iter()
                .for_each(|owner| self.stop(owner, StopReason::HealthCheck, outcome));
            self.start_run(id, run, outcome);
        }
    }

    fn last_idle_ms(&self, id: NodeId, check: &str) -> Option<u64> {
        self.care.nodes.get(id)?.idle_ms.get(check).copied()
    }

    fn due_idle_run(&self, node: &Node) -> Option<CheckRun> {
        let now_ms = self.meta.now_ms;
        let is_evictable = |id| {
            self.allocations
                .get(id)
                .is_some_and(|one| one.is_evictable() && one.owner.filler().is_some())
        };
        let is_idle = node.schedulable()
            && node.cpu_tasks.is_empty()
            && node.gpus.iter().all(|slot| slot.held.is_none() && slot.owners().all(is_evictable));
        if !is_idle || self.check_run(node.id).is_some() {
            return None;
        }
        let left_ms = node.gpus.iter().map(|slot| slot.meter.gang_left_ms).max().unwrap_or(0);
        self.plan_run(node, Trigger::Idle, |check: &HealthCheck| {
            let last_ms = self.last_idle_ms(node.id, &check.name);
            check.triggers.contains(&Trigger::Idle)
                && now_ms >= left_ms + QUIET_MS.min(check.interval_ms)
                && last_ms.is_none_or(|last_ms| now_ms >= last_ms + check.interval_ms)
        })
    }

    /// Whether all fillers keep their minimum of ready instances without the node. If so, its instances are subtracted
    /// from `surplus`, which caches how many each filler can spare.
    fn take_surplus(&self, node: &Node, surplus: &mut BTreeMap<FillerId, usize>) -> bool {
        let mut needed: BTreeMap<FillerId, usize> = BTreeMap::new();
        let instances = node.owners().into_iter().filter_map(|id| self.allocations.get(id));
        for filler in
            instances.filter(|one| one.stop.is_none()).filter_map(|one| one.owner.filler())
        {
            *needed.entry(filler).or_default() += 1;
        }
        let spare = |id: &FillerId| {
            let filler = self.fillers.get(*id).expect("an allocation's owner exists");
            let ready = self.instances_of(filler).filter(|one| one.stays() && filler.is_ready(one));
            ready.count().saturating_sub(filler.min_instances() as usize)
        };
        let fits = needed
            .iter()
            .all(|(id, count)| *count <= *surplus.entry(*id).or_insert_with_key(spare));
        for (id, count) in needed.into_iter().filter(|_| fits) {
            surplus.entry(id).and_modify(|left| *left -= count);
        }
        fits
    }

    /// Cancels the idle checks of a node that is needed for something else. They are still due.
    pub(crate) fn cancel_idle_checks(&mut self, id: NodeId) {
        if self.runs_idle_checks(id) {
            self.care.row(id).run = None;
        }
    }
}
