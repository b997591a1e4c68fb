//! Converts job control options: arrays, dependencies and signals.

use rowen_api::v1;
use rowen_state::{
    model::{ArraySpec, Condition, FieldError, Signal},
    scheduler::jobs::{Control, ProgressDeadline, Warning},
};

use crate::given;

/// The condition of a dependency on all of the user's earlier jobs with the same name.
pub const SINGLETON: &str = "singleton";

/// Rejects the conditions that cannot be combined with `any`, which makes one satisfied dependency enough.
pub fn check_alternatives(after: &[v1::Dependency], any: bool) -> Result<(), FieldError> {
    if any && after.iter().any(|one| [SINGLETON, "same", "aftercorr"].contains(&&*one.condition)) {
        let problem = "singleton and aftercorr cannot be alternatives";
        return Err(FieldError::new("after", problem, "separate the dependencies with commas"));
    }
    Ok(())
}

/// Omits dependencies, because the caller must look up their jobs.
pub(super) fn control_from_proto(spec: &v1::JobSpec) -> Result<Control, FieldError> {
    let warning =
        |signal| Warning { signal: signal_from_proto(signal), before_ms: spec.signal_before_ms };
    check_alternatives(&spec.after, spec.any_dependency)?;
    Ok(Control {
        singleton: spec.after.iter().any(|one| one.condition == SINGLETON).into(),
        any_dependency: spec.any_dependency.into(),
        no_requeue: spec.no_requeue.into(),
        any_site: spec.any_site.into(),
        tolerance_ms: spec.tolerance_ms.into(),
        no_tolerance: (spec.no_tolerance && spec.tolerance_ms == 0).into(),
        failure_notice_ms: spec.failure_notice_ms.into(),
        idle_start_ms: spec.idle_start_ms.into(),
        has_port: (spec.port && spec.roles.is_empty()).into(),
        shares_logs: spec.share_logs.into(),
        checkpoint_resets_restarts: spec.checkpoint_resets_restarts.into(),
        checkpoint_on_notice: spec.checkpoint_on_notice.into(),
        progress: spec.progress.as_ref().map(progress_from_proto).into(),
        array: given(spec.array.as_str()).map(array_from_proto).transpose()?,
        whole_array: None.into(),
        roles: None.into(),
        member_of_role: None.into(),
        after: Vec::new(),
        keep_waiting: spec.keep_waiting,
        begin_ms: given(spec.begin_ms),
        held: spec.held,
        requeue_at_limit: spec.requeue_at_limit,
        warning: spec.signal.map(warning),
        never_preemptible: (spec.never_preemptible && !spec.preemptible).into(),
    })
}

fn progress_from_proto(deadline: &v1::ProgressDeadline) -> Box<ProgressDeadline> {
    Box::new(ProgressDeadline {
        timeout_ms: deadline.timeout_ms,
        restarts: deadline.restarts,
        diagnostic: deadline.diagnostic.clone(),
        diagnostic_timeout_ms: given(deadline.diagnostic_timeout_ms).unwrap_or(60_000),
    })
}

/// Parses a dependency condition by its name in Rowen or in Slurm.
pub fn condition_from_proto(word: &str) -> Result<Condition, FieldError> {
    let found = Condition::WORDS.into_iter().find(|(_, own, slurm)| [*own, *slurm].contains(&word));
    let fix = "use ok, any, not-ok, started or same";
    Ok(found.ok_or_else(|| FieldError::new("after", format!("unknown condition {word:?}"), fix))?.0)
}

/// Converts a signal and its recipients.
pub fn signal_from_proto(v1::Signal { number, to_children }: v1::Signal) -> Signal {
    Signal { number, to_children }
}

/// Parses array indexes. A step needs a range: `1:10` would otherwise be the single index 1.
fn array_from_proto(text: &str) -> Result<ArraySpec, FieldError> {
    let array = text.parse()?;
    let mut steps = text.split([',', '%', '[', ']']).filter_map(|part| part.split_once(':'));
    match steps.find(|(range, _)| !range.contains('-')) {
        None => Ok(array),
        Some((first, step)) => Err(FieldError::new(
            "array",
            format!("{first}:{step} has a step but no range"),
            format!("use {first}-{step} for a range, or 1-7:2 for a range with a step"),
        )),
    }
}
