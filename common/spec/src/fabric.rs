//! Reads a fabric file as a `rowen_topology::Inventory`, which defines the schema and the validation rules.

use rowen_topology::{FabricRecord, Inventory, InventoryError, hostlist};
use serde_json::Value;

use super::{FileError, Kind, Problem, Source, explain::MISSING};

/// Validates and expands the fabric that `source` describes. Also returns its [`bare_range_notes`].
pub fn read_fabric(source: &Source) -> Result<(FabricRecord, Vec<String>), FileError> {
    let record = read_inventory(source)?.expand().map_err(|error| refused(source, error))?;
    let notes = bare_range_notes(source.name(), &record);
    Ok((record, notes))
}

/// The inventory itself, with what it says of links, every limit and reference checked.
pub fn read_inventory(source: &Source) -> Result<Inventory, FileError> {
    let inventory: Inventory =
        source.decode_as(Kind::Fabric).map_err(|first| all_missing(source, first))?;
    inventory.fabric().map_err(|error| refused(source, error))?;
    Ok(inventory)
}

/// Returns warnings for the first names that look like ranges without brackets. Such names are valid.
pub fn bare_range_notes(file: &str, record: &FabricRecord) -> Vec<String> {
    let kinds = [
        ("node", hostlist::bare_ranges(record.nodes.iter().map(|node| &node.name))),
        ("rack", hostlist::bare_ranges(record.nodes.iter().map(|node| &node.rack))),
        ("leaf", hostlist::bare_ranges(record.leafs.iter().map(|leaf| &leaf.name))),
        ("spine", hostlist::bare_ranges(record.spines.iter())),
    ];
    let mut notes = Vec::new();
    for (kind, found) in kinds {
        notes.extend(found.iter().take(5).map(|(name, meant)| {
            format!("{file}: {name} is the name of one {kind}; for a range, write {meant}")
        }));
    }
    notes
}

/// Serde stops at the first missing key. If that is the error, this lists the missing keys of all node groups.
fn all_missing(source: &Source, first: FileError) -> FileError {
    const SHOWN: usize = 20;
    let tree: Value = source.decode().unwrap_or_default();
    let mut missing = Vec::new();
    for (at, group) in tree["nodes"].as_array().into_iter().flatten().enumerate() {
        for (table, path, keys) in [
            (group, "", ["names", "cpus", "memory_mib"]),
            (&group["gpu"], "gpu.", ["model", "count", "memory_mib"]),
        ] {
            let absent =
                keys.into_iter().filter(|key| table.is_object() && table.get(key).is_none());
            missing.extend(
                absent.map(|key| Problem::new(format!("nodes[{at}].{path}{key}"), MISSING)),
            );
        }
    }
    missing.truncate(SHOWN);
    let is_first = |one: &Problem| first.problems.iter().any(|first| first.field == one.field);
    if missing.iter().any(is_first) { source.error(missing) } else { first }
}

fn refused(source: &Source, error: InventoryError) -> FileError {
    let text = format!("{}; {}", error.problem, error.fix);
    source.error(vec![Problem::new(error.field, text)])
}
