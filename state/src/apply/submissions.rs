//! Applies a batch of submissions. It adds no rule: each job takes the path of a single submission.

use crate::{
    Cluster,
    command::{Command, Entry, Submission},
    model::{Outcome, Reply},
};

impl Cluster {
    pub(super) fn submit_jobs(
        &mut self,
        batch: &Entry,
        jobs: &[Submission],
        outcome: &mut Outcome,
    ) -> Reply {
        let (at_ms, principal) = (batch.at_ms, batch.principal.clone());
        let mut single = Entry { at_ms, principal, request: None, command: Command::Tick };
        let results = jobs.iter().map(|Submission { request, spec }| {
            single.request.clone_from(request);
            single.command = Command::SubmitJob(spec.clone());
            let answer = self.answer(&single, outcome);
            // An array creates its first tasks here, so jobs get the same IDs as they would in separate entries.
            self.review_due(outcome);
            answer.map(|reply| if let Reply::Job(id) = reply { Some(id) } else { None })
        });
        Reply::Jobs(results.collect())
    }
}
