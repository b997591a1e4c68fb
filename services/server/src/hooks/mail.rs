//! Runs the operator's mail program for each message that a job has requested. Only the leader runs it.
//!
//! Progress is recorded in the log, so a new leader resumes from that point, and may repeat the latest messages.

mod message;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::join_all;
use rowen_state::{Cluster, cluster::Ends, command::Command, model::JobId, scheduler::jobs::Mail};
use tokio::time::{Instant, sleep};
use tonic::Status;

use self::message::Message;
use crate::{
    consensus::{log::Log, state_machine::next_view},
    hooks::{self, Hooks},
    identity::principal::Principal,
    storage::archive::{self, archive_status},
};

/// The time between two log entries that record the leader's progress.
const PAUSE: Duration = Duration::from_secs(1);
/// The most programs that run at once, as in Slurm. A slow or failing message then delays few others.
const AT_ONCE: u64 = 64;
/// A message that could not be sent for this long is skipped.
const OLDEST_MS: u64 = 86_400_000;

/// Runs as long as the replica does.
pub(crate) async fn run(hooks: Arc<Hooks>) {
    let Some(program) = &hooks.config.mail_program else { return };
    let mut views = hooks.log.feed.views.clone();
    loop {
        let view = views.borrow_and_update().clone();
        let Ends { last, told } = *view.meta().mail;
        if told == last || hooks.leader.leading().is_none() {
            drop(view);
            let Ok(()) = next_view(&mut views).await else { return };
        } else if let Err(status) = send_some(&hooks, &view, program).await {
            tracing::warn!(why = status.message(), "mail is delayed");
            sleep(PAUSE).await;
        }
    }
}

async fn send_some(hooks: &Hooks, view: &Cluster, program: &str) -> Result<(), Status> {
    let (Ends { last, mut told }, began) = (*view.meta().mail, Instant::now());
    while told < last && began.elapsed() < PAUSE {
        let until = last.min(told + AT_ONCE);
        let mut by_job: BTreeMap<JobId, Vec<Message>> = BTreeMap::new();
        for number in told + 1..=until {
            if let Some(message) = message(&hooks.log, view, number)? {
                by_job.entry(message.job).or_default().push(message);
            }
        }
        join_all(by_job.values().map(|messages| send_in_order(hooks, program, messages))).await;
        told = until;
    }
    let sent = hooks.log.propose(&Principal::own("leader"), None, Command::MailSent(told)).await?;
    hooks.log.caught_up(sent.index).await // an older view would list the messages as unsent
}

async fn send_in_order(hooks: &Hooks, program: &str, messages: &[Message]) {
    for message in messages {
        let process = || {
            let mut process = tokio::process::Command::new(program);
            process.args(["-s", &message.subject, &message.recipients]);
            process.envs(message.variables.iter().map(|(name, value)| (name, value)));
            process
        };
        hooks::notify_with(process, "", &hooks.mail, |attempt, error| {
            let (job, of) = (message.job.0, hooks::HOOK_TRIES);
            tracing::warn!(job, attempt, of, "mail_program failed: {error:#}");
        })
        .await;
    }
}

/// The message with this number, unless it has expired or has no valid recipient.
fn message(log: &Log, view: &Cluster, number: u64) -> Result<Option<Message>, Status> {
    let archive = log.replica.archive();
    let mail = archive::archived::<Mail>(archive, &Cluster::mail_key(number))?;
    if mail.is_none() && archive.has_gap().map_err(archive_status)? {
        return Err(Status::unavailable("this replica is still fetching a part of its archive"));
    }
    let Some(mail) = mail.filter(|mail| mail.at_ms + OLDEST_MS > view.now_ms()) else {
        return Ok(None);
    };
    let Some(job) = archive::known(archive, view, mail.job)? else { return Ok(None) };
    let array = job.task_of.map(|task| archive::known(archive, view, task.array)).transpose()?;
    let message = Message::new(view, &mail, &job, array.flatten().as_ref());
    if message.is_none() {
        tracing::warn!(job = job.id.0, "no mail is sent, because the recipient is not valid");
    }
    Ok(message)
}
