//! `fabric import`: another system's account of a fabric as a file of Rowen's own.
//!
//! What was found, what looks wrong and what had to be assumed is written as comments at the head of the file. No
//! cluster is needed.

use std::fs;
use std::process::ExitCode;

use anyhow::Context as _;
use clap::{Args, ValueEnum};
use rowen_client::{Printable, line, note};
use rowen_text::about_line;
use rowen_topology::Inventory;
use rowen_topology::import::{self, Hardware, Imported, Options, import};
use serde::Serialize;

use crate::exit::{DONE, Outcome, UsageError};
use crate::files::{FileError, Problem, read_text, say_bare_ranges};
use crate::output::Output;
use crate::output::fabric::FoundView;

/// `fabric import`.
#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// What the file is written in.
    #[arg(long, value_name = "FORMAT")]
    from: ImportFormat,
    /// The file; `-` reads standard input.
    #[arg(value_name = "FILE")]
    file: String,
    /// Write the fabric file here, and print remarks about it. Left out: the fabric file is printed, with the remarks
    /// on standard error.
    #[arg(long, value_name = "FILE")]
    to: Option<String>,
    /// The nodes, as a host list; other hosts are left out. If the file describes a single machine: all machines that
    /// are like it.
    #[arg(long, value_name = "HOSTS")]
    nodes: Option<String>,
    /// Site of all nodes.
    #[arg(long, value_name = "NAME")]
    site: Option<String>,
    /// The inside of each node, as nccl:FILE or nvidia-smi:FILE.
    #[arg(long, value_name = "FORMAT:FILE")]
    inside: Option<String>,
    /// Model of each node's GPUs.
    #[arg(long, value_name = "MODEL")]
    gpu_model: Option<String>,
    /// GPUs of each node.
    #[arg(long, value_name = "N")]
    gpus: Option<u16>,
    /// Memory of each GPU.
    #[arg(long, value_name = "MIB")]
    gpu_memory_mib: Option<u64>,
    /// Model of each node's NICs.
    #[arg(long, value_name = "MODEL")]
    nic: Option<String>,
    /// Hardware threads of each node.
    #[arg(long, value_name = "N")]
    cpus: Option<u32>,
    /// Main memory of each node.
    #[arg(long, value_name = "MIB")]
    memory_mib: Option<u64>,
}

/// What `fabric import` reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ImportFormat {
    /// Slurm's topology.conf, tree or block.
    Slurm,
    /// The output of ibnetdiscover.
    Ibnetdiscover,
    /// A model of NVIDIA topograph.
    Topograph,
    /// NCCL's topology XML of one machine.
    Nccl,
    /// The matrix of nvidia-smi topo -m of one machine.
    NvidiaSmi,
}

/// `fabric import -o json`.
#[derive(Serialize)]
struct ImportView<'a> {
    found: FoundView,
    /// What looks wrong in the text or was left out.
    remarks: Vec<String>,
    /// Values that neither the text nor the flags give.
    assumed: &'a [String],
    inventory: &'a Inventory,
}

/// `fabric import`.
pub(super) fn run(out: Output, args: &ImportArgs) -> Outcome {
    let options =
        Options { site: args.site.clone(), hardware: hardware(args)?, nodes: args.nodes.clone() };
    let imported = read(args.from, &args.file, &options)?;
    let found = FoundView::new(&imported.inventory).context("an imported inventory is sound")?;
    let remarks = imported.remarks.iter().map(ToString::to_string).collect();
    let (assumed, inventory) = (imported.assumed.as_slice(), &imported.inventory);
    let view = ImportView { found, remarks, assumed, inventory };
    let lines = view.lines(&imported);
    let yaml = serde_saphyr::to_string(inventory)?;
    let file = format!("{}{yaml}", comments(args, &lines));
    if let Some(path) = &args.to {
        fs::write(path, &file).with_context(|| format!("cannot write {path}"))?;
    }
    match (&args.to, out.is_text()) {
        (Some(_), _) | (None, false) => out.emit(&view, |_| Printable::lines(&lines))?,
        (None, true) => {
            line(&Printable::document(&file))?;
            for text in &lines {
                note(text);
            }
        }
    }
    if let Ok(record) = inventory.expand() {
        say_bare_ranges(&args.file, &record);
    }
    Ok(ExitCode::from(DONE))
}

impl ImportView<'_> {
    /// What was found, for people.
    fn lines(&self, imported: &Imported) -> Vec<String> {
        let mut lines = self.found.picture();
        if let Some(inside) = &imported.inside {
            lines.extend(inside.drawing().lines().map(str::to_owned));
        }
        let irregular = self.found.irregularities().iter();
        lines.extend(irregular.map(|text| format!("irregular: {text}")));
        lines.extend(self.remarks.iter().map(|text| format!("noted: {text}")));
        lines.extend(self.assumed.iter().map(|text| format!("assumed: {text}")));
        lines
    }
}

fn comments(args: &ImportArgs, lines: &[String]) -> String {
    let from = format!("# From {}, read as {}.\n", args.file, format(args.from).as_str());
    let lines: String = lines.iter().map(|text| format!("# {text}\n")).collect();
    from.replace(|c: char| c.is_control() && c != '\n', " ") + &lines
}

/// The hardware of each node: what the flags say, and what `--inside` says beyond that.
fn hardware(args: &ImportArgs) -> anyhow::Result<Hardware> {
    let said = Hardware {
        gpu_model: args.gpu_model.clone(),
        gpu_count: args.gpus,
        gpu_memory_mib: args.gpu_memory_mib,
        nic_model: args.nic.clone(),
        cpus: args.cpus,
        memory_mib: args.memory_mib,
    };
    let Some(inside) = &args.inside else { return Ok(said) };
    let (from, path) = match inside.split_once(':') {
        Some(("nccl", path)) => (ImportFormat::Nccl, path),
        Some(("nvidia-smi", path)) => (ImportFormat::NvidiaSmi, path),
        _ => {
            let text = format!("--inside {inside}: write nccl:FILE or nvidia-smi:FILE");
            return Err(UsageError(text).into());
        }
    };
    let imported = read(from, path, &Options::default())?;
    Ok(said.or(imported.inside.map(|inside| inside.hardware()).unwrap_or_default()))
}

fn read(from: ImportFormat, path: &str, options: &Options) -> anyhow::Result<Imported> {
    let text = read_text(path, import::MAX_BYTES as u64)?;
    Ok(import(format(from), &text, options).map_err(|error| {
        let problem = Problem::new("", about_line(&error.to_string(), &text, error.line));
        FileError { file: path.to_owned(), problems: vec![problem] }
    })?)
}

fn format(from: ImportFormat) -> import::Format {
    match from {
        ImportFormat::Slurm => import::Format::Slurm,
        ImportFormat::Ibnetdiscover => import::Format::Ibnetdiscover,
        ImportFormat::Topograph => import::Format::Topograph,
        ImportFormat::Nccl => import::Format::Nccl,
        ImportFormat::NvidiaSmi => import::Format::NvidiaSmi,
    }
}
