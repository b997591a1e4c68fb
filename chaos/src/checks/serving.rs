//! Checks filler availability across one log entry: each departing instance has a replacement or a reason to stop,
//! endpoints reflect probe results and node state, and instances satisfy their filler's placement requirements.

use std::collections::{BTreeMap, BTreeSet};

use rowen_state::{
    Cluster,
    command::Command,
    model::codec,
    scheduler::{
        fillers::{Filler, FillerEdit, FillerEvent, FillerState, Happened, Stage},
        nodes::{Allocation, Liveness, Node, StopReason, TaskPhase},
        plans::Decision,
    },
};

use crate::checks::{guests, lifecycle::first, preemption::has_gpus_kept};

/// The state before and after an entry, and the archive after the entry.
pub(crate) struct Served<'a> {
    pub(crate) before: &'a Cluster,
    pub(crate) after: &'a Cluster,
    pub(crate) kept: &'a BTreeMap<Vec<u8>, (u64, Vec<u8>)>,
    /// The entry's command, which was neither rejected nor a duplicate.
    pub(crate) done: &'a Command,
}

impl<'a> Served<'a> {
    /// Describes the first violation.
    pub(crate) fn check(&self) -> Option<String> {
        let fillers = self.after.fillers().values();
        let mut fillers = fillers.filter_map(|now| Some((self.before.fillers().get(now.id)?, now)));
        fillers.find_map(|(was, now)| {
            let of_instance = |one: &Allocation| {
                let wrong = match self.before.allocations().get(one.id) {
                    None => self.starts(was, now, one),
                    Some(old) if old.stop.is_none() && one.stop.is_some() => {
                        self.leaves((was, old), (now, one))
                    }
                    Some(old) => self.goes_on(now, old, one),
                };
                Some(format!("has allocation {}, which {}", one.id, wrong?))
            };
            let whole = self.whole(was, now).map(str::to_owned);
            let wrong = whole.or_else(|| self.after.instances_of(now).find_map(of_instance))?;
            Some(format!("{} {wrong}, at #{}", now.spec.name, self.after.applied()))
        })
    }

