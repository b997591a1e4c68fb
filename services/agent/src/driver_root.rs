//! Finds an NVIDIA driver that is installed outside the system's directories, and provides it to probes, checks and tasks.
//!
//! The GPU Operator's driver root is a whole file system with its own C library, which would break the node's programs.
//! Search paths therefore name a directory of links to NVIDIA's files only. This module never loads the driver.

use std::{
    collections::BTreeMap,
    fs, io,
    os::unix::fs::{FileTypeExt as _, PermissionsExt as _, symlink},
    path::{Path, PathBuf},
    sync::{OnceLock, RwLock},
};

/// The roots of the system, the GPU Operator and GKE, in order of preference.
const ROOTS: [&str; 3] = ["/", "/run/nvidia/driver", "/home/kubernetes/bin/nvidia"];
const LIBRARY_DIRS: [&str; 4] =
    ["usr/lib64", "usr/lib/x86_64-linux-gnu", "usr/lib/aarch64-linux-gnu", "lib64"];
const NVML: &str = "libnvidia-ml.so.1";
const LIBRARIES: [&str; 4] = ["libnvidia-", "libcuda", "libnvcuvid", "libnvoptix"];

/// The value of `--driver-root`, and the directory for the links.
static SETTINGS: OnceLock<(Option<PathBuf>, PathBuf)> = OnceLock::new();
static FOUND: RwLock<Option<PathBuf>> = RwLock::new(None);

/// Makes this process use the driver below `root`, or else search for one. `dir` is the agent's directory.
pub fn configure(root: Option<PathBuf>, dir: &Path) -> io::Result<()> {
    let root = root.map(std::path::absolute).transpose()?;
    let _ = SETTINGS.set((root, std::path::absolute(dir)?.join("driver")));
    Ok(())
}

/// The root of the driver that was last found, unless it is the system's.
pub(crate) fn current() -> Option<PathBuf> {
    FOUND.read().expect("no holder panics").clone()
}

/// Searches again, because a driver can be installed or replaced while the agent runs.
pub(crate) async fn refresh() {
    let Some((given, links)) = SETTINGS.get() else { return };
    let search = move || {
        let roots = given.clone().map_or(ROOTS.map(PathBuf::from).into(), |root| vec![root]);
        match (roots.iter().find_map(|root| Some((root, library_dir(root)?))), given) {
            (Some((root, libraries)), _) if root != Path::new("/") => {
                if let Err(error) = link_driver(root, &libraries, links) {
                    tracing::warn!("cannot link the driver in {}: {error}", root.display());
                }
                if FOUND.write().expect("no holder panics").replace(root.clone()).is_none() {
                    tracing::info!("using the NVIDIA driver in {}", root.display());
                }
            }
            (None, Some(root)) if root != Path::new("/") => {
                tracing::warn!(
                    "--driver-root: {} has no {NVML}; check the path, or wait for the driver's installation",
                    root.display()
                );
            }
            _ => *FOUND.write().expect("no holder panics") = None,
        }
    };
    let _ = tokio::task::spawn_blocking(search).await;
}

/// Appends the driver's libraries and programs to the search paths in `env`.
pub(crate) fn extend_paths(env: &mut BTreeMap<String, String>) {
    let Some((_, links)) = SETTINGS.get().filter(|_| current().is_some()) else { return };
    for (name, dir, default) in [("LD_LIBRARY_PATH", "lib", ""), ("PATH", "bin", "/usr/bin:/bin")] {
        let paths = env.entry(name.into()).or_insert_with(|| default.into());
        let separator = if paths.is_empty() { "" } else { ":" };
        *paths = format!("{paths}{separator}{}", links.join(dir).display());
    }
}

/// The search paths for the agent's own child processes.
pub(crate) fn search_paths() -> BTreeMap<String, String> {
    let own = |name: &str| Some((name.to_owned(), std::env::var(name).ok()?));
    let mut env = ["LD_LIBRARY_PATH", "PATH"].into_iter().filter_map(own).collect();
    extend_paths(&mut env);
    env
}

fn library_dir(root: &Path) -> Option<PathBuf> {
    LIBRARY_DIRS.iter().map(|dir| root.join(dir)).find(|dir| dir.join(NVML).exists())
}

fn link_driver(root: &Path, libraries: &Path, links: &Path) -> io::Result<()> {
    let (lib, bin) = (links.join("lib"), links.join("bin"));
    for dir in [links, &lib, &bin] {
        fs::create_dir_all(dir)?;
        fs::set_permissions(dir, fs::Permissions::from_mode(0o755))?;
        // Running tasks use the links, so only those to another driver are removed.
        let is_stale = |link: &PathBuf| {
            link.read_link().is_ok_and(|file| !file.starts_with(root) || !file.exists())
        };
        files(dir, &[""]).filter(is_stale).try_for_each(fs::remove_file)?;
    }
    link(files(libraries, &LIBRARIES), &lib)?;
    for dir in ["usr/bin", "bin"] {
        link(files(&root.join(dir), &["nvidia-"]), &bin)?;
    }
    // The GPU Operator creates the device files below its root, but CUDA opens them in /dev.
    let is_device =
        |file: &PathBuf| file.metadata().is_ok_and(|one| one.file_type().is_char_device());
    link(files(&root.join("dev"), &["nvidia"]).filter(is_device), Path::new("/dev"))
}

/// The entries of `dir` whose names have one of the prefixes.
pub(crate) fn files(dir: &Path, prefixes: &[&str]) -> impl Iterator<Item = PathBuf> {
    let matches = |name: &str| prefixes.iter().any(|prefix| name.starts_with(prefix));
    let all = fs::read_dir(dir).into_iter().flatten().flatten();
    all.filter(move |one| one.file_name().to_str().is_some_and(matches)).map(|one| one.path())
}

/// Never replaces a file.
fn link(mut files: impl Iterator<Item = PathBuf>, dir: &Path) -> io::Result<()> {
    files.try_for_each(|file| {
        match symlink(&file, dir.join(file.file_name().unwrap_or_default())) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            linked => linked,
        }
    })
}
