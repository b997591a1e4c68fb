//! Checks the stored types against the schema of each released cluster version.
//!
//! bincode is not self-describing, so a changed field or a reordered variant would decode incorrectly. The files
//! `tests/golden/schema.vN` are generated from the types. `UPDATE_GOLDEN=1` writes a missing file and never changes an
//! existing one.

use std::{fs, path::Path};

use serde_reflection::{
    ContainerFormat, Format, Named, Registry, Tracer, TracerConfig, VariantFormat,
};

use crate::{
    model::{Earlier, READS_VERSION, RELEASED_VERSION, since::in_version},
    past::{v1, v2},
    snapshot::Snapshot,
};

/// The present types.
mod now {
    pub(super) use crate::{
        access::{AccountCommand, Admits, Joining, Role, Service},
        command::{Command, Entry},
        commerce::{
            batches::{BatchCommand, BatchStop},
            hosting::{BudgetPeriod, Hosting},
            market::{AccountEvent, Billed, BuyerStatus, Fact, LeasePhase, Trade},
            members::MemberChange,
            partitions::PartitionCommand,
        },
        model::{
            Condition, HeldBy, JobChange, LeaseKind, LimitKind, LimitPeriod, NewLimit, ParentEnd,
            Part, Reply, SshEnd, Standing, Step, TenureStage, Unit, Wrong,
            reasons::{
                Absent, Barred, Choice, Code, Counted, EndCause, Lack, Loss, Misfit, Missing,
                Moment, NoSale, Note, Out, Problem, Refusal, RoleProblem, RoleWhy, Start, Taken,
                TeamProblem, Why,
            },
        },
        scheduler::{
            accounting::{Class, Measure},
            care::{
                Care, CheckFormat, CheckStatus, NodeEventKind, NodeLimit, OnFailure, RepairStage,
                Trigger,
            },
            fillers::{
                Engine, FillerEdit, FillerEvent, FillerState, Happened, MoveCause, Revision, Stage,
            },
            goodput::{Culprit, RoomFor},
            guests::VisitStage,
            jobs::{
                AttemptNodes, HangStage, JobEvent, JobState, Keep, LabelTest, Mail, MailEvent,
                Packing, Rerun, Text,
            },
            nodes::{
                Duty, Liveness, NodeChange, Owner, Seer, StopReason, TaskPhase, Vouching,
                WitnessChange,
            },
            plans::{Decision, ReplicaDecision},
            pods::PodCommand,
            power::PowerCommand,
            queues::{JobOrder, Phase},
            restored::RestoreCommand,
            roles::ReplicasPhase,
            sources::SourceVersion,
            steps::{JobKind, StepCommand},
            teams::{GroupSource, TeamCommand},
        },
    };
}

macro_rules! trace {
    ($tracer:ident, $module:tt: $($name:ident)*) => {
        $($tracer.trace_simple_type::<$module::$name>().expect(stringify!($name));)*
    };
}

/// The schema of all records in `version`. The tracer needs every enum listed, and its error names any that is missing.
fn schema(version: u32) -> Registry {
    let mut tracer = Tracer::new(TracerConfig::default());
    in_version(version, || match version {
        1 => {
            trace!(tracer, v1: Entry Snapshot JobEvent Command Decision Reply);
            trace!(tracer, v2: Class Code Duty FillerState JobState Level Liveness Owner StopReason TaskPhase);
            tracer.trace_simple_type::<Result<v2::Reply, v2::Refusal>>().expect("answers");
        }
        2 => {
            trace!(tracer, v2:
                Entry Snapshot JobEvent Class Code Command Decision Duty FaultyLink FillerState JobOrder JobState
                LabelTest Level Liveness Owner Part Phase Reply Role Seer StopReason TaskPhase
            );
            trace!(tracer, now: AttemptNodes);
            tracer.trace_simple_type::<Result<v2::Reply, v2::Refusal>>().expect("answers");
        }
        _ => {
            trace!(tracer, self: Snapshot);
            trace!(tracer, rowen_topology: FabricProblem FaultyLink Level);
            trace!(tracer, now:
                Entry JobEvent FillerEvent AttemptNodes Absent Barred Billed Choice Class Code Command Condition
                Counted Decision Duty Fact FillerEdit FillerState Happened HeldBy JobChange JobOrder JobState LabelTest
                Lack LeaseKind LeasePhase Liveness Loss Misfit Missing Moment NewLimit NoSale Note Out Owner Packing
                ParentEnd Part Phase Problem Refusal Reply Rerun Role Seer Stage Standing Start Step StopReason Taken TaskPhase
                TenureStage Text Trade Unit Why Wrong BudgetPeriod Hosting Vouching WitnessChange StepCommand
            );
            trace!(tracer, now: AccountEvent BuyerStatus Care CheckFormat CheckStatus NodeLimit OnFailure Trigger);
            if Earlier::NodeCare.is_in(version) {
                trace!(tracer, now: NodeEventKind RepairStage);
            }
            if Earlier::HostedModels.is_in(version) {
                trace!(tracer, now: Engine);
            }
            if Earlier::Goodput.is_in(version) {
                trace!(tracer, now: Culprit);
            }
            if Earlier::CheckpointOnNotice.is_in(version) {
                trace!(tracer, now: RoomFor);
            }
            if Earlier::Mail.is_in(version) {
                trace!(tracer, now: Mail MailEvent ReplicasPhase);
            }
            if Earlier::Steps.is_in(version) {
                trace!(tracer, now: JobKind);
            }
            if Earlier::ErrorCodes.is_in(version) {
                trace!(tracer, now: SshEnd);
            }
            if Earlier::Batches.is_in(version) {
                trace!(tracer, now: BatchStop);
            }
            if Earlier::TypedCauses.is_in(version) {
                trace!(tracer, now: EndCause MoveCause);
            }
            if Earlier::Recovery.is_in(version) {
                trace!(tracer, now: Keep);
            }
            trace!(tracer, now: BatchCommand PartitionCommand PowerCommand RestoreCommand Revision MemberChange VisitStage);
            trace!(tracer, now: AccountCommand LimitKind LimitPeriod SourceVersion);
            trace!(tracer, now: GroupSource Measure Service TeamCommand TeamProblem);
            trace!(tracer, now: Admits HangStage Joining NodeChange PodCommand ReplicaDecision RoleProblem RoleWhy);
            tracer
                .trace_simple_type::<Result<crate::model::Reply, crate::model::reasons::Refusal>>()
                .expect("answers");
        }
    });
    let mut registry = tracer.registry().expect("every enum is listed");
    registry.values_mut().for_each(drop_later_fields);
    registry
}

