//! Reads the logs of a job with roles. A worker's log consists of all attempts of its replica within the job's attempt,
//! so that a client that reconnects finds the same lines again.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::ready,
    ops::RangeInclusive,
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt as _, stream::FuturesUnordered};
use rowen_api::v1;
use rowen_raft::task;
use rowen_state::{
    Cluster,
    model::JobId,
    scheduler::{
        jobs::Job,
        roles::{JobRole, ReplicaIndex, RoleReplica},
        steps::JobStep,
    },
};
use tokio::sync::mpsc;
use tonic::Status;

use super::{logs, lookup, tenant::Seen};
use crate::{
    identity::principal::Principal,
    server::Server,
    services::{
        logs::{Source, check_count, merge},
        shared::{Answers, answers},
    },
    storage::archive,
};

/// The interval at which a call that follows the log looks for replicas that have started.
const POLL_PERIOD: Duration = Duration::from_millis(200);

type Lines = mpsc::Sender<Result<v1::LogLine, Status>>;

#[derive(Clone)]
struct Reader {
    /// The only member that is read, if any.
    only: Option<u32>,
    server: Arc<Server>,
    principal: Principal,
    job: JobId,
    attempt: u32,
    step: Option<JobStep>,
    request: v1::ReadLogsRequest,
}

pub(super) fn read(
    server: &Arc<Server>,
    seen: &Seen<'_>,
    id: JobId,
    request: v1::ReadLogsRequest,
) -> Result<Answers<v1::LogLine>, Status> {
    let job = lookup::get(server.log.replica.archive(), seen, id, &request.id)?;
    let (attempt, step) = logs::attempt_and_step(server, seen, &job, &request)?;
    if attempt < job.attempt
        && let Some((_, role, _)) = members(&job).find(|(_, role, _)| role.restarts_alone)
    {
        let example = format!("{}_{}_0", seen.label(&job), role.name);
        return Err(Status::failed_precondition(format!(
            "attempt: replicas count their own attempts; select one, for example {example}"
        )));
    }
    let workers: u32 = members(&job).map(|(_, role, _)| role.workers).sum();
    if request.rank.is_some_and(|rank| rank >= workers) {
        return Err(logs::no_such_rank(seen, &job, attempt, workers as usize));
    }
    let reader = Reader {
        only: None,
        server: server.clone(),
        principal: seen.principal.clone(),
        job: id,
        attempt,
        step,
        request,
    };
    check_count((0..workers).filter(|rank| reader.wants(&job, *rank)).count())?;
    let (sender, receiver) = mpsc::channel(64);
    if reader.request.follow {
        reader.start(sender);
    } else {
        let start = |(index, ..): (u32, &JobRole, &RoleReplica)| {
            let (sender, queue) = mpsc::channel(64);
            Reader { only: Some(index), ..reader.clone() }.start(sender);
            queue
        };
        let wanted = members(&job).filter(|(_, role, member)| reader.wants_any(&job, role, member));
        merge(wanted.map(start).collect(), sender);
    }
    Ok(answers(receiver))
}

fn members(job: &Job) -> impl Iterator<Item = (u32, &JobRole, &RoleReplica)> {
    let all = job.members.iter().flat_map(|members| members.ranked());
    all.filter_map(|(index, member)| {
        Some((index, job.spec.roles()?.all.get(ReplicaIndex::of(index).role)?, member))
    })
}

impl Reader {
    fn start(self, sender: Lines) {
        task::spawn(Box::pin(async move {
            tokio::select! {
                result = self.run(&sender) => if let Err(status) = result {
                    let _ = sender.send(Err(status)).await;
                },
                () = sender.closed() => {}
            }
        }));
    }

    fn wants_any(&self, job: &Job, role: &JobRole, member: &RoleReplica) -> bool {
        (0..role.workers).any(|rank| self.wants(job, member.first_rank + rank))
    }

    fn wants(&self, job: &Job, rank: u32) -> bool {
        self.request.rank.is_none_or(|only| only == rank)
            && logs::has_log(job, self.step.as_ref(), rank)
    }

