//! `JobService`: submits, lists, watches and cancels jobs, and explains why they are waiting.

use std::{mem, sync::Arc, time::Duration};

use prost::Message as _;
use rowen_api::v1;
use rowen_placement::{self as placement, Basis};
use rowen_planted::{Bug, planted};
use rowen_raft::task;
use rowen_state::{
    Cluster,
    model::{Dependency, JobChange, JobId, NewDependencies},
    scheduler::{
        claims::LEASED_QUEUE,
        jobs::{Job, JobSpec, MAX_PARENTS, Text, Usage},
        steps::Workers,
    },
};
use tokio::sync::mpsc;
use tonic::{Code, Request, Response, Status};

use super::shared::{Answers, answers, invalid, planned, sent};
use crate::{
    convert,
    identity::{
        account,
        limits::Limited,
        principal::{Principal, principal},
        rights::Deed,
    },
    leader::agents::usage::usage_of,
    leader::liveness::restore::Waits,
    problems,
    questions::{ask::FEW_ROWS, pool::Cost},
    server::Server,
    what_if::what_if_for,
};

mod bulk;
mod change;
mod choice;
pub(super) mod copy;
mod filter;
pub(super) mod gpus;
pub(crate) mod history;
pub(crate) mod idle;
pub(crate) mod last_lines;
mod logs;
pub(super) mod lookup;
mod member_logs;
mod order;
mod queues;
mod rerun;
mod submit;
pub(super) mod tenant;

use choice::Choice;
pub(super) use tenant::is_open_to_buyer;
use tenant::{Seen, is_closed_to_buyer};

pub(crate) struct JobApi(pub(crate) Arc<Server>);

/// Most jobs in one `SubmitJobs`. The state remembers the answers to that many requests of a client.
const TOGETHER: usize = 64;
/// How many of the latest steps `GetJob` returns, in addition to the active ones.
const SHOWN_STEPS: u32 = 100;
/// While nothing happens, a watch checks this often that the replica is not cut off from the others.
const CONFIRM_PERIOD: Duration = Duration::from_secs(5);
/// Size of the messages in which a list of jobs is sent, about.
const PAGE_BYTES: usize = 256 << 10;
/// The most jobs in one of them. A client can process a page while the server converts the next.
const PAGE_JOBS: usize = 256;
/// How long a client may take to read one of them.
const PAGE_PATIENCE: Duration = Duration::from_secs(30);

impl v1::job_service_server::JobService for JobApi {
    async fn submit_job(
        &self,
        request: Request<v1::SubmitJobRequest>,
    ) -> Result<Response<v1::SubmitJobResponse>, Status> {
        let principal = principal(&request)?;
        Ok(Response::new(self.submit(&principal, request.into_inner()).await?))
    }

    async fn submit_jobs(
        &self,
        request: Request<v1::SubmitJobsRequest>,
    ) -> Result<Response<v1::SubmitJobsResponse>, Status> {
        let principal = principal(&request)?;
        let jobs = request.into_inner().jobs;
        if jobs.is_empty() || jobs.len() > TOGETHER {
            let count = jobs.len();
            return Err(Status::invalid_argument(format!(
                "jobs: the request has {count} jobs; send 1 to {TOGETHER}"
            )));
        }
        let mut results = self.submit_all(&principal, jobs).await;
        // If this replica does not lead, the whole call fails as `SubmitJob` does, and the client goes to the leader.
        let moved = |result: &Result<_, Status>| {
            result.as_ref().is_err_and(|status| status.code() == Code::Unavailable)
        };
        if results.iter().all(moved)
            && let Some(Err(status)) = results.pop()
        {
            return Err(status);
        }
        let jobs = results.into_iter().map(submit_result).collect();
        Ok(Response::new(v1::SubmitJobsResponse { jobs }))
    }

