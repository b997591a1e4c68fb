//! Handles the operator commands that deploy, promote, roll back, restart, scale, drain and remove fillers.

use std::{collections::BTreeSet, sync::Arc};

use crate::{
    Cluster,
    model::{
        Answer, Earlier, FieldError, FillerId, Outcome, Principal, Reply, Since,
        reasons::{Absent, Counted, Problem, Refusal},
        rules::clip,
    },
    scheduler::{
        claims::Claims,
        fillers::{Filler, FillerEdit, FillerState, Happened, Rollout, Stage, Watch, Worked},
        jobs::FillerSpec,
        nodes::{Allocation, StopReason},
        old_rules::OldRollouts,
    },
};

/// The most fillers.
pub(crate) const FILLERS: usize = 4_096;

impl Cluster {
    pub(crate) fn deploy_filler(
        &mut self,
        spec: &FillerSpec,
        by: &Principal,
        outcome: &mut Outcome,
    ) -> Answer {
        let spec = self.checked_filler(spec, by)?;
        let id = match self.derived.fillers_by_name.get(&spec.name).copied() {
            None => self.add_filler(spec)?,
            Some(id) => {
                let mut spec = self.as_update_of(self.changeable(id)?, spec);
                self.renew_sources(id, &spec);
                if self.renews_secrets(self.changeable(id)?, &spec) {
                    *spec.serving.restarted = self.meta.applied;
                }
                match self.has(Earlier::Rollouts) {
                    false => self.redeploy_as_before(id, &spec, outcome),
                    true => self.redeploy(id, spec, outcome),
                }
                id
            }
        };
        self.tell_filler(
            id,
            Happened::Deployed { by: clip(by.user.clone()), canary: false },
            outcome,
        );
        Ok(Reply::Filler(id))
    }

    pub(crate) fn change_filler(
        &mut self,
        id: FillerId,
        edit: &FillerEdit,
        principal: &Principal,
        outcome: &mut Outcome,
    ) -> Answer {
        let filler = self.changeable(id)?;
        let (name, by) = (filler.spec.name.clone(), clip(principal.user.clone()));
        let happened = match edit {
            FillerEdit::Canary(spec) => {
                let spec = FillerSpec { name: name.clone(), ..(**spec).clone() };
                let spec = self.as_update_of(filler, self.checked_filler(&spec, principal)?);
                if self.stage_after(filler, &spec) != Stage::Trial {
                    return Err(Refusal::NothingToTry(name));
                }
                self.redeploy(id, spec, outcome);
                self.set_stage(id, Stage::Canary);
                Happened::Deployed { by, canary: true }
            }
            FillerEdit::Promote if filler.rollout.stage == Stage::Canary => {
                self.set_stage(id, Stage::Trial);
                Happened::Promoted { by }
            }
            FillerEdit::Promote => return Err(Refusal::NoCanary(name)),
            // The operator and the automatic rollback have reacted to the same failure.
            FillerEdit::Rollback if *filler.rollout.rolled_back => return Ok(Reply::Filler(id)),
            FillerEdit::Rollback => {
                let worked = filler.rollout.worked.as_ref().ok_or(Refusal::NoEarlierFile(name))?;
                let FillerSpec { min_instances, max_instances, .. } = *filler.settings();
                let spec = FillerSpec { min_instances, max_instances, ..(*worked.spec).clone() };
                self.check_guarantee(&spec)?;
                self.revise(id, spec, outcome);
                // The revision that the operator has rejected must not come back automatically.
                *self.fillers.get_mut(id).expect("looked up above").rollout.watch = None;
                self.refresh_rooms_of_filler(id);
                Happened::RolledBack { by }
            }
            FillerEdit::Restart | FillerEdit::RestartWith(_)
                if filler.rollout.stage == Stage::Canary =>
            {
                return Err(Refusal::HasCanary(name));
            }
            FillerEdit::Restart | FillerEdit::RestartWith(_) => {
                let mut spec = FillerSpec::clone(&filler.spec);
                if let FillerEdit::RestartWith(files) = edit {
                    // A file differs if a deployment has replaced it meanwhile, and has resolved it itself.
                    let pairs = spec.serving.cache.iter_mut().zip(files);
                    pairs
                        .filter(|(file, new)| file.without_version() == new.without_version())
                        .for_each(|(file, new)| file.clone_from(new));
                }
                *spec.serving.restarted = self.meta.applied;
                self.revise(id, spec, outcome);
                Happened::Restarted { by }
            }
            FillerEdit::Scale { max, min } => {
                let (max, min) = (*max, min.unwrap_or(filler.min_instances().min(*max)));
                let spec =
                    FillerSpec { min_instances: min, max_instances: max, ..(*filler.spec).clone() };
                spec.validate()?;
                self.check_guarantee(&spec)?;
                let filler = self.fillers.get_mut(id).expect("looked up above");
                filler.spec = Arc::new(spec);
                let Rollout { worked, watch, .. } = &mut *filler.rollout;
                if let Some(worked) = worked.as_mut().filter(|_| watch.is_some()) {
                    let earlier = Arc::make_mut(&mut worked.spec);
                    (earlier.min_instances, earlier.max_instances) = (min, max);
                }
                self.derived.due_fillers.insert(id);
                Happened::Scaled { by, min, max }
            }
        };
        self.tell_filler(id, happened, outcome);
        Ok(Reply::Filler(id))
    }

