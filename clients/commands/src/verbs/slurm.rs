//! `slurm`: installs Slurm's commands.

use std::{path::PathBuf, process::ExitCode};

use clap::Subcommand;
use rowen_terminal::note;

use crate::exit::{DONE, Outcome};

/// The subcommands of `slurm`.
#[derive(Debug, Subcommand)]
pub(crate) enum SlurmVerb {
    /// Link sbatch, srun, squeue and Slurm's other commands to this program.
    #[command(after_help = "Example:\n  rowen slurm install ~/.local/bin")]
    Install {
        /// Directory for the links; it is created if it does not exist.
        dir: PathBuf,
        /// Replace existing files with the same names.
        #[arg(long)]
        force: bool,
    },
}

pub(super) fn run(SlurmVerb::Install { dir, force }: SlurmVerb) -> Outcome {
    let names = rowen_slurm::install(&std::env::current_exe()?, &dir, force)?;
    note(&format!(
        "Linked {} in {}. To use them, put that directory first in PATH.",
        names.join(", "),
        dir.display()
    ));
    Ok(ExitCode::from(DONE))
}
