//! Formats the differences between two fabrics.

use rowen_terminal::Printable;
use rowen_topology::hostlist;
use rowen_views::FabricDiffView;

/// One line for each change, followed by one line for each changed key.
pub(crate) fn show(diff: &FabricDiffView) -> Printable {
    if diff.changes.is_empty() {
        return "No differences.".into();
    }
    let mut lines = Vec::new();
    for change in &diff.changes {
        lines.push(format!(
            "{} {} {}",
            change.action,
            change.kind,
            hostlist::compress(&change.names)
        ));
        for (key, values) in &change.keys {
            let [old, new] =
                values.each_ref().map(|value| if value.is_empty() { "(none)" } else { value });
            lines.push(format!("  {key}: {old} -> {new}"));
        }
    }
    Printable::lines(lines)
}
