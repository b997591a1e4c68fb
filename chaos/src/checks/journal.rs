//! Records which tasks have live processes on each simulated GPU, in true simulation time. Only simulated machines
//! write to this journal, so its checks do not depend on the code under test.

use std::collections::{BTreeMap, BTreeSet};

use rowen_agent::core::{Epoch, TaskKey};
use rowen_state::{
    model::{GpuMask, JobId},
    scheduler::nodes::Owner,
};

use crate::{
    checks::invariant::{Finding, Invariant},
    world::message::MachineAt,
};

/// The tasks that are running on each GPU, and the history that is needed to check new tasks.
#[derive(Debug, Default)]
pub(crate) struct Journal {
    /// The tasks on each GPU, with their shares in thousandths. A share of 0 means the whole GPU.
    living: BTreeMap<(MachineAt, u32), Vec<(TaskKey, u32)>>,
    /// The owner of each running task, including tasks without GPUs.
    owners: BTreeMap<(MachineAt, TaskKey), Owner>,
    /// For each GPU, the highest epoch of any task, and the highest epoch of an owner of the whole GPU.
    last_epoch: BTreeMap<(MachineAt, u32), (Epoch, Epoch)>,
    attempts: BTreeMap<JobId, Attempt>,
    /// Tasks whose processes have exited. These tasks must never start again.
    ended: BTreeSet<(MachineAt, TaskKey)>,
    /// Exited tasks that had no GPU. They remain fenced even after a restore.
    ended_without_gpus: BTreeSet<(MachineAt, TaskKey)>,
    /// For each attempt, the ranks of the workers that completed successfully.
    done: BTreeMap<(JobId, u32), BTreeSet<u32>>,
    /// After a restore, the new incarnation and the earlier tasks that are in the backup.
    restored: Option<(u64, BTreeSet<TaskKey>)>,
    /// Tasks that may overlap with another attempt of their job, because they could not be stopped in time: their
    /// machine was suspended, they are stuck in a driver, or they are not in the restored backup.
    pub(crate) excused: BTreeSet<(MachineAt, TaskKey)>,
    /// The excused tasks whose machine was suspended or that are stuck in a driver.
    suspended: BTreeSet<(MachineAt, TaskKey)>,
    /// The highest job ID in the restored backup.
    last_job: JobId,
    /// The number of tasks that have started.
    pub(crate) launches: u64,
}

#[derive(Clone, Copy, Debug)]
struct Attempt {
    number: u32,
    living: u32,
}

impl Journal {
    /// Records that a task's processes have started, and returns any violations. For example, tasks may use the same
    /// GPU only if all of them are sharers and their shares total at most 1000.
    pub(crate) fn begin(
        &mut self,
        machine: MachineAt,
        (gpus, share_milli): (GpuMask, u32),
        key: TaskKey,
        owner: Owner,
    ) -> Vec<Finding> {
        self.launches += 1;
        self.owners.insert((machine, key), owner);
        let mut wrong = Vec::new();
        if self.ended.contains(&(machine, key)) || self.ended_without_gpus.contains(&(machine, key))
        {
            let what = format!("restarted after exiting: {key:?} on machine {machine}");
            wrong.push(Finding::new(Invariant::EndedStays, what));
        }
        for gpu in gpus.iter() {
            let at = (machine, gpu);
            let living = self.living.entry(at).or_default();
            living.push((key, share_milli));
            let sum_milli: u32 = living.iter().map(|(_, milli)| milli).sum();
            let sharers = living.iter().all(|(_, milli)| *milli > 0) && sum_milli <= 1_000;
            if living.len() > 1 && !sharers {
                let what =
                    format!("two owners at once: GPU {gpu} of machine {machine} has {living:?}");
                wrong.push(Finding::new(Invariant::OneOwner, what.clone()));
                // The new task started while the previous owner's processes were still running.
                wrong.push(Finding::new(Invariant::LastOwnerGone, what));
            }
            let (newest, whole) = self.last_epoch.entry(at).or_default();
            let last = if share_milli > 0 { *whole } else { *newest };
            if key.epoch < last {
                let what = format!(
                    "an epoch decreased: GPU {gpu} of machine {machine} had {last:?}, now {key:?}"
                );
                wrong.push(Finding::new(Invariant::EpochsRise, what));
            }
            *newest = key.epoch.max(*newest);
            if share_milli == 0 {
                *whole = key.epoch.max(*whole);
            }
        }
        if self.is_stray(&key) {
            self.excused.insert((machine, key));
        } else if let Owner::Gang { job, attempt } = owner {
            let known = self.attempts.entry(job).or_insert(Attempt { number: attempt, living: 0 });
            if known.living == 0 {
                known.number = attempt;
            } else if known.number != attempt {
                let what =
                    format!("two attempts at once: job {job} runs {} and {attempt}", known.number);
                wrong.push(Finding::new(Invariant::NotTooEarly, what));
            }
            known.living += 1;
            let stray = self.stray_of(job);
            wrong.extend(stray.map(|(other, key)| {
                let what = format!(
                    "two attempts at once: job {job} runs {attempt} while {key:?} from before the restore runs on machine {other}"
                );
                Finding::new(Invariant::NotTooEarly, what)
            }));
        }
        wrong
    }

