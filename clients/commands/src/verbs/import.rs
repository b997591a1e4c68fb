//! `fabric import`: converts another system's topology description to a fabric file.
//!
//! Comments at the top of the generated file list the findings, suspected errors and assumptions. The command does not
//! need a cluster.

use std::fs;
use std::process::ExitCode;

use anyhow::Context as _;
use clap::{Args, ValueEnum};
use rowen_spec::{FileError, Problem, bare_range_notes, read_text};
use rowen_terminal::{Printable, line, note};
use rowen_text::about_line;
use rowen_topology::import::{self, Hardware, Imported, Options, import};
use rowen_views::{FoundView, ImportView};

use crate::exit::{DONE, Outcome, UsageError};
use crate::output::{Output, fabric::picture};

/// `fabric import`.
#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// Format of the input file.
    #[arg(long, value_name = "FORMAT")]
    from: ImportFormat,
    /// File to import, or `-` for standard input.
    #[arg(value_name = "FILE")]
    file: String,
    /// File to write the fabric to [default: standard output]
    ///
    /// Notes about the import are printed on standard output if you use this option, and on standard error otherwise.
    #[arg(long, value_name = "FILE")]
    to: Option<String>,
    /// Host list of the nodes to import [default: all]
    ///
    /// Other hosts are omitted. If the input describes a single machine, list all machines that have the same hardware.
    #[arg(long, value_name = "HOSTS")]
    nodes: Option<String>,
    /// Site name for all nodes [default: from the input or "default"]
    #[arg(long, value_name = "NAME")]
    site: Option<String>,
    /// Internal topology of each node, as nccl:FILE or nvidia-smi:FILE.
    #[arg(long, value_name = "FORMAT:FILE")]
    inside: Option<String>,
    /// GPU model [default: from the input or unknown]
    #[arg(long, value_name = "MODEL")]
    gpu_model: Option<String>,
    /// Number of GPUs per node [default: from the input or 8]
    #[arg(long, value_name = "N")]
    gpus: Option<u16>,
    /// Memory per GPU, in MiB [default: from the input or 81920]
    #[arg(long, value_name = "MIB")]
    gpu_memory_mib: Option<u64>,
    /// NIC model [default: from the input or none]
    #[arg(long, value_name = "MODEL")]
    nic: Option<String>,
    /// Number of hardware threads per node [default: from the input or 16 per GPU]
    #[arg(long, value_name = "N")]
    cpus: Option<u32>,
    /// Main memory per node, in MiB [default: from the input or 131072 per GPU]
    #[arg(long, value_name = "MIB")]
    memory_mib: Option<u64>,
}

/// The input formats of `fabric import`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ImportFormat {
    /// Slurm's topology.conf, in tree or block format.
    Slurm,
    /// The output of ibnetdiscover.
    Ibnetdiscover,
    /// An NVIDIA topograph model.
    Topograph,
    /// NCCL's topology XML for one machine.
    Nccl,
    /// The output of `nvidia-smi topo -m` for one machine.
    NvidiaSmi,
}

/// `fabric import`.
pub(super) fn run(out: Output, args: &ImportArgs) -> Outcome {
    let (hardware, assumed) = hardware(args)?;
    let options = Options { site: args.site.clone(), hardware, nodes: args.nodes.clone() };
    let mut imported = read(args.from, &args.file, &options)?;
    imported.assumed.extend(assumed);
    let found = FoundView::new(&imported.inventory).context("the imported fabric is invalid")?;
    let remarks = imported.remarks.iter().map(ToString::to_string).collect();
    let (assumed, inventory) = (imported.assumed.as_slice(), &imported.inventory);
    let view = ImportView { found, remarks, assumed, inventory };
    let lines = summary(&view, &imported);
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
        bare_range_notes(&args.file, &record).iter().for_each(note);
    }
    Ok(ExitCode::from(DONE))
}

/// The findings of an import, as text.
fn summary(view: &ImportView<'_>, imported: &Imported) -> Vec<String> {
    let mut lines = picture(&view.found);
    if let Some(inside) = &imported.inside {
        lines.extend(inside.drawing().lines().map(str::to_owned));
    }
    lines.extend(view.found.irregularities.iter().map(|text| format!("irregular: {text}")));
    lines.extend(view.remarks.iter().map(|text| format!("noted: {text}")));
    lines.extend(view.assumed.iter().map(|text| format!("assumed: {text}")));
    lines
}

fn comments(args: &ImportArgs, lines: &[String]) -> String {
    let from = format!("# From {}, read as {}.\n", args.file, format(args.from).as_str());
    let lines: String = lines.iter().map(|text| format!("# {text}\n")).collect();
    from.replace(|c: char| c.is_control() && c != '\n', " ") + &lines
}

/// The hardware of each node, from the flags and then from `--inside`, and a note if its CPU count is an estimate.
fn hardware(args: &ImportArgs) -> anyhow::Result<(Hardware, Option<String>)> {
    let said = Hardware {
        gpu_model: args.gpu_model.clone(),
        gpu_count: args.gpus,
        gpu_memory_mib: args.gpu_memory_mib,
        nic_model: args.nic.clone(),
        cpus: args.cpus,
        memory_mib: args.memory_mib,
    };
    let Some(inside) = &args.inside else { return Ok((said, None)) };
    let (from, path) = match inside.split_once(':') {
        Some(("nccl", path)) => (ImportFormat::Nccl, path),
        Some(("nvidia-smi", path)) => (ImportFormat::NvidiaSmi, path),
        _ => {
            let text = format!("--inside {inside}: expected nccl:FILE or nvidia-smi:FILE");
            return Err(UsageError(text).into());
        }
    };
    let inside = read(from, path, &Options::default())?.inside;
    let assumed =
        inside.as_ref().filter(|_| args.cpus.is_none()).and_then(|inside| inside.assumed_cpus());
    Ok((said.or(inside.map(|inside| inside.hardware()).unwrap_or_default()), assumed))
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