    async fn plan_job(
        &self,
        request: Request<v1::PlanJobRequest>,
    ) -> Result<Response<v1::PlanJobResponse>, Status> {
        let principal = principal(&request)?;
        let view = self.0.read_for(&request).await?;
        let spec = checked(&self.0, &principal, request.into_inner().spec)?;
        view.check_queue(&spec.queue, &spec.tenant).map_err(invalid)?;
        let spec = admitted(&view, &principal, &spec).map_err(invalid)?;
        rowen_state::scheduler::limits::check_submission(&view, &spec).map_err(invalid)?;
        view.check_tolerance(&spec).map_err(invalid)?;
        view.check_node_names(&spec).map_err(invalid)?;
        let spec = Arc::new(view.in_its_pool(&spec));
        let asked = spec.clone();
        let dry_run = move |basis: Basis<'_>| placement::dry_run(basis, &asked);
        let found = planned(&self.0, &principal, (&view, Cost::Short), dry_run).await?;
        let seen = Seen { view: &view, principal: &principal };
        Ok(view.answer(seen.plan(convert::dry_run_to_proto(&view, &spec, found, seen.words()))))
    }

    async fn describe_queues(
        &self,
        request: Request<v1::DescribeQueuesRequest>,
    ) -> Result<Response<v1::DescribeQueuesResponse>, Status> {
        let principal = principal(&request)?;
        let view = self.0.read_for(&request).await?;
        let (caller, asked) = (principal.clone(), request.into_inner());
        let queues = match asked.queues.len() {
            0 => view.queues().len().max(1),
            named => named * (1 + asked.parts.len()),
        };
        let describe = move |view: &_| queues::describe(view, &caller, &asked);
        // Every `sbatch` waits for this call, which visits no jobs.
        if view.nodes().len() * queues <= FEW_ROWS {
            return Ok(view.answer(describe(&view)?));
        }
        Ok(view.answer(self.0.questions.scan(&principal, &view, describe).await??))
    }

    async fn what_if(
        &self,
        request: Request<v1::WhatIfRequest>,
    ) -> Result<Response<v1::WhatIfResponse>, Status> {
        let principal = principal(&request)?;
        let view = self.0.read_for(&request).await?;
        let (caller, asked) = (principal.clone(), request.into_inner());
        let preview = move |basis: Basis<'_>| what_if_for(basis, &caller, asked);
        Ok(view.answer(planned(&self.0, &principal, (&view, Cost::Long), preview).await??))
    }

    type ListJobsStream = Answers<v1::ListJobsResponse>;

    async fn list_jobs(
        &self,
        request: Request<v1::ListJobsRequest>,
    ) -> Result<Response<Self::ListJobsStream>, Status> {
        let principal = principal(&request)?;
        let permit = self.0.limits.take(Limited::Questions, &principal)?;
        let view = self.0.read_for(&request).await?;
        let (listed, asked) = (view.clone(), request.into_inner());
        if asked.usage && self.0.leader.leading().is_none() {
            return Err(self.0.log.not_leading());
        }
        let seen = Seen { view: &view, principal: &principal };
        let after = lookup::cursor(self.0.log.replica.archive(), &seen, asked.after_id)?;
        let ids = filter::candidates(&self.0, &principal, &view, &asked).await?;
        let server = self.0.clone();
        let (sender, receiver) = mpsc::channel(1);
        task::spawn(async move {
            let _permit = permit;
            if list(&server, &listed, &principal, (&asked, after, ids), &sender).await.is_none() {
                drop(listed); // the client may never read the error, and the state is large
                let late =
                    Status::deadline_exceeded("the client read the list too slowly; try again");
                let _ = sender.send(Err(late)).await;
            }
        });
        Ok(view.answer(answers(receiver)))
    }

