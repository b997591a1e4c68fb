//! Draws a block as it is wired: spine switches, leaf switches, racks, NVLink domains, nodes and GPUs.

use std::{collections::BTreeMap, fmt::Write as _};

use maud::{Markup, html};
use rowen_api::v1::{Fleet, FleetBlock, FleetNode, Node, OwnerKind};
use rowen_views::words;

use crate::{visit::url, widgets::job_label};

const CELL: usize = 13;
const ROW: usize = 18;
const GAP: usize = 12;
/// The width of a character of a label.
const CHAR: usize = 7;
const NAME_CHARS: usize = 14;
/// A taller rack continues in another column.
const RACK_ROWS: usize = 18;
const SHOWN_SWITCHES: usize = 8;
const SWITCH_LAYER: usize = 46;

/// Chooses the style class of a node's GPU.
pub(crate) type Paint<'a> = &'a dyn Fn(&FleetNode, &Node, usize) -> String;

type DrawnNode<'a> = (&'a FleetNode, &'a Node);

pub(crate) fn blocks(fleet: &Fleet, paint: Paint<'_>) -> Markup {
    html! {
        div.blocks { @for one in &fleet.blocks {
            @let domain = one.domain.clone().unwrap_or_default();
            figure {
                figcaption {
                    a href=(url(&["fleet"], &[("level", "block"), ("node", &domain.first_node)])) {
                        "Block " (words::shortened(&domain.name, 40))
                    }
                    span.muted { " · " (words::count(domain.nodes.into(), "node")) }
                }
                // With many blocks, their switches would exceed the size of a page.
                div.scroll { (block(fleet, one, paint, fleet.blocks.len() <= 16)) }
            }
        } }
    }
}

