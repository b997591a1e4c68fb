//! Reads a fabric file as a `rowen_topology::Inventory`, which defines the schema and the validation rules.

use rowen_client::note;
use rowen_topology::{FabricRecord, Inventory, InventoryError, hostlist};

use super::{FileError, Kind, Problem, Source};

/// The fabric that `source` describes, expanded, every limit and reference checked.
pub(crate) fn read_fabric(source: &Source) -> Result<FabricRecord, FileError> {
    read_inventory(source)?.expand().map_err(|error| refused(source, error))
}

/// The inventory itself, with what it says of links, every limit and reference checked.
pub(crate) fn read_inventory(source: &Source) -> Result<Inventory, FileError> {
    let inventory: Inventory = source.decode_as(Kind::Fabric)?;
    inventory.fabric().map_err(|error| refused(source, error))?;
    Ok(inventory)
}

/// Warns of the first names in a fabric that look like ranges without brackets. They are not refused, because a machine may be called so.
pub(crate) fn say_bare_ranges(file: &str, record: &FabricRecord) {
    let kinds = [
        ("node", hostlist::bare_ranges(record.nodes.iter().map(|node| &node.name))),
        ("rack", hostlist::bare_ranges(record.nodes.iter().map(|node| &node.rack))),
        ("leaf", hostlist::bare_ranges(record.leafs.iter().map(|leaf| &leaf.name))),
        ("spine", hostlist::bare_ranges(record.spines.iter())),
    ];
    for (kind, found) in kinds {
        for (name, meant) in found.iter().take(5) {
            note(&format!("{file}: {name} is the name of one {kind}; for a range, write {meant}"));
        }
    }
}

fn refused(source: &Source, error: InventoryError) -> FileError {
    let text = format!("{}; {}", error.problem, error.fix);
    source.error(vec![Problem::new(error.field, text)])
}