    async fn get_job(
        &self,
        request: Request<v1::GetJobRequest>,
    ) -> Result<Response<v1::Job>, Status> {
        let principal = principal(&request)?;
        let view = self.0.read_for(&request).await?;
        let v1::GetJobRequest { id: text, at_leader } = request.into_inner();
        if at_leader && self.0.leader.leading().is_none() {
            return Err(self.0.log.not_leading());
        }
        let seen = Seen { view: &view, principal: &principal };
        let job = self.find(&seen, &text)?;
        let mut answer = seen.job(&job);
        if let Some(spec) = answer.spec.as_mut()
            && principal.may(&view, Deed::SeeEnv, &job)
            && let Some(Text::Stored(id)) = job.spec.run.script
        {
            // Lists do without scripts, which may be long.
            spec.script = view.text(id).map(ToString::to_string).unwrap_or_default();
        }
        add_usage(&self.0, seen.view, &job, &mut answer);
        answer.denies_changes =
            !principal.may(&view, Deed::End, &job) && !principal.leads(&view, &job);
        answer.denies_entry = !principal.may(&view, Deed::Enter, &job);
        answer.denies_logs = !principal.may(&view, Deed::ReadLogs, &job);
        if let Some(meter) = view.goodput_of(&job) {
            let rows = self.0.questions.recent_goodput(&view).await?;
            answer.goodput =
                Some(crate::goodput::job::describe(&view, &meter, &rows, principal.tenant()));
        }
        answer.steps = lookup::steps(self.0.log.replica.archive(), &view, &job, SHOWN_STEPS)?;
        if let Some(leading) = self.0.leader.leading() {
            leading.add_step_usage(&view, &job, &mut answer.steps);
        }
        let failed = lookup::failed_indexes(self.0.log.replica.archive(), &view, &job);
        answer.failed_indexes = failed.take(1_000).collect();
        let story = lookup::story(self.0.log.replica.archive(), job.id)?;
        answer.events = story.iter().map(|event| seen.event(&job, event)).collect();
        Ok(view.answer(answer))
    }

    async fn why_job(
        &self,
        request: Request<v1::WhyJobRequest>,
    ) -> Result<Response<v1::WhyJobResponse>, Status> {
        let principal = principal(&request)?;
        let view = self.0.read_for(&request).await?;
        let text = request.into_inner().id;
        let seen = Seen { view: &view, principal: &principal };
        let job = self.find(&seen, &text)?;
        let asked = view.next_task(&job).unwrap_or(&job).clone();
        let explained = asked.clone();
        let explain = move |basis: Basis<'_>| placement::explain(basis, &asked);
        let found = planned(&self.0, &principal, (&view, Cost::Short), explain);
        let mut found = convert::explanation_to_proto(&explained, found.await?, seen.words());
        found.id = job.id.0;
        let mut tasks = job.last_tasks.iter().filter(|_| job.state.waits());
        if let Some(task) = tasks.find(|task| task.cause.is_some_and(|one| one.is_failed_launch()))
        {
            found.summary = format!("{}; in its last attempt, {}", found.summary, task.message);
        }
        found.awaited_nodes =
            view.nodes_awaited_by(&job).iter().map(|node| node.name.clone()).collect();
        if job.state.waits() && view.is_unsure_of(job.id) {
            let waits = self.0.questions.scan(&principal, &view, Waits::of).await?;
            found.restore_wait_ms = waits.map(|waits| waits.left_ms(&view));
            // The planner's estimate ignores this wait.
            (found.binding_constraint, found.start_estimate_ms) =
                ("the wait after a restore".into(), None);
            let shortcut = waits.and_then(|waits| problems::restore::shortcut(&view, waits));
            if let Some(shortcut) = shortcut.filter(|_| principal.tenant().is_none()) {
                found.cheapest_change = shortcut;
            }
        }
        found.tolerated_nodes =
            view.nodes_tolerated_by(&job).iter().map(|node| node.name.clone()).collect();
        found.tolerance_ms = convert::tolerance_ms(&view, &job);
        found.set_state(convert::job_state_to_proto(view.shown_state(&job)));
        Ok(view.answer(seen.why(&job, found)))
    }

