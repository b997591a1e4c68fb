//! Diagnoses and stops the gangs that have missed their progress deadline. The leader measures the progress.
//!
//! A job stays `Running` during its diagnosis. A longer grace period would not work: it would delay preemptions, and
//! its notice could make the hung processes exit too early.

use rowen_planted::{Bug, planted};

use crate::{
    Cluster,
    model::{
        AllocationId, Answer, Earlier, Effect, JobId, Outcome, Reply,
        reasons::{Note, Why},
    },
    scheduler::{
        jobs::{Hang, HangStage, JobState},
        nodes::{Owner, StopReason},
    },
};

impl Cluster {
    /// Ignores an observation that is repeated or outdated.
    pub(crate) fn hang(
        &mut self,
        id: AllocationId,
        stage: HangStage,
        outcome: &mut Outcome,
    ) -> Answer {
        if let Some(Owner::Gang { job, .. }) = self.allocations.get(id).map(|own| own.owner) {
            match stage {
                HangStage::Detected => {
                    let peers = self.hung_peers(job);
                    for (job, id) in [(job, id)].into_iter().chain(peers) {
                        self.record_hang(job, id, outcome);
                    }
                }
                HangStage::Diagnosed if planted(Bug::HangIgnored) => {}
                HangStage::Diagnosed => self.stop_if_hung(job, outcome),
            }
        }
        Ok(Reply::Done)
    }

    /// The members that hang together with this one, because the leader has seen no progress in their whole job.
    fn hung_peers(&self, id: JobId) -> Vec<(JobId, AllocationId)> {
        let row = self.jobs.get(id).expect("an allocation's owner exists");
        let is_new = row.state == JobState::Running && row.current_hang().is_none();
        if !(is_new && row.spec.is_replica() && self.has(Earlier::ReplicaSupervision)) {
            return Vec::new();
        }
        let live = self.tasks_of(row.turn()).filter(|peer| !self.has_exited(peer));
        live.filter_map(|peer| Some((peer.id, peer.allocation?))).collect()
    }

    fn record_hang(&mut self, id: JobId, allocation: AllocationId, outcome: &mut Outcome) {
        let job = self.jobs.get_mut(id).expect("an allocation's owner exists");
        let is_new = job.state == JobState::Running && job.current_hang().is_none();
        let Some(deadline) = job.spec.control.progress.as_deref().filter(|_| is_new) else {
            return;
        };
        let number = job.hang.map_or(0, |hang| hang.number) + 1;
        *job.hang = Some(Hang { number, attempt: job.attempt, at_ms: self.meta.now_ms });
        self.meta.failures.hangs += 1;
        if deadline.diagnostic.is_empty() {
            return self.stop_if_hung(id, outcome);
        }
        let note =
            Note::Diagnosing { timeout_s: deadline.timeout_ms / 1_000, attempt: job.attempt };
        self.say(id, note, outcome);
        let tasks = &self.allocations.get(allocation).expect("the caller looked it up").tasks;
        outcome.effects.extend(tasks.iter().map(|task| Effect::Push(task.node)));
    }

    /// Stops the running attempt if it has been found hung.
    pub(crate) fn stop_if_hung(&mut self, id: JobId, outcome: &mut Outcome) {
        let job = self.jobs.get(id).expect("an allocation's owner exists");
        if let Some((hang, deadline)) = job.current_hang().zip(job.spec.control.progress.as_deref())
        {
            let why = Why::NoProgress {
                timeout_s: deadline.timeout_ms / 1_000,
                hangs: hang.number,
                restarts: deadline.restarts,
            };
            self.stop_gang(id, StopReason::NoProgress, &why, outcome);
        }
    }
}
