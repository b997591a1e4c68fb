//! Formats the fabric: the racks with the owner of each GPU, and the summary of a fabric file.

use rowen_api::v1::Occupancy;
use rowen_terminal::Printable;
use rowen_views::FoundView;

use super::cells::{legend_lines, rack_lines};
use super::words;

/// `fabric show`.
pub(crate) fn show(occupancy: &Occupancy, colour: bool) -> Printable {
    if occupancy.nodes.is_empty() {
        return "No fabric yet; set one with `rowen fabric set FILE`.".into();
    }
    let mut lines = rack_lines(occupancy, colour);
    lines.push(Printable::default());
    lines.extend(legend_lines(occupancy, colour));
    Printable::lines(lines)
}

/// `fabric check`: a summary, a line for each irregularity and, with `wide`, the picture.
pub(crate) fn checked(found: &FoundView, file: &str, wide: bool) -> Printable {
    let mut lines = vec![format!(
        "{file}: ok: {}, {}, {}, {}",
        words::count(found.nodes as u64, "node"),
        words::count(found.gpus, "GPU"),
        switches(found.leafs, "leaf"),
        switches(found.spines, "spine")
    )];
    for irregularity in &found.irregularities {
        lines.push(format!("{file}: irregular: {irregularity}"));
    }
    if wide {
        lines.extend(picture(found));
    }
    Printable::lines(lines)
}

/// The counts, the levels, and the racks with one cell per node. `!` marks an irregular node.
pub(crate) fn picture(found: &FoundView) -> Vec<String> {
    let mut lines = vec![format!(
        "{}, {}, {}, {}, {}, {}",
        words::count(found.nodes as u64, "node"),
        words::count(found.gpus, "GPU"),
        words::count(found.racks as u64, "rack"),
        switches(found.leafs, "leaf"),
        switches(found.spines, "spine"),
        words::count(found.rails as u64, "rail"),
    )];
    for level in &found.levels {
        let size = match (level.smallest_nodes, level.largest_nodes) {
            (least, most) if least == most => words::count(u64::from(most), "node"),
            (least, most) => format!("{least} to {most} nodes"),
        };
        let (word, domains) = (level.level.as_str(), level.domains);
        lines.push(format!("{word:<7}{domains:>7}  of {size}"));
    }
    // Hundreds of racks cannot be read as a picture.
    let shown = found.rows.len().min(MAX_ROWS);
    let width = found.rows.iter().map(|(rack, _)| rack.chars().count()).max().unwrap_or(0);
    for (rack, nodes) in &found.rows[..shown] {
        let cells: String =
            nodes.iter().take(MAX_CELLS).map(|&odd| if odd { '!' } else { '.' }).collect();
        let more = match nodes.len().saturating_sub(MAX_CELLS) {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        lines.push(format!("{rack:<width$}  {cells}{more}"));
    }
    if shown < found.rows.len() {
        lines.push(format!("and {} more racks", found.rows.len() - shown));
    }
    lines
}

/// `1 leaf switch`, `4 leaf switches`.
fn switches(count: usize, tier: &str) -> String {
    format!("{count} {tier} {}", if count == 1 { "switch" } else { "switches" })
}

/// Racks in one picture.
const MAX_ROWS: usize = 64;
/// Nodes in one row of it.
const MAX_CELLS: usize = 80;
