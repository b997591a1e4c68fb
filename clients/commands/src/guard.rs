//! Implements `--dry-run` and the confirmation for the commands that can stop running work or discard data.
//!
//! The commands themselves contain no code for this. The client withholds their changes, and passes the result of a dry
//! run to the [`reviewer`]. `commands.rs` lists the guarded commands.

mod commands;
pub(crate) mod flags;

use std::io;

use rowen_api::v1::{
    DryRunEffect, DryRunRejection, DryRunResponse, GuardedRequest, guarded_request::Kind,
};
use rowen_client::{CallError, Reviewer, may_pass};
use rowen_terminal::{Printable, note};
use serde::Serialize;
use tonic::{Code, Status};

use self::flags::GuardArgs;
use crate::output::Output;

/// The most effects that a confirmation lists.
const PROMPT_LINES: usize = 20;

/// Ends a command after a successful dry run. The exit code is 0.
#[derive(Debug, thiserror::Error)]
#[error("the dry run has ended")]
pub(crate) struct DryRunEnded;

/// The output of `--dry-run`.
#[derive(Serialize)]
struct DryRunView<'a> {
    /// The first field, so that it provides the rows of `-o csv`.
    effects: &'a [DryRunEffect],
    dry_run: bool,
    omitted: u64,
    warnings: &'a [String],
}

/// `None` if the command sends its changes without a review, as it does in scripts.
pub(crate) fn reviewer(guard: GuardArgs, out: Output) -> Option<Reviewer> {
    if guard.is_dry_run() {
        return Some(Box::new(move |_, result| report(out, &result?)));
    }
    guard.asks().then(|| -> Reviewer {
        Box::new(|requests, result| question(requests, result)?.map_or(Ok(()), |text| ask(&text)))
    })
}

/// Guards a command that does not call a cluster. `check` makes its checks, and describes its effects.
pub(crate) fn review_local(
    guard: GuardArgs,
    out: Output,
    check: impl FnOnce() -> anyhow::Result<Vec<String>>,
) -> anyhow::Result<()> {
    let Some(reviewer) = reviewer(guard, out) else { return Ok(()) };
    let effect =
        |message| DryRunEffect { kind: "cluster".to_owned(), message, ..Default::default() };
    let effects = check()?.into_iter().map(effect).collect();
    reviewer(&[], Ok(DryRunResponse { effects, ..DryRunResponse::default() }))
}

/// Asks whether to continue after `statement`, and fails unless the answer is yes.
pub(crate) fn confirm(statement: &str) -> anyhow::Result<()> {
    ask(&format!("{statement} Continue? [y/N]").into())
}

fn ask(question: &Printable) -> anyhow::Result<()> {
    note(question);
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    anyhow::ensure!(
        ["y", "yes"].contains(&&*answer.trim().to_lowercase()),
        "cancelled; nothing was changed"
    );
    Ok(())
}

/// Prints a dry run. Always fails, with the command's own error or with [`DryRunEnded`], so that nothing is sent.
fn report(out: Output, result: &DryRunResponse) -> anyhow::Result<()> {
    let DryRunResponse { effects, omitted, rejections, warnings } = result;
    warnings.iter().for_each(|warning| note(&format!("warning: {warning}")));
    if rejections.is_empty() || !effects.is_empty() {
        out.emit(&DryRunView { dry_run: true, effects, omitted: *omitted, warnings }, |_| {
            let heading = match effects.is_empty() {
                true => "Dry run: nothing was changed. The command would not stop or discard anything now.",
                false => "Dry run: nothing was changed. The command would:",
            };
            Printable::lines([heading.to_owned()].into_iter().chain(lines(result, usize::MAX)))
        })?;
    }
    let Some((first, others)) = rejections.split_first() else { return Err(DryRunEnded.into()) };
    others.iter().for_each(|other| note(&format!("error: {}", other.message)));
    Err(error(first).into())
}