    fn staying(&self, filler: &'a Filler) -> impl Iterator<Item = &'a Allocation> + Clone {
        let after = self.after;
        filler
            .instances
            .iter()
            .filter_map(|id| after.allocations().get(*id))
            .filter(|one| one.stays())
    }

    fn whole(&self, was: &Filler, now: &'a Filler) -> Option<&'static str> {
        let is_trusted = was.is_on_trial()
            && now.rollout.stage == Stage::Proven
            && was.spec.command == now.spec.command
            && !*now.rollout.rolled_back;
        let is_trusted = is_trusted
            && !matches!(
                self.done,
                Command::DeployFiller(_)
                    | Command::ChangeFiller {
                        edit: FillerEdit::Rollback
                            | FillerEdit::Restart
                            | FillerEdit::RestartWith(_),
                        ..
                    }
            );
        let is_promoted =
            matches!(self.done, Command::ChangeFiller { edit: FillerEdit::Promote, .. });
        let has_served =
            || self.after.instances_of(now).any(|one| !now.is_former(one) && now.is_ready(one));
        let pauses = now.backoff_until_ms > was.backoff_until_ms;
        first([
            (is_trusted && !has_served(), "rolls out a revision that has never been ready"),
            (
                is_trusted && was.rollout.stage == Stage::Canary && !is_promoted,
                "continues a canary rollout without promotion",
            ),
            (
                pauses && now.rollout.backoff.nodes.len() < 2,
                "backs off on all nodes after failures on one node",
            ),
            (
                *self.done == Command::Tick && self.lacks_guarantee(now),
                "has fewer guaranteed instances than its minimum",
            ),
        ])
    }

    fn lacks_guarantee(&self, filler: &'a Filler) -> bool {
        let name = filler.spec.serving.queue.as_ref().filter(|_| filler.is_steady());
        let Some(queue) = name.and_then(|name| self.after.queue_named(name)) else { return false };
        let all = self
            .after
            .fillers()
            .values()
            .filter(|one| one.settings().serving.queue.as_ref() == name);
        let needs: u32 = all.map(|one| one.min_instances() * one.spec.instance_gpus()).sum();
        let could = self
            .staying(filler)
            .filter(|one| !one.nodes().any(|node| self.after.is_promised(node)));
        let has = could.clone().filter(|one| one.service.guaranteed.is_some()).count();
        u64::from(needs) <= queue.spec.quota.guarantee_gpus
            && has < could.count().min(filler.min_instances() as usize)
    }

    fn starts(&self, was: &Filler, now: &'a Filler, one: &Allocation) -> Option<&'static str> {
        let (node, is_new) = (self.after.nodes().get(one.tasks[0].node)?, !now.is_former(one));
        let record = self.after.fabric().nodes.iter().find(|record| record.name == node.name)?;
        let failed = was.rollout.backoff.nodes.get(&node.id).filter(|_| is_new);
        let tries = self.staying(now).filter(|one| !now.is_former(one)).count();
        let (serving, least) = (&now.spec_of(one).serving, now.min_instances() as usize);
        let used: BTreeSet<_> = self.staying(now).map(|one| one.tasks[0].node).collect();
        let is_packed =
            serving.spread.is_some() && was.instances.is_empty() && used.len() < least.min(tries);
        let has_files =
            |node: &Node| serving.cache.iter().all(|file| node.cached.contains(&file.key()));
        let is_free_to_choose =
            serving.spread.is_none() && serving.queue.is_none() && now.settle_ms() == 0;
        first([
            (
                is_new && was.is_on_trial() && tries > 1,
                "is not the only instance that tests a new revision",
            ),
            (
                failed.is_some_and(|(_, until_ms)| *until_ms > self.after.now_ms()),
                "starts on the node where the previous instance just failed",
            ),
            (
                !serving.labels.iter().all(|rule| rule.admits(&record.labels)),
                "is on a node that it excluded",
            ),
            (
                is_packed && self.had_room(was, |other| !used.contains(&other.id)),
                "is packed onto a used node although another node is free",
            ),
            (
                is_free_to_choose && !has_files(node) && self.had_room(was, has_files),
                "downloads data that a free node has cached",
            ),
        ])
    }

    /// Whether the entry is a plan that was computed from exactly the preceding state.
    fn is_current(&self) -> bool {
        matches!(self.done, Command::CommitPlan(plan) if plan.based_on == self.before.applied())
    }

    /// Whether an up-to-date plan left room for an instance on a node that satisfies `such`. Returns false in all but
    /// simple cases.
    fn had_room(&self, filler: &Filler, such: impl Fn(&Node) -> bool) -> bool {
        let (cluster, claim) = (self.after, &filler.spec.resources);
        let keeps = |cluster: &Cluster| {
            cluster.queue().any(has_gpus_kept)
                || cluster.lacking().next().is_some()
                || cluster.stopping().next().is_some()
        };
        let is_plain = self.is_current()
            && filler.is_steady()
            && filler.rollout.backoff.nodes.is_empty()
            && filler.spec.serving.labels.is_empty()
            && !claim.is_share()
            && filler.spec.workers() == 1
            && cluster.reservations().is_empty()
            && !crate::workload::market::is_on(cluster)
            && !keeps(self.before)
            && !keeps(cluster);
        let has_room = |node: &&Node| {
            let room =
                cluster.pos_of(node.id).map_or(0, |pos| cluster.rooms().room(pos).free.count());
            room >= claim.gpus
                && guests::admits(cluster, node, filler, cluster.now_ms())
                && claim.gpu_model.as_ref().is_none_or(|model| *model == node.gpu_model)
        };
        is_plain && cluster.nodes().values().filter(has_room).any(such)
    }

    fn leaves(
        &self,
        (was, old): (&Filler, &Allocation),
        (now, one): (&'a Filler, &Allocation),
    ) -> Option<&'static str> {
        let (most, served) = (now.max_instances() as usize, was.is_ready(old) && now.is_ready(one));
        let ready = self.staying(now).filter(|one| now.is_ready(one)).count();
        let wrong = match one.stop?.reason {
            StopReason::Evicted { .. } | StopReason::Outbid { .. }
                if old.service.guaranteed.is_some() =>
            {
                Some("is evicted from guaranteed GPUs")
            }
            StopReason::Outbid { by } => {
                // A trial that ends in this entry changes a filler's value, before or after the preemption.
                let pays = [(self.before, was), (self.after, now)].iter().any(|(cluster, own)| {
                    let other = cluster.fillers().get(by);
                    other.is_some_and(|other| other.value_micros() > own.value_micros())
                });
                (!pays).then_some("is preempted by a filler that has no higher value")
            }
            StopReason::Redeployed if served && !self.makes_room(old) && was.spec == now.spec => {
                let left = self.staying(now).filter(|one| now.is_former(one) || now.is_ready(one));
                (left.count() < most).then_some("stops before its replacement is ready")
            }
            StopReason::GivesWay => {
                let earlier = self.staying(now).filter(|one| now.is_former(one)).count();
                (served || earlier >= now.min_instances() as usize && self.is_current())
                    .then_some("is preempted for a minimum that does not need its GPUs")
            }
            StopReason::NodeDrained if served => {
                let waiting =
                    self.after.instances_of(now).filter(|one| one.stop.is_none() && !one.stays());
                let has_no_room =
                    now.reason.is_some() && !matches!(self.done, Command::DrainNode { .. });
                let is_late = old
                    .service
                    .drained_ms
                    .is_some_and(|at_ms| at_ms + 600_000 <= self.after.now_ms());
                (ready + waiting.count() < most && !has_no_room && !is_late)
                    .then_some("stops too early on a draining node")
            }
            StopReason::Withdrawn if served && now.state == FillerState::Active => {
                let mut alike =
                    self.staying(now).filter(|other| now.is_former(other) == now.is_former(one));
                alike
                    .any(|other| !now.is_ready(other))
                    .then_some("stops although an instance that is not ready remains")
            }
            _ => None,
        };
        wrong.or((!self.is_told(now, one)).then_some("was stopped without an event in its history"))
    }

    /// Whether the plan stops the instance because there is no other room for its replacement.
    fn makes_room(&self, one: &Allocation) -> bool {
        let Command::CommitPlan(plan) = self.done else { return false };
        plan.decisions.iter().any(|decision| matches!(decision, Decision::MakeRoom { victims, .. } if victims.contains(&one.id)))
    }

    fn is_told(&self, filler: &Filler, one: &Allocation) -> bool {
        let prefix = Cluster::filler_story_prefix(filler.id);
        let lines = self.kept.range(prefix.clone()..).take_while(|(key, (index, _))| {
            key.starts_with(&prefix) && *index == self.after.applied()
        });
        lines.filter_map(|(_, (_, line))| codec::decode::<FillerEvent>(line).ok()).any(|event| {
            event.instance.map(|(number, _)| number) == one.owner.number()
                && matches!(event.what, Happened::Told(_))
        })
    }

    fn goes_on(&self, filler: &Filler, old: &Allocation, one: &Allocation) -> Option<&'static str> {
        let (now_ms, task, patience) =
            (self.after.now_ms(), &one.tasks[0], filler.spec.serving.patience);
        let is_listed = filler.lists(one, now_ms);
        let is_up = |cluster: &Cluster| {
            let mut nodes = one.nodes().filter_map(|node| cluster.nodes().get(node));
            nodes.all(|node| node.liveness == Liveness::Up || node.witnessing.is_awaited)
        };
        let reports = if let Command::Report(reports) = self.done { &reports[..] } else { &[] };
        let said = reports.iter().rfind(|report| {
            (report.allocation, report.epoch, report.rank) == (one.id, one.epoch, 0)
        });
        let fails = said.is_some_and(|said| {
            said.instance.as_ref().is_some_and(|more| more.probe_got.is_some())
        });
        let is_whole = one.tasks.iter().all(|task| task.phase.up());
        let passes = is_whole && !fails && said.is_some_and(|said| said.phase == TaskPhase::Ready);
        let limit_ms = match (&old.service.failing, task.phase) {
            (Some(failing), TaskPhase::Ready) => {
                patience.replace_after_ms.map(|ms| failing.since_ms + ms)
            }
            (Some(_), _) => patience.start_limit_ms.map(|ms| task.since_ms + ms),
            (None, _) => None,
        };
        let is_overdue =
            *self.done == Command::Tick && limit_ms.is_some_and(|at_ms| at_ms <= now_ms);
        first([
            (is_listed && !is_whole, "is an endpoint although a worker is not running"),
            (
                one.stop.is_none() && !one.tasks.iter().all(|task| task.phase.live()),
                "continues without one of its workers",
            ),
            (fails && is_listed, "is an endpoint although its probe fails"),
            (
                passes && !is_listed && one.stop.is_none(),
                "is not an endpoint although its probe passes",
            ),
            (
                is_overdue && one.stop.is_none(),
                "is kept although its probe has failed for too long",
            ),
            (
                is_listed && is_up(self.before) && !is_up(self.after),
                "is an endpoint on an unreachable node",
            ),
        ])
    }
}

/// Finds a filler that is below its minimum although it could preempt an instance of a filler with a lower value.
pub(crate) fn outbid_in_vain(cluster: &Cluster, now_ms: u64) -> Option<String> {
    let may_take = |filler: &&Filler| {
        let (spec, rollout) = (&filler.spec, &filler.rollout);
        let has_not_failed = rollout.backoff.nodes.is_empty()
            && rollout.backoff.streak == 0
            && filler.backoff_until_ms <= cluster.now_ms()
            && !filler.is_halted(cluster.now_ms());
        let is_plain = filler.is_steady() && spec.serving.labels.is_empty();
        filler.state == FillerState::Active
            && filler.instances.len() < spec.min_instances as usize
            && has_not_failed
            && spec.workers() == 1
            && is_plain
    };
    cluster.fillers().values().filter(may_take).find_map(|dear| {
        let claim = &dear.spec.resources;
        let cheap =
            cluster.fillers().values().filter(|other| other.value_micros() < dear.value_micros());
        let one = cheap.flat_map(|other| cluster.instances_of(other)).find(|one| {
            let node = cluster.nodes().get(one.tasks[0].node).expect("the fabric never changes");
            let will_do = node.schedulable()
                && guests::admits(cluster, node, dear, now_ms)
                && claim.gpu_model.as_ref().is_none_or(|model| *model == node.gpu_model);
            will_do && one.is_evictable() && one.resources.gpus >= claim.place_gpus()
        })?;
        Some(format!("{} could have the GPUs of allocation {}", dear.spec.name, one.id))
    })
}
