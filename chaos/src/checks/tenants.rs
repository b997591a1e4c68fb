//! Checks tenant isolation. Two tenants share the cluster, and each sends every request that could reveal or stop the
//! other's jobs.

use std::collections::BTreeSet;

use futures::StreamExt as _;
use rowen_api::v1::{self, job_service_server::JobService as _};
use rowen_server::RunningReplica;
use rowen_state::scheduler::jobs::Job;
use tonic::{Code, Status};

use crate::{
    checks::{invariant::Invariant, users},
    workload::clients::{on_the_wire, request_id},
    world::{World, message::ReplicaAt, rng::Rng},
};

pub(crate) const TENANTS: [&str; 2] = ["lab", "fab"];

/// A request from a tenant or user, to test isolation.
#[derive(Clone, Debug)]
pub(crate) struct Visit {
    by: By,
    ask: Ask,
    /// The last log index when the request was sent.
    since: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum By {
    Tenant(&'static str),
    /// A user who targets another user's job.
    Stranger(&'static str),
}

impl By {
    fn asks<T>(self, message: T) -> tonic::Request<T> {
        match self {
            By::Tenant(tenant) => RunningReplica::authorized_for(tenant, message),
            By::Stranger(user) => RunningReplica::authorized_as(user, message),
        }
    }
}

/// The type of request. A tenant identifies a job by name, or by its number among the tenant's own jobs.
#[derive(Clone, Debug)]
enum Ask {
    List,
    History,
    Show(String),
    Why(String),
    Watch(String),
    /// A tenant sends this request and the following ones only for a job of the other tenant.
    Log(String),
    Cancel(String),
    Requeue(String),
}

/// The response to a [`Visit`].
#[derive(Clone, Debug)]
pub(crate) struct Heard {
    /// The numbers of the jobs in the response.
    shown: Vec<u64>,
    /// The complete response, as text.
    text: String,
}

impl Heard {
    fn of(answer: impl std::fmt::Debug, shown: Vec<u64>) -> Heard {
        Heard { shown, text: format!("{answer:?}") }
    }
}

impl Visit {
    pub(crate) async fn ask(
        &self,
        shell: &RunningReplica,
        operation: usize,
    ) -> Result<Heard, Status> {
        let jobs = shell.jobs();
        let request = Some(on_the_wire(request_id(operation)));
        let by = self.by;
        Ok(match self.ask.clone() {
            Ask::List => {
                let all = v1::ListJobsRequest { all: true, ..Default::default() };
                let pages = jobs.list_jobs(by.asks(all)).await?.into_inner();
                let listed: Vec<_> = pages.filter_map(|page| async { page.ok() }).collect().await;
                let jobs = listed.iter().flat_map(|page| &page.jobs);
                let shown = jobs.map(|job| job.id).collect();
                Heard::of(listed, shown)
            }
            Ask::History => {
                let all = by.asks(v1::ListEndedJobsRequest::default());
                let ended = jobs.list_ended_jobs(all).await?.into_inner();
                let ended: Vec<_> = ended.filter_map(|job| async { job.ok() }).collect().await;
                Heard::of(&ended, ended.iter().map(|job| job.id).collect())
            }
            Ask::Show(id) => {
                let asked = by.asks(v1::GetJobRequest { id, at_leader: false });
                let job = jobs.get_job(asked).await?.into_inner();
                Heard::of(&job, vec![job.id])
            }
            Ask::Why(id) => {
                let asked = by.asks(v1::WhyJobRequest { id });
                let why = jobs.why_job(asked).await?.into_inner();
                Heard::of(&why, vec![why.id])
            }
            Ask::Watch(id) => {
                let asked = by.asks(v1::WatchJobRequest { id });
                let mut changes = Box::pin(jobs.watch_job(asked).await?.into_inner());
                let first = changes.next().await;
                let job = first.unwrap_or_else(|| Err(Status::unavailable("the stream closed")))?;
                Heard::of(&job, vec![job.id])
            }
            Ask::Log(id) => {
                let asked = v1::ReadLogsRequest { id, ..Default::default() };
                jobs.read_logs(by.asks(asked)).await?;
                Heard::of("a log", Vec::new())
            }
            Ask::Cancel(id) => {
                let asked = v1::CancelJobRequest { request, id };
                Heard::of(jobs.cancel_job(by.asks(asked)).await?, Vec::new())
            }
            Ask::Requeue(id) => {
                let asked = v1::RequeueJobRequest { request, id, ..Default::default() };
                Heard::of(jobs.requeue_job(by.asks(asked)).await?, Vec::new())
            }
        })
    }
}

impl World {
    pub(crate) fn draw_visit(&self, rng: &mut Rng) -> Option<Visit> {
        let cluster = self.control.core.cluster();
        if rng.chance(25) {
            let (user, job) = users::stranger(cluster, rng)?;
            let id = job.id.to_string();
            let ask = match rng.between(0, 2) {
                0 => Ask::Show(id),
                1 => Ask::Cancel(id),
                _ => Ask::Requeue(id),
            };
            return Some(Visit { by: By::Stranger(user), ask, since: cluster.applied() });
        }
        let tenant = rng.pick(&TENANTS).expect("the list is not empty");
        let jobs: Vec<&Job> = cluster.jobs().values().filter(|job| job.task_of.is_none()).collect();
        let job = rng.pick(&jobs)?;
        let is_own = job.spec.tenant == tenant;
        let by_number = is_own && rng.chance(50);
        let id = if by_number { job.number.to_string() } else { job.spec.name.clone() };
        let ask = match rng.between(0, 7) {
            0 => Ask::Show(id),
            1 => Ask::Why(id),
            2 => Ask::Watch(id),
            3 if !is_own => Ask::Log(id),
            4 if !is_own => Ask::Cancel(id),
            5 if !is_own => Ask::Requeue(id),
            6 => Ask::History,
            _ => Ask::List,
        };
        Some(Visit { by: By::Tenant(tenant), ask, since: cluster.applied() })
    }

    /// Checks that a replica's response respects isolation.
    pub(crate) fn check_visit(
        &mut self,
        at: ReplicaAt,
        visit: &Visit,
        heard: &Result<Heard, Code>,
    ) {
        let found = self.overheard(visit, heard);
        let found = found.map(|what| format!("replica {at} responded to {visit:?}: {what}"));
        self.context.check(Invariant::OwnAlone, found);
    }

    fn overheard(&self, visit: &Visit, heard: &Result<Heard, Code>) -> Option<String> {
        let By::Tenant(tenant) = visit.by else {
            let ends = !matches!(visit.ask, Ask::Show(_));
            return users::overheard(ends, heard.as_ref().map(|heard| heard.text.as_str()));
        };
        // An array represents its tasks, both in lists and in lookups by name.
        let jobs = self.control.core.cluster().jobs().values().filter(|job| job.task_of.is_none());
        let (own, others): (Vec<&Job>, Vec<&Job>) = jobs.partition(|job| job.spec.tenant == tenant);
        // Jobs that finished before the cluster supported tenants have no number, and no tenant can see them.
        let own: Vec<&Job> = own.into_iter().filter(|job| job.number > 0).collect();
        let is_called = |job: &&Job, id: &str| job.spec.name == id || job.number.to_string() == id;
        // The jobs that the response must contain, and the jobs that it may contain.
        let (must, may): (Vec<u64>, Vec<u64>) = match &visit.ask {
            Ask::List => {
                let since = |job: &&&Job| self.control.submitted_index(job.id) <= Some(visit.since);
                let must = own.iter().filter(since).map(|job| job.number);
                (must.collect(), own.iter().map(|job| job.number).collect())
            }
            // No job is required, because the range of the history depends on the archive.
            Ask::History => (Vec::new(), own.iter().map(|job| job.number).collect()),
            Ask::Show(id) | Ask::Why(id) | Ask::Watch(id) => {
                let asked = own.iter().filter(|job| is_called(job, id));
                let asked: Vec<u64> = asked.map(|job| job.number).collect();
                (asked.clone(), asked)
            }
            Ask::Log(_) | Ask::Cancel(_) | Ask::Requeue(_) => Default::default(),
        };
        let heard = match heard {
            Ok(heard) => heard,
            Err(Code::NotFound) if must.is_empty() => return None,
            // An unavailable replica reveals nothing.
            Err(Code::Unavailable) => return None,
            Err(code) => return Some(format!("{code:?}, although the tenant owns {must:?}")),
        };
        let is_all = must.iter().all(|number| heard.shown.contains(number));
        let is_own = heard.shown.iter().all(|number| may.contains(number));
        if !is_all || !is_own || (may.is_empty() && !matches!(visit.ask, Ask::List | Ask::History))
        {
            return Some(format!("{:?} for its jobs {may:?}: {}", heard.shown, heard.text));
        }
        let is_of_name = |c: char| c.is_alphanumeric() || "._-".contains(c);
        let words: BTreeSet<&str> = heard.text.split(|c| !is_of_name(c)).collect();
        let named = others.iter().find(|job| words.contains(job.spec.name.as_str()));
        named.map(|job| format!("the response reveals {}: {}", job.spec.name, heard.text))
    }
}