    /// Changes the specification of a filler, but does not reactivate a drained filler.
    fn revise(&mut self, id: FillerId, spec: FillerSpec, outcome: &mut Outcome) {
        let state = self.fillers.get(id).expect("the caller looked it up").state;
        self.redeploy(id, spec, outcome);
        self.fillers.get_mut(id).expect("looked up above").state = state;
    }

    fn changeable(&self, id: FillerId) -> Result<&Filler, Refusal> {
        let filler = self.fillers.get(id).ok_or(Absent::Filler(id))?;
        match filler.state {
            FillerState::Removing => Err(Refusal::FillerLeaves(filler.spec.name.clone())),
            _ => Ok(filler),
        }
    }

    /// Checks a specification, and returns it as the state keeps it.
    fn checked_filler(&self, spec: &FillerSpec, by: &Principal) -> Result<FillerSpec, FieldError> {
        spec.validate_in(self.meta.version)?;
        self.check_guarantee(spec)?;
        if let Some(kind) = &spec.serving.spread
            && !self.nodes.is_empty()
            && self.nodes.values().all(|node| self.failure_domain(node.id, kind).is_none())
        {
            return Err(FieldError::invalid(
                "spread",
                Problem::UnknownFailureDomain { kind: kind.to_owned() },
            ));
        }
        let mut spec = spec.clone();
        spec.serving.secrets = self.own_secrets(&spec.serving.secrets, by)?;
        spec.serving.restarted = Since(0);
        if spec.serving.cache.iter().any(|file| file.token_secret.is_some()) {
            spec.serving.secrets.owner = by.secret_owner();
        }
        for (at, file) in spec.serving.cache.iter().enumerate() {
            if let Some(id) = spec.serving.token_of(file).filter(|id| self.secret(id).is_none()) {
                let field = format!("cache[{at}].token_secret");
                return Err(FieldError::invalid(&field, Problem::UnknownSecret { name: id.name }));
            }
        }
        Ok(spec)
    }

    fn add_filler(&mut self, spec: FillerSpec) -> Result<FillerId, Refusal> {
        if self.fillers.len() >= FILLERS {
            return Err(Refusal::too_many(Counted::Fillers, FILLERS));
        }
        self.meta.last_filler += 1;
        let id = FillerId(self.meta.last_filler);
        self.derived.fillers_by_name.insert(spec.name.clone(), id);
        self.fillers.insert(id, Filler::new(id, spec));
        if self.has(Earlier::Rollouts) {
            self.set_stage(id, Stage::Fresh);
        }
        Ok(id)
    }

    pub(crate) fn set_stage(&mut self, id: FillerId, stage: Stage) {
        self.fillers.get_mut(id).expect("the caller looked it up").rollout.stage = stage;
        self.derived.due_fillers.insert(id);
    }

