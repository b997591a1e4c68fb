//! Decides whether a client may enter a job, and records the entry in the audit log.

use std::sync::Arc;

use rowen_api::v1::{self, open_session::Start, session_spec::Kind};
use rowen_state::{
    Cluster,
    command::{Command, Witnessed},
    model::{JobId, Reply},
    scheduler::{
        jobs::Job,
        nodes::Liveness,
        steps::{JobKind, StepCommand, StepId, Worker, Workers},
    },
};
use tonic::Status;

use crate::{
    convert,
    identity::{principal::Principal, rights::Deed},
    server::Server,
    services::{
        job::{lookup, tenant::Seen},
        shared::invalid,
    },
};

/// An authorized call.
pub(super) struct Entry {
    pub(super) server: Arc<Server>,
    pub(super) principal: Principal,
    pub(super) session: u128,
    pub(super) job: JobId,
    pub(super) step: Option<StepId>,
    /// The session to start on the workers that do not have it yet.
    pub(super) start: Option<v1::SessionSpec>,
    /// The response, apart from the current state of the step.
    pub(super) opened: v1::SessionOpened,
}

/// Finds a job on which the caller may act. Every denial outside a dry run is audited.
pub(super) fn find(
    server: &Server,
    seen: &Seen<'_>,
    text: &str,
    deed: Deed,
) -> Result<Job, Status> {
    let verb = if deed == Deed::Enter { "enter" } else { "signal a step of" };
    let denied =
        |job: &str| server.audit.denied_change(seen.principal, &format!("{verb} job {job:.64}"));
    let job =
        lookup::find(server.log.replica.archive(), seen, text).inspect_err(|_| denied(text))?;
    if !seen.principal.may(seen.view, deed, &job) {
        denied(&job.id.to_string());
        return Err(Status::permission_denied(format!(
            "cannot {verb} job {text}: only its user and operators can"
        )));
    }
    if let Some(index) = job.array.as_ref().and_then(|array| array.spec.indexes().next()) {
        let id = seen.label(&job);
        return Err(Status::failed_precondition(format!(
            "job {id} is an array; specify one of its tasks, for example {id}_{index}"
        )));
    }
    if let Some(group) = &*job.spec.run.pods {
        return Err(Status::failed_precondition(format!(
            "job {} runs Kubernetes pods; use `kubectl exec --namespace {}`",
            seen.label(&job),
            group.namespace
        )));
    }
    Ok(job)
}

pub(super) async fn admit(
    server: Arc<Server>,
    principal: Principal,
    mut open: v1::OpenSession,
) -> Result<Entry, Status> {
    let session = convert::session_from_proto(&open.session)
        .ok_or_else(|| Status::invalid_argument("session: must have 32 hexadecimal digits"))?;
    let view = server.log.read().await?;
    let seen = Seen { view: &view, principal: &principal };
    let mut job = find(
        &server,
        &seen,
        open.resume.as_ref().map_or(&open.job, |opened| &opened.job),
        Deed::Enter,
    )?;
    // All steps belong to the whole job, so that they can divide its resources.
    if let Some(Start::Step(request)) = open.start.as_mut().filter(|_| job.spec.is_replica()) {
        let own =
            view.allocation_of(job.id, job.attempt).ok_or_else(|| not_running(&seen, &job))?;
        let (whole, first) = view.job_of_gang(own).ok_or_else(|| not_running(&seen, &job))?;
        let is_selected = |rank: &u32| request.ranks.is_empty() || request.ranks.contains(rank);
        request.ranks =
            (0..own.tasks.len() as u32).filter(is_selected).map(|rank| first + rank).collect();
        if request.ranks.is_empty() {
            return Err(Status::invalid_argument(format!(
                "rank: the replica has ranks 0 to {}",
                own.tasks.len() - 1
            )));
        }
        job = whole.clone();
    }
    let is_new = open.resume.is_none();
    let mut opened = open.resume.unwrap_or_else(|| v1::SessionOpened {
        job: seen.label(&job),
        attempt: job.attempt,
        ..Default::default()
    });
    let mut step = opened.step.take().map(|step| step.number);
    let all = || view.workers_of(job.id, job.attempt).ok_or_else(|| not_running(&seen, &job));
    let start = match open.start {
        Some(Start::Step(request)) if is_new => {
            let spec =
                convert::step_spec(&view, &job, all()?, session, &request).map_err(invalid)?;
            let start = StepCommand::Start { job: job.id, attempt: job.attempt, spec };
            let done = server.log.propose(&principal, None, Command::Step(start)).await?;
            let Reply::Count(number) = done.reply else {
                return Err(Status::internal("unexpected response to a step"));
            };
            server.log.caught_up(done.index).await?;
            step = Some(number as u32);
            None
        }
        None if is_new => return Err(Status::invalid_argument("start: is required")),
        Some(Start::Step(_)) | None => None,
        Some(Start::Main(_)) if *job.spec.run.kind != JobKind::Interactive => {
            return Err(Status::failed_precondition(format!(
                "job {} is not interactive; use `rowen exec`",
                opened.job
            )));
        }
        Some(Start::Main(_)) => Some(("attach".to_owned(), Kind::Main(true))),
        Some(Start::Port(port)) => Some((format!("port {port}"), Kind::Port(port))),
        // Arguments can contain secrets, so only the program is audited.
        Some(Start::Exec(launch)) => Some((
            format!("exec {:.128}", launch.command.first().map_or("", String::as_str)),
            Kind::Exec(launch),
        )),
    };
    if let Some((what, _)) = &start {
        if is_new {
            opened.workers = workers(&view, all()?, &open.ranks)?;
        }
        let purpose = if open.purpose.is_empty() {
            String::new()
        } else {
            format!(" ({:.32})", open.purpose)
        };
        let what = format!("enter job {}: {what}{purpose}", job.id);
        let line = Witnessed { who: principal.to_string(), what, outcome: "done".into(), times: 1 };
        server.log.propose(&Principal::own("leader"), None, Command::Witness(vec![line])).await?;
    }
    if opened.workers.len() > all().map_or(0, Workers::ranks).max(job.spec.workers) as usize
        && (job.members.is_none() || all().is_ok())
    {
        return Err(Status::invalid_argument("resume: has more workers than the job"));
    }
    let workers = opened.workers.len() as u32;
    let start =
        start.map(|(_, kind)| v1::SessionSpec { kind: Some(kind), workers, ..Default::default() });
    let step = step.map(|number| StepId { job: job.id, number });
    Ok(Entry { server, principal, session, job: job.id, step, start, opened })
}