    async fn cancel_job(
        &self,
        request: Request<v1::CancelJobRequest>,
    ) -> Result<Response<v1::CancelJobResponse>, Status> {
        let principal = principal(&request)?;
        let v1::CancelJobRequest { request, id } = request.into_inner();
        let index = self.change(&principal, (request, &id), JobChange::Cancel, None).await?;
        Ok(Response::new(v1::CancelJobResponse { index }))
    }

    async fn requeue_job(
        &self,
        request: Request<v1::RequeueJobRequest>,
    ) -> Result<Response<v1::RequeueJobResponse>, Status> {
        let principal = principal(&request)?;
        let request = request.into_inner();
        if let Some(answer) = Box::pin(rerun::if_finished(&self.0, &principal, &request)).await? {
            return Ok(Response::new(answer));
        }
        let index = self
            .change(&principal, (request.request, &request.id), JobChange::Requeue, None)
            .await?;
        Ok(Response::new(v1::RequeueJobResponse { index, new_id: 0 }))
    }

    async fn change_job(
        &self,
        request: Request<v1::ChangeJobRequest>,
    ) -> Result<Response<v1::ChangeJobResponse>, Status> {
        let principal = principal(&request)?;
        let v1::ChangeJobRequest { request, id, change } = request.into_inner();
        let mut change = sent("change", change)?;
        let after = match &mut change {
            v1::change_job_request::Change::Set(settings) => settings.after.take(),
            _ => None,
        };
        let change = convert::change_from_proto(change).map_err(invalid)?;
        change::check(&self.0.log.view(), &principal, &change)?;
        let index = self.change(&principal, (request, &id), change, after).await?;
        Ok(Response::new(v1::ChangeJobResponse { index }))
    }

    type ChangeJobsStream = Answers<v1::ChangeJobsResponse>;

    async fn change_jobs(
        &self,
        request: Request<v1::ChangeJobsRequest>,
    ) -> Result<Response<Self::ChangeJobsStream>, Status> {
        let principal = principal(&request)?;
        Ok(Response::new(bulk::start(&self.0, principal, request.into_inner()).await?))
    }

    type ListEndedJobsStream = Answers<v1::Job>;

    async fn list_ended_jobs(
        &self,
        request: Request<v1::ListEndedJobsRequest>,
    ) -> Result<Response<Self::ListEndedJobsStream>, Status> {
        let principal = principal(&request)?;
        let _permit = self.0.limits.take(Limited::Questions, &principal)?;
        let view = self.0.read_for(&request).await?;
        let (sender, receiver) = mpsc::channel(16);
        let asked = request.into_inner();
        let seen = Seen { view: &view, principal: &principal };
        let before = lookup::cursor(self.0.log.replica.archive(), &seen, asked.before_id)?;
        let next = before.0.wrapping_sub(1).min(view.meta().last_job);
        let history = history::History::new(&self.0, &seen, asked, next, _permit)?;
        task::spawn(history.tell(sender));
        Ok(view.answer(answers(receiver)))
    }

    type WatchJobStream = Answers<v1::Job>;

    async fn watch_job(
        &self,
        request: Request<v1::WatchJobRequest>,
    ) -> Result<Response<Self::WatchJobStream>, Status> {
        let principal = principal(&request)?;
        let view = self.0.read_for(&request).await?;
        let seen = Seen { view: &view, principal: &principal };
        let asked = request.into_inner().id;
        let job = self.find(&seen, &asked)?;
        // A task of an array gets an id of its own only when it is queued.
        let job = (job.task_of.is_none().then_some(job.id), asked);
        let server = self.0.clone();
        let (sender, receiver) = mpsc::channel(1);
        task::spawn(async move { watch(&server, &principal, job, &sender).await });
        Ok(view.answer(answers(receiver)))
    }

    type ReadLogsStream = Answers<v1::LogLine>;

