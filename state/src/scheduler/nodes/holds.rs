//! Marks GPUs as belonging to a gang's pending placement (a *hold* in the code), and releases pending placements.

use rowen_planted::{Bug, planted};

use crate::{
    Cluster,
    model::{
        Earlier, JobId, Outcome, Place, Replan,
        reasons::{Note, Why},
    },
    scheduler::{
        jobs::{Hold, JobState},
        plans::victims,
        power::PowerDraws,
        queues::{KeptGpus, queue::Charge},
    },
};

impl Cluster {
    /// Marks the GPUs of `places` as held for a job.
    pub(crate) fn hold_gpus(&mut self, places: &[Place], id: JobId) {
        self.set_holder(places, id, Some(id));
    }

    /// Marks the GPUs of `places` as no longer held.
    pub(crate) fn free_gpus(&mut self, places: &[Place], id: JobId) {
        self.set_holder(places, id, None);
    }

    fn set_holder(&mut self, places: &[Place], id: JobId, holder: Option<JobId>) {
        if let Some(batch) = &mut self.derived.batch {
            batch.nothing_to_keep.clear();
        }
        let holds_cores = self.has(Earlier::PendingCores);
        for Place { node, gpus } in places {
            let Some(node) = self.nodes.get_mut(*node) else { continue };
            match holder {
                Some(_) if holds_cores && gpus.is_empty() => node.cpu_holds.push(id),
                Some(_) => {}
                None => node.cpu_holds.retain(|other| *other != id),
            }
            for ordinal in gpus.iter() {
                node.gpus[ordinal as usize].held = holder;
            }
        }
        PowerDraws::refresh_all(self, places.iter().map(|place| place.node));
        self.touch_around(id, places.iter().map(|place| place.node));
    }

    /// Removes and returns a job's pending placement, if it has one.
    pub(crate) fn unhold(&mut self, id: JobId) -> Option<Hold> {
        let hold = KeptGpus::recharge(self, id, |this| this.jobs.get_mut(id)?.hold.take())?;
        victims::unlist_remote(self, id, &hold);
        if !self.queues.is_empty() && !planted(Bug::QuotaKeepsHolds) {
            let spec = self.jobs.get(id)?.spec.clone();
            self.queue_uses(&spec, &self.held_beside(id, &hold.places), Charge::GivenBack);
        }
        self.free_gpus(&hold.places, id);
        self.list_job(id);
        Some(hold)
    }

    /// Releases the hold of a job, if it has one, and the job is queued again. If an attempt of it is still ending, it
    /// is queued after that, or it keeps the sound places of that attempt for the next one.
    pub(crate) fn release_hold(&mut self, id: JobId, why: &Why, outcome: &mut Outcome) {
        if self.let_go(id, why, outcome) {
            self.keep_rest(id, outcome);
        }
    }

    /// Releases the hold of a job and keeps no places of an attempt that is still ending. Returns false if the job has
    /// no hold.
    pub(crate) fn let_go(&mut self, id: JobId, why: &Why, outcome: &mut Outcome) -> bool {
        if self.unhold(id).is_none() {
            return false;
        }
        outcome.replan = Replan::All;
        if self.jobs.get(id).is_some_and(|job| job.state == JobState::Stopping) {
            // The job is queued when the tasks of its present attempt have ended.
            self.tell(id, Note::NextReleased(why.clone()), outcome);
            return true;
        }
        self.set_job_state(id, JobState::Queued);
        self.say(id, Note::Released(why.clone()), outcome);
        true
    }
}
