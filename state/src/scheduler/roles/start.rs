//! Starts the required members of a job together, or gives them pending placements that are bound or released together.
//!
//! A decision for a job with roles lists the places of all required members, in the order of [`crate::scheduler::roles::Roles::required`].

use std::collections::BTreeSet;

use crate::{
    Cluster,
    model::{
        AllocationId, Earlier, JobId, NodeId, Outcome, Place, Replan,
        reasons::{Misfit, Note, RoleWhy, Why},
    },
    scheduler::{
        jobs::{Job, JobState, Recovery, Within},
        limits::restarts,
        plans::victims,
        roles::{ReplicaIndex, ReplicasPhase},
    },
};

impl Cluster {
    /// Checks that all required members can have their places once `victims` have stopped. The members are placed on a
    /// copy of the state, because each of them changes what is left for the next.
    pub fn check_replicas(
        &self,
        id: JobId,
        places: &[Place],
        victims: &[AllocationId],
    ) -> Result<(), Misfit> {
        self.queued(id)?;
        self.may_begin(id)?;
        let spec = &self.jobs.get(id).expect("the job is queued").spec;
        let roles = spec.roles().expect("the job has roles");
        if places.len() != roles.workers() as usize {
            return Err(Misfit::WrongSize { places: places.len() as u32, job: id });
        }
        victims::check_each(self, id, places, victims, |_| false)?;

        let holds_cores = self.has(Earlier::PendingCores);
        if holds_cores {
            self.check_preemption(id, places, victims)?;
        }
        let (mut copy, outcome) = (self.clone(), &mut Outcome::default());
        for (member, places) in copy.prepare_members(id, places, outcome) {
            let victims = copy.victims_on(places, victims);
            copy.may_begin(member)?;
            let is_held = holds_cores || !places[0].gpus.is_empty();
            if is_held || victims.is_empty() {
                copy.check_borrower(member, places, &victims)?;
            }
            if !holds_cores {
                copy.check_preemption(member, places, &victims)?;
            }
            let deadline_ms = copy.evict_for(id, &victims, outcome);
            if is_held {
                copy.begin_hold(member, places, victims, deadline_ms, outcome);
            } else if victims.is_empty() {
                copy.bind_gang(member, places, &Why::FreeCores(places[0].node), outcome);
            }
        }
        Ok(())
    }

    /// Starts a job with roles on free resources.
    pub(crate) fn start_members(
        &mut self,
        id: JobId,
        places: &[Place],
        why: &Why,
        outcome: &mut Outcome,
    ) -> Result<(), Misfit> {
        self.check_replicas(id, places, &[])?;
        restarts::fit_to_places(self, id, places);
        let members = self.prepare_members(id, places, outcome);
        self.bind_members(id, members, why, outcome);
        Ok(())
    }

    /// Gives the members their pending placements, which [`Cluster::check_replicas`] has accepted.
    pub(crate) fn hold_members(
        &mut self,
        id: JobId,
        places: &[Place],
        victims: &[AllocationId],
        deadline_ms: u64,
        outcome: &mut Outcome,
    ) {
        let mut remote = victims::remote(self, id, places, victims);
        for (member, places) in self.prepare_members(id, places, outcome) {
            // The members are bound together, so one of them waits for the victims on other nodes.
            let mut own = [self.victims_on(places, victims), std::mem::take(&mut remote)].concat();
            own.sort_unstable();
            own.dedup();
            self.begin_hold(member, places, own, deadline_ms, outcome);
            self.may_be_over(member);
        }
        self.set_phase(id, ReplicasPhase::Pending);
    }

    /// The victims that are on the nodes of these places.
    fn victims_on(&self, places: &[Place], victims: &[AllocationId]) -> Vec<AllocationId> {
        let nodes: BTreeSet<NodeId> = places.iter().map(|place| place.node).collect();
        let owners = nodes.into_iter().filter_map(|node| self.nodes.get(node)).flat_map(|node| {
            let around = self.has(Earlier::PendingCores).then(|| self.shut_by(node).0);
            node.owners().into_iter().chain(around.unwrap_or_default())
        });
        let own: BTreeSet<AllocationId> =
            owners.filter(|owner| victims.binary_search(owner).is_ok()).collect();
        own.into_iter().collect()
    }

