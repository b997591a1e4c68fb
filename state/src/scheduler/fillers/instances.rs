//! The lifecycle of a filler instance: start, readiness, eviction for another filler, and termination.

use std::collections::{BTreeMap, BTreeSet};

use rowen_planted::{Bug, planted};

use crate::{
    Cluster,
    model::{
        AllocationId, Earlier, Effect, Feature, FillerId, NodeId, Outcome, Place,
        reasons::{EndCause, Misfit, RoleWhy, Why},
    },
    scheduler::{
        claims::Claims,
        fillers::{Failure, Filler, Happened, Headcount, Revision, rollout::FIRST_PAUSE_MS},
        gangs::new_task,
        guests::{Guest, GuestTotals},
        jobs::{AttemptNodes, FillerSpec, retry::pause_ms},
        nodes::{Allocation, Owner, Service, Sharer, Stop, StopReason, TaskPhase},
        old_rules::OldRollouts,
    },
};

/// The exit of an instance that ran for at least this long does not count toward its filler's backoff.
const HEALTHY_RUN_MS: u64 = 60_000;
/// The measured warm-up of a filler changes at most this often, because the rooms of all its nodes change with it.
const MEASURE_MS: u64 = 60_000;

fn is_eviction(reason: StopReason) -> bool {
    matches!(reason, StopReason::Evicted { .. } | StopReason::Outbid { .. })
}

/// The instances of a filler that can serve on until their replacements are ready. It stays valid while instances start.
pub(crate) struct Shortfall {
    /// How many more ready instances the filler needs for its minimum.
    lacking: usize,
    /// The instances that were evicted just now, newest first, each with how long it can serve on.
    evicted: Vec<(AllocationId, u64)>,
}

/// The exit code of a task that could not be launched.
const NOT_LAUNCHED: i32 = 125;

impl Cluster {
    /// `headcounts` caches the counts of fillers between consecutive starts.
    pub(crate) fn start_instance(
        &mut self,
        (id, revision): (FillerId, Revision),
        places: &[Place],
        headcounts: &mut BTreeMap<FillerId, (Headcount, Shortfall)>,
        outcome: &mut Outcome,
    ) -> Result<(), Misfit> {
        let (now_ms, version) = (self.meta.now_ms, self.meta.version);
        let filler = self.fillers.get(id).ok_or(Misfit::FillerGone(id))?;
        let (has, shortfall) = headcounts
            .entry(id)
            .or_insert_with(|| (self.headcount(filler), self.shortfall(filler)));
        let startable = filler.startable(revision, now_ms);
        let startable = startable
            .filter(|(_, backoff)| !places.iter().any(|place| backoff.pauses(place.node, now_ms)));
        let spec = startable.ok_or(Misfit::FillerRests(id))?.0.clone();
        // In version 1, instances count until they have exited.
        let counted = Headcount { present: filler.instances.len() as u32, earlier: 0 };
        let counted = if !Earlier::InstanceReplacement.is_in(version) { counted } else { *has };
        if filler.room_for(revision, counted, filler.may_have(now_ms), now_ms) == 0 {
            return Err(Misfit::FillerFull(id));
        }
        self.check_instance(id, &spec, places)?;
        if crate::scheduler::power::checks::shortage(self, places, spec.resources.taken_milli())
            .is_some()
            && has.of(revision) >= self.reserved_instances(filler)
            && !crate::scheduler::power::checks::is_reserved_in_site(
                self,
                filler,
                revision,
                places[0].node,
            )
        {
            return Err(Misfit::PowerLimit);
        }
        has.add(revision);
        let port = spec.serving.gang.and_then(|_| self.unused_port(places));
        let epoch = self.epoch();
        self.meta.last_allocation += 1;
        let allocation = AllocationId(self.meta.last_allocation);
        let filler = self.fillers.get_mut(id).expect("looked up above");
        let fallback = revision == Revision::Fallback;
        if fallback {
            filler.close_range(filler.spec.clone());
        }
        filler.last_number += 1;
        filler.instances.insert(allocation);
        if fallback {
            filler.close_range(spec.clone());
        } else if Earlier::Rollouts.is_in(version) {
            filler.rollout.tried = true;
            filler.rollout.owed = filler.rollout.owed.saturating_sub(1);
        }
        if filler.is_on_trial() && has.present > 0 {
            let before = if fallback { filler.rollout.tried_beside } else { 0 };
            filler.rollout.tried_beside = has.earlier.max(before);
        }
        let must_guard = Feature::GuardedEngines.is_in(version) && spec.serving.serve.is_some();
        let bound = Allocation {
            id: allocation,
            owner: Owner::Instance { filler: id, number: filler.last_number },
            tenant: spec.tenant.clone(),
            epoch,
            bound_ms: now_ms,
            resources: spec.resources.clone(),
            notice_ms: spec.notice_ms,
            tasks: places.iter().map(|place| new_task(*place, now_ms)).collect::<Vec<_>>().into(),
            port,
            stop: None,
            service: Service { must_guard: must_guard.into(), ..Default::default() },
        };
        self.tell_instance(&bound, Happened::Started { fallback }, outcome);
        self.bind(bound, outcome);
        GuestTotals::count_instance(self, allocation, 1);
        self.serve_on(id, shortfall);
        self.tend_soon(id);
        Ok(())
    }