    async fn read_logs(
        &self,
        request: Request<v1::ReadLogsRequest>,
    ) -> Result<Response<Self::ReadLogsStream>, Status> {
        let principal = principal(&request)?;
        let view = self.0.log.read().await?; // agents are connected to the leader only
        let request = request.into_inner();
        let seen = Seen { view: &view, principal: &principal };
        let job = self.find(&seen, &request.id)?;
        logs::authorize(&self.0, &seen, &job)?;
        if request.last_lines {
            let lines = Box::pin(last_lines::read(&self.0, &view, &job)).await;
            return Ok(Response::new(Box::pin(futures::stream::iter(lines.into_iter().map(Ok)))));
        }
        if job.members.is_some() || (job.spec.is_replica() && request.step.is_some()) {
            return Ok(Response::new(member_logs::read(&self.0, &seen, job.whole(), request)?));
        }
        let sources = logs::sources(&self.0, &seen, &job, &request)?;
        Ok(Response::new(super::logs::read(&self.0, &principal, sources)?))
    }
}

/// Sends the jobs page by page, so that only one page waits for a slow client. `None`: the client was too slow, or has
/// gone.
async fn list(
    server: &Server,
    view: &Cluster,
    principal: &Principal,
    (asked, after, candidates): (&v1::ListJobsRequest, JobId, Option<Vec<JobId>>),
    pages: &mpsc::Sender<Result<v1::ListJobsResponse, Status>>,
) -> Option<()> {
    let seen = Seen { view, principal };
    let choice = Choice::new(asked.choice.clone());
    let wanted = |job: &&Job| filter::selects(&seen, asked, &choice, job);
    let (index, cluster_version) = (seen.index(view.applied()), view.meta().version);
    let (mut jobs, mut bytes) = (Vec::new(), 0);
    let tell = |job: &Job| {
        let mut told = if asked.outline { seen.outline(job) } else { seen.job(job) };
        if asked.usage {
            add_usage(server, view, job, &mut told);
        }
        if asked.queued_indexes {
            told.queued_indexes = choice::queued_indexes(view, job);
        }
        told
    };
    let remaining = order::jobs(view, asked.order(), after, candidates);
    let limit = if asked.limit == 0 { usize::MAX } else { asked.limit as usize };
    let mut selected = remaining.filter(wanted).take(limit).fuse();
    let count = if asked.counts { selected.by_ref().count() as u64 } else { 0 };
    for mut job in selected.map(tell) {
        if let Some(spec) = job.spec.as_mut().filter(|_| asked.brief) {
            (spec.command, spec.env, spec.working_dir) = Default::default();
            for replica in spec.roles.iter_mut().flat_map(|role| &mut role.replica) {
                (replica.command, replica.env) = Default::default();
            }
        }
        bytes += job.encoded_len();
        jobs.push(job);
        if bytes >= PAGE_BYTES || jobs.len() >= PAGE_JOBS {
            bytes = 0;
            let page =
                v1::ListJobsResponse { jobs: mem::take(&mut jobs), index, cluster_version, count };
            pages.send_timeout(Ok(page), PAGE_PATIENCE).await.ok()?;
        }
    }
    pages
        .send_timeout(
            Ok(v1::ListJobsResponse { jobs, index, cluster_version, count }),
            PAGE_PATIENCE,
        )
        .await
        .ok()
}

/// Adds what running tasks have used so far, which only the leader has heard. An array stands for its tasks.
fn add_usage(server: &Server, view: &Cluster, job: &Job, told: &mut v1::Job) {
    let leading = server.leader.leading();
    let mut used = Vec::new();
    for (first, own) in view.workers_of(job.id, job.attempt).into_iter().flat_map(Workers::gangs) {
        let start = told.tasks.partition_point(|task| task.rank < first);
        let tasks = &mut told.tasks[start..];
        leading.iter().for_each(|leading| leading.add_condition(own, tasks));
        for (task, one) in tasks.iter_mut().zip(usage_of(leading.as_deref(), own)) {
            task.usage = convert::usage_to_proto(one);
            used.push(one);
        }
    }
    for part in job.has_parts().then(|| view.tasks_of(job.id)).into_iter().flatten() {
        used.push(part.used);
        let own = view.allocation_of(part.id, part.attempt).filter(|_| job.array.is_some());
        used.extend(own.into_iter().flat_map(|own| usage_of(leading.as_deref(), own)));
    }
    told.usage = convert::usage_to_proto(used.into_iter().fold(job.used, Usage::and));
}

