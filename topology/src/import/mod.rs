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

/// No text may be larger: an ibnetdiscover dump of 16,384 nodes with 8 HCAs each is about 60 MiB.
pub const MAX_BYTES: usize = 128 << 20;

/// What a text is written in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Slurm's `topology.conf` or `topology.yaml`, or what `scontrol show topology` prints: trees and blocks.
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
    /// All of them.
    pub const ALL: [Format; 5] =
        [Format::Slurm, Format::Ibnetdiscover, Format::Topograph, Format::Nccl, Format::NvidiaSmi];

    /// The word on the command line.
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

/// What the caller knows and the text does not say.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// The site of all nodes, where the text tells none.
    pub site: Option<String>,
    /// The machines' GPUs, CPUs and memory.
    pub hardware: Hardware,
    /// The nodes, as a host list. For a fabric: all others are left out. For the inside of a
    /// machine: the machines that are like it.
    pub nodes: Option<String>,
}

/// What an importer made of a text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Imported {
    /// Expands without an error.
    pub inventory: Inventory,
    /// What looks wrong in the text or was left out. What looks wrong in the fabric itself is
    /// found by [`Fabric::irregularities`](crate::Fabric::irregularities).
    pub remarks: Vec<Remark>,
    /// What neither the text nor the caller said, and what was assumed for it: `8 GPUs per node`.
    pub assumed: Vec<String>,
    /// The inside of the machine, of those formats that tell it.
    pub inside: Option<inside::Inside>,
}

/// One thing that an importer noticed, about one member.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Remark {
    /// The member's name.
    pub member: String,
    /// What about it.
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

/// Why a text is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportError {
    /// From 1; `None`: the text as a whole.
    pub line: Option<u64>,
    /// The word in the text that is at fault, for example `Switches`; may be empty.
    pub field: String,
    /// What is wrong with it.
    pub problem: String,
    /// What to write or do instead.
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
        // An error is one line, even if the text at fault has line breaks.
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

/// What a reader of YAML says, on one line.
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

/// The nodes that the caller named; `None`: all.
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

/// Takes out every node that the caller did not name; one that the text lacks is an error.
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

/// The caller's site, else the usual one.
fn site_of(options: &Options) -> String {
    options.site.clone().unwrap_or_else(|| DEFAULT_SITE.to_owned())
}
