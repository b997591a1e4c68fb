//! Maps Rowen's job states and reason codes to Slurm's.

use anyhow::Context as _;
use rowen_api::v1::{EndCause, Job, JobState, Reason, StopKind, reason_field};

use super::{Part, Record};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Pending,
    Running,
    Completing,
    Completed,
    Cancelled,
    Failed,
    Timeout,
    NodeFail,
    Preempted,
    OutOfMemory,
    /// Only an earlier attempt has this state.
    Requeued,
}

/// The long and the short name of each state, in the order of the variants.
const NAMES: [(State, &str, &str); 11] = [
    (State::Pending, "PENDING", "PD"),
    (State::Running, "RUNNING", "R"),
    (State::Completing, "COMPLETING", "CG"),
    (State::Completed, "COMPLETED", "CD"),
    (State::Cancelled, "CANCELLED", "CA"),
    (State::Failed, "FAILED", "F"),
    (State::Timeout, "TIMEOUT", "TO"),
    (State::NodeFail, "NODE_FAIL", "NF"),
    (State::Preempted, "PREEMPTED", "PR"),
    (State::OutOfMemory, "OUT_OF_MEMORY", "OOM"),
    (State::Requeued, "REQUEUED", "RQ"),
];
/// Slurm's other states, which filters accept but no job has.
const UNUSED: &str = "BF BOOT_FAIL CF CONFIGURING DL DEADLINE RD RESV_DEL_HOLD RF REQUEUE_FED RH REQUEUE_HOLD \
    RS RESIZING RV REVOKED SI SIGNALING SE SPECIAL_EXIT SO STAGE_OUT ST STOPPED S SUSPENDED";

impl State {
    pub(crate) fn long(self) -> &'static str {
        NAMES[self as usize].1
    }

    pub(crate) fn short(self) -> &'static str {
        NAMES[self as usize].2
    }

    pub(crate) fn is_active(self) -> bool {
        matches!(self, State::Pending | State::Running | State::Completing)
    }

    /// Parses the names of states, or `all`.
    pub(crate) fn parse(names: &[String]) -> anyhow::Result<Vec<State>> {
        let mut states = Vec::new();
        for name in names.iter().map(|name| name.to_ascii_uppercase()) {
            if name == "ALL" {
                states.extend(NAMES.map(|(state, ..)| state));
            } else if !UNUSED.split(' ').any(|unused| unused == name) {
                let found =
                    NAMES.iter().find(|(_, long, short)| [*long, *short].contains(&name.as_str()));
                states
                    .push(found.with_context(|| format!("Invalid job state specified: {name}"))?.0);
            }
        }
        Ok(states)
    }
}

fn code(job: &Job) -> &str {
    job.why.as_ref().map_or("", |why| &why.code)
}

fn stop_kind(job: &Job) -> StopKind {
    job.why.as_ref().map_or(StopKind::Other, Reason::stop)
}

fn end_cause(job: &Job) -> EndCause {
    job.why.as_ref().map_or(EndCause::Other, Reason::end_cause)
}