    /// Records that a task's last process has exited. `done` is whether the task completed successfully.
    pub(crate) fn end(
        &mut self,
        machine: MachineAt,
        gpus: GpuMask,
        key: TaskKey,
        owner: Owner,
        done: bool,
    ) {
        self.ended.insert((machine, key));
        self.ended_without_gpus.extend(gpus.is_empty().then_some((machine, key)));
        self.owners.remove(&(machine, key));
        for gpu in gpus.iter() {
            if let Some(living) = self.living.get_mut(&(machine, gpu)) {
                living.retain(|(other, _)| *other != key);
            }
        }
        if let Owner::Gang { job, attempt } = owner {
            let excused = self.excused.remove(&(machine, key));
            if let Some(known) = self.attempts.get_mut(&job).filter(|_| !excused) {
                known.living -= 1;
            }
            if done && !self.is_stray(&key) {
                self.done.entry((job, attempt)).or_default().insert(key.rank);
            }
        }
    }

    /// Records that a task temporarily cannot be stopped, because its machine is suspended or it is stuck in a driver.
    pub(crate) fn excuse(&mut self, machine: MachineAt, key: TaskKey, owner: Owner) {
        self.suspended.insert((machine, key));
        if !self.excused.insert((machine, key)) {
            return;
        }
        if let Owner::Gang { job, .. } = owner
            && let Some(known) = self.attempts.get_mut(&job)
        {
            known.living -= 1;
        }
    }

    /// Returns the running tasks on any of `gpus`, excluding excused tasks.
    pub(crate) fn living_on(&self, machine: MachineAt, gpus: GpuMask) -> Vec<TaskKey> {
        let mut living = self.all_on(machine, gpus);
        living.retain(|key| !self.excused.contains(&(machine, *key)));
        living
    }

    /// Returns the running tasks on any of `gpus`, including excused tasks.
    pub(crate) fn all_on(&self, machine: MachineAt, gpus: GpuMask) -> Vec<TaskKey> {
        let living = gpus.iter().filter_map(|gpu| self.living.get(&(machine, gpu)));
        living.flatten().map(|(key, _)| *key).collect()
    }

    /// Returns all running tasks and their machines, excluding excused tasks.
    pub(crate) fn all_living(&self) -> BTreeSet<(MachineAt, TaskKey)> {
        self.owners.keys().copied().filter(|task| !self.excused.contains(task)).collect()
    }

    /// Returns the number of an attempt's workers that completed successfully.
    pub(crate) fn done(&self, job: JobId, attempt: u32) -> u32 {
        self.done.get(&(job, attempt)).map_or(0, |ranks| ranks.len() as u32)
    }

    /// Records a restore from a backup that contains only the `known` tasks. Other tasks are excused until their agents
    /// learn of the restore and stop them. No task may start on their GPUs before they have exited.
    pub(crate) fn go_back(
        &mut self,
        incarnation: u64,
        known: &BTreeSet<TaskKey>,
        attempts: &BTreeSet<(JobId, u32)>,
        last_job: JobId,
    ) {
        self.last_job = last_job;
        // Forget the attempts that are not in the backup.
        self.done.retain(|attempt, _| attempts.contains(attempt));
        self.restored = Some((incarnation, known.clone()));
        let living: Vec<(MachineAt, TaskKey)> = self.owners.keys().copied().collect();
        for (machine, key) in living {
            if self.is_stray(&key) && self.excused.insert((machine, key)) {
                let owner = self.owners.get(&(machine, key));
                if let Some(Owner::Gang { job, .. }) = owner
                    && let Some(attempt) = self.attempts.get_mut(job)
                {
                    attempt.living -= 1;
                }
            }
        }
        // The backup does not record that these tasks have exited, so the restored cluster may start them again.
        self.ended.retain(|(_, key)| !known.contains(key));
    }