    /// How far `spec` would be trusted if it were deployed now. A canary counts as a trial here.
    fn stage_after(&self, filler: &Filler, spec: &FillerSpec) -> Stage {
        let guards = filler.is_on_trial() && filler.state == FillerState::Active;
        let worked = filler.rollout.worked.as_ref().filter(|_| guards);
        if !filler.spec.runs_differently(spec) {
            return match filler.rollout.stage {
                _ if guards => Stage::Trial,
                Stage::Proven => Stage::Proven,
                _ => Stage::Fresh,
            };
        }
        let has_served =
            filler.rollout.stage == Stage::Proven && filler.state == FillerState::Active;
        match worked {
            Some(worked) if worked.spec.runs_differently(spec) => Stage::Trial,
            Some(_) => Stage::Proven,
            None if has_served || self.has_ready(filler) => Stage::Trial,
            None => Stage::Fresh,
        }
    }

    fn has_ready(&self, filler: &Filler) -> bool {
        self.instances_of(filler).any(|one| one.stop.is_none() && filler.is_ready(one))
    }

    /// Gives a filler another specification, or the same one again. Its back-off is forgotten either way.
    pub(crate) fn redeploy(&mut self, id: FillerId, spec: FillerSpec, outcome: &mut Outcome) {
        self.forget_unused_files(id);
        let filler = self.fillers.get(id).expect("the caller looked it up");
        let (before, is_new) = (filler.rollout.stage, filler.spec.runs_differently(&spec));
        let stage = match self.stage_after(filler, &spec) {
            Stage::Trial if !is_new => before, // a canary stays one
            stage => stage,
        };
        let has_worked =
            before == Stage::Proven || (before == Stage::Fresh && stage == Stage::Trial);
        // The canary of an abandoned spec stops immediately if another instance is serving.
        let staying = || self.instances_of(filler).filter(|one| one.stop.is_none());
        let gives_up = is_new && filler.is_on_trial();
        let is_relieved =
            gives_up && staying().any(|one| filler.is_former(one) && filler.is_ready(one));
        let tried = staying().filter(|one| is_relieved && !filler.is_former(one));
        let tried: Vec<_> = tried.map(|one| one.id).collect();
        let still_tries = !is_new && staying().any(|one| !filler.is_former(one));
        // Turning autoscaling on stops no instance before the demand is known.
        let starts_scaling = filler.wanted_instances().is_none()
            && spec.serving.serve.as_ref().is_some_and(|serve| serve.autoscale.is_some());
        let wanted = match starts_scaling {
            true => Some(self.headcount(filler).all().max(1)),
            false => filler.autoscaled.wanted,
        };
        // A filler that returned to its declared value could lose all its GPUs to one with a measured value.
        let keeps_value = self.has(Earlier::InstanceTests)
            && filler.serve().map(|it| &it.model)
                == spec.serving.serve.as_ref().map(|it| &it.model);
        let watch = match stage {
            Stage::Trial if is_new && self.has(Earlier::SafeRollouts) => Some(Watch::default()),
            _ => filler.rollout.watch.filter(|_| !is_new && stage == before),
        };

        let filler = self.fillers.get_mut(id).expect("looked up above");
        let old = std::mem::take(&mut *filler.rollout);
        let worked = match is_new {
            true if has_worked => {
                Some(Worked { spec: filler.spec.clone(), backoff: old.backoff, until_ms: 0 })
            }
            true if stage == Stage::Proven => None, // it is the present specification now
            _ => old.worked,
        };
        let measured = old.measured.filter(|_| !is_new);
        let (drains, restarts, owed) = (old.drains, old.restarts, old.owed);
        *filler.rollout = Rollout {
            stage,
            worked,
            measured,
            drains,
            restarts,
            owed,
            kernel_resets: filler.rollout.kernel_resets,
            ..Rollout::default()
        };
        (*filler.rollout.watch, filler.autoscaled.wanted) = (watch, wanted);
        if still_tries {
            (filler.rollout.tried, filler.rollout.tried_beside) = (true, old.tried_beside);
        }
        if is_new {
            filler.close_range(filler.spec.clone());
            filler.autoscaled.value_micros.take_if(|_| !keeps_value);
        }
        filler.spec = Arc::new(spec);
        for former in
            filler.former.iter_mut().filter(|one| !one.spec.runs_differently(&filler.spec))
        {
            former.spec = filler.spec.clone(); // its instances run what is asked for now
        }
        filler.state = FillerState::Active;
        (filler.failures, filler.backoff_until_ms, filler.failure) = (0, 0, None);
        for instance in tried {
            self.stop(instance, StopReason::Redeployed, outcome);
        }
        crate::scheduler::fillers::warm::selection::select(self, id, outcome);
        self.refresh_rooms_of_filler(id);
        self.derived.due_fillers.insert(id);
    }

