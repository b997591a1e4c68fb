//! Reads the input files of `rowen sim`: traces and their published results.

use std::path::Path;

use anyhow::{Context as _, Result, bail};
use lzma_rust2::XzReader;
use rowen_terminal::note;
use rowen_text::{Lossy, TextError};

use super::trace::{accounted_jobs, assumed_unit, is_accounting};
use crate::sim::table::Table;
use crate::sim::{Published, TraceJob, Unit, read_jobs, read_published};

/// A file's name without its endings.
pub(super) fn stem(path: &Path) -> String {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.split('.').next().unwrap_or_default().to_owned()
}

/// No trace may be larger, unpacked or not. Azure's requests of a week are a third of it.
const MOST_BYTES: u64 = 4 << 30;

/// The jobs of a trace.
pub(super) fn trace(path: &Path, unit: Option<Unit>) -> Result<Vec<TraceJob>> {
    jobs_in(path, &text(path)?, unit)
}

/// The same for a file whose text has been read. Where the user names no unit, the one that was taken is said.
pub(super) fn jobs_in(path: &Path, text: &str, unit: Option<Unit>) -> Result<Vec<TraceJob>> {
    if let Some((jobs, skipped)) =
        accounted_jobs(text).with_context(|| path.display().to_string())?
    {
        note(&format!("{}: skipped {skipped}", path.display()));
        return Ok(jobs);
    }
    let jobs = read_jobs(text, unit).with_context(|| path.display().to_string())?;
    if unit.is_none()
        && let Some(assumed) = assumed_unit(text, &jobs)
    {
        note(&format!("{}: {assumed}", path.display()));
    }
    Ok(jobs)
}

/// Columns by which the header is found, two for each kind of table: jobs, demand, nodes and pods, requests, published results.
const HEADERS: [&str; 10] = [
    "job_id",
    "num_gpu",
    "total_gpu_num",
    "running_gpu_num",
    "cpu_milli",
    "memory_mib",
    "ContextTokens",
    "GeneratedTokens",
    "policy",
    "metric",
];

/// A trace as text. If it is a table with rows that are longer than its header, that is said first, since it may explain an error.
pub(super) fn text(path: &Path) -> Result<String> {
    let text = unpacked(path)?;
    if let Some(doubt) = Table::find(&text, &HEADERS).ok().and_then(|table| table.doubt()) {
        note(&format!("{}: {doubt}", path.display()));
    }
    Ok(text)
}

/// The text of a file, unpacked where its name ends in `.xz`.
///
/// An accounting export need not be UTF-8, because Slurm stores job names and comments as the bytes that users gave.
pub(crate) fn unpacked(path: &Path) -> Result<String> {
    let name = || path.display().to_string();
    let mut input = rowen_text::open(&path.to_string_lossy(), MOST_BYTES).with_context(name)?;
    let is_packed = path.extension().is_some_and(|extension| extension == "xz");
    if is_packed {
        input = Box::new(XzReader::new(input, true));
    }
    match rowen_text::read_lossy(&mut input, MOST_BYTES) {
        Err(TextError::TooLarge { .. }) if is_packed => {
            bail!("{}: the file is larger than 4 GiB when decompressed; split it", path.display())
        }
        Ok(Lossy { text, error: Some(error) }) if !is_accounting(&text) => Err(error),
        lossy => lossy.map(|lossy| lossy.text),
    }
    .with_context(name)
}

/// Published results for a trace, which they name as its file is called.
pub(super) fn published(path: &Path, trace: &Path) -> Result<Vec<Published>> {
    let name = trace.file_stem().unwrap_or_default().to_string_lossy();
    read_published(&text(path)?, &name).with_context(|| path.display().to_string())
}