    /// Finds a running task of `job` that started after the backup was taken.
    fn stray_of(&self, job: JobId) -> Option<(MachineAt, TaskKey)> {
        self.restored.as_ref().filter(|_| job <= self.last_job)?;
        let of_job =
            |owner: &Owner| matches!(owner, Owner::Gang { job: other, .. } if *other == job);
        let mut owners = self.owners.iter();
        let found = owners.find(|(task, owner)| {
            of_job(owner) && self.is_stray(&task.1) && !self.suspended.contains(task)
        });
        found.map(|(task, _)| *task)
    }

    fn is_stray(&self, key: &TaskKey) -> bool {
        self.restored.as_ref().is_some_and(|(incarnation, known)| {
            key.epoch.incarnation < *incarnation && !known.contains(key)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rowen_state::model::FillerId;

    fn key(allocation: u64) -> TaskKey {
        let epoch = Epoch { incarnation: 1, index: allocation };
        TaskKey { allocation, rank: 0, epoch }
    }

    fn invariants(findings: &[Finding]) -> Vec<Invariant> {
        findings.iter().map(|finding| finding.invariant).collect()
    }

    fn gang(attempt: u32) -> Owner {
        Owner::Gang { job: JobId(1), attempt }
    }

    #[test]
    fn a_gpu_has_one_owner_at_a_time() {
        let mut journal = Journal::default();
        let filler = Owner::Instance { filler: FillerId(1), number: 1 };
        assert_eq!(journal.begin(0, (GpuMask::first(4), 0), key(1), filler), []);
        let wrong = journal.begin(0, (GpuMask::one(3), 0), key(2), filler);
        assert_eq!(invariants(&wrong), [Invariant::OneOwner, Invariant::LastOwnerGone]);
    }

    #[test]
    fn only_sharers_can_use_a_gpu_at_the_same_time() {
        let mut journal = Journal::default();
        let filler = Owner::Instance { filler: FillerId(1), number: 1 };
        let gpu = GpuMask::one(3);
        assert_eq!(journal.begin(0, (gpu, 600), key(9), filler), []);
        assert_eq!(journal.begin(0, (gpu, 400), key(7), filler), [], "sharers have no order");
        assert_eq!(journal.living_on(0, gpu), [key(9), key(7)]);
        let wrong = journal.begin(0, (gpu, 1), key(10), filler);
        assert_eq!(invariants(&wrong), [Invariant::OneOwner, Invariant::LastOwnerGone]);
        for allocation in [9, 10] {
            journal.end(0, gpu, key(allocation), filler, false);
        }
        let wrong = journal.begin(0, (gpu, 0), key(11), gang(1));
        assert_eq!(invariants(&wrong), [Invariant::OneOwner, Invariant::LastOwnerGone]);
        journal.end(0, gpu, key(7), filler, false);
        journal.end(0, gpu, key(11), gang(1), false);
        let wrong = journal.begin(0, (gpu, 100), key(8), filler);
        assert_eq!(invariants(&wrong), [Invariant::EpochsRise]);
    }

    #[test]
    fn epochs_must_increase_and_attempts_must_not_overlap() {
        let mut journal = Journal::default();
        assert_eq!(journal.begin(0, (GpuMask::one(0), 0), key(5), gang(1)), []);
        let wrong = journal.begin(1, (GpuMask::one(0), 0), key(6), gang(2));
        assert_eq!(invariants(&wrong), [Invariant::NotTooEarly]);
        journal.end(0, GpuMask::one(0), key(5), gang(1), true);
        journal.end(1, GpuMask::one(0), key(6), gang(2), false);
        assert_eq!(journal.done(JobId(1), 1), 1);
        let wrong = journal.begin(0, (GpuMask::one(0), 0), key(4), gang(2));
        assert_eq!(invariants(&wrong), [Invariant::EpochsRise]);
        let wrong = journal.begin(1, (GpuMask::one(0), 0), key(6), gang(2));
        assert_eq!(invariants(&wrong), [Invariant::EndedStays]);
    }
}