    /// Gives each required member a queued row in the domain of `places`. Returns the rows with their places, those
    /// with GPUs first.
    fn prepare_members<'p>(
        &mut self,
        id: JobId,
        mut places: &'p [Place],
        outcome: &mut Outcome,
    ) -> Vec<(JobId, &'p [Place])> {
        let job = self.jobs.get(id).expect("the job is queued");
        let (spec, queued_ms) = (job.spec.clone(), job.queued_ms);
        let anchor = places.iter().find(|place| !place.gpus.is_empty()).or(places.first());
        let within = anchor
            .and_then(|place| self.pos_of(place.node))
            .map(|pos| Within::of(self.index(), pos, spec.job_level()));
        self.members_mut(id).within = within;
        let mut all = Vec::new();
        for (at, role) in spec.roles().expect("the job has roles").all.iter().enumerate() {
            // The first replicas are the required ones again, whichever were promoted in an earlier attempt.
            let rows: Vec<_> = self
                .replicas_of(self.jobs.get(id).expect("the job is queued"), at)
                .map(|row| (row.id, row.replica_index()))
                .collect();
            for (member, index) in rows {
                let is_extra = index.is_some_and(|index| index.replica >= role.min);
                self.set_extra(member, is_extra);
                // A replica without GPUs cannot be an extra one, and the job would wait for its placement forever.
                let is_surplus = |row: &Job| is_extra && !row.spec.is_extra() && row.state.waits();
                if self.has(Earlier::SurplusReplicas)
                    && self.jobs.get(member).is_some_and(is_surplus)
                {
                    let why = Why::Roles(RoleWhy::NotNeeded);
                    self.end_job(member, JobState::Cancelled, why, outcome);
                }
            }
            for replica in 0..role.min {
                let index =
                    ReplicaIndex { role: at, replica }.index().expect("the numbers were validated");
                let member = self.task_of(id, index).map(|row| row.id);
                let member = member.unwrap_or_else(|| self.add_member(id, index, false, outcome));
                let row = self.jobs.get_mut(member).expect("it has a row");
                (row.blocked, row.queued_ms) = (false, queued_ms);
                let own;
                (own, places) = places.split_at(role.workers as usize);
                all.push((member, own));
            }
        }
        all.sort_by_key(|(_, places)| places[0].gpus.is_empty());
        all
    }

    /// Begins an attempt of the whole job.
    fn bind_members<P: AsRef<[Place]>>(
        &mut self,
        id: JobId,
        members: Vec<(JobId, P)>,
        why: &Why,
        outcome: &mut Outcome,
    ) {
        let now_ms = self.meta.now_ms;
        let held_ms = members
            .first()
            .and_then(|(member, _)| Some(self.jobs.get(*member)?.hold.as_ref()?.since_ms));
        Recovery::finish(self, id, &[]);
        let job = self.jobs.get_mut(id).expect("the job is queued");
        job.attempt += 1;
        (job.held_ms, job.bound_ms, job.running_ms) = (held_ms, Some(now_ms), None);
        job.mailed = Default::default();
        let attempt = job.attempt;
        *job.spent_ms = std::mem::take(&mut *job.next_cut_ms);
        self.say(id, Note::Bound { attempt, why: why.clone() }, outcome);
        restarts::announce(self, id, outcome);
        // The replicas that finished in the previous attempt run again.
        for member in self.members_mut(id).all.values_mut() {
            member.end = member.end.and(Some(JobState::Cancelled));
            (member.first_attempt, member.last_tasks) =
                (member.last_attempt + 1, Default::default());
        }
        self.set_phase(id, ReplicasPhase::Active);
        self.wake_children(id);
        for (member, places) in members {
            self.bind_gang(member, places.as_ref(), why, outcome);
        }
        crate::scheduler::jobs::tolerance::grant_to_first_replicas(self, id);
        outcome.replan = Replan::All;
    }

    fn required_members(&self, id: JobId) -> impl Iterator<Item = &Job> {
        self.tasks_of(id).filter(|member| !member.spec.is_extra())
    }

    /// Binds the pending placements if all of them are clear. Otherwise, releases all if one cannot be bound.
    pub(crate) fn review_pending(&mut self, id: JobId, outcome: &mut Outcome) {
        let job = self.jobs.get(id).expect("the job is active");
        let released = self
            .required_members(id)
            .find(|member| member.hold.is_none())
            .map(|member| self.about_member(member, member.reason.cause()));
        let ending = self.members(id).ending.as_ref().map(|(_, why)| why.clone());
        let mut cause = ending.or(job.reason.why().filter(|_| job.blocked).cloned()).or(released);
        let holds =
            || self.required_members(id).filter_map(|member| Some((member, member.hold.as_ref()?)));
        if cause.is_none() {
            if !holds().all(|(member, hold)| self.is_clear(member, hold, 0)) {
                return;
            }
            cause = holds()
                .find_map(|(member, hold)| {
                    Some(self.about_member(member, self.hold_obstacle(member, hold)?))
                })
                .or_else(|| self.lost_cores(id));
        }
        if let Some(why) = cause {
            for member in self.member_ids(id) {
                self.let_go(member, &why, outcome);
                self.park(member, outcome);
            }
            if self.jobs.get(id).is_some_and(|job| !job.blocked) {
                self.say(id, Note::Released(why), outcome);
            }
            return self.set_phase(id, ReplicasPhase::Waiting);
        }
        let Some((since_ms, plan)) = holds().next().map(|(_, hold)| (hold.since_ms, hold.index))
        else {
            return;
        };
        let members: Vec<_> =
            holds().map(|(member, hold)| (member.id, hold.places.clone())).collect();
        self.bind_members(
            id,
            members,
            &Why::Clear { after_ms: self.meta.now_ms - since_ms, plan },
            outcome,
        );
    }

    /// Checks the members without GPUs again if their pending placements set no cores aside, as in cluster version 5.
    fn lost_cores(&self, id: JobId) -> Option<Why> {
        let mut copy = None;
        let mut members = self.required_members(id).filter(|member| {
            let first = member.hold.as_ref().and_then(|hold| self.nodes.get(hold.places[0].node));
            member.spec.resources.is_cpu_only()
                && first.is_none_or(|node| !node.cpu_holds.contains(&member.id))
        });
        members.find_map(|member| {
            let (copy, places) =
                (copy.get_or_insert_with(|| self.clone()), &member.hold.as_ref()?.places);
            if copy.check_borrower(member.id, places, &[]).is_err() {
                return Some(self.about_member(member, Why::NodeUnfit(places[0].node)));
            }
            copy.bind_gang(
                member.id,
                places,
                &Why::FreeCores(places[0].node),
                &mut Outcome::default(),
            );
            None
        })
    }
}
