//! Messages about the limits on the number, size and GPU-hours of jobs. Each names the flag that sets its limit.

use crate::{
    messages::{AsField, Field, Told, Words, say, why::time},
    model::{Excess, JobId, LimitKind, LimitPeriod, QueueId},
    scheduler::{accounting::HOUR_MS, teams::Teams},
};

const SHORTEN: &str = "so shorten it with `rowen job set --time-limit`";

/// GPU-milliseconds as GPU-hours with up to two decimals, or as GPU-seconds if they are less than an hour.
fn gpu_hours(gpu_ms: u64) -> String {
    if gpu_ms < HOUR_MS {
        return format!("{} GPU-seconds", gpu_ms.div_ceil(1_000));
    }
    let hundredths = (u128::from(gpu_ms) * 100).div_ceil(HOUR_MS.into());
    let text = format!("{}.{:02}", hundredths / 100, hundredths % 100);
    let plural = if hundredths == 100 { "" } else { "s" };
    format!("{} GPU-hour{plural}", text.trim_end_matches('0').trim_end_matches('.'))
}

/// For example, `2 running jobs for this user (--user-max-running)`.
fn limit((kind, of_user): (LimitKind, bool), most: u64, period: LimitPeriod) -> String {
    let (plural, whose) =
        (if most == 1 { "" } else { "s" }, if of_user { "for this user" } else { "for all users" });
    let amount = match kind {
        LimitKind::Gpus => format!("{most} GPU{plural} {whose}"),
        LimitKind::Running => format!("{most} running job{plural} {whose}"),
        LimitKind::Submitted => format!("{most} submitted job{plural} {whose}"),
        LimitKind::JobGpus => format!("{most} GPU{plural} per job"),
        LimitKind::JobNodes => format!("{most} node{plural} per job"),
        LimitKind::Budget if period == LimitPeriod::Total => format!("{} {whose}", gpu_hours(most)),
        LimitKind::Budget => format!("{} a {} {whose}", gpu_hours(most), period.as_str()),
    };
    format!("{amount} ({})", kind.flag(of_user))
}

/// The problem and the fix for a job without a time limit. `holder` is `queue` or `team`.
pub(super) fn needs_time_limit(holder: &str, name: &str) -> (String, String) {
    (
        format!("{holder} {name} has a GPU-hour budget, so a job with GPUs needs a time limit"),
        "set one, for example with -t 4h".to_owned(),
    )
}

/// The problem and the fix for a request that needs more than is left of a limit.
pub(super) fn refusal(
    (holder, name): (&str, &str),
    (kind, of_user): (LimitKind, bool),
    [most, needs, left]: [u64; 3],
) -> (String, String) {
    let (detail, fix) = match kind {
        LimitKind::Submitted
            if most == 0 && (holder, name) == ("team", crate::scheduler::teams::DEFAULT_TEAM) =>
        {
            (", and you are in no other team".into(), "ask an operator or a team's lead to add you")
        }
        LimitKind::Submitted | LimitKind::Running if most == 0 => {
            (String::new(), "use another {holder}, or ask an operator to raise the limit")
        }
        LimitKind::Submitted | LimitKind::Running if needs > 1 => (
            format!(", and has room for {left} of these {needs} tasks"),
            "submit a smaller array, or wait until jobs finish",
        ),
        LimitKind::Submitted | LimitKind::Running => {
            (String::new(), "wait until a job finishes, or cancel one")
        }
        LimitKind::Gpus | LimitKind::JobGpus => (
            format!(", and the job can use {needs}"),
            "request fewer GPUs or exclusive nodes, or use another {holder}",
        ),
        LimitKind::JobNodes => (
            format!(", and the job can use {needs}"),
            "request fewer nodes or workers, or use another {holder}",
        ),
        LimitKind::Budget => (
            format!("; the extension needs {}, and {} are left", gpu_hours(needs), gpu_hours(left)),
            "request less time, or ask an operator to raise the budget",
        ),
    };
    (
        format!(
            "{holder} {name} allows {}{detail}",
            limit((kind, of_user), most, LimitPeriod::Total)
        ),
        fix.replace("{holder}", holder),
    )
}

impl Words<'_> {
    pub(super) fn at_limit(&self, excess: &Excess, reserved_for: Option<JobId>) -> Told {
        let Excess { kind, of_user, most, needs, reset_ms, .. } = *excess;
        let detail = match (kind, needs, reserved_for) {
            (_, _, Some(job)) if !excess.may_borrow => {
                format!("; the rest is reserved for {}", self.job(job))
            }
            (_, None, _) => {
                "; the job needs a time limit, so set one with `rowen job set --time-limit`"
                    .to_owned()
            }
            (LimitKind::Budget, Some(needs), _) => {
                let remedy = match reset_ms {
                    _ if excess.may_borrow => "so it waits for idle GPUs to borrow".to_owned(),
                    _ if needs > most => SHORTEN.to_owned(),
                    Some(ms) => {
                        format!("{SHORTEN}, or wait until the budget is reset at {}", time(ms))
                    }
                    None => format!("{SHORTEN}, or ask an operator to raise the budget"),
                };
                format!(
                    "; the job needs {} to reach its time limit, but `rowen queue limits` shows less left, {remedy}",
                    gpu_hours(needs)
                )
            }
            (LimitKind::JobGpus | LimitKind::JobNodes, Some(needs), _) => {
                format!(", and the job can use {needs}")
            }
            _ => String::new(),
        };
        let mut told = say!("job_limit", "{queue} allows ", queue = self.queue(excess.queue));
        told.sentence += &(limit((kind, of_user), most, excess.period) + &detail);
        let scope = match self.is_team(excess.queue) {
            _ if of_user => "user",
            true => "team",
            false => "queue",
        };
        told.fields.extend([
            ("limit", Field::Text(kind.as_str().to_owned())),
            ("scope", Field::Text(scope.to_owned())),
            ("most", Field::number(most)),
        ]);
        told.fields.extend(needs.map(|needs| ("needs", Field::number(needs))));
        told.fields.extend(reset_ms.map(|ms| ("reset_ms", Field::number(ms))));
        told.fields
            .extend(reserved_for.and_then(|job| self.job(job).field()).map(|job| ("job", job)));
        self.of_holder(excess.queue, told)
    }

    fn is_team(&self, holder: QueueId) -> bool {
        Teams::of(self.view).account(holder).is_some()
    }

    /// Renames the field `queue` of a reason about a limit to `team`, if that limit is a team's.
    pub(super) fn of_holder(&self, holder: QueueId, mut told: Told) -> Told {
        for (name, _) in told.fields.iter_mut().filter(|(name, _)| *name == "queue") {
            *name = if self.is_team(holder) { "team" } else { "queue" };
        }
        told
    }
}
