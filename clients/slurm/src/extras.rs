//! Handles the less common Slurm commands: those that Rowen lacks, and those for which a site has its own program.
//!
//! Rowen provides even the commands that it lacks. Otherwise, `PATH` would find Slurm's during a migration, and they
//! would act on other jobs with the same IDs.

use std::{
    env,
    os::unix::{fs::PermissionsExt as _, process::CommandExt as _},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, bail};
use rowen_api::EXTRA_SLURM_COMMANDS;

use crate::{Outcome, install::is_link_to};

/// Names the command that has been passed to a site's program, so that this program can call Rowen's.
const PASSED_ON: &str = "ROWEN_SLURM_PASSED_ON";

const EQUIVALENTS: [(&str, &str); 9] = [
    (
        "sattach",
        "use `rowen logs --follow JOB --step STEP` for a step's output, or `srun --jobid JOB --overlap --pty bash` for a shell",
    ),
    (
        "sbcast",
        "use `srun --ntasks-per-node=1 sh -c 'cat > TARGET' < SOURCE` inside a job, or `rowen cp`",
    ),
    (
        "scrontab",
        "call `sbatch` from cron, or let the job submit its successor with `sbatch --begin`",
    ),
    ("sdiag", "use `rowen status`, or the control plane's Prometheus metrics"),
    ("sgather", "use `rowen cp --rank RANK JOB:SOURCE TARGET` for each node"),
    (
        "sjobexitmod",
        "use `sacct -o JobID,ExitCode,DerivedExitCode` to list exit codes, which cannot be changed",
    ),
    ("sjstat", "use `sinfo` and `squeue`, or `rowen status`"),
    (
        "strigger",
        "use `sbatch --dependency` for events of jobs, and `rowen health` or Prometheus alerts for events of nodes",
    ),
    ("sview", "use `rowen console`"),
];

/// Fails with the equivalent of a command that Rowen lacks.
pub(crate) fn name_equivalent(name: &str) -> Outcome {
    let found = EQUIVALENTS.iter().find(|(lacking, _)| *lacking == name);
    bail!(
        "Rowen does not have this command; {}",
        found.map_or("see `rowen --help`", |(_, advice)| advice)
    )
}

/// Replaces this process with the site's own program of this name, if there is one. This applies only inside tasks and
/// health checks, because there the agent, and not the user, has put Rowen's commands first in `PATH`.
pub(crate) fn pass_on(name: &str) -> anyhow::Result<()> {
    let is_passed_on = env::var_os(PASSED_ON).is_some_and(|passed| passed == name);
    if !EXTRA_SLURM_COMMANDS.contains(&name) || env::var_os("ROWEN_NODE").is_none() || is_passed_on
    {
        return Ok(());
    }
    let path = env::var_os("PATH").unwrap_or_default();
    let Some(program) =
        site_program(name, env::split_paths(&path), &env::current_exe().unwrap_or_default())
    else {
        return Ok(());
    };
    let error = std::process::Command::new(&program)
        .args(env::args_os().skip(1))
        .env(PASSED_ON, name)
        .exec();
    Err(error).with_context(|| format!("cannot run {}", program.display()))
}

/// The first program that is neither Rowen's nor Slurm's. A directory is Slurm's if it has another `sbatch` than Rowen's.
fn site_program(name: &str, dirs: impl Iterator<Item = PathBuf>, rowen: &Path) -> Option<PathBuf> {
    let is_other = |file: &Path| {
        let is_program = file
            .metadata()
            .is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0);
        is_program && !is_link_to(rowen, file)
    };
    let dirs = dirs.filter(|dir| dir.is_absolute() && !is_other(&dir.join("sbatch")));
    dirs.map(|dir| dir.join(name)).find(|file| is_other(file))
}
