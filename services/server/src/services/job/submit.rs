//! Submits jobs. The jobs of one request share a log entry, but each has its own request ID and result.

use futures::future::join_all;
use rowen_api::v1;
use rowen_state::{
    Cluster,
    command::{Command, Submission},
    messages::Words,
    model::Reply,
    scheduler::{jobs::JobSpec, limits::Allowance, teams::Teams},
};
use tonic::Status;

use super::{JobApi, admitted, checked, lookup, tenant::Seen};
use crate::{
    batches,
    consensus::log::{Done, refusal_status},
    convert, idempotency,
    identity::principal::Principal,
    leader::root_buyers,
    services::shared::invalid,
};

/// The most bytes of jobs that share an entry. It is well below the limit of an entry, which a single job may still use.
const BATCH_BYTES: usize = 1 << 20;

/// A job that has passed the server's checks.
#[expect(clippy::large_enum_variant, reason = "nearly all jobs are new")]
enum Prepared {
    New(Submission),
    /// An earlier request had the same idempotency key.
    Replayed(Done),
}

impl JobApi {
    pub(super) async fn submit(
        &self,
        principal: &Principal,
        request: v1::SubmitJobRequest,
    ) -> Result<v1::SubmitJobResponse, Status> {
        let mut warnings = Vec::new();
        let done = match self.prepare(principal, request).await? {
            Prepared::Replayed(done) => done,
            Prepared::New(job) => {
                let view = self.0.log.view();
                warnings = charge_warnings(&view, principal, &job.spec);
                warnings.extend(lease_warning(&view, &job.spec));
                drop(view);
                self.0.log.propose(principal, job.request, Command::SubmitJob(job.spec)).await?
            }
        };
        Ok(v1::SubmitJobResponse { warnings, ..self.respond(principal, done).await? })
    }

    /// Returns one result for each request, in their order.
    pub(super) async fn submit_all(
        &self,
        principal: &Principal,
        mut requests: Vec<v1::SubmitJobRequest>,
    ) -> Vec<Result<v1::SubmitJobResponse, Status>> {
        let mut results = Vec::with_capacity(requests.len());
        while !requests.is_empty() {
            let later = requests.split_off(independent(&requests));
            let now = std::mem::replace(&mut requests, later);
            results.extend(self.submit_together(principal, now).await);
        }
        results
    }

    async fn submit_together(
        &self,
        principal: &Principal,
        requests: Vec<v1::SubmitJobRequest>,
    ) -> Vec<Result<v1::SubmitJobResponse, Status>> {
        // `settled` has `None` for each job in `new`.
        let (mut settled, mut new) = (Vec::new(), Vec::with_capacity(requests.len()));
        for prepared in join_all(requests.into_iter().map(|job| self.prepare(principal, job))).await
        {
            settled.push(match prepared {
                Ok(Prepared::New(job)) => {
                    new.push(job);
                    None
                }
                Ok(Prepared::Replayed(done)) => Some(Ok(done)),
                Err(status) => Some(Err(status)),
            });
        }
        // All entries are proposed at once, in their order, so that they share one write to the disk.
        let entries = batches::by_size(new, BATCH_BYTES, Submission::size_bytes)
            .into_iter()
            .map(|jobs| self.commit(principal, jobs));
        let mut committed = join_all(entries).await.into_iter().flatten();
        let mut results = Vec::with_capacity(settled.len());
        for done in settled {
            results.push(match done.or_else(|| committed.next()).expect("each job has a result") {
                Ok(done) => self.respond(principal, done).await,
                Err(status) => Err(status),
            });
        }
        results
    }

    async fn prepare(
        &self,
        principal: &Principal,
        request: v1::SubmitJobRequest,
    ) -> Result<Prepared, Status> {
        let id = convert::request_id(request.request).map_err(invalid)?;
        let mut after = request.spec.as_ref().map(|spec| spec.after.clone()).unwrap_or_default();
        after.retain(|one| one.condition != rowen_convert::SINGLETON); // apply resolves it
        let mut spec = checked(&self.0, principal, request.spec)?;
        let mut replayed = None;
        if !after.is_empty() {
            let view = self.0.log.read().await?;
            replayed = self.0.log.replayed(&view, principal, id.as_ref())?;
            if replayed.is_none() {
                spec.control.after =
                    self.parents(&Seen { view: &view, principal }, &spec.tenant, &after)?;
            }
        }
        root_buyers::check_job(&self.0.leader, &spec)?;
        Ok(replayed.map_or(Prepared::New(Submission { request: id, spec }), Prepared::Replayed))
    }