impl Record<'_> {
    pub(crate) fn state(&self) -> State {
        let Part::Step(step) = self.part else { return self.job_state() };
        match step.state.as_str() {
            "failed" if self.stop_signal().is_some() => self.job_state(),
            "waiting" => State::Pending,
            "running" => State::Running,
            "completed" => State::Completed,
            "failed" => State::Failed,
            _ => State::Cancelled,
        }
    }

    /// A preempted job that will run again is pending, because clients treat `PREEMPTED` as a failure.
    pub(super) fn job_state(&self) -> State {
        if let Some((_, state)) = self.tasks {
            return state;
        }
        let replica = self.component.as_ref().and_then(|(group, _)| self.job.replicas.get(*group));
        let is_cancelled = replica.is_some_and(|replica| replica.state == "cancelled");
        match self.job.state() {
            JobState::Running | JobState::Completed if is_cancelled => State::Cancelled,
            JobState::Unspecified | JobState::Queued | JobState::Holding => State::Pending,
            JobState::Starting | JobState::Running => State::Running,
            JobState::Stopping => State::Completing,
            JobState::Completed => State::Completed,
            JobState::Cancelled => State::Cancelled,
            JobState::Failed => match stop_kind(self.job) {
                StopKind::Requeue => State::Requeued,
                StopKind::TimeLimit => State::Timeout,
                StopKind::Preemption => State::Preempted,
                StopKind::NodeFailure => State::NodeFail,
                _ if end_cause(self.job) == EndCause::OutOfMemory => State::OutOfMemory,
                StopKind::JobFailure
                | StopKind::Cancellation
                | StopKind::Other
                | StopKind::Unspecified => State::Failed,
            },
        }
    }

    /// The state in accounting records, which is never `COMPLETING`.
    pub(crate) fn accounted_state(&self) -> State {
        match self.state() {
            State::Completing if stop_kind(self.job) == StopKind::Cancellation => State::Cancelled,
            State::Completing => State::Running,
            state => state,
        }
    }

    pub(crate) fn reason(&self) -> &'static str {
        let is_throttled = || {
            self.throttle().zip(self.job.array).is_some_and(|(most, counts)| counts.running >= most)
        };
        match (self.job_state(), code(self.waiting)) {
            (State::Timeout, _) => "TimeLimit",
            (State::Failed, _) => "NonZeroExitCode",
            (State::OutOfMemory, _) => "OutOfMemory",
            (State::NodeFail, _) => "NodeDown",
            (State::Pending, "held_by_user") => "JobHeldUser",
            (State::Pending, "held_after_prolog") => "JobLaunchFailure",
            (State::Pending, "held_by_operator") => "JobHeldAdmin",
            (State::Pending, "begin_time" | "failed") => "BeginTime",
            (_, "dependency_never_satisfied") => "DependencyNeverSatisfied",
            (State::Pending, code) if code.starts_with("dependency") => "Dependency",
            (State::Pending, _) if is_throttled() => "JobArrayTaskLimit",
            (State::Pending, "over_limit" | "over_user_limit") if self.waits_for_team() => {
                "AssocGrpGRES"
            }
            (State::Pending, "over_limit" | "not_lent") => "QOSGrpGRES",
            (State::Pending, "over_user_limit") => "QOSMaxGRESPerUser",
            (State::Pending, "job_limit") => self.limit_reason(),
            (State::Pending, "no_credit" | "held_without_credit") => "AssocGrpBillingMinutes",
            (State::Pending, "limit_reserved" | "cores_reserved" | "array_turn") => "Priority",
            (
                State::Pending,
                "too_large" | "no_such_model" | "no_such_labels" | "too_many_gpus" | "no_such_host",
            ) => "BadConstraints",
            (State::Pending, "no_nodes" | "may_still_run") => "ReqNodeNotAvail",
            (State::Pending, "planner_failed") => "SystemFailure",
            (State::Pending, "" | "submitted" | "may_start") => "None",
            (State::Pending, _) => "Resources",
            _ => "None",
        }
    }

    fn waits_for_team(&self) -> bool {
        self.waiting.why.iter().flat_map(|why| &why.fields).any(|field| field.name == "team")
    }

    /// The reason that Slurm gives for the corresponding limit of an association.
    fn limit_reason(&self) -> &'static str {
        let field = |name: &str| {
            self.waiting
                .why
                .as_ref()?
                .fields
                .iter()
                .find(|field| field.name == name)?
                .value
                .as_ref()
        };
        let text = |name| match field(name) {
            Some(reason_field::Value::Text(text)) => text.as_str(),
            _ => "",
        };
        match (text("limit"), text("scope")) {
            _ if field("job").is_some() => "Priority",
            ("running", "user") => "AssocMaxJobsLimit",
            ("running", _) => "AssocGrpJobsLimit",
            ("job-gpus", _) => "AssocMaxGRESPerJob",
            ("job-nodes", _) => "AssocMaxNodePerJobLimit",
            _ => "AssocGrpGRESMinutes",
        }
    }

    /// A number that the reason for waiting contains.
    pub(super) fn number(&self, name: &str) -> Option<u64> {
        match self.waiting.why.as_ref()?.fields.iter().find(|field| field.name == name)?.value {
            Some(reason_field::Value::Number(number)) => number.try_into().ok(),
            _ => None,
        }
    }

    /// The signal that ended a step or script when its job was canceled or reached its time limit.
    fn stop_signal(&self) -> Option<i32> {
        let code = match (self.part, self.job_state()) {
            (Part::Script, State::Cancelled | State::Timeout) => self.workers().first()?.exit_code,
            (Part::Step(step), State::Cancelled) => step.exit_code?,
            (Part::Step(step), State::Timeout)
                if step.ended_ms >= self.job.bound_ms + self.limit_ms() =>
            {
                step.exit_code?
            }
            _ => return None,
        };
        // SIGKILL and SIGTERM.
        Some(code - 128).filter(|signal| [9, 15].contains(signal))
    }

    /// The exit code and the signal.
    pub(crate) fn exit(&self) -> (i32, i32) {
        if let Some(signal) = self.stop_signal() {
            return (0, signal);
        }
        let code = match self.part {
            Part::Step(step) => return step.exit_code.map_or((0, 0), |code| (code, 0)),
            _ if matches!(self.job_state(), State::Failed | State::OutOfMemory) => {
                self.job.exit_code
            }
            _ => 0,
        };
        if code > 128 && end_cause(self.job) == EndCause::Signal {
            (0, code - 128)
        } else {
            (code, 0)
        }
    }

    pub(crate) fn exit_text(&self) -> String {
        let (code, signal) = self.exit();
        format!("{code}:{signal}")
    }
}
