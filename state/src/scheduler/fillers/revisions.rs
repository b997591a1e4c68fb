//! Decides whether a deployment replaces instances, and rolls back a revision that fails. Requires cluster version 4.
//!
//! An update is watched from its deployment until [`PROBATION_MS`] after its first instance has proven the revision. A
//! longer trial would be simpler, but would delay every good update and occupy an extra GPU meanwhile.

use std::sync::Arc;

use crate::{
    Cluster,
    model::{Earlier, FillerId, Outcome, Replan, Since},
    scheduler::{
        fillers::{
            Failure, Filler, Happened, Stage, Watch,
            rollout::{PROBATION_MS, ROLLED_OF},
        },
        jobs::FillerSpec,
        nodes::reports::commands::NOT_LAUNCHED,
    },
};

/// A revision on trial is rolled back after this many failures before readiness. One failure may be the node's fault.
const START_FAILURES: u32 = 3;

impl Cluster {
    /// Adapts a deployed spec, so that it differs from the filler's revisions only if instances must be replaced.
    pub(crate) fn as_update_of(&self, filler: &Filler, spec: FillerSpec) -> FillerSpec {
        if !self.has(Earlier::SafeRollouts) {
            return spec;
        }
        let worked = filler.rollout.worked.iter().map(|worked| &worked.spec);
        let same = [&filler.spec].into_iter().chain(worked).find_map(|known| {
            let adapted = inherit(&spec, known);
            (!adapted.runs_differently(&with_sources(known, &spec))).then_some(adapted)
        });
        same.unwrap_or(spec)
    }

    /// Gives the filler's revisions the sources of `spec`, if they differ from it in nothing else. A renewed URL
    /// signature then replaces no instance. Other revisions keep their sources, because the new ones are untested.
    pub(crate) fn renew_sources(&mut self, id: FillerId, spec: &FillerSpec) {
        if !self.has(Earlier::SafeRollouts) {
            return;
        }
        let Filler { spec: present, former, rollout, .. } =
            self.fillers.get_mut(id).expect("the caller looked it up");
        let former = former.iter_mut().map(|former| &mut former.spec);
        let worked = rollout.worked.iter_mut().map(|worked| &mut worked.spec);
        for known in former.chain(worked).chain([present]) {
            let renewed = with_sources(known, spec);
            if !renewed.runs_differently(spec) {
                *known = Arc::new(renewed);
            }
        }
    }

    /// Whether deploying `spec` must replace instances only because their secrets have changed.
    pub(crate) fn renews_secrets(&self, filler: &Filler, spec: &FillerSpec) -> bool {
        let mut present =
            self.instances_of(filler).filter(|one| one.stop.is_none() && !filler.is_former(one));
        self.has(Earlier::SafeRollouts)
            && filler.rollout.stage != Stage::Canary
            && !filler.spec.runs_differently(spec)
            && present.any(|one| self.outdated_in(filler, one).next().is_some())
    }

    /// Returns to the last working revision if the watched revision has failed.
    pub(crate) fn roll_back_if_failed(&mut self, id: FillerId, outcome: &mut Outcome) {
        let filler = self.fillers.get(id).expect("the caller looked it up");
        let Some(watch) = *filler.rollout.watch else { return };
        match judge(self, filler, watch) {
            Verdict::Continue => {}
            Verdict::Move => {
                let rollout = &mut self.fillers.get_mut(id).expect("looked up above").rollout;
                *rollout.watch = Some(Watch { has_moved: Since(true), ..watch });
                (rollout.tried, rollout.tried_beside, rollout.owed) = (false, 0, 0);
                for (_, until_ms) in rollout.backoff.nodes.values_mut() {
                    *until_ms = self.meta.now_ms + PROBATION_MS;
                }
                outcome.replan = Replan::All;
            }
            Verdict::RollBack => self.roll_back(id, filler.failure.clone(), outcome),
        }
    }

    pub(crate) fn roll_back(
        &mut self,
        id: FillerId,
        failure: Option<Failure>,
        outcome: &mut Outcome,
    ) {
        let filler = self.fillers.get(id).expect("the caller looked it up");
        let Some(worked) = &filler.rollout.worked else { return };
        let spec = FillerSpec::clone(&worked.spec);
        self.tell_filler(id, Happened::AutoRolledBack, outcome);
        self.redeploy(id, spec, outcome);
        // The restored revision needs no trial, and the failed revision must never be its fallback.
        let filler = self.fillers.get_mut(id).expect("looked up above");
        let rollout = &mut *filler.rollout;
        (rollout.stage, rollout.worked, *rollout.watch) = (Stage::Proven, None, None);
        (*rollout.rolled_back, filler.failure) = (true, failure);
        self.refresh_rooms_of_filler(id);
        outcome.replan = Replan::All;
    }

