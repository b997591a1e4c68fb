//! Importers that convert the topology formats of other systems to a Rowen inventory.
//!
//! Each format has its own module. An importer takes text and returns a valid inventory, the link data that it could
//! determine, and remarks about anomalies and skipped items. If the text cannot be parsed, the error includes the line,
//! the field and a fix.
//!
//! Importers never open files or guess silently. Values that a format does not provide (GPUs, CPUs, memory) are
//! reported as assumptions.

mod hardware;
mod ib;
pub mod inside;
mod names;
mod nccl;
mod nvidia_smi;
mod slurm;
mod slurm_yaml;
mod topograph;
mod tree;

use std::fmt;

pub use hardware::Hardware;

use crate::inventory::DEFAULT_SITE;
use crate::{FabricRecord, Inventory, InventoryError, hostlist};

/// The maximum size of the input. An ibnetdiscover dump of 16,384 nodes with 8 HCAs each is about 60 MiB.
pub const MAX_BYTES: usize = 128 << 20;

/// The format of the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// A tree or block topology from Slurm's `topology.conf`, `topology.yaml` or `scontrol show topology`.
    Slurm,
    /// The output of `ibnetdiscover`.
    Ibnetdiscover,
    /// A model of NVIDIA topograph.
    Topograph,
    /// NCCL's topology of one machine (`NCCL_TOPO_DUMP_FILE`).
    Nccl,
    /// The matrix of `nvidia-smi topo -m` of one machine.
    NvidiaSmi,
}

impl Format {
    /// All formats.
    pub const ALL: [Format; 5] =
        [Format::Slurm, Format::Ibnetdiscover, Format::Topograph, Format::Nccl, Format::NvidiaSmi];

    /// The format's name on the command line.
    pub fn as_str(self) -> &'static str {
        match self {
            Format::Slurm => "slurm",
            Format::Ibnetdiscover => "ibnetdiscover",
            Format::Topograph => "topograph",
            Format::Nccl => "nccl",
            Format::NvidiaSmi => "nvidia-smi",
        }
    }
}

/// Information that the caller adds to the input.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// The site of all nodes, unless the input labels their sites.
    pub site: Option<String>,
    /// The machines' GPUs, CPUs and memory.
    pub hardware: Hardware,
    /// A host list. If the input describes a network, only these nodes are imported. If it describes one machine, all
    /// of these nodes get that machine's hardware.
    pub nodes: Option<String>,
}

/// The result of an import.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Imported {
    /// The inventory, which has been validated.
    pub inventory: Inventory,
    /// Anomalies in the input, and skipped items. [`Fabric::irregularities`](crate::Fabric::irregularities) finds the
    /// anomalies of the fabric itself.
    pub remarks: Vec<Remark>,
    /// The defaults that were used because neither the input nor the caller had a value, such as `8 GPUs per node`.
    pub assumed: Vec<String>,
    /// The machine's internal topology, if the format describes it.
    pub inside: Option<inside::Inside>,
}

/// An importer's note about one item of the input.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Remark {
    /// The name of the item, such as a node or a switch.
    pub member: String,
    /// The note, as a phrase that follows the name.
    pub text: String,
}

impl Remark {
    pub(crate) fn new(member: impl Into<String>, text: impl Into<String>) -> Remark {
        Remark { member: member.into(), text: text.into() }
    }
}

impl fmt::Display for Remark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.member, self.text)
    }
}

/// Why the input was rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportError {
    /// The line number, starting at 1. `None` if the error concerns the whole input.
    pub line: Option<u64>,
    /// The invalid key, for example `Switches`. It can be empty.
    pub field: String,
    /// Why the input is invalid.
    pub problem: String,
    /// How to correct the input.
    pub fix: String,
}

impl ImportError {
    pub(crate) fn at(
        line: u64,
        field: impl Into<String>,
        problem: impl Into<String>,
        fix: impl Into<String>,
    ) -> ImportError {
        let line = Some(line);
        ImportError { line, field: field.into(), problem: problem.into(), fix: fix.into() }
    }

    pub(crate) fn whole(problem: impl Into<String>, fix: impl Into<String>) -> ImportError {
        let (problem, fix) = (problem.into(), fix.into());
        ImportError { line: None, field: String::new(), problem, fix }
    }
}

impl std::error::Error for ImportError {}

