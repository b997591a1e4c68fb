//! Checks goodput against the usage of jobs, and the monthly sums against the sums of the jobs.

use rowen_state::{Cluster, scheduler::goodput::Goodput};

pub(crate) fn adds_up(cluster: &Cluster) -> Result<(), String> {
    let (mut of_jobs, mut of_months) = (Goodput::default(), Goodput::default());
    for job in cluster.jobs().values() {
        let Some(meter) = cluster.goodput_of(job) else { continue };
        if job.task_of.is_none() {
            of_jobs.add(&meter.sums);
        }
        // The length of each attempt is rounded down to a millisecond.
        let gpus = job.spec.workers * job.spec.resources.place_gpus();
        let slack_us = u128::from(job.attempt * gpus) * 1_000;
        let sum_us = meter.sums.used_us() + meter.unmeasured_us;
        if job.allocation.is_none()
            && job.array.is_none()
            && !(sum_us..=sum_us + slack_us).contains(&job.gpu_us)
        {
            return Err(format!("job {} used {}, but has {meter:?}", job.id, job.gpu_us));
        }
    }
    cluster.goodput_rows().iter().for_each(|row| of_months.add(&row.sums));
    if of_jobs != of_months {
        return Err(format!("the jobs have {of_jobs:?}, but the months have {of_months:?}"));
    }
    Ok(())
}
