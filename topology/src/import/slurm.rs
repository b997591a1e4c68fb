//! Imports the topology of Slurm's tree and block plugins from a `topology.conf`, the output of
//! `scontrol show topology`, or a `topology.yaml` (parsed by `slurm_yaml`).
//!
//! The `tree` module converts trees. Each block becomes a separate leaf switch and an NVLink domain, because sites
//! define one block per NVLink rack and `--segment` requests an NVLink domain. The `BlockSizes` values after the first
//! are the sizes of the groups of neighboring blocks that Slurm schedules with. They do not describe connectivity, so
//! they only produce a remark. `Include` directives are never followed.

use std::collections::{BTreeMap, BTreeSet};

use super::slurm_yaml;
use super::tree::{self, MAX_CHILDREN, MAX_SWITCHES, Switch};
use super::{ImportError, Imported, Options, Remark, keep_wanted, names, site_of};
use crate::hostlist::{self, MAX_NAMES};
use crate::{FabricRecord, Inventory, LeafRecord};

const EXAMPLE: &str = "use SwitchName=leaf1 Nodes=node[1-8] or BlockName=b1 Nodes=node[1-8]";

pub(super) fn import(text: &str, options: &Options) -> Result<Imported, ImportError> {
    let mut remarks = Vec::new();
    let (file, racks) = match slurm_yaml::is_yaml(text) {
        true => slurm_yaml::read(text, &mut remarks)?,
        false => (File::read(text)?, None),
    };
    let mut record = match (file.switches.is_empty(), file.blocks.is_empty()) {
        (false, true) => {
            let fields = tree::Fields { switches: "Switches", nodes: "Nodes" };
            tree::record(&file.switches, &fields, options, &mut remarks, |_, _| {})?
        }
        (true, false) => blocks(&file, options, &mut remarks)?,
        (true, true) => {
            return Err(ImportError::whole("the file defines no switches or blocks", EXAMPLE));
        }
        (false, false) => {
            let line = file.blocks[0].line;
            let problem = "the file defines both switches and blocks";
            let fix = "a topology.conf configures one plugin, so keep only one kind";
            return Err(ImportError::at(line, "BlockName", problem, fix));
        }
    };
    if let Some(racks) = racks {
        let nodes = blocks(&racks, options, &mut remarks)?.nodes.into_iter();
        let mut domains: BTreeMap<_, _> =
            nodes.map(|node| (node.name, node.nvlink_domain)).collect();
        for node in &mut record.nodes {
            node.nvlink_domain = domains.remove(&node.name).flatten();
        }
    }
    keep_wanted(&mut record, options)?;
    let inventory = Inventory::from_record(&record);
    Ok(Imported { inventory, remarks, assumed: options.hardware.assumed(), inside: None })
}

/// The definitions in a topology file.
#[derive(Default)]
pub(super) struct File {
    switches: Vec<Switch>,
    blocks: Vec<Switch>,
    pub(super) block_sizes: Option<(u64, Vec<usize>)>,
    names: BTreeSet<String>,
    children: usize,
}

impl File {
    fn read(text: &str) -> Result<File, ImportError> {
        let mut file = File::default();
        for (line, words) in logical_lines(text) {
            let mut row = Row::read(line, &words)?;
            if let Some(sizes) = row.block_sizes.take() {
                if file.block_sizes.replace((line, sizes)).is_some() {
                    let fix = "remove the duplicate";
                    return Err(ImportError::at(line, "BlockSizes", "specified twice", fix));
                }
                continue;
            }
            if !row.is_aggregate {
                file.add(line, row)?;
            }
        }
        Ok(file)
    }

    /// Whether no switch or block has been added.
    pub(super) fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    /// Adds the switches or blocks of a line.
    pub(super) fn add(&mut self, line: u64, mut row: Row) -> Result<(), ImportError> {
        let Some((key, list)) = row.names.take() else {
            let problem = "SwitchName or BlockName is missing";
            return Err(ImportError::at(line, "", problem, EXAMPLE));
        };
        self.children += (row.switches.len() + row.nodes.len()) * list.len();
        // Check the limits before copying, because one short line can expand to billions of names.
        if self.names.len() + list.len() > MAX_SWITCHES || self.children > MAX_CHILDREN {
            let problem = "too many switches or children";
            let fix = format!("the limits are {MAX_SWITCHES} switches and {MAX_CHILDREN} children");
            return Err(ImportError::at(line, key, problem, fix));
        }
        let target = if key == "BlockName" { &mut self.blocks } else { &mut self.switches };
        for name in list {
            if !self.names.insert(name.clone()) {
                let problem = format!("{name:?} is defined twice");
                return Err(ImportError::at(line, key, problem, "remove one of the lines"));
            }
            let (switches, nodes) = (row.switches.clone(), row.nodes.clone());
            target.push(Switch { line, name, switches, nodes });
        }
        Ok(())
    }
}

