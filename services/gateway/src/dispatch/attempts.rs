//! Decides whether a request or a line of a batch is sent again after an instance has failed it.

use std::{
    io::{self, ErrorKind},
    sync::{Arc, atomic::Ordering::Relaxed},
};

use crate::{
    dispatch::{
        Dispatcher,
        quarantine::{MAX_VICTIMS, is_down},
    },
    failure::Failure,
    instances::{instance::Instance, tunnel::LINK_FAULT},
};

/// How long other instances are preferred after a failed connection.
const AVOID_MS: u64 = 1_000;
/// The limit if instances are only busy, or if a line keeps returning to the only instance.
const MAX_FAILURES: u32 = 6;

#[derive(Default)]
pub(crate) struct Attempts {
    /// The instances that have failed the request since it last made progress.
    pub(crate) failed: Vec<u64>,
    /// The instances whose failure the request may have caused. After progress, one counts only if it has not survived.
    pub(super) victims: Vec<Arc<Instance>>,
    /// The instance of the latest attempt.
    pub(crate) latest: Option<Arc<Instance>>,
    /// Whether that instance had already failed its test.
    was_broken: bool,
    /// Whether it had already failed another request.
    had_erred: bool,
    /// Whether a link between sites has failed the request since it last made progress.
    has_lost_link: bool,
    /// The failures that neither a preemption nor a failed test explains.
    pub(crate) failures: u32,
    /// Whether the request was running on an instance when that instance began to fail.
    pub(crate) is_suspect: bool,
}

impl Attempts {
    pub(crate) fn start(&mut self, instance: &Arc<Instance>) {
        (self.latest, self.was_broken) = (Some(instance.clone()), instance.health.has_failed());
        self.had_erred = instance.health.has_erred.load(Relaxed);
    }

    /// Notes that the latest attempt has failed. Returns whether the request may have caused that.
    ///
    /// `why` never contains a prompt or an answer.
    pub(crate) fn fail(&mut self, dispatcher: &Dispatcher, request: &str, why: &io::Error) -> bool {
        let Some(instance) = self.latest.take() else { return false };
        tracing::info!(request, instance = instance.id, "an instance failed a request: {why}");
        // The link can heal, and the site can have another gateway, so the instance gets a second chance.
        if why.kind() != LINK_FAULT || std::mem::replace(&mut self.has_lost_link, true) {
            self.failed.push(instance.id);
        }
        if matches!(why.kind(), ErrorKind::ConnectionRefused | LINK_FAULT) {
            instance.avoided_until_ms.store(dispatcher.clock.uptime_ms() + AVOID_MS, Relaxed);
            return false;
        }
        // Many instances can stop at once, for example in a preemption.
        let is_listed = dispatcher
            .catalog
            .read()
            .instances
            .get(instance.id)
            .is_some_and(|it| !it.row.is_leaving);
        if self.was_broken || !(is_listed || instance.health.is_abandoned.load(Relaxed)) {
            return false;
        }
        self.excuse_preemptions();
        self.failures += 1;
        dispatcher.inspector.suspect(&instance);
        if why.kind() != ErrorKind::ResourceBusy {
            instance.health.has_erred.store(true, Relaxed);
            self.is_suspect |= !self.had_erred;
            self.victims.retain(|it| it.id != instance.id);
            self.victims.push(instance);
        }
        true
    }

    /// Forgets the failures that have turned out to be preemptions. Without a drain delay, an engine can exit before the
    /// catalog announces that.
    pub(crate) fn excuse_preemptions(&mut self) {
        let excused =
            self.victims.extract_if(.., |it| it.health.is_preempted.load(Relaxed)).count();
        self.failures = self.failures.saturating_sub(excused as u32);
        self.is_suspect &= !self.victims.is_empty();
    }

    /// Notes that a stream has advanced, so that every instance may be tried again.
    pub(crate) fn note_progress(&mut self) {
        self.failed.clear();
        (self.failures, self.has_lost_link) = (0, false);
    }

    /// Whether a client's automatic retry could break further instances.
    pub(crate) fn may_be_harmful(&self) -> bool {
        self.victims.iter().filter(|it| self.failed.contains(&it.id) || is_down(it)).count()
            >= MAX_VICTIMS
    }

    pub(crate) fn are_used_up(&self) -> bool {
        self.may_be_harmful() || self.failures >= MAX_FAILURES
    }

    /// The error for a request that no instance has answered.
    pub(crate) fn failure(&self) -> Failure {
        let failure = Failure::new(
            502,
            "engine_failed",
            "the model's instances failed to answer; send the request again",
        );
        match self.may_be_harmful() {
            true => failure.without_retry(
                "two of the model's instances failed on this request, which may be the cause"
                    .into(),
            ),
            false => failure,
        }
    }
}

/// The error for an engine's status code. An engine that is only busy has not failed.
pub(crate) fn status_error(status: u16) -> io::Error {
    let kind = if matches!(status, 429 | 503) { ErrorKind::ResourceBusy } else { ErrorKind::Other };
    io::Error::new(kind, format!("it returned status {status}"))
}
