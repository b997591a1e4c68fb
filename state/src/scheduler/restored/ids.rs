//! Skips the identifiers that the lost log may have issued after the backup.
//!
//! Each counter jumps by a rate times the age of the backup. The jump grows with time, so a second restore of the same
//! backup also skips the identifiers that the first restored cluster has issued.

use std::{ops::RangeInclusive, sync::Arc};

use rowen_planted::{Bug, planted};

use crate::{Cluster, cluster::restores::Restore, model::JobId};

/// Added to the age of the backup, to cover bursts and a wrong clock.
const MARGIN_S: u64 = 3_600;
/// Programs that were written for Slurm keep job IDs in 32 bits. The peak rate therefore applies only for
/// [`PEAK_S`], and the sustained rate afterward, which keeps the IDs below 2^31 for a backup that is three weeks old.
const PEAK_JOBS_PER_S: u64 = 10_000;
const PEAK_S: u64 = 4 * 3_600;
const SUSTAINED_JOBS_PER_S: u64 = 1_000;
const ALLOCATIONS_PER_S: u64 = 100_000;
const RECORDS_PER_S: u64 = 100_000;
/// The rate of leases, of API keys, of one filler's instances and of one job's steps.
const FREQUENT_PER_S: u64 = 1_000;
/// The rate of nodes, fillers, queues and reservations.
const RARE_PER_S: u64 = 10;
/// The largest jump of a 32-bit counter, which leaves room for further restores.
const NARROW_JUMP: u64 = 1 << 28;

impl Cluster {
    /// The job IDs that restores have skipped, in ascending order.
    pub fn job_gaps(&self) -> impl DoubleEndedIterator<Item = RangeInclusive<u64>> {
        self.meta.restores.all.iter().map(|one| one.last_job + 1..=one.last_job + one.skipped_jobs)
    }

    /// The highest job ID up to `id` that no restore has skipped.
    pub fn issued_job_up_to(&self, id: u64) -> u64 {
        self.job_gaps()
            .rev()
            .fold(id, |id, gap| if gap.contains(&id) { gap.start() - 1 } else { id })
    }

    /// Whether a job is from before a restore, so that its step numbers may have a gap.
    pub fn predates_restore(&self, job: JobId) -> bool {
        self.meta.restores.all.last().is_some_and(|last| job.0 <= last.last_job)
    }

    /// The highest job number that lost logs may have given to a tenant that the backups do not list.
    pub(crate) fn lost_job_numbers(&self) -> u64 {
        self.meta.restores.all.iter().map(|one| one.skipped_jobs).sum()
    }

    /// The highest number that lost logs may have given to a signal. An agent ignores a number that it has delivered.
    pub(crate) fn lost_signals(&self) -> u32 {
        narrow(self.meta.restores.all.iter().map(|one| one.age_s).sum())
    }

    /// Advances all counters, and records the restore.
    pub(crate) fn skip_ids(&mut self, unix_s: u64) {
        let age_s = unix_s.saturating_sub(self.meta.now_ms / 1_000) + MARGIN_S;
        let age_s = if planted(Bug::RestoreReusesIds) { 0 } else { age_s };
        let peak_s = age_s.min(PEAK_S);
        let skipped_jobs = peak_s * PEAK_JOBS_PER_S + (age_s - peak_s) * SUSTAINED_JOBS_PER_S;
        let (frequent, rare) = (age_s * FREQUENT_PER_S, age_s * RARE_PER_S);
        self.skip_job_numbers(skipped_jobs);

        let meta = &mut self.meta;
        let restore = Restore { index: meta.applied, age_s, last_job: meta.last_job, skipped_jobs };
        Arc::make_mut(&mut meta.restores).all.push(restore);
        meta.last_job += skipped_jobs;
        meta.last_allocation += age_s * ALLOCATIONS_PER_S;
        meta.last_billing += age_s * RECORDS_PER_S;
        meta.last_lease += frequent;
        *meta.last_key += frequent;
        meta.last_filler += rare;
        meta.last_queue += rare;
        meta.last_reservation += rare;
        meta.last_node = meta.last_node.saturating_add(narrow(rare));
        meta.last_replica += age_s;

        for id in self.fillers.iter().map(|(id, _)| id).collect::<Vec<_>>() {
            self.fillers.get_mut(id).expect("just listed").last_number += frequent;
        }
        let live = self.jobs.values().filter(|job| !job.state.ended() && job.array.is_none());
        for id in live.map(|job| job.id).collect::<Vec<_>>() {
            let steps = &mut *self.jobs.get_mut(id).expect("just listed").steps;
            *steps = steps.saturating_add(narrow(frequent));
        }
    }
}

fn narrow(jump: u64) -> u32 {
    jump.min(NARROW_JUMP) as u32
}
