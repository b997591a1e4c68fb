//! The orders in which `ListJobs` can return jobs.

use std::cmp::Reverse;

use rowen_api::v1::JobOrder;
use rowen_state::{Cluster, Job, JobId, Owner};

/// The jobs in an order. The orders by ID continue after `cursor`, unless it is 0.
pub(super) fn jobs(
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
            let gangs = view.allocations().values().filter_map(|one| match one.owner {
                Owner::Gang { job, .. } => {
                    Some((Reverse(one.tasks.len() * one.resources.gpus as usize), job))
                }
                Owner::Instance { .. } => None,
            });
            let mut gangs: Vec<_> = gangs.collect();
            gangs.sort_unstable();
            Box::new(gangs.into_iter().filter_map(|(_, job)| view.jobs().get(job)))
        }
    }
}
