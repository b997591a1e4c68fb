//! Links Slurm's commands to the `rowen` binary.

use std::{fs, os::unix::fs::symlink, path::Path};

use anyhow::{Context as _, ensure};
use rowen_api::SLURM_COMMANDS;

/// Creates a link to `program` in `dir` for each command. Without `force`, it replaces only links to a `rowen` binary.
pub fn install(program: &Path, dir: &Path, force: bool) -> anyhow::Result<()> {
    let is_own =
        |target: &Path| target == program || target.file_name().is_some_and(|name| name == "rowen");
    let links = SLURM_COMMANDS.map(|name| dir.join(name));
    for link in &links {
        let is_free = link.symlink_metadata().is_err()
            || link.read_link().is_ok_and(|target| is_own(&target));
        ensure!(
            is_free || force,
            "{} already exists; choose another directory, or add --force to replace it",
            link.display()
        );
    }
    fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
    for link in &links {
        // Renaming replaces a command without a moment in which it is missing.
        let temporary = link.with_extension("new-link");
        let _ = fs::remove_file(&temporary);
        symlink(program, &temporary)
            .and_then(|()| fs::rename(&temporary, link))
            .with_context(|| format!("cannot create {}", link.display()))?;
    }
    Ok(())
}