/// Removes the fields of later versions, which are traced as `()`.
fn drop_later_fields(container: &mut ContainerFormat) {
    let exists = |field: &Named<Format>| field.value != Format::Unit;
    match container {
        ContainerFormat::Struct(fields) => fields.retain(exists),
        ContainerFormat::Enum(variants) => {
            for variant in variants.values_mut() {
                if let VariantFormat::Struct(fields) = &mut variant.value {
                    fields.retain(exists);
                }
            }
        }
        _ => {}
    }
}

/// The released types and variants that `current` lacks or has changed. New types and appended variants are allowed.
fn changes(released: &Registry, current: &Registry) -> Vec<String> {
    let mut found = Vec::new();
    for (name, old) in released {
        match (old, current.get(name)) {
            (ContainerFormat::Enum(old), Some(ContainerFormat::Enum(new))) => {
                let changed = old.iter().filter(|(index, old)| new.get(index) != Some(old));
                found.extend(changed.map(|(_, old)| format!("{name}::{}", old.name)));
            }
            (old, new) if new == Some(old) => {}
            _ => found.push(name.clone()),
        }
    }
    found
}

/// The schema as JSON with one type on each line.
fn json(registry: &Registry) -> String {
    let line = |(name, format)| format!("{name:?}: {}", serde_json::to_string(format).unwrap());
    format!("{{\n{}\n}}\n", registry.iter().map(line).collect::<Vec<_>>().join(",\n"))
}

/// Reads a golden file. With `UPDATE_GOLDEN=1`, a missing file is first written with `current`.
pub(crate) fn golden(name: &str, current: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(name);
    if !path.exists() && std::env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(&path, current).unwrap();
    }
    fs::read_to_string(&path).expect("UPDATE_GOLDEN=1 writes a missing golden file")
}

#[test]
fn released_versions_keep_their_schemas() {
    for version in 1..=RELEASED_VERSION {
        let current = schema(version);
        let name = format!("schema.v{version}");
        let text = golden(&name, &json(&current));
        let changed = changes(&serde_json::from_str(&text).unwrap(), &current);
        assert!(
            changed.is_empty(),
            "{changed:?} differ from {name}; wrap a new field in `Since`, and add variants only at the end"
        );
    }
}

#[test]
fn a_changed_struct_or_a_moved_variant_is_found() {
    let released = schema(READS_VERSION);
    let mut current = released.clone();
    let Some(ContainerFormat::Enum(roles)) = current.get_mut("Role") else { panic!("an enum") };
    roles.insert(99, Named { name: "Appended".into(), value: VariantFormat::Unit });
    assert_eq!(changes(&released, &current), [""; 0]);

    let Some(ContainerFormat::Enum(roles)) = current.get_mut("Role") else { panic!("an enum") };
    roles.insert(0, roles[&1].clone());
    let Some(ContainerFormat::Struct(fields)) = current.get_mut("Meta") else { panic!("a struct") };
    fields.swap(0, 1);
    assert_eq!(changes(&released, &current), ["Meta", "Role::Viewer"]);
}