    fn check_instance(
        &self,
        id: FillerId,
        spec: &FillerSpec,
        places: &[Place],
    ) -> Result<(), Misfit> {
        let nodes: BTreeSet<NodeId> = places.iter().map(|place| place.node).collect();
        if [nodes.len(), places.len()] != [spec.workers() as usize; 2] {
            return Err(Misfit::WrongWorkers(id));
        }
        self.check_places((&spec.resources, Sharer::of_filler(spec)), places, &[], None)?;
        for node in nodes {
            let is_labelled = spec.serving.labels.iter().all(|rule| self.has_label(node, rule));
            let accepts = self.nodes.get(node).is_some_and(|row| {
                row.accepts(*spec.serving.pod_class)
                    && (!row.is_guest() || Guest::may_run(self, spec))
                    && !row.closes_before(self.meta.now_ms + spec.notice_ms)
            });
            if (!is_labelled && !planted(Bug::LabelsIgnored))
                || !accepts
                || self.runs_idle_checks(node)
            {
                return Err(Misfit::NodeUnsuitable(node));
            }
            if let Some(one) = self.kept_empty(node, spec.notice_ms) {
                return Err(Misfit::Reserved { node, by: one.id });
            }
            if self.is_sold_within(node, spec.notice_ms) {
                return Err(Misfit::Leased(node));
            }
        }
        spec.serving.gang.map_or(Ok(()), |gang| self.check_level(gang.required, places))
    }

    /// Stops instances so that `starts` instances of a filler can use their GPUs. The victims must have a lower value,
    /// be spare or warm, or belong to the same filler and either run an earlier spec or yield to its minimum.
    pub(crate) fn make_room(
        &mut self,
        id: FillerId,
        victims: &[AllocationId],
        starts: u32,
        outcome: &mut Outcome,
    ) -> Result<(), Misfit> {
        let filler = self.fillers.get(id).ok_or(Misfit::FillerGone(id))?;
        let startable = |revision| filler.startable(revision, self.meta.now_ms);
        startable(Revision::Present)
            .or(startable(Revision::Fallback))
            .ok_or(Misfit::FillerRests(id))?;
        let shares_with = |theirs: &Filler| {
            self.has(Earlier::SharedBatches)
                && filler.wanted_instances().is_some()
                && self.runs_spare_instances(theirs)
        };
        // An earlier decision of the plan can start a replica that makes an extra one unnecessary.
        let has_stopped = |id: &AllocationId| {
            let one = self.allocations.get(*id).filter(|_| self.has(Earlier::SurplusReplicas));
            one.is_some_and(|one| one.resources.is_extra() && one.stop.is_some())
        };
        let victims: Vec<_> = victims.iter().copied().filter(|id| !has_stopped(id)).collect();
        let mut reasons = Vec::new();
        for victim in &victims {
            let one = self.allocations.get(*victim).ok_or(Misfit::AllocationGone(*victim))?;
            let theirs = one.owner.filler().and_then(|theirs| self.fillers.get(theirs));
            reasons.push(match theirs.filter(|_| one.stop.is_none()) {
                Some(theirs) if theirs.id == id && filler.is_former(one) => StopReason::Redeployed,
                Some(theirs) if theirs.id == id && filler.gives_way(one) => StopReason::GivesWay,
                Some(theirs) if theirs.is_kept_warm(one) => StopReason::Outbid { by: id },
                Some(theirs)
                    if (filler.outbids(theirs) || shares_with(theirs)) && one.is_evictable() =>
                {
                    StopReason::Outbid { by: id }
                }
                None if one.resources.is_extra() && one.stop.is_none() => {
                    StopReason::Outbid { by: id }
                }
                _ => return Err(Misfit::MayNotLeave(*victim)),
            });
        }
        let rollout = &mut self.fillers.get_mut(id).expect("looked up above").rollout;
        if reasons.contains(&StopReason::Redeployed) {
            rollout.tried = true;
            rollout.owed += starts;
            if let Some(watch) = rollout.watch.as_mut() {
                *watch.is_in_place = Earlier::InstanceTests.is_in(self.meta.version);
            }
        } else if reasons.contains(&StopReason::GivesWay) {
            rollout.owed = 0; // or the next trial would come before the minimum
        }
        for (victim, reason) in victims.iter().zip(reasons) {
            match self.allocations.get(*victim).map(|one| one.owner) {
                Some(Owner::Gang { job, .. }) => {
                    self.stop_gang(job, reason, &Why::Roles(RoleWhy::Outbid(id)), outcome)
                }
                _ => self.stop(*victim, reason, outcome),
            }
        }
        let mut shortfall = self.shortfall(self.fillers.get(id).expect("looked up above"));
        (0..starts).for_each(|_| self.serve_on(id, &mut shortfall));
        Ok(())
    }

