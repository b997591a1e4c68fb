//! Applies a backoff to consecutive launch failures caused by this node.
//!
//! These failures do not count against the job. The leader requeues the job and may immediately place it on this node
//! again, so each failure is reported after a longer delay than the previous one.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use tokio::{sync::mpsc, time::sleep};

use crate::{
    cause::EndCause,
    core::{Phase, TaskKey},
    events::Event,
    released::{AccountError, NOT_LAUNCHED},
};

const PAUSE_MIN_MS: u64 = 100;
const PAUSE_MAX_MS: u64 = 10_000;

/// The number of failures since the last successful launch.
#[derive(Debug, Clone, Default)]
pub(super) struct Failures(Arc<AtomicU32>);

impl Failures {
    /// Resets the count after a successful launch.
    pub(super) fn forget(&self) {
        self.0.store(0, Ordering::Relaxed);
    }

    /// Counts a failure, and reports the task as lost to the main loop after the backoff.
    pub(super) fn tell(&self, key: TaskKey, error: &anyhow::Error, events: mpsc::Sender<Event>) {
        let loss = self.loss(key, error);
        tokio::spawn(async move {
            let _ = events.send(Event::Task(key, loss.await)).await;
        });
    }

    /// Counts a failure, and resolves to the task's final phase after the backoff.
    pub(super) fn loss(
        &self,
        key: TaskKey,
        error: &anyhow::Error,
    ) -> impl Future<Output = Phase> + use<> {
        let (message, cause) = describe(error);
        let pause_ms = pause_ms(self.0.fetch_add(1, Ordering::Relaxed));
        tracing::warn!(?key, %message, "a launch failed");
        async move {
            sleep(Duration::from_millis(pause_ms)).await;
            Phase::Lost { message, cause }
        }
    }
}

/// The message and the cause of a task that is lost because its launch failed with `error`.
pub(super) fn describe(error: &anyhow::Error) -> (String, EndCause) {
    let cause = match error.downcast_ref() {
        Some(
            AccountError::Missing { .. }
            | AccountError::System { .. }
            | AccountError::IdInUse { .. }
            | AccountError::Refused(_),
        ) => EndCause::NoAccount,
        Some(
            AccountError::Timeout
            | AccountError::Directory { .. }
            | AccountError::Unreachable { .. },
        ) => EndCause::AccountFailed,
        None => EndCause::NotLaunched,
    };
    (format!("{NOT_LAUNCHED}{error:#}"), cause)
}

fn pause_ms(before: u32) -> u64 {
    match before {
        0 => 0,
        before => (PAUSE_MIN_MS << before.min(16)).min(PAUSE_MAX_MS),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::user;

    #[test]
    fn a_failed_launch_has_a_cause() {
        let check = |error: anyhow::Error, expect: EndCause| {
            let (message, cause) = describe(&error);
            assert_eq!(cause, expect, "{message}");
        };
        let find = |rule, name| user::find(&user::Name::of(rule, "lab", name).unwrap());
        check(find("{user}", "no-such-user").unwrap_err(), EndCause::NoAccount);
        check(find("{user}", "root").unwrap_err(), EndCause::NoAccount);
        let file = tempfile::NamedTempFile::new().unwrap();
        let prepared = user::prepare(&find("root", "").unwrap(), file.path(), &mut []);
        check(prepared.unwrap_err(), EndCause::AccountFailed);
        check(anyhow::anyhow!("elapsed").context(AccountError::Timeout), EndCause::AccountFailed);
        check(anyhow::anyhow!("the disk is full"), EndCause::NotLaunched);
    }

    #[test]
    fn each_failure_waits_longer() {
        let pauses = [0, 1, 2, 3, 6, 7, u32::MAX].map(pause_ms);
        assert_eq!(pauses, [0, 200, 400, 800, 6_400, 10_000, 10_000]);
    }
}
