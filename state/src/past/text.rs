//! The text that cluster versions 1 to 3 store, and that is therefore part of their state hash.
//!
//! **Never reword anything in this module.** A replica that stores different text than the others is quarantined. The
//! messages that users see are in `messages/` and can change freely. `tests/golden/text.v3` and the golden logs detect any
//! change here.
#![expect(unreachable_patterns, reason = "each match has an arm for variants of later versions")]

pub(crate) mod note;
pub(crate) mod problem;
pub(crate) mod refusal;
pub(crate) mod reservation;

pub(crate) use crate::past::text::note::{loss, note};
pub(crate) use crate::past::text::reservation::missing;
use serde::Serialize;

use crate::{
    Cluster,
    model::{
        Earlier, FieldError, JobId, NodeId, QueueId, ReservationId, SshEnd, Wrong, reasons::Refusal,
    },
};

/// The reason for the fault of a GPU that an agent does not report as healthy, in version 2.
pub(crate) const UNFIT: &str = "its agent found it unfit when it came";

impl Cluster {
    /// A rejection in the form that the cluster's version stores.
    pub(crate) fn stored_refusal(&self, mut refusal: Refusal) -> Refusal {
        if !self.has(Earlier::StructuredReasons) {
            let text = match &refusal {
                Refusal::Field(error) => refusal::field_before_v3(self, error),
                refusal => refusal::sentence(self, refusal),
            };
            return Refusal::OldText { kind: refusal.kind(), text };
        }
        if !self.has(Earlier::ErrorCodes)
            && let Refusal::Field(FieldError { wrong, .. })
            | Refusal::Fabric(FieldError { wrong, .. }) = &mut refusal
            && let Wrong::Invalid(invalid) = wrong
        {
            let (problem, fix) = problem::describe(self, invalid);
            *wrong = Wrong::Said { problem, fix };
        }
        refusal
    }
}

/// The outcome of a rejected command in the audit log of versions 2 and 3.
pub(crate) fn audit_outcome(view: &Cluster, refusal: &Refusal) -> String {
    format!("refused: {}", refusal::sentence(view, refusal))
}

/// Why the SSH server of a leased node stopped, in version 3. `message` comes from the agent.
pub(crate) fn ssh_end(end: SshEnd, message: &str) -> String {
    match end {
        SshEnd::NotInstalled => "the node has no sshd".into(),
        SshEnd::Exited { code } => format!("sshd ended with {code} {message}"),
        SshEnd::Lost => message.to_owned(),
        SshEnd::NodeRestarted => "the node has restarted".into(),
        SshEnd::NodeLost => "the node is lost".into(),
    }
}

/// The text for a value that apply cannot produce in these versions.
fn later(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("reasons have no maps")
}

fn node(view: &Cluster, id: NodeId) -> &str {
    view.nodes.get(id).map_or("a node that is gone", |node| &node.name)
}

fn job(view: &Cluster, id: JobId) -> String {
    match view.jobs.get(id).and_then(|job| job.task_of) {
        Some(task) => format!("job {}_{}", task.array, task.index),
        None => format!("job {id}"),
    }
}

fn queue(view: &Cluster, id: QueueId) -> String {
    view.queues.get(id).map_or("another queue".into(), |queue| format!("queue {}", queue.spec.name))
}

fn reservation(view: &Cluster, id: ReservationId) -> String {
    let found = view.reservations.get(id);
    found.map_or("a reservation".into(), |one| format!("reservation {}", one.spec.name))
}

#[cfg(test)]
mod tests {
    use serde::de::DeserializeOwned;
    use serde_reflection::{Tracer, TracerConfig};

    use super::*;
    use crate::{
        model::reasons::{Absent, Barred, Counted, Missing, NoSale, Problem},
        past::schema::golden,
    };

    /// One value of each variant.
    fn variants<T: DeserializeOwned>() -> Vec<T> {
        let config =
            TracerConfig::default().default_u64_value(90_000).default_string_value("x".into());
        Tracer::new(config).trace_simple_type().unwrap().1
    }

    #[test]
    fn every_rejection_keeps_its_text() {
        let mut problems: Vec<Problem> = variants();
        problems.extend(variants().into_iter().map(|cause| Problem::Fabric { cause }));
        problems.extend(
            variants::<Barred>().into_iter().map(|cause| Problem::NodeUnavailable { cause }),
        );
        problems.extend(
            variants::<Missing>().into_iter().map(|cause| Problem::ShapeUnavailable { cause }),
        );
        let mut all: Vec<Refusal> = variants();
        all.extend(
            problems.into_iter().map(|problem| FieldError::invalid("field", problem).into()),
        );
        all.extend(variants::<Absent>().into_iter().map(Refusal::from));
        all.extend(variants::<NoSale>().into_iter().map(Refusal::from));
        all.extend(variants::<Counted>().into_iter().map(|what| Refusal::too_many(what, 7)));

        let view = Cluster::new(1);
        let mut lines: Vec<String> = all.iter().map(|one| refusal::sentence(&view, one)).collect();
        lines.extend(variants().into_iter().map(|end| ssh_end(end, "x")));
        lines.sort();
        lines.dedup();
        for line in golden("text.v3", &(lines.join("\n") + "\n")).lines() {
            assert!(lines.iter().any(|current| current == line), "no longer written: {line}");
        }
    }
}