fn block(fleet: &Fleet, block: &FleetBlock, paint: Paint<'_>, has_switches: bool) -> Markup {
    let mut racks: BTreeMap<&str, Vec<DrawnNode<'_>>> = BTreeMap::new();
    let members = || block.nodes.iter().filter_map(|one| Some((one, one.node.as_ref()?)));
    members().for_each(|member| racks.entry(&member.1.rack).or_default().push(member));
    let columns: Vec<&[DrawnNode<'_>]> =
        racks.values().flat_map(|rack| rack.chunks(RACK_ROWS)).collect();
    let name_width =
        members().map(|(_, node)| node.name.len().min(NAME_CHARS)).max().unwrap_or(0) * CHAR + 8;
    let gpus = members().map(|(_, node)| node.gpus.len()).max().unwrap_or(0);
    let rack_width = (20 + name_width + gpus * CELL).max(120);
    let leafs =
        &block.leafs[..if has_switches { block.leafs.len().min(SHOWN_SWITCHES) } else { 0 }];
    let mut spines: Vec<&str> =
        leafs.iter().flat_map(|leaf| &leaf.spines).map(String::as_str).collect();
    spines.sort_unstable();
    spines.dedup();
    let hidden = [spines.len().saturating_sub(SHOWN_SWITCHES), block.leafs.len() - leafs.len()];
    spines.truncate(SHOWN_SWITCHES);
    let width = (columns.len() * (rack_width + GAP) - GAP).max(spines.len().max(leafs.len()) * 38);
    let leaf_y = if spines.is_empty() { 0 } else { SWITCH_LAYER };
    let rack_y = if leafs.is_empty() { 0 } else { leaf_y + SWITCH_LAYER };
    let height = rack_y + 28 + columns.iter().map(|column| column.len()).max().unwrap_or(0) * ROW;
    let center = |position: usize, count: usize| width * (2 * position + 1) / (2 * count);
    let mut wires = [String::new(), String::new()];
    let mut wire = |is_faulty: bool, (x1, y1): (usize, usize), (x2, y2): (usize, usize)| {
        let _ = write!(wires[usize::from(is_faulty)], "M{x1} {y1}L{x2} {y2}");
    };
    for (position, leaf) in leafs.iter().enumerate() {
        let x = center(position, leafs.len());
        for (above, spine) in spines
            .iter()
            .enumerate()
            .filter(|(_, spine)| leaf.spines.iter().any(|own| own == *spine))
        {
            let is_faulty = block
                .faulty_uplinks
                .iter()
                .any(|link| link.leaf == leaf.name && link.spine == *spine);
            wire(is_faulty, (center(above, spines.len()), ROW), (x, leaf_y));
        }
        for (below, column) in columns.iter().enumerate() {
            let is_faulty = column.iter().any(|(node, _)| node.faulty_rails.contains(&leaf.name));
            wire(is_faulty, (x, leaf_y + ROW), (center(below, columns.len()), rack_y));
        }
    }
    let switches = |kind: &str, names: &[&str], y: usize, hidden: usize| {
        let size = (width / names.len().max(1)).saturating_sub(4).min(110);
        html! { @for (position, name) in names.iter().enumerate() {
            @let x = center(position, names.len());
            @let is_rest = hidden > 0 && position + 1 == names.len();
            g.switch {
                title { (kind) " switch " (name) @if is_rest { " and " (hidden) " more" } }
                rect x=(x - size / 2) y=(y) width=(size) height=(ROW) rx="4" {}
                text x=(x) y=(y + 13) { @if is_rest { "+" (hidden + 1) } @else { (ending(name, size / CHAR)) } }
            }
        } }
    };
    let leaf_names: Vec<&str> = leafs.iter().map(|leaf| leaf.name.as_str()).collect();
    html! {
        svg.fabric width=(width + 2) height=(height + 2) viewBox={ "-1 -1 " (width + 2) " " (height + 2) } {
            @for (class, path) in ["wire", "wire faulty"].iter().zip(&wires).filter(|(_, path)| !path.is_empty()) {
                path class=(class) d=(path) {}
            }
            (switches("Spine", &spines, 0, hidden[0]))
            (switches("Leaf", &leaf_names, leaf_y, hidden[1]))
            @for (position, column) in columns.iter().enumerate() {
                g transform={ "translate(" (center(position, columns.len()).saturating_sub(rack_width / 2)) " " (rack_y) ")" } {
                    (rack(fleet, column, rack_width, name_width, paint))
                }
            }
        }
    }
}

/// Names of neighbors differ at their ends.
fn ending(name: &str, most: usize) -> String {
    match name.chars().count().saturating_sub(most) {
        0 => name.to_owned(),
        excess => "…".chars().chain(name.chars().skip(excess + 1)).collect(),
    }
}

fn rack(
    fleet: &Fleet,
    members: &[DrawnNode<'_>],
    width: usize,
    name_width: usize,
    paint: Paint<'_>,
) -> Markup {
    let domains = members.chunk_by(|a, b| a.0.nvlink_domain == b.0.nvlink_domain);
    let domains =
        domains.scan(0, |row, domain| Some((std::mem::replace(row, *row + domain.len()), domain)));
    html! {
        rect.rack width=(width) height=(28 + members.len() * ROW) rx="6" {}
        text.label x="12" y="16" {
            @let name = &members[0].1.rack;
            @if !name.to_lowercase().starts_with("rack") { "Rack " }
            (ending(name, width / CHAR - 7))
        }
        @for (row, domain) in domains.filter(|(_, domain)| !domain[0].0.nvlink_domain.is_empty()) {
            rect.nvlink x="4" y=(25 + row * ROW) width="4" height=(domain.len() * ROW - 4) rx="2" {
                title { "NVLink domain " (domain[0].0.nvlink_domain) }
            }
        }
        @for (row, (member, node)) in members.iter().enumerate() {
            @let y = 26 + row * ROW;
            a href=(url(&["nodes", &node.name], &[])) {
                title { (summary(fleet, node)) }
                text x="12" y=(y + 10) { (ending(&node.name, NAME_CHARS)) }
                @for (class, path) in cells(member, node, (12 + name_width, y), paint) { path class=(class) d=(path) {} }
            }
        }
    }
}

/// One path for each style class. A GPU that is down or faulty is a cross, so that color is not its only mark.
fn cells(
    member: &FleetNode,
    node: &Node,
    (x, y): (usize, usize),
    paint: Paint<'_>,
) -> BTreeMap<String, String> {
    let mut paths: BTreeMap<String, String> = BTreeMap::new();
    for gpu in 0..node.gpus.len() {
        let class = paint(member, node, gpu);
        let (class, shape) = if class == "down" {
            ("cross".into(), "l11 11m0-11l-11 11")
        } else {
            (class, "h11v11h-11z")
        };
        let _ = write!(paths.entry(class).or_default(), "M{} {y}{shape}", x + gpu * CELL);
    }
    paths
}

fn summary(fleet: &Fleet, node: &Node) -> String {
    let mut owners: Vec<String> = node
        .gpus
        .iter()
        .filter_map(|gpu| gpu.owner.as_ref())
        .map(|owner| match owner.kind() {
            OwnerKind::Job => format!("job {} {}", job_label(owner, fleet), owner.name),
            _ => format!("filler {}", owner.name),
        })
        .collect();
    owners.dedup();
    let used = if owners.is_empty() {
        String::new()
    } else {
        format!("; {}", words::shortened(&owners.join(", "), 80))
    };
    let guest = if node.guest { "guest, " } else { "" };
    format!("{}: {guest}{}, {}{used}", node.name, node.state, node.duty)
}
