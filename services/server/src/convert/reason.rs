//! Converts reasons, for example why a job is waiting or has ended.

use rowen_api::v1::{self, reason_field::Value};
use rowen_state::{
    messages::{Field, Meaning, MessagePart, Told},
    model::reasons::{EndCause, StopKind},
    scheduler::nodes::TaskPhase,
};

/// The code and the values of a reason, for programs. `None`: there is no reason to give.
pub(crate) fn reason_to_proto(told: &Told) -> Option<v1::Reason> {
    let value = |field: &Field| match field {
        Field::Number(number) => Value::Number(*number),
        Field::Text(text) => Value::Text(text.clone()),
        Field::Numbers(numbers) => Value::Numbers(v1::Numbers { numbers: numbers.clone() }),
    };
    let fields = told.fields.iter().map(|(name, field)| v1::ReasonField {
        name: (*name).to_owned(),
        value: Some(value(field)),
    });
    (!told.code.is_empty()).then(|| v1::Reason {
        code: told.code.to_owned(),
        event: told.event.to_owned(),
        fields: fields.collect(),
        stop: stop_kind_to_proto(told.stop_kind.unwrap_or(StopKind::Other)).into(),
        can_never_start: told.obstacle.is_some(),
        end_cause: end_cause_to_proto(told.end_cause.unwrap_or(EndCause::Other)).into(),
        parts: parts_to_proto(&told.parts),
    })
}

/// The parts of a message that a client may display in its own way.
pub(crate) fn parts_to_proto(parts: &[MessagePart]) -> Vec<v1::MessagePart> {
    let convert = |part: &MessagePart| {
        let (kind, duration_ms) = match part.meaning {
            Meaning::Duration(ms) => (v1::MessagePartKind::Duration, ms),
            Meaning::LogIndex => (v1::MessagePartKind::LogIndex, 0),
            Meaning::ReleaseCommand => (v1::MessagePartKind::ReleaseCommand, 0),
            Meaning::StopCause => (v1::MessagePartKind::StopCause, 0),
        };
        v1::MessagePart { text: part.text.clone(), kind: kind.into(), duration_ms }
    };
    parts.iter().map(convert).collect()
}

pub(super) fn stop_kind_to_proto(kind: StopKind) -> v1::StopKind {
    match kind {
        StopKind::Preemption => v1::StopKind::Preemption,
        StopKind::NodeFailure => v1::StopKind::NodeFailure,
        StopKind::TimeLimit => v1::StopKind::TimeLimit,
        StopKind::Requeue => v1::StopKind::Requeue,
        StopKind::Cancellation => v1::StopKind::Cancellation,
        StopKind::JobFailure => v1::StopKind::JobFailure,
        StopKind::Other => v1::StopKind::Other,
    }
}

fn end_cause_to_proto(cause: EndCause) -> v1::EndCause {
    match cause {
        EndCause::Other => v1::EndCause::Other,
        EndCause::Signal => v1::EndCause::Signal,
        EndCause::OutOfMemory => v1::EndCause::OutOfMemory,
        EndCause::NotLaunched => v1::EndCause::NotLaunched,
        EndCause::NoAccount => v1::EndCause::NoAccount,
        EndCause::AccountFailed => v1::EndCause::AccountFailed,
    }
}

/// Why a task in `phase` ended.
pub(super) fn end_cause_from_proto(report: &v1::TaskReport, phase: TaskPhase) -> Option<EndCause> {
    let cause = match report.cause() {
        _ if phase.live() => return None,
        v1::EndCause::Unspecified | v1::EndCause::Other => EndCause::Other,
        v1::EndCause::Signal => EndCause::Signal,
        v1::EndCause::OutOfMemory => EndCause::OutOfMemory,
        v1::EndCause::NotLaunched => EndCause::NotLaunched,
        v1::EndCause::NoAccount => EndCause::NoAccount,
        v1::EndCause::AccountFailed => EndCause::AccountFailed,
    };
    Some(cause)
}

#[cfg(test)]
mod tests {
    use rowen_state::{
        Cluster,
        messages::{Asks, Reader, Words},
        model::{
            JobId, NodeId, QueueId,
            reasons::{Loss, Out, Why},
        },
    };

    use super::*;

    #[test]
    fn a_reason_carries_the_kind_of_its_stop_and_whether_the_job_can_start() {
        let (view, node) = (Cluster::newest(), NodeId(1));
        let over = |more_gpus| Why::OverUserLimit { queue: QueueId(1), limit_gpus: 4, more_gpus };
        for (why, kind, never_starts) in [
            (Why::EvictedFor(JobId(1)), v1::StopKind::Preemption, false),
            (Why::Shed, v1::StopKind::Preemption, false),
            (Why::LeaseEnds(node), v1::StopKind::Preemption, false),
            (Why::NodeOut { node, how: Out::Leased }, v1::StopKind::Preemption, false),
            (Why::NodeOut { node, how: Out::Drained }, v1::StopKind::NodeFailure, false),
            (
                Why::WorkerLost { rank: 0, node, how: Loss::NodeLost },
                v1::StopKind::NodeFailure,
                false,
            ),
            (Why::TimeLimit { limit_s: 1 }, v1::StopKind::TimeLimit, false),
            (Why::Idle { idle_s: 1, part: None.into() }, v1::StopKind::Cancellation, false),
            (Why::NoSuchModel, v1::StopKind::Other, true),
            (over(5), v1::StopKind::Other, true),
            (over(4), v1::StopKind::Other, false),
        ] {
            let told = Words::new(&view, Reader::Everything).why(&why, Asks::Forgotten);
            let reason = reason_to_proto(&told).unwrap();
            assert_eq!((reason.stop(), reason.can_never_start), (kind, never_starts), "{reason:?}");
        }
    }
}
