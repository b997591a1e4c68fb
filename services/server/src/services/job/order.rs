//! The orders in which `ListJobs` can return jobs.

use std::{cmp::Reverse, collections::BTreeMap};

use rowen_api::v1::JobOrder;
use rowen_state::{Cluster, model::JobId, scheduler::jobs::Job};

/// The jobs in an order. The orders by ID continue after `cursor`, unless it is 0. Jobs that are not among the sorted
/// `candidates` may be omitted.
pub(super) fn jobs(
    view: &Cluster,
    order: JobOrder,
    cursor: JobId,
    candidates: Option<Vec<JobId>>,
) -> Box<dyn Iterator<Item = &Job> + Send + '_> {
    let Some(ids) = candidates else { return all_jobs(view, order, cursor) };
    let job = |id| view.jobs().get(id);
    match order {
        JobOrder::Unspecified => {
            Box::new(ids.into_iter().filter(move |id| *id > cursor).filter_map(job))
        }
        JobOrder::Newest => {
            let is_older = move |id: &JobId| cursor.0 == 0 || *id < cursor;
            Box::new(ids.into_iter().rev().filter(is_older).filter_map(job))
        }
        JobOrder::Queue => Box::new(view.queue_of(move |id| ids.binary_search(&id).is_ok())),
        JobOrder::Largest => all_jobs(view, order, cursor),
    }
}

fn all_jobs(
    view: &Cluster,
    order: JobOrder,
    cursor: JobId,
) -> Box<dyn Iterator<Item = &Job> + Send + '_> {
    match order {
        JobOrder::Unspecified => {
            Box::new(view.jobs().values_from(JobId(cursor.0.saturating_add(1))))
        }
        JobOrder::Newest if cursor.0 == 0 => Box::new(view.jobs().values().rev()),
        JobOrder::Newest => Box::new(view.jobs().values_before(cursor).rev()),
        JobOrder::Queue => Box::new(view.queue()),
        JobOrder::Largest => {
            let mut gpus: BTreeMap<JobId, usize> = BTreeMap::new();
            for one in view.allocations().values() {
                let Some((job, _)) = view.job_of_gang(one) else { continue };
                *gpus.entry(job.id).or_default() += one.tasks.len() * one.resources.gpus as usize;
            }
            let mut gangs: Vec<_> =
                gpus.into_iter().map(|(job, gpus)| (Reverse(gpus), job)).collect();
            gangs.sort_unstable();
            Box::new(gangs.into_iter().filter_map(|(_, job)| view.jobs().get(job)))
        }
    }
}