    pub(crate) fn shortfall(&self, filler: &Filler) -> Shortfall {
        let (now_ms, least) = (self.meta.now_ms, filler.min_instances() as usize);
        let is_evicted = |one: &&Allocation| {
            let now = |stop: Stop| stop.since_ms == now_ms && is_eviction(stop.reason);
            one.stop.is_some_and(now) && !filler.lists(one, now_ms)
        };
        let mut evicted = Vec::new();
        if self.has(Earlier::InstanceReplacement) && least > 0 {
            let leavers = self.leavers_from(filler.id, now_ms).filter(is_evicted);
            evicted.extend(
                leavers.map(|one| (one.id, filler.serves_on_ms(one))).filter(|(_, ms)| *ms > 0),
            );
            evicted.sort_unstable_by(|a, b| b.cmp(a));
        }
        let least = if evicted.is_empty() { 0 } else { least };
        let listed = self.instances_of(filler).filter(|one| filler.lists(one, now_ms));
        Shortfall { lacking: least - listed.take(least).count(), evicted }
    }

    /// Called when an instance starts, or room is made for one. If the filler has fewer ready instances than its minimum,
    /// an instance that was evicted just now serves on until the new one is ready.
    fn serve_on(&mut self, filler: FillerId, shortfall: &mut Shortfall) {
        let Some(&(id, first_ms)) = shortfall.evicted.last().filter(|_| shortfall.lacking > 0)
        else {
            return;
        };
        self.change_allocation(id, |one| {
            one.stop.iter_mut().for_each(|stop| stop.withdraw_ms += first_ms);
        });
        let both = self.fillers.get(filler).zip(self.allocations.get(id));
        if both.is_some_and(|(filler, instance)| filler.lists(instance, self.meta.now_ms)) {
            shortfall.evicted.pop();
            shortfall.lacking -= 1;
        }
    }

    /// Removes a stopping instance that has continued to serve from the ready list.
    pub(crate) fn withdraw(&mut self, id: AllocationId, outcome: &mut Outcome) {
        let now_ms = self.meta.now_ms;
        let Some(instance) = self.allocations.get(id) else { return };
        let Owner::Instance { filler, .. } = instance.owner else { return };
        let filler = self.fillers.get(filler).expect("an allocation's owner exists");
        if !filler.lists(instance, now_ms) {
            return;
        }
        let withdraw_ms = filler.spec_of(instance).withdraw_ms;
        self.change_allocation(id, |instance| {
            if let Some(stop) = instance.stop.as_mut() {
                stop.withdraw_ms = now_ms - stop.since_ms + withdraw_ms;
                outcome.effects.push(Effect::Push(instance.tasks[0].node));
            }
        });
    }

    /// Updates a filler after a worker has changed its phase. `served` is whether the instance served in the worker's
    /// previous phase, which began at `since_ms`.
    pub(crate) fn instance_changed(
        &mut self,
        id: AllocationId,
        rank: usize,
        (served, since_ms): (bool, u64),
        outcome: &mut Outcome,
    ) {
        let allocation =
            self.allocations.get(id).expect("the report was matched to this allocation");
        let Some(filler_id) = allocation.owner.filler() else { return };
        let filler = self.fillers.get(filler_id).expect("an allocation's owner exists");
        if !allocation.tasks[rank].phase.live() {
            self.worker_ended(id, rank, served, outcome);
        } else if self.has(Earlier::InstanceReplacement)
            && filler.is_ready(allocation)
            && (rank == 0 || !served)
        {
            self.succeed(filler_id, id, outcome);
            self.got_ready(filler_id, id, self.meta.now_ms - since_ms, outcome);
        }
        self.tend_soon(filler_id);
    }

