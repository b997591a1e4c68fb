//! Applies the filters of `ListJobs`, and uses the job index to skip the jobs that cannot match.

use std::sync::Arc;

use rowen_api::v1;
use rowen_state::{Cluster, model::JobId, scheduler::jobs::Job};
use tonic::Status;

use super::{choice::Choice, tenant::Seen};
use crate::{
    identity::principal::Principal,
    mutex::lock,
    questions::{
        job_index::{Key, Search},
        pool::Cost,
    },
    server::Server,
};

/// Filtering this many jobs takes about as long as handing the search to another thread.
const FEW_JOBS: usize = 500;

/// Whether a job belongs in the list.
pub(super) fn selects(
    seen: &Seen<'_>,
    asked: &v1::ListJobsRequest,
    choice: &Choice,
    job: &Job,
) -> bool {
    (asked.all || !job.state.ended())
        && (job.task_of.is_none() || (asked.tasks && !job.spec.is_replica()))
        && choice.has(seen, job)
        && seen.has(job)
        && (asked.tenant.is_empty() || job.spec.is_listed_under(&asked.tenant))
        && (asked.queue.is_empty() || asked.queue == job.spec.queue)
}

/// Sorted IDs that include every job of the list. `None`: all jobs must be checked.
pub(super) async fn candidates(
    server: &Arc<Server>,
    principal: &Principal,
    view: &Arc<Cluster>,
    asked: &v1::ListJobsRequest,
) -> Result<Option<Vec<JobId>>, Status> {
    if view.jobs().len() <= FEW_JOBS {
        return Ok(None);
    }
    let choice = Choice::new(asked.choice.clone());
    let keys = keys(&Seen { view, principal }, asked, &choice);
    if keys.is_empty() && !choice.filters_by_name() {
        return Ok(None);
    }
    let (own, view) = (server.clone(), view.clone());
    let find = move || {
        let matches = |name: &str| choice.has_name(name);
        let search = Search { keys, name: choice.name_search(&matches) };
        lock(&own.questions.jobs).candidates(&view, &search)
    };
    server.questions.ask(principal, Cost::Short, find).await
}

fn keys(seen: &Seen<'_>, asked: &v1::ListJobsRequest, choice: &Choice) -> Vec<Vec<Key>> {
    let tenants = [Some(asked.tenant.as_str()), seen.principal.tenant()].into_iter().flatten();
    let tenants = tenants.filter(|name| !name.is_empty()).map(|name| Key::Tenant(name.to_owned()));
    let queue = (!asked.queue.is_empty()).then(|| Key::Queue(asked.queue.clone()));
    tenants.chain(queue).map(|key| vec![key]).chain(choice.keys(seen)).collect()
}

#[cfg(test)]
mod tests {
    use rowen_api::v1::{JobChoice, JobOrder, JobState};
    use rowen_state::command::Command;

    use super::{super::order, *};
    use crate::{
        identity::principal::Scope,
        questions::job_index::{
            JobIndex,
            tests::{apply, cluster},
        },
    };

    /// Compares the indexed lists with a scan, and returns the numbers of candidates and of listed jobs.
    fn check(view: &Cluster, principal: &Principal, asked: v1::ListJobsRequest) -> [usize; 2] {
        let (seen, choice) = (Seen { view, principal }, Choice::new(asked.choice.clone()));
        let matches = |name: &str| choice.has_name(name);
        let search =
            Search { keys: keys(&seen, &asked, &choice), name: choice.name_search(&matches) };
        let ids = JobIndex::default().candidates(view, &search).unwrap();
        let list = |order, cursor, ids| -> Vec<JobId> {
            let jobs = order::jobs(view, order, JobId(cursor), ids);
            jobs.filter(|job| selects(&seen, &asked, &choice, job)).map(|job| job.id).collect()
        };
        for order in [JobOrder::Unspecified, JobOrder::Newest, JobOrder::Queue] {
            for cursor in [0, 50, 300, 301] {
                let indexed = list(order, cursor, Some(ids.clone()));
                assert_eq!(indexed, list(order, cursor, None), "{asked:?} {order:?} {cursor}");
            }
        }
        [ids.len(), list(JobOrder::Newest, 0, None).len()]
    }

    #[test]
    fn the_index_finds_the_same_jobs_as_a_scan() {
        let mut view = cluster();
        apply(&mut view, "operator/ann", Command::CancelJob(JobId(50)));
        let ann = Principal::own("operator/ann");
        let request = |choice| v1::ListJobsRequest {
            all: true,
            tasks: true,
            choice: Some(choice),
            ..Default::default()
        };
        let any = JobChoice::default;
        let named = |name: &str| request(JobChoice { name: name.into(), ..any() });
        let user = |user: &str| request(JobChoice { user: user.into(), ..any() });
        let state = |state: JobState| request(JobChoice { states: vec![state.into()], ..any() });
        assert_eq!(check(&view, &ann, user("nobody")), [0, 0]);
        assert_eq!(check(&view, &ann, named("*missing*")), [0, 0]);
        assert_eq!(check(&view, &ann, named("eval-59?")), [5, 5]);
        // The array and its only task that has a row.
        assert_eq!(check(&view, &ann, request(JobChoice { ids: vec![1, 9_999], ..any() })), [3, 2]);
        // The six arrays are candidates for every state.
        assert_eq!(check(&view, &ann, state(JobState::Cancelled)), [7, 1]);
        let lab = Principal { scope: Scope::Tenant("lab".into()), ..Principal::own("tenant/lab") };
        for (principal, asked) in [
            (&ann, user("bob")),
            (&ann, user("operator/eve")),
            (&ann, named("*n-1*")),
            (&ann, state(JobState::Queued)),
            (&ann, request(JobChoice { mine: true, ..any() })),
            (&ann, v1::ListJobsRequest { tenant: "fab".into(), ..named("t*") }),
            (&ann, v1::ListJobsRequest { queue: "default".into(), ..named("*7") }),
            (&lab, request(any())),
            (&lab, request(JobChoice { ids: vec![1, 20], ..any() })),
        ] {
            assert!(check(&view, principal, asked.clone())[1] > 0, "{asked:?}");
        }
    }
}
