//! Determines whether a job has started or can never start, and waits for either.

use rowen_api::v1::{Job, JobState, Reason, reason_field::Value};
use rowen_client::CallError;
use rowen_terminal::note;
use rowen_views::has_ended;

use super::session::Session;

/// Waits until the job has started or finished, or can never start.
pub(super) async fn until_started(session: &mut Session, id: &str) -> Result<(), CallError> {
    let mut is_untold = session.out.is_text();
    let is_settled = |job: &Job| {
        let is_settled = started(job) || has_ended(job.state()) || never_starts(job);
        if !is_settled && std::mem::take(&mut is_untold) {
            note(&format!("waiting for job {id} to start"));
        }
        is_settled
    };
    session.client.watch_until(id, is_settled).await.map(drop)
}

pub(super) fn started(job: &Job) -> bool {
    matches!(job.state(), JobState::Running | JobState::Stopping)
}

/// Whether a job cannot start on the fabric and within the limits as they are, or waits for what its parent can no longer do.
pub(super) fn never_starts(job: &Job) -> bool {
    const CODES: [&str; 6] = [
        "too_large",
        "no_such_model",
        "no_such_labels",
        "too_many_gpus",
        "no_such_host",
        "dependency_never_satisfied",
    ];
    job.why.as_ref().is_some_and(|why| CODES.contains(&why.code.as_str()) || is_above_limit(why))
}

/// Whether a job alone needs more GPUs than its queue or its user may have, so that no end of another job helps it.
fn is_above_limit(why: &Reason) -> bool {
    let number = |name: &str| match why.fields.iter().find(|field| field.name == name)?.value {
        Some(Value::Number(number)) => Some(number),
        _ => None,
    };
    matches!(why.code.as_str(), "over_limit" | "over_user_limit")
        && number("more_gpus").zip(number("limit_gpus")).is_some_and(|(more, limit)| more > limit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_job_that_alone_is_above_a_limit_never_starts() {
        let check = |code: &str, numbers: &[(&str, i64)], expect: bool| {
            let fields = numbers.iter().map(|&(name, number)| rowen_api::v1::ReasonField {
                name: name.to_owned(),
                value: Some(Value::Number(number)),
            });
            let why =
                Reason { code: code.to_owned(), fields: fields.collect(), event: String::new() };
            assert_eq!(
                never_starts(&Job { why: Some(why), ..Job::default() }),
                expect,
                "{code} {numbers:?}"
            );
        };
        for code in ["over_limit", "over_user_limit"] {
            check(code, &[("limit_gpus", 4), ("more_gpus", 5)], true);
            check(code, &[("limit_gpus", 4), ("more_gpus", 4)], false);
            check(code, &[], false);
        }
    }
}