    /// Called when an instance has become ready. An instance that served on until then stops serving. In version 2 the
    /// next instance of an earlier specification is replaced, unless instances of the present one have failed.
    fn succeed(&mut self, id: FillerId, successor: AllocationId, outcome: &mut Outcome) {
        let now_ms = self.meta.now_ms;
        let filler = self.fillers.get(id).expect("an allocation's owner exists");
        let successor = self.allocations.get(successor).filter(|one| one.stop.is_none());
        let Some(successor) = successor else { return };
        let proven = !filler.is_former(successor) && filler.failures == 0;
        // An instance serves on only while its SIGTERM is further away than its drain delay.
        let delays_ms = filler.former.iter().map(|former| former.spec.withdraw_ms);
        let from_ms = now_ms + delays_ms.fold(filler.spec.withdraw_ms, u64::min) + 1;
        let serving = self.leavers_from(id, from_ms).filter(|one| filler.lists(one, now_ms));
        if let Some(leaver) = serving.map(|one| one.id).min() {
            self.withdraw(leaver, outcome);
        }
        if proven && !self.has(Earlier::Rollouts) {
            self.roll(id, 1, outcome);
        }
    }

    /// Records that an instance first passed its probe, `after_ms` after its processes started.
    fn got_ready(
        &mut self,
        id: FillerId,
        instance: AllocationId,
        after_ms: u64,
        outcome: &mut Outcome,
    ) {
        let now_ms = self.meta.now_ms;
        let instance = self.allocations.get(instance).expect("the caller looked it up");
        let filler = self.fillers.get(id).expect("an allocation's owner exists");
        if !self.has(Earlier::Rollouts) || filler.spec_of(instance).readiness.is_none() {
            return;
        }
        let revision = filler.revision_of(instance);
        self.tell_instance(instance, Happened::Ready { after_ms }, outcome);
        let filler = self.fillers.get_mut(id).expect("looked up above");
        if let Some((backoff, _)) = filler.backoff_mut(revision) {
            backoff.streak = 0;
        }
        let measured = filler.rollout.measured;
        let is_due = measured.is_none_or(|(_, at_ms)| at_ms + MEASURE_MS <= now_ms);
        if revision == Some(Revision::Present) && is_due {
            let mean_ms = measured.map_or(after_ms, |(before_ms, _)| before_ms.midpoint(after_ms));
            filler.rollout.measured = Some((mean_ms, now_ms));
            self.refresh_rooms_of_filler(id);
        }
    }

    /// Releases the GPUs of a worker that has exited. The first exit stops the other workers, and the last one removes the
    /// instance.
    fn worker_ended(&mut self, id: AllocationId, rank: usize, served: bool, outcome: &mut Outcome) {
        let instance = self.allocations.get(id).expect("the caller looked it up");
        let nodes: Vec<NodeId> = instance.nodes().collect();
        let (live, phase) = (self.tally(instance).live as usize, instance.tasks[rank].phase);
        if live + 1 == nodes.len() {
            self.record_exit(id, rank, served, outcome);
            if live > 0 {
                let reason = if phase == TaskPhase::Lost {
                    StopReason::NodeLost
                } else {
                    StopReason::TaskFailed
                };
                self.stop(id, reason, outcome);
                // If the instance was already stopping, the other workers' SIGTERM is now due.
                outcome.effects.extend(nodes.iter().copied().map(Effect::Push));
            }
        }
        self.end_guarantee(id);
        self.release_task(id, rank, outcome);
        if live == 0 {
            self.remove_instance(id);
        }
        self.advance_holds(&nodes, outcome);
    }

    /// Records the result of an instance, which its first exit decides. `served` is whether it was serving until then.
    fn record_exit(&mut self, id: AllocationId, rank: usize, served: bool, outcome: &mut Outcome) {
        let allocation = self.allocations.get(id).expect("the caller looked it up");
        let Owner::Instance { filler: filler_id, number } = allocation.owner else { return };
        let task = allocation.tasks[rank].clone();
        let (now_ms, node, message) = (self.meta.now_ms, task.node, task.message.clone());
        let code = if let TaskPhase::Exited { code } = task.phase { Some(code) } else { None };
        // Another instance would lack the account too, so the filler backs off and shows the cause.
        let lacks_account = self.has(Feature::Accounts) && *task.cause == Some(EndCause::NoAccount);
        let failure = code.or(lacks_account.then_some(NOT_LAUNCHED));
        let failure = failure.filter(|_| allocation.stop.is_none());
        let failure =
            failure.map(|exit_code| Failure { number, node, exit_code, message, at_ms: now_ms });
        if self.has(Earlier::Rollouts) {
            let what = match code {
                Some(code) => Happened::Ended { code, message: task.message },
                None => Happened::Lost(task.message),
            };
            self.add_to_story(filler_id, Some((number, node)), what, outcome);
            let key = Cluster::instance_key(filler_id, number);
            outcome.records.push(self.record(key, AttemptNodes(allocation.nodes().collect())));
        }
        let is_given_up = allocation.stop.is_some_and(|stop| stop.reason.is_failed_probe());
        let has_run_well = now_ms - allocation.bound_ms >= HEALTHY_RUN_MS && !is_given_up;
        let gave_way = allocation.stop.is_some_and(|stop| stop.reason == StopReason::GivesWay);
        if failure.is_none() && !is_given_up && !gave_way {
            self.try_again(id);
        }
        if has_run_well {
            self.ran_well(id);
        }
        if let Some(failure) = failure {
            self.instance_failed(id, failure, served);
        }
    }

