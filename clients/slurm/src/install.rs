//! Links Slurm's commands to the `rowen` binary.

use std::{fs, os::unix::fs::symlink, path::Path};

use anyhow::{Context as _, ensure};
use rowen_api::{EXTRA_SLURM_COMMANDS, SLURM_COMMANDS};
use rowen_terminal::note;

/// The binary that contains only Slurm's commands, and therefore starts faster than `rowen`.
const SMALL_BINARY: &str = "rowen-slurm";

/// Creates a link in `dir` for each command, and returns their names. The links lead to [`SMALL_BINARY`] if it is next
/// to `program`, and otherwise to `program`.
///
/// Without `force`, it replaces only links to these binaries. A site may have written its own `seff` or `sbcast`, so such a file is never deleted.
pub fn install(program: &Path, dir: &Path, force: bool) -> anyhow::Result<Vec<&'static str>> {
    let small = program.with_file_name(SMALL_BINARY);
    let target = if small.is_file() { &small } else { program };
    let is_free = |link: &Path| link.symlink_metadata().is_err() || is_link_to(program, link);
    for link in SLURM_COMMANDS.map(|name| dir.join(name)) {
        ensure!(
            is_free(&link) || force,
            "{} already exists; choose another directory, or add --force to replace it",
            link.display()
        );
    }
    fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
    let mut names = SLURM_COMMANDS.to_vec();
    for name in EXTRA_SLURM_COMMANDS {
        let link = dir.join(name);
        if !is_free(&link) {
            if !force {
                note(&format!("Kept the existing {}; add --force to replace it.", link.display()));
                continue;
            }
            let saved = link.with_extension("before-rowen");
            fs::rename(&link, &saved)
                .with_context(|| format!("cannot rename {}", link.display()))?;
            note(&format!("Renamed the existing {} to {}.", link.display(), saved.display()));
        }
        names.push(name);
    }
    names.sort_unstable();
    for link in names.iter().map(|name| dir.join(name)) {
        // Renaming replaces a command without a moment in which it is missing.
        let temporary = link.with_extension("new-link");
        let _ = fs::remove_file(&temporary);
        symlink(target, &temporary)
            .and_then(|()| fs::rename(&temporary, &link))
            .with_context(|| format!("cannot create {}", link.display()))?;
    }
    Ok(names)
}

/// Whether a file is a link to `program`, or to another `rowen` binary.
pub fn is_link_to(program: &Path, file: &Path) -> bool {
    let is_rowen = |target: &Path| {
        target == program
            || target.file_name().is_some_and(|name| name == "rowen" || name == SMALL_BINARY)
    };
    file.read_link().is_ok_and(|target| {
        is_rowen(&target) || file.canonicalize().is_ok_and(|end| is_rowen(&end))
    })
}
