//! Reads a fabric file as a `rowen_topology::Inventory`, which defines the schema and the validation rules.

use rowen_topology::{FabricRecord, Inventory, InventoryError, hostlist};

use super::{FileError, Kind, Problem, Source};

/// Validates and expands the fabric that `source` describes. Also returns its [`bare_range_notes`].
pub fn read_fabric(source: &Source) -> Result<(FabricRecord, Vec<String>), FileError> {
    let record = read_inventory(source)?.expand().map_err(|error| refused(source, error))?;
    let notes = bare_range_notes(source.name(), &record);
    Ok((record, notes))
}

/// The inventory itself, with what it says of links, every limit and reference checked.
pub fn read_inventory(source: &Source) -> Result<Inventory, FileError> {
    let inventory: Inventory = source.decode_as(Kind::Fabric)?;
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

fn refused(source: &Source, error: InventoryError) -> FileError {
    let text = format!("{}; {}", error.problem, error.fix);
    source.error(vec![Problem::new(error.field, text)])
}