/// One line, with its host lists expanded.
#[derive(Default)]
pub(super) struct Row {
    /// `SwitchName` or `BlockName`, and the names.
    names: Option<(&'static str, Vec<String>)>,
    switches: Vec<String>,
    nodes: Vec<String>,
    block_sizes: Option<Vec<usize>>,
    /// Whether the line describes a group of blocks, which only `scontrol` prints.
    is_aggregate: bool,
}

impl Row {
    /// A switch or a block. Errors use `key` as the field's name.
    pub(super) fn new(
        key: &'static str,
        names: Vec<String>,
        switches: Vec<String>,
        nodes: Vec<String>,
    ) -> Row {
        Row { names: Some((key, names)), switches, nodes, ..Row::default() }
    }

    fn read(line: u64, words: &str) -> Result<Row, ImportError> {
        let mut row = Row::default();
        let mut seen = BTreeSet::new();
        let mut level = 0u32;
        for (word, value) in pairs(line, words)? {
            let key = word.to_ascii_lowercase();
            if !seen.insert(key.clone()) {
                return Err(ImportError::at(
                    line,
                    key,
                    "specified twice on one line",
                    "remove the duplicate",
                ));
            }
            match key.as_str() {
                "switchname" if row.names.is_none() => {
                    row.names = Some(("SwitchName", expand(line, "SwitchName", value)?));
                }
                "blockname" if row.names.is_none() => {
                    row.names = Some(("BlockName", expand(line, "BlockName", value)?));
                }
                "switches" => row.switches = expand(line, "Switches", value)?,
                "nodes" => row.nodes = expand(line, "Nodes", value)?,
                "blocksizes" => row.block_sizes = Some(block_sizes(line, value)?),
                "aggregatedblock" => row.is_aggregate = true,
                "level" => level = value.parse().unwrap_or(0),
                // Slurm ignores `LinkSpeed`. The other keys appear only in the output of `scontrol`.
                "linkspeed" | "blockindex" | "blocksize" => {}
                _ => return Err(unknown(line, word)),
            }
        }
        if level > 0 && !row.switches.is_empty() {
            row.nodes.clear(); // `scontrol` also lists the nodes of a switch's descendants.
        }
        Ok(row)
    }
}

/// Splits a line into keys and values. A value can be quoted, and spaces around `=` are allowed.
fn pairs(line: u64, words: &str) -> Result<Vec<(&str, &str)>, ImportError> {
    let mut pairs = Vec::new();
    let mut rest = words.trim();
    while !rest.is_empty() {
        let word = rest.split_whitespace().next().unwrap_or_default();
        let unlike = || ImportError::at(line, word, "expected Key=value", EXAMPLE);
        let (key, after) = rest.split_once('=').ok_or_else(unlike)?;
        let (key, after) = (key.trim_end(), after.trim_start());
        if key.is_empty() || key.contains(char::is_whitespace) {
            return Err(unlike());
        }
        let (value, after) = match after.strip_prefix('"') {
            Some(quoted) => quoted.split_once('"').ok_or_else(|| {
                ImportError::at(
                    line,
                    key,
                    "unterminated quote",
                    "add the closing quote, or remove the opening quote",
                )
            })?,
            None => after.split_at(after.find(char::is_whitespace).unwrap_or(after.len())),
        };
        pairs.push((key, value));
        rest = after.trim_start();
    }
    Ok(pairs)
}

fn unknown(line: u64, key: &str) -> ImportError {
    let problem = "unexpected key";
    let fix = "valid keys are SwitchName, Switches, Nodes, LinkSpeed, BlockName and BlockSizes";
    ImportError::at(line, key, problem, fix)
}

pub(super) fn expand(line: u64, field: &str, value: &str) -> Result<Vec<String>, ImportError> {
    let fix = "use a host list such as node[1-8,12]";
    let list = hostlist::expand(value)
        .map_err(|error| ImportError::at(line, field, error.to_string(), fix))?;
    match list.iter().find(|name| !names::usable(name)) {
        Some(bad) => {
            let fix = "use letters, digits and - _ . / : @";
            Err(ImportError::at(line, field, format!("invalid name {bad:?}"), fix))
        }
        None => Ok(list),
    }
}

/// Reads `BlockSizes`. Each size is a power of two times the first.
pub(super) fn block_sizes(line: u64, value: &str) -> Result<Vec<usize>, ImportError> {
    let mut sizes: Vec<usize> = Vec::new();
    for size in value.split(',').map(str::trim) {
        let bad = |problem: String| {
            let fix =
                "list the base block size, then its power-of-two multiples, for example 8,16,32";
            ImportError::at(line, "BlockSizes", problem, fix)
        };
        let number = size.parse().ok().filter(|n| (1..=MAX_NAMES).contains(n));
        let number = number.ok_or_else(|| bad(format!("{size:?} is not a valid node count")))?;
        if let (Some(first), Some(last)) = (sizes.first(), sizes.last()) {
            let fits = number > *last && number % first == 0 && (number / first).is_power_of_two();
            if !fits {
                return Err(bad(format!("{number} cannot follow {last}")));
            }
        }
        sizes.push(number);
    }
    Ok(sizes)
}

/// Removes comments and joins continued lines. As in Slurm, a trailing backslash joins two lines without a space. Each
/// result has the number of its first line.
fn logical_lines(text: &str) -> Vec<(u64, String)> {
    let mut lines: Vec<(u64, String)> = Vec::new();
    let mut open = false;
    for (number, line) in (1..).zip(text.lines()) {
        let line = line.split('#').next().unwrap_or_default().trim_end();
        let (line, goes_on) = line.strip_suffix('\\').map_or((line, false), |line| (line, true));
        match lines.last_mut().filter(|_| open) {
            Some((_, joined)) => joined.push_str(line),
            None => lines.push((number, line.to_owned())),
        }
        open = goes_on;
    }
    lines.retain(|(_, line)| !line.trim().is_empty());
    lines
}

/// Converts a topology of the block plugin.
fn blocks(
    file: &File,
    options: &Options,
    remarks: &mut Vec<Remark>,
) -> Result<FabricRecord, ImportError> {
    let mut record = FabricRecord::default();
    let mut place_of: BTreeMap<&str, &str> = BTreeMap::new();
    let base = file.block_sizes.as_ref().and_then(|(_, sizes)| sizes.first().copied());
    for block in &file.blocks {
        if !block.switches.is_empty() {
            let problem = "a block cannot contain switches";
            return Err(ImportError::at(block.line, "Switches", problem, "use Nodes="));
        }
        if block.nodes.is_empty() {
            remarks.push(Remark::new(&block.name, "is a block without nodes and was skipped"));
            continue;
        }
        if let Some(base) = base.filter(|base| *base > block.nodes.len()) {
            let count = block.nodes.len();
            let text = format!("has {count} nodes, fewer than the base block size {base}");
            remarks.push(Remark::new(&block.name, text));
        }
        let leaf = LeafRecord { name: block.name.clone(), rail: None, spines: Vec::new() };
        record.leafs.push(leaf);
        for name in &block.nodes {
            if let Some(first) = place_of.insert(name, &block.name) {
                let problem = format!("{name:?} is already in block {first}");
                return Err(ImportError::at(
                    block.line,
                    "Nodes",
                    problem,
                    "list it in only one block",
                ));
            }
            let mut node = options.hardware.node(name.clone(), site_of(options));
            node.leafs = vec![block.name.clone()];
            node.nvlink_domain = Some(block.name.clone());
            record.nodes.push(node);
        }
    }
    let text = "defines NVLink domains, which --segment requires; if a block's nodes are not connected \
                by NVLink and no job uses --segment, remove nvlink_domain";
    remarks.push(Remark::new("BlockName", text));
    if let Some((_, [_, above @ ..])) = file.block_sizes.as_ref().map(|(l, s)| (l, s.as_slice()))
        && !above.is_empty()
    {
        let sizes: Vec<String> = above.iter().map(usize::to_string).collect();
        let text = format!(
            "{} describe scheduling, not cabling: the blocks keep their order and have no parent \
             switch",
            sizes.join(", ")
        );
        remarks.push(Remark::new("BlockSizes", text));
    }
    Ok(record)
}