    /// Commits `jobs` as one entry, and returns one result for each.
    async fn commit(
        &self,
        principal: &Principal,
        mut jobs: Vec<Submission>,
    ) -> Vec<Result<Done, Status>> {
        if jobs.len() == 1 {
            let Submission { request, spec } = jobs.remove(0);
            return vec![self.0.log.propose(principal, request, Command::SubmitJob(spec)).await];
        }
        let (view, mut rejected) = (self.0.log.view(), Vec::with_capacity(jobs.len()));
        jobs.retain_mut(|job| {
            let scoped = job.request.take().map(|id| idempotency::scoped(&view, principal, id));
            rejected.push(scoped.transpose().map(|id| job.request = id).err());
            rejected.last().is_some_and(Option::is_none)
        });
        drop(view);
        let mut committed =
            self.0.log.commit(principal, None, Command::SubmitJobs(jobs)).await.and_then(|done| {
                match done.reply {
                    Reply::Jobs(results) => Ok((done.index, results.into_iter())),
                    _ => Err(unexpected()),
                }
            });
        let view = self.0.log.view();
        let mut next = || {
            let (index, results) = committed.as_mut().map_err(|status| status.clone())?;
            match results.next().ok_or_else(unexpected)? {
                Ok(id) => Ok(Done { index: *index, reply: Reply::Job(id.ok_or_else(unexpected)?) }),
                Err(refusal) => {
                    Err(refusal_status(&refusal, Words::new(&view, principal.reader())))
                }
            }
        };
        rejected.into_iter().map(|status| status.map_or_else(&mut next, Err)).collect()
    }

    async fn respond(
        &self,
        principal: &Principal,
        Done { index, reply }: Done,
    ) -> Result<v1::SubmitJobResponse, Status> {
        let Reply::Job(id) = reply else { return Err(unexpected()) };
        if principal.tenant().is_none() {
            return Ok(v1::SubmitJobResponse { id: id.0, index, ..Default::default() });
        }
        self.0.log.caught_up(index).await?; // the view contains the job then
        let view = self.0.log.view();
        let seen = Seen { view: &view, principal };
        let job = lookup::get(self.0.log.replica.archive(), &seen, id, "of this request")?;
        Ok(v1::SubmitJobResponse {
            id: seen.number(&job),
            index: seen.index(index),
            ..Default::default()
        })
    }
}

/// The warnings about the team and the budgets of a job that is about to be submitted.
fn charge_warnings(view: &Cluster, principal: &Principal, spec: &JobSpec) -> Vec<String> {
    let is_needed =
        Allowance::apply_in(view) || (spec.account.is_some() && !Teams::of(view).is_empty());
    let Some(Ok(spec)) = is_needed.then(|| admitted(view, principal, spec)) else {
        return Vec::new();
    };
    let label = spec
        .account
        .as_ref()
        .zip(spec.team.as_ref())
        .filter(|(label, _)| Teams::of(view).named(label).is_none());
    let label = label.map(|(label, team)| {
        format!("there is no team {label}, so the job is charged to team {team}")
    });
    label.into_iter().chain(convert::limits::budget_warnings(view, &spec)).collect()
}

/// Warns if a job in a lease could reach its time limit only after the buyer's last lease has ended.
fn lease_warning(view: &Cluster, spec: &JobSpec) -> Option<String> {
    let limit_ms = spec.time_limit_ms.filter(|_| spec.is_leased())?;
    let own = view
        .commerce()
        .leases()
        .values()
        .filter(|one| one.tenant == spec.tenant && one.phase.promises());
    let end_ms = own.map(|lease| lease.windows.end_ms()).max()?;
    (view.now_ms().max(spec.control.begin_ms.unwrap_or(0)).saturating_add(limit_ms) > end_ms).then(|| {
        format!(
            "the last lease ends at {}, before the job's time limit; extend the lease, or the job will be stopped then",
            rowen_views::words::utc(end_ms)
        )
    })
}

/// The number of leading requests in which no job names an earlier one as its parent. Names are resolved before the
/// entry is written, so such a parent must be committed first.
fn independent(requests: &[v1::SubmitJobRequest]) -> usize {
    let mut names = Vec::new();
    let is_independent = |request: &&v1::SubmitJobRequest| {
        let Some(spec) = &request.spec else { return true };
        // An array task is named by its array's name and a suffix.
        let is_earlier = |parent: &str| names.iter().any(|name: &String| parent.starts_with(name));
        let has_earlier_parent = spec.after.iter().any(|parent| is_earlier(&parent.job));
        names.push(spec.name.clone());
        !has_earlier_parent
    };
    requests.iter().take_while(is_independent).count()
}

fn unexpected() -> Status {
    Status::internal("unexpected response to a job submission")
}
