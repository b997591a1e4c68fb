//! The `rowen-slurm` binary, which contains only Slurm's commands.
//!
//! `rowen` also contains them, but loading it takes longer than a whole submission.

use std::{io::Write as _, process::ExitCode};

fn main() -> ExitCode {
    rowen_slurm::main().unwrap_or_else(|| {
        let _ = writeln!(
            std::io::stderr(),
            "error: this program runs only through the links that `rowen slurm install DIR` creates"
        );
        ExitCode::from(2)
    })
}