/// Sends a job whenever its state or its reason has changed, until it has ended or the client has gone. `asked`: what
/// the client called the job.
async fn watch(
    server: &Arc<Server>,
    principal: &Principal,
    (id, asked): (Option<JobId>, String),
    sender: &mpsc::Sender<Result<v1::Job, Status>>,
) {
    let mut views = server.log.feed.views.clone();
    views.mark_changed();
    let mut last = None;
    loop {
        // Either nothing happens, or this replica is cut off from the others and the job may have ended long ago.
        // In the second case the client gets an error, and watches at another replica.
        let confirmation = async {
            tokio::time::sleep(CONFIRM_PERIOD).await;
            server.log.linear().await
        };
        tokio::select! {
            changed = views.changed() => if changed.is_err() { return },
            () = sender.closed() => return,
            confirmed = confirmation => {
                if let Err(status) = confirmed {
                    let _ = sender.send(Err(status)).await;
                    return;
                }
            }
        }
        let view = views.borrow_and_update().clone();
        let seen = Seen { view: &view, principal };
        let found = match id {
            Some(id) => lookup::get(server.log.replica.archive(), &seen, id, &asked),
            None => lookup::find(server.log.replica.archive(), &seen, &asked),
        };
        let job = match found {
            Ok(job) => job,
            Err(status) => {
                let _ = sender.send(Err(status)).await;
                return;
            }
        };
        if planted(Bug::WatchSkips) && job.reason_index.is_multiple_of(3) && !job.state.ended() {
            continue;
        }
        let state = if job.members.is_some() { view.shown_state(&job) } else { job.state };
        let key =
            (state, job.attempt, seen.words().reason(&job), convert::replica_states(&view, &job));
        if last.as_ref() != Some(&key) {
            last = Some(key);
            if sender.send(Ok(seen.job(&job))).await.is_err() {
                return;
            }
        }
        if job.state.ended() {
            return;
        }
    }
}

impl JobApi {
    /// Finds the job that a caller calls `text`.
    fn find(&self, seen: &Seen<'_>, text: &str) -> Result<Job, Status> {
        lookup::find(self.0.log.replica.archive(), seen, text)
    }

    /// Looks up the parents of a new job, in the archive if the state has forgotten them.
    fn parents(
        &self,
        seen: &Seen<'_>,
        tenant: &str,
        after: &[v1::Dependency],
    ) -> Result<Vec<Dependency>, Status> {
        let parent = |one: &v1::Dependency| {
            let condition = convert::condition_from_proto(&one.condition).map_err(invalid)?;
            Ok(Dependency::on(condition, &self.find(seen, &one.job)?, tenant))
        };
        after.iter().take(MAX_PARENTS + 1).map(parent).collect() // apply refuses one too many
    }

    /// Looks up the parents that replace those of `job`.
    fn new_dependencies(
        &self,
        seen: &Seen<'_>,
        job: &Job,
        v1::NewDependencies { mut all, any }: v1::NewDependencies,
    ) -> Result<NewDependencies, Status> {
        rowen_convert::check_alternatives(&all, any).map_err(invalid)?;
        let singleton = all.iter().any(|one| one.condition == rowen_convert::SINGLETON);
        all.retain(|one| one.condition != rowen_convert::SINGLETON); // apply resolves it
        Ok(NewDependencies { parents: self.parents(seen, &job.spec.tenant, &all)?, any, singleton })
    }