    async fn run(&self, lines: &Lines) -> Result<(), Status> {
        let (mut reads, mut busy) = (FuturesUnordered::new(), BTreeSet::new());
        let mut next_attempts: BTreeMap<u32, u32> = BTreeMap::new();
        loop {
            let follows = {
                let view = self.server.log.view();
                let Some(job) = archive::known(self.server.log.replica.archive(), &view, self.job)?
                else {
                    return Ok(());
                };
                for (index, role, member) in
                    members(&job).filter(|(index, ..)| self.only.is_none_or(|only| only == *index))
                {
                    let attempts = self.attempts(&view, &job, role, member);
                    let next = next_attempts.entry(index).or_default();
                    let attempt = (*next).max(*attempts.start());
                    if attempts.contains(&attempt)
                        && self.wants_any(&job, role, member)
                        && busy.insert(index)
                    {
                        *next = attempt + 1;
                        let (name, stream) = self.open(&view, &job, role, member, attempt)?;
                        reads.push(async move { (index, forward(name, stream, lines).await) });
                    }
                }
                self.request.follow
                    && self.step.is_none()
                    && view.workers_of(self.job, self.attempt).is_some()
            };
            if reads.is_empty() && !follows {
                return Ok(());
            }
            tokio::select! {
                Some((index, result)) = reads.next() => {
                    result?;
                    busy.remove(&index);
                }
                () = tokio::time::sleep(POLL_PERIOD), if follows => {}
            }
        }
    }

    /// The attempts of a member that have logs, as far as the request selects them.
    fn attempts(
        &self,
        view: &Cluster,
        job: &Job,
        role: &JobRole,
        member: &RoleReplica,
    ) -> RangeInclusive<u32> {
        let row = view.jobs().get(member.id);
        let is_launched = |row: &&Job| {
            view.allocation_of(row.id, row.attempt).is_some_and(|own| !*own.service.is_deferred)
        };
        let latest = row.filter(is_launched).map_or(member.last_attempt, |row| row.attempt);
        // A member that restarts with its job has one attempt for each of the job's.
        let earlier = if role.restarts_alone {
            0
        } else {
            member.first_attempt.saturating_sub(job.attempt - self.attempt)
        };
        match job.attempt == self.attempt {
            true if self.request.tail_lines > 0 || self.step.is_some() => {
                member.first_attempt.max(latest)..=latest
            }
            true => member.first_attempt..=latest,
            false => earlier.max(1)..=earlier,
        }
    }

    fn open(
        &self,
        view: &Cluster,
        job: &Job,
        role: &JobRole,
        member: &RoleReplica,
        attempt: u32,
    ) -> Result<(String, Answers<v1::LogLine>), Status> {
        let seen = Seen { view, principal: &self.principal };
        let row =
            lookup::get(self.server.log.replica.archive(), &seen, member.id, &self.request.id)?;
        let nodes = (0..).zip(logs::nodes(&self.server, &seen, &row, attempt)?);
        let sources = nodes.filter(|(rank, _)| self.wants(job, member.first_rank + rank)).map(
            |(rank, node)| {
                Source::new(
                    view,
                    member.first_rank + rank,
                    node,
                    logs::read_log(&row, (attempt, rank), self.step.as_ref(), &self.request),
                )
            },
        );
        let stream = crate::services::logs::read(&self.server, &self.principal, sources.collect())?;
        // A replica that was stopped while it waited for another role has no log, which its agent reports as an error.
        let never_ran = !role.after.is_empty() && row.running_ms.is_none();
        let stream = stream.filter(move |line| {
            ready(!(never_ran && line.as_ref().is_ok_and(|line| line.stream == "rowen")))
        });
        Ok((row.part_name().unwrap_or_default(), Box::pin(stream)))
    }
}

async fn forward(
    replica: String,
    mut stream: Answers<v1::LogLine>,
    lines: &Lines,
) -> Result<(), Status> {
    while let Some(line) = stream.next().await {
        let _ = lines.send(Ok(v1::LogLine { replica: replica.clone(), ..line? })).await;
    }
    Ok(())
}