    /// Updates the rooms of all nodes with instances of a filler, after the value of their GPUs may have changed.
    pub(crate) fn refresh_rooms_of_filler(&mut self, id: FillerId) {
        let filler = self.fillers.get(id).expect("the caller looked it up");
        let nodes: BTreeSet<_> = self.instances_of(filler).flat_map(Allocation::nodes).collect();
        nodes.into_iter().for_each(|node| self.refresh_index(node));
    }

    /// Drops the earlier specs that no instance runs. Otherwise, one long-lived instance would retain all specs after
    /// its own.
    pub(crate) fn forget_unused_files(&mut self, id: FillerId) {
        let filler = self.fillers.get(id).expect("the index of names is derived");
        let numbers: Vec<u64> =
            self.instances_of(filler).filter_map(|one| one.owner.number()).collect();
        let filler = self.fillers.get_mut(id).expect("looked up above");
        let mut after = 0;
        filler.former.retain(|former| {
            let own = std::mem::replace(&mut after, former.last_number) + 1..=former.last_number;
            numbers.iter().any(|number| own.contains(number))
        });
    }

    pub(crate) fn drain_filler(
        &mut self,
        id: FillerId,
        remove: bool,
        by: &Principal,
        outcome: &mut Outcome,
    ) -> Answer {
        let spec = &self.fillers.get(id).ok_or(Absent::Filler(id))?.spec;
        self.check_throughput(&FillerSpec { min_instances: 0, ..FillerSpec::clone(spec) })?;
        let filler = self.fillers.get_mut(id).expect("looked up above");
        if remove {
            filler.state = FillerState::Removing;
        } else if filler.state == FillerState::Active {
            filler.state = FillerState::Draining;
        }
        let instances = filler.instances.clone();
        self.tell_filler(id, Happened::Drained { by: clip(by.user.clone()) }, outcome);
        for instance in instances {
            self.stop(instance, StopReason::Withdrawn, outcome);
        }
        self.forget_if_gone(id);
        Ok(Reply::Done)
    }

    pub(crate) fn forget_if_gone(&mut self, id: FillerId) {
        let gone = self.fillers.get(id).is_some_and(|filler| {
            filler.state == FillerState::Removing && filler.instances.is_empty()
        });
        if gone && let Some(filler) = self.fillers.remove(id) {
            self.derived.fillers_by_name.remove(&filler.spec.name);
        }
    }

    /// Finds out how far the specifications of fillers are trusted, when the cluster rises to version 3.
    pub(crate) fn adopt_rollouts(&mut self) {
        for id in self.fillers.iter().map(|(id, _)| id).collect::<Vec<_>>() {
            let filler = self.fillers.get(id).expect("just listed");
            let ready = || self.instances_of(filler).filter(|one| filler.is_ready(one));
            if ready().any(|one| !filler.is_former(one)) {
                continue;
            }
            let worked = ready().filter(|one| one.stop.is_none()).last().map(|one| {
                let spec = Arc::new(filler.spec_of(one).clone());
                Worked { spec, backoff: Default::default(), until_ms: 0 }
            });
            let tried =
                filler.failures > 0 || self.instances_of(filler).any(|one| !filler.is_former(one));
            let rollout = &mut self.fillers.get_mut(id).expect("just listed").rollout;
            rollout.stage = if worked.is_some() { Stage::Trial } else { Stage::Fresh };
            (rollout.tried, rollout.worked) = (tried, worked);
        }
    }
}
