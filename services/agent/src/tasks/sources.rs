//! Makes a task wait until the leader has fixed the versions of its cached files, and proposes versions meanwhile.
//!
//! Every worker can propose, so that no gang depends on one agent. The leader keeps the first proposal.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Context, ensure};
use rowen_api::v1::{DesiredTask, KeyedFile, SourceReport};
use tokio::{
    sync::{mpsc, watch},
    time::sleep,
};

use crate::{core::TaskKey, events::Event, launch::cache::Cache, user, wire};

/// The time for which the other workers leave the source to rank 0, so that a large gang does not flood it.
const HEAD_START: Duration = Duration::from_secs(3);
const RESEND: Duration = Duration::from_secs(1);

/// The latest files of a task.
pub(super) type Files = watch::Receiver<Vec<KeyedFile>>;

/// The tasks that wait for versions.
#[derive(Default)]
pub(super) struct Waiting(BTreeMap<TaskKey, watch::Sender<Vec<KeyedFile>>>);

impl Waiting {
    pub(super) fn watch(&mut self, task: &DesiredTask) -> Files {
        let (sender, files) = watch::channel(task.cache.clone());
        if !are_resolved(&task.cache) {
            self.0.insert(wire::key(task), sender);
        }
        files
    }

    /// Applies a new desired state.
    pub(super) fn want(&mut self, tasks: &BTreeMap<TaskKey, DesiredTask>) {
        self.0.retain(|key, sender| match tasks.get(key) {
            Some(task) if are_resolved(&task.cache) => {
                sender.send_replace(task.cache.clone());
                false
            }
            _ => !sender.is_closed(),
        });
    }
}

/// Returns the files with their versions, and the cache that provides them. Paths are opened as `user`.
pub(super) async fn agree(
    cache: &Cache,
    mut files: Files,
    (key, user): (TaskKey, Option<&user::Name>),
    events: &mpsc::Sender<Event>,
) -> anyhow::Result<(Cache, Vec<KeyedFile>)> {
    let first = files.borrow().clone();
    let agreed = async { files.wait_for(|files| are_resolved(files)).await.map(|it| it.clone()) };
    let resolved = tokio::select! {
        biased;
        resolved = agreed => resolved.context("the agent has shut down")?,
        error = Box::pin(propose(cache, &first, (key, user), events)) => return Err(error),
    };
    ensure!(resolved.len() == first.len(), "cache: the leader has withdrawn the task's files");
    Ok((cache.with_drafts(&first, &resolved), resolved))
}

/// Returns only after a failure.
async fn propose(
    cache: &Cache,
    files: &[KeyedFile],
    (key, user): (TaskKey, Option<&user::Name>),
    events: &mpsc::Sender<Event>,
) -> anyhow::Error {
    if key.rank > 0 {
        sleep(HEAD_START).await;
    }
    let sources = match cache.resolve(files, user).await {
        Ok(sources) => sources,
        Err(error) => return error,
    };
    let report =
        SourceReport { allocation: key.allocation, epoch: Some(wire::epoch(&key)), sources };
    while events.send(Event::Sources(report.clone())).await.is_ok() {
        sleep(RESEND).await;
    }
    anyhow::anyhow!("the agent has shut down")
}

fn are_resolved(files: &[KeyedFile]) -> bool {
    files.iter().all(|file| !file.is_unresolved)
}