impl fmt::Display for ImportError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(line) = self.line {
            write!(f, "line {line}: ")?;
        }
        let field = if self.field.is_empty() { "" } else { &format!("{}: ", self.field) };
        // An error is one line, even if the invalid text contains line breaks.
        let text = format!("{field}{}; {}", self.problem, self.fix);
        f.write_str(&text.replace(|c: char| c.is_control(), " "))
    }
}

impl From<InventoryError> for ImportError {
    fn from(error: InventoryError) -> ImportError {
        let InventoryError { field, problem, fix } = error;
        ImportError { line: None, field, problem, fix }
    }
}

/// Reads `text` as `format`.
pub fn import(format: Format, text: &str, options: &Options) -> Result<Imported, ImportError> {
    if text.len() > MAX_BYTES {
        let problem = format!("larger than {} MiB", MAX_BYTES >> 20);
        return Err(ImportError::whole(problem, "split the file"));
    }
    let mut imported = match format {
        Format::Slurm => slurm::import(text, options),
        Format::Ibnetdiscover => ib::import(text, options),
        Format::Topograph => topograph::import(text, options),
        Format::Nccl => nccl::import(text, options),
        Format::NvidiaSmi => nvidia_smi::import(text, options),
    }
    .map_err(|error| blame_code_fence(format, text, error))?;
    imported.remarks.sort();
    imported.remarks.dedup();
    // This checks names and limits, and that the links of the inventory connect something.
    imported.inventory.fabric()?;
    Ok(imported)
}

/// Replaces a syntax error with its likely cause if the text was copied from Markdown together with its code fence.
fn blame_code_fence(format: Format, text: &str, error: ImportError) -> ImportError {
    // The importer for `nvidia-smi` ignores all lines around the matrix.
    if error.line.is_none() || format == Format::NvidiaSmi {
        return error;
    }
    let is_fence = |line: &str| ["```", "~~~"].iter().any(|fence| line.trim().starts_with(fence));
    match (1..).zip(text.lines()).find(|(_, line)| is_fence(line)) {
        Some((line, _)) => {
            let fix = "remove the opening and closing fence lines";
            ImportError::at(line, "", "unexpected Markdown code fence", fix)
        }
        None => error,
    }
}

/// Converts the YAML parser's error to a single line.
fn yaml_error(error: &serde_saphyr::Error, fix: &str) -> ImportError {
    let text = error.without_snippet().to_string();
    let text = text.rsplit_once(" at line ").map_or(text.as_str(), |(text, _)| text);
    ImportError {
        line: error.location().map(|at| at.line()).filter(|line| *line > 0),
        field: String::new(),
        problem: text.split_whitespace().collect::<Vec<_>>().join(" "),
        fix: fix.to_owned(),
    }
}

/// The nodes that the caller listed, or `None` for all nodes.
fn wanted_nodes(options: &Options) -> Result<Option<Vec<String>>, ImportError> {
    let expand = |list: &String| {
        hostlist::expand(list).map_err(|error| ImportError {
            line: None,
            field: "nodes".to_owned(),
            problem: error.to_string(),
            fix: "use a host list such as node[1-8,12]".to_owned(),
        })
    };
    options.nodes.as_ref().map(expand).transpose()
}

/// Removes the nodes that the caller did not list. It is an error if a listed node is not in the input.
fn keep_wanted(record: &mut FabricRecord, options: &Options) -> Result<(), ImportError> {
    let Some(wanted) = wanted_nodes(options)? else { return Ok(()) };
    let wanted: std::collections::BTreeSet<String> = wanted.into_iter().collect();
    record.nodes.retain(|node| wanted.contains(&node.name));
    let found: std::collections::BTreeSet<&str> =
        record.nodes.iter().map(|node| node.name.as_str()).collect();
    match wanted.iter().find(|name| !found.contains(name.as_str())) {
        Some(missing) => Err(ImportError {
            line: None,
            field: "nodes".to_owned(),
            problem: format!("node {missing:?} is not in the file"),
            fix: "correct or remove the name".to_owned(),
        }),
        None => Ok(()),
    }
}

/// The caller's site, or the default site.
fn site_of(options: &Options) -> String {
    options.site.clone().unwrap_or_else(|| DEFAULT_SITE.to_owned())
}

/// Private items that `tests/it` checks.
#[doc(hidden)]
pub mod internals {
    pub use super::names::{common_stem, ending, natural};
}