    /// Counts the failure of an instance of the present revision against a watched update.
    pub(crate) fn watch_failure(&mut self, id: FillerId, was_ready: bool) {
        let now_ms = self.meta.now_ms;
        let rollout = &mut self.fillers.get_mut(id).expect("the caller looked it up").rollout;
        let Some(watch) = rollout.watch.as_mut() else { return };
        if watch.proven_ms.is_none_or(|at_ms| now_ms < at_ms + PROBATION_MS) {
            watch.crashes += u32::from(was_ready);
            self.derived.due_fillers.insert(id);
        } else {
            *rollout.watch = None;
        }
    }
}

/// What the failures of a watched revision require.
enum Verdict {
    Continue,
    /// Repeat the trial on another node, if necessary in the place of an earlier instance.
    Move,
    RollBack,
}

fn judge(view: &Cluster, filler: &Filler, watch: Watch) -> Verdict {
    let has_failed = match watch.proven_ms {
        None => watch.crashes > 0 || filler.failures >= START_FAILURES,
        // One crash among many instances is more likely to be a fault of the hardware.
        Some(_) => {
            let running = || view.headcount(filler).present + filler.warm_instances().len() as u32;
            watch.crashes > 0 && watch.crashes * ROLLED_OF > running()
        }
    };
    let may_blame_node = view.has(Earlier::InstanceTests)
        && filler.rollout.backoff.nodes.len() <= 1
        && view.nodes.len() > 1;
    match &filler.failure {
        _ if !has_failed => Verdict::Continue,
        Some(failure) if may_blame_node => judge_one_node(view, filler, watch, failure),
        _ => Verdict::RollBack,
    }
}

/// Decides about a revision that has failed on only one node, which may be broken.
fn judge_one_node(view: &Cluster, filler: &Filler, watch: Watch, failure: &Failure) -> Verdict {
    let ready = view.instances_of(filler).filter(|one| one.stays() && filler.is_ready(one));
    let (here, elsewhere): (Vec<_>, Vec<_>) =
        ready.partition(|one| one.nodes().any(|node| node == failure.node));
    // A node that has just run the earlier revision can still lack something for a launch, such as space in its cache.
    let may_be_sound = failure.exit_code != NOT_LAUNCHED
        && filler
            .rollout
            .worked
            .iter()
            .all(|it| it.backoff.failures_on(failure.node, view.now_ms()) == 0);
    match () {
        () if elsewhere.iter().any(|one| !filler.is_former(one)) => Verdict::Continue,
        () if watch.proven_ms.is_some() => Verdict::RollBack,
        () if *watch.has_moved => Verdict::Continue,
        () if may_be_sound && (*watch.is_in_place || !here.is_empty()) => Verdict::RollBack,
        () if !elsewhere.is_empty() && here.len() + elsewhere.len() > 1 => Verdict::Move,
        // The only ready instance is never stopped for a second trial.
        () if filler.failures < START_FAILURES => Verdict::Continue,
        () if may_be_sound || elsewhere.is_empty() => Verdict::RollBack,
        () => Verdict::Continue,
    }
}

/// `spec` with the parts of `known` that the user did not write: its last restart, and its default working directory.
fn inherit(spec: &FillerSpec, known: &FillerSpec) -> FillerSpec {
    let mut spec = spec.clone();
    spec.serving.restarted = known.serving.restarted;
    if *spec.serving.working_dir_is_default && *known.serving.working_dir_is_default {
        spec.working_dir.clone_from(&known.working_dir);
    }
    spec
}

/// `known` with the sources that `spec` names for the same checksums.
fn with_sources(known: &FillerSpec, spec: &FillerSpec) -> FillerSpec {
    let mut known = known.clone();
    for (file, new) in known.serving.cache.iter_mut().zip(&spec.serving.cache) {
        if file.sha256.is_some() && file.sha256 == new.sha256 {
            file.from.clone_from(&new.from);
            file.token_secret.clone_from(&new.token_secret);
        }
    }
    if known.serving.secrets.names.is_empty() {
        // Only the tokens of files have an owner here.
        known.serving.secrets.owner.clone_from(&spec.serving.secrets.owner);
    }
    known
}