    fn remove_instance(&mut self, id: AllocationId) {
        GuestTotals::count_instance(self, id, -1);
        let Some(filler_id) = self.forget_allocation(id).and_then(|one| one.owner.filler()) else {
            return;
        };
        crate::scheduler::fillers::warm::selection::forget(self, filler_id, id);
        let filler = self.fillers.get_mut(filler_id).expect("an allocation's owner exists");
        filler.instances.remove(&id);
        let oldest = filler.instances.get_min().and_then(|id| self.allocations.get(*id));
        let oldest = oldest.and_then(|oldest| oldest.owner.number()).unwrap_or(u64::MAX);
        filler.former.retain(|former| oldest <= former.last_number);
        self.forget_if_gone(filler_id);
    }

    /// Retries a canary spec whose instance was stopped for an external reason.
    fn try_again(&mut self, id: AllocationId) {
        let instance = self.allocations.get(id).expect("the caller looked it up");
        let filler = instance.owner.filler().and_then(|id| self.fillers.get_mut(id));
        let filler = filler.expect("an allocation's owner exists");
        if filler.is_on_trial() && !filler.is_former(instance) && filler.failures == 0 {
            filler.rollout.tried = false;
        }
    }

    /// Forgets the failures of a specification on the node of an instance that has run for long.
    fn ran_well(&mut self, id: AllocationId) {
        let instance = self.allocations.get(id).expect("the caller looked it up");
        let filler = instance.owner.filler().and_then(|id| self.fillers.get_mut(id));
        let filler = filler.expect("an allocation's owner exists");
        let revision = filler.revision_of(instance);
        if revision == Some(Revision::Present) {
            filler.failures = 0;
        }
        if let Some((backoff, _)) = filler.backoff_mut(revision) {
            instance.nodes().for_each(|node| _ = backoff.nodes.remove(&node));
            backoff.streak = 0;
        }
    }

    /// Counts a failure against the specification that the instance runs, so that a server which cannot start does not
    /// keep its node busy.
    pub(crate) fn instance_failed(&mut self, id: AllocationId, failure: Failure, served: bool) {
        if !served && self.has(Earlier::Sites) {
            self.cancel_move(id);
        }
        let (now_ms, version) = (self.meta.now_ms, self.meta.version);
        let instance = self.allocations.get(id).expect("the caller looked it up");
        let filler = instance.owner.filler().and_then(|id| self.fillers.get_mut(id));
        let filler = filler.expect("an allocation's owner exists");
        let (owner, revision, node) = (filler.id, filler.revision_of(instance), failure.node);
        if revision == Some(Revision::Present) {
            filler.failures += 1;
            // The intervals double, so that one faulty node does not keep all the others cold.
            if Earlier::KernelResets.is_in(version)
                && filler.failures > 1
                && filler.failures.is_power_of_two()
            {
                *filler.rollout.kernel_resets += 1;
            }
            filler.failure = (Earlier::FillerSettling.is_in(version)).then_some(failure);
            if !Earlier::Rollouts.is_in(version) || planted(Bug::BackoffOfAll) {
                filler.backoff_until_ms = now_ms + pause_ms(FIRST_PAUSE_MS, filler.failures);
            }
            if Earlier::Rollouts.is_in(version) && served {
                filler.rollout.crashed_ms = Some(now_ms);
            }
        }
        if Earlier::Rollouts.is_in(version) {
            filler.rollout.restarts += 1;
            if let Some((backoff, until_ms)) = filler.backoff_mut(revision) {
                *until_ms = backoff.failed(node, now_ms).unwrap_or(*until_ms);
            }
        }
        if revision == Some(Revision::Present) {
            self.watch_failure(owner, served);
        }
    }
}