fn error(rejection: &DryRunRejection) -> CallError {
    let mut status = Status::new(Code::from(rejection.code), &rejection.message);
    let reason = Some(&rejection.reason_code).filter(|code| !code.is_empty());
    if let Some(reason) = reason.and_then(|code| code.parse().ok()) {
        status.metadata_mut().insert(rowen_api::REASON_KEY, reason);
    }
    status.into()
}

/// The text of the confirmation, or `None` if none is needed. The real requests report their own rejections.
fn question(
    requests: &[GuardedRequest],
    result: Result<DryRunResponse, CallError>,
) -> Result<Option<Printable>, CallError> {
    let is_one_job = matches!(requests, [GuardedRequest { kind: Some(kind) }] if matches!(
        kind,
        Kind::CancelJob(_) | Kind::RequeueJob(_) | Kind::ChangeJob(_) | Kind::SignalStep(_)
    ));
    let mut text = match result {
        Ok(result) if result.effects.len() <= usize::from(is_one_job) => return Ok(None),
        Ok(result) => ["This command will:".to_owned()]
            .into_iter()
            .chain(lines(&result, PROMPT_LINES))
            .chain(
                result
                    .warnings
                    .iter()
                    .take(PROMPT_LINES)
                    .map(|warning| format!("warning: {warning}")),
            )
            .collect(),
        Err(error) if is_unavailable(&error) => return Err(error),
        Err(_) if is_one_job => return Ok(None),
        Err(error) => vec![format!(
            "This command may stop jobs or discard data, and its effects cannot be shown: {error}."
        )],
    };
    text.push("Continue? [y/N]".to_owned());
    Ok(Some(Printable::lines(text)))
}

/// Whether the real requests would fail like the dry run. They may succeed if the dry run has only timed out.
fn is_unavailable(error: &CallError) -> bool {
    match error {
        CallError::Refused { status } => may_pass(status),
        CallError::Silent { .. } => false,
        _ => true,
    }
}

fn lines(result: &DryRunResponse, most: usize) -> impl Iterator<Item = String> {
    let more = result.effects.len().saturating_sub(most) as u64 + result.omitted;
    let listed = result.effects.iter().take(most).map(|effect| format!("  {}", effect.message));
    listed
        .chain((more > 0).then(|| format!("  and {more} more")))
        .chain(rowen_views::impact(result))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn effects(count: usize) -> Result<DryRunResponse, CallError> {
        let effect = DryRunEffect { message: "stop\x1b[8m".into(), ..DryRunEffect::default() };
        Ok(DryRunResponse { effects: vec![effect; count], ..DryRunResponse::default() })
    }

    fn asked(kind: Kind, result: Result<DryRunResponse, CallError>) -> Option<Printable> {
        question(&[GuardedRequest { kind: Some(kind) }], result).unwrap()
    }

    #[test]
    fn a_confirmation_is_needed_for_any_effect_beyond_one_named_job() {
        let (cancel, drain) =
            (|| Kind::CancelJob(Default::default()), || Kind::DrainNode(Default::default()));
        assert!(asked(drain(), effects(0)).is_none() && asked(drain(), effects(1)).is_some());
        assert!(asked(cancel(), effects(1)).is_none() && asked(cancel(), effects(2)).is_some());
        let failed = || Err(Status::internal("").into());
        assert!(asked(cancel(), failed()).is_none() && asked(drain(), failed()).is_some());
    }

    #[test]
    fn a_dry_run_that_times_out_does_not_prevent_the_command() {
        let silent = CallError::Silent { addr: "a:1".into(), patience: Default::default() };
        let text = asked(Kind::DrainNode(Default::default()), Err(silent)).unwrap();
        assert!(text.contains("cannot be shown: no response") && text.ends_with("[y/N]"));
        assert!(question(&[], Err(Status::unavailable("no leader").into())).is_err());
    }

    #[test]
    fn a_confirmation_is_short_and_escaped() {
        let text = asked(Kind::DrainNode(Default::default()), effects(25)).unwrap();
        assert!(text.ends_with("  and 5 more\nContinue? [y/N]") && !text.contains('\x1b'));
    }
}