    /// Proposes a command for a job, if the caller may end it. `after` becomes one of the change's settings.
    async fn change(
        &self,
        principal: &Principal,
        (request, text): (Option<v1::RequestId>, &str),
        mut change: JobChange,
        after: Option<v1::NewDependencies>,
    ) -> Result<u64, Status> {
        let id = convert::request_id(request).map_err(invalid)?;
        let view = self.0.log.read().await?;
        let seen = Seen { view: &view, principal };
        if let Some(done) = self.0.log.replayed(&view, principal, id.as_ref())? {
            return Ok(seen.index(done.index));
        }
        let job = change::find(&self.0, &seen, text)?;
        if let (JobChange::Set(settings), Some(after)) = (&mut change, after) {
            *settings.after = Some(Arc::new(self.new_dependencies(&seen, &job, after)?));
        }
        let index = job.task_of.map(|task| task.index);
        let command = change::command(&self.0, &seen, &job, index, change)?;
        Ok(seen.index(self.0.log.propose(principal, id, command).await?.index))
    }
}

fn submit_result(result: Result<v1::SubmitJobResponse, Status>) -> v1::SubmitJobResult {
    match result {
        Ok(v1::SubmitJobResponse { id, index, .. }) => {
            v1::SubmitJobResult { id, index, ..Default::default() }
        }
        Err(status) => v1::SubmitJobResult {
            code: status.code().into(),
            reason_code: rowen_api::reason(&status).to_owned(),
            why: status.message().to_owned(),
            ..Default::default()
        },
    }
}

/// A checked job with the user, the team and the defaults that apply would give it.
fn admitted(
    view: &Cluster,
    principal: &Principal,
    spec: &JobSpec,
) -> Result<JobSpec, rowen_state::model::FieldError> {
    let by = principal.in_log(view);
    let user = by.job_user(view);
    let spec = rowen_state::scheduler::teams::charged(view, spec, &user, &by)?;
    Ok(JobSpec { user, ..view.admit(&spec)?.into_owned() })
}

/// The job that a client describes, after all checks that do not need the state.
pub(super) fn checked(
    server: &Server,
    principal: &Principal,
    spec: Option<v1::JobSpec>,
) -> Result<JobSpec, Status> {
    let mut spec = sent("spec", spec)?;
    let view = server.log.view();
    convert::spell_job_models(&view, &mut spec);
    convert::apply_defaults(view.meta(), &mut spec);
    let names_queue = !spec.queue.is_empty();
    let mut spec = convert::job_spec_from_proto(spec).map_err(invalid)?;
    account::assign(&view, principal, &mut spec);
    // A buyer must not be sent to a queue that it would pay for.
    if !names_queue && !tenant::is_buyer(&view, principal) {
        spec.queue = account::default_queue(&view, principal, &spec);
    }
    if !names_queue && tenant::prefers_lease(&view, principal, &spec.queue) {
        spec.queue = LEASED_QUEUE.into();
    }
    if let Some(label) = spec.account.as_deref() {
        account::check_queue(&view, principal, &spec.queue, label).inspect_err(|_| {
            server.audit.denied(principal.to_string(), "submit for another tenant".into());
        })?;
    }
    if is_closed_to_buyer(&view, principal, &spec.tenant, &spec.queue) {
        if spec.queue != "default" {
            let hours = view
                .commerce()
                .market()
                .rules
                .queue
                .as_ref()
                .map_or(String::new(), |queue| format!(", or {queue} to pay by the GPU-hour"));
            let why = format!(
                "buyers cannot use this queue; use {LEASED_QUEUE} to run on your leased nodes{hours}"
            );
            return Err(rowen_api::field_error(tonic::Code::PermissionDenied, "queue", why));
        }
        spec.queue = LEASED_QUEUE.into();
    }
    spec.validate().map_err(invalid)?;
    change::check_name(&spec.name)?;
    Ok(spec)
}
