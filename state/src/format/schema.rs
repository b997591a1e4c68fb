//! Checks the stored types against the schema of each released cluster version.
//!
//! bincode is not self-describing, so a changed field or a reordered variant would decode incorrectly. The files
//! `tests/golden/schema.vN` are generated from the types. `UPDATE_GOLDEN=1` writes a missing file and never changes an
//! existing one.

use std::{fs, path::Path};

use serde_reflection::{
    ContainerFormat, Format, Named, Registry, Tracer, TracerConfig, VariantFormat,
};

use crate::format::{
    feature::{Feature, READS_VERSION, RELEASED_VERSION},
    legacy::{v1, v2},
    since::in_version,
    snapshot::Snapshot,
};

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
            trace!(tracer, crate: AttemptNodes);
            tracer.trace_simple_type::<Result<v2::Reply, v2::Refusal>>().expect("answers");
        }
        _ => {
            trace!(tracer, self: Snapshot);
            trace!(tracer, rowen_topology: FabricProblem FaultyLink Level);
            trace!(tracer, crate:
                Entry JobEvent FillerEvent AttemptNodes Absent Barred Billed Choice Class Code Command Condition
                Counted Decision Duty Fact FillerEdit FillerState Happened HeldBy JobChange JobOrder JobState LabelTest
                Lack LeaseKind LeasePhase Liveness Loss Misfit Missing Moment NewLimit NoSale Note Out Owner Packing
                ParentEnd Part Phase Problem Refusal Reply Rerun Role Seer Stage Standing Start Step StopReason Taken TaskPhase
                TenureStage Text Trade Unit Why Wrong BudgetPeriod Hosting Vouching WitnessChange StepCommand
            );
            trace!(tracer, crate: AccountEvent BuyerStatus Care CheckFormat CheckStatus NodeLimit OnFailure Trigger);
            if Feature::NodeCare.is_in(version) {
                trace!(tracer, crate: NodeEventKind RepairStage);
            }
            if Feature::HostedModels.is_in(version) {
                trace!(tracer, crate: Engine);
            }
            if Feature::Goodput.is_in(version) {
                trace!(tracer, crate: Culprit);
            }
            if Feature::CheckpointOnNotice.is_in(version) {
                trace!(tracer, crate: RoomFor);
            }
            if Feature::Mail.is_in(version) {
                trace!(tracer, crate: Mail MailEvent);
            }
            if Feature::Steps.is_in(version) {
                trace!(tracer, crate: JobKind);
            }
            if Feature::ErrorCodes.is_in(version) {
                trace!(tracer, crate: SshEnd);
            }
            if Feature::Roles.is_in(version) {
                trace!(tracer, crate: ReplicasPhase);
            }
            if Feature::Batches.is_in(version) {
                trace!(tracer, crate: BatchStop);
            }
            if Feature::TypedCauses.is_in(version) {
                trace!(tracer, crate: EndCause MoveCause);
            }
            if Feature::Recovery.is_in(version) {
                trace!(tracer, crate: Keep);
            }
            trace!(tracer, crate: BatchCommand PartitionCommand PowerCommand RestoreCommand Revision TeamChange VisitStage);
            trace!(tracer, crate: AccountCommand LimitKind LimitPeriod SourceVersion);
            trace!(tracer, crate: Admits HangStage Joining NodeChange PodCommand ReplicaDecision RoleProblem RoleWhy);
            tracer.trace_simple_type::<Result<crate::Reply, crate::Refusal>>().expect("answers");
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