fn not_running(seen: &Seen<'_>, job: &Job) -> Status {
    let (label, reason) = (seen.label(job), seen.words().reason(job).sentence);
    Status::failed_precondition(format!("job {label} is not running: {reason}"))
}

/// The workers with these ranks, or all live workers.
fn workers(
    view: &Cluster,
    all: Workers<'_>,
    ranks: &[u32],
) -> Result<Vec<v1::SessionWorker>, Status> {
    let live = all.all().filter(|(_, worker)| worker.task.phase.live()).map(|(rank, _)| rank);
    let ranks: std::collections::BTreeSet<u32> =
        if ranks.is_empty() { live.collect() } else { ranks.iter().copied().collect() };
    let worker = |rank: u32| {
        if rank >= all.ranks() {
            return Err(Status::invalid_argument(format!(
                "rank: the job has ranks 0 to {}",
                all.ranks().saturating_sub(1)
            )));
        }
        let Worker { task, .. } = all.get(rank).ok_or_else(|| {
            Status::failed_precondition(format!(
                "the replica of worker {rank} is not running; see `rowen job replicas`"
            ))
        })?;
        let node = view.nodes().get(task.node).filter(|_| task.phase.live());
        let node = node.ok_or_else(|| {
            Status::failed_precondition(format!(
                "worker {rank} has exited; select another with --rank"
            ))
        })?;
        if node.liveness != Liveness::Up {
            return Err(Status::failed_precondition(format!(
                "cannot enter worker {rank}: {} is unreachable",
                node.name
            )));
        }
        Ok(v1::SessionWorker { rank, node: node.name.clone(), addr: node.addr.clone(), tasks: 1 })
    };
    ranks.into_iter().map(worker).collect()
}

impl Entry {
    /// The response for the current state.
    pub(super) fn describe(&self, view: &Cluster) -> Result<v1::SessionOpened, Status> {
        let step = self
            .step
            .map(|id| lookup::step(self.server.log.replica.archive(), view, id))
            .transpose()?
            .flatten();
        // After a restore, the number may belong to another step, while the client's own step is still running.
        let Some(step) = step.filter(|step| step.spec.session == self.session) else {
            return Ok(self.opened.clone());
        };
        let workers = step.parts.iter().map(|part| {
            let (node, addr) = view
                .nodes()
                .get(part.node)
                .map(|node| (node.name.clone(), node.addr.clone()))
                .unwrap_or_default();
            v1::SessionWorker { rank: part.rank, node, addr, tasks: part.tasks }
        });
        let (job, attempt) = (self.opened.job.clone(), self.opened.attempt);
        Ok(v1::SessionOpened {
            job,
            attempt,
            workers: workers.collect(),
            step: Some(convert::step_to_proto(view, &step)),
        })
    }
}
