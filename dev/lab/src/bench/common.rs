//! Arguments shared by all benchmarks.

use std::path::PathBuf;

/// Options shared by all benchmarks.
#[derive(Debug, clap::Args)]
pub(crate) struct Common {
    /// Print the results as one JSON object.
    #[arg(long)]
    pub(super) json: bool,
    /// Fail if a result misses its target.
    #[arg(long)]
    pub(super) enforce: bool,
    /// Directory for all files, to measure a specific disk [default: a temporary directory]
    #[arg(long, value_name = "DIR")]
    pub(super) data: Option<PathBuf>,
}
