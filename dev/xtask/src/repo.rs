//! An in-memory description of the repository's files and crates. Checks read only this description, so a test can pass
//! them a repository with a deliberate mistake.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, ensure};
use cargo_metadata::MetadataCommand;

/// The files and crates that the checks look at.
#[derive(Debug, Default)]
pub(crate) struct Repo {
    pub(crate) files: Vec<File>,
    pub(crate) crates: Vec<Crate>,
    /// The packages that `cargo build` compiles.
    pub(crate) build: Compiled,
    /// The packages that `cargo test --workspace` compiles.
    pub(crate) test: Compiled,
    /// The packages that `cargo build` and `cargo test` compile in `kube/`.
    pub(crate) kube: Vec<Compiled>,
}

/// Packages with their enabled features. A package can appear with several sets of features.
pub(crate) type Packages = BTreeSet<(String, BTreeSet<String>)>;

/// The packages that a cargo command compiles.
#[derive(Debug, Default)]
pub(crate) struct Compiled {
    pub(crate) all: Packages,
    /// Without the packages that only build scripts and macros use. Cargo resolves their features separately.
    pub(crate) linked: Packages,
}

/// A file that is tracked, or would be by `git add .`.
#[derive(Debug)]
pub(crate) struct File {
    /// The path from the root of the repository, with `/`.
    pub(crate) path: String,
    pub(crate) bytes: u64,
    /// Empty if the file is not text.
    pub(crate) text: String,
}

/// A crate of the workspace.
#[derive(Debug, Default)]
pub(crate) struct Crate {
    pub(crate) name: String,
    /// Path of its Cargo.toml.
    pub(crate) manifest: String,
    /// The packages that its Cargo.toml names, those for builds and tests included.
    pub(crate) names: BTreeSet<String>,
    /// The packages in its binary: its dependencies, and what these depend on in turn.
    pub(crate) links: BTreeSet<String>,
}

impl Repo {
    /// The repository this tool was built from.
    pub(crate) fn load() -> anyhow::Result<Repo> {
        let root = root();
        let (build, test) = (compiled(&[])?, compiled(&["--workspace", "--edges", "dev"])?);
        let kube =
            |edges| compiled(&["--locked", "--manifest-path", "kube/Cargo.toml", "--edges", edges]);
        let kube = vec![kube("normal")?, kube("dev")?];
        Ok(Repo { files: files(&root)?, crates: crates(&root)?, build, test, kube })
    }

    /// The text of a file. It is empty if there is no such file, which the check that needs it reports.
    pub(crate) fn text(&self, path: &str) -> &str {
        self.files.iter().find(|file| file.path == path).map_or("", |file| file.text.as_str())
    }
}

/// The folder of the workspace.
pub(crate) fn root() -> PathBuf {
    let own = Path::new(env!("CARGO_MANIFEST_DIR"));
    own.ancestors().nth(2).expect("xtask is in dev/ of the workspace").to_owned()
}

/// Where cargo builds.
pub(crate) fn target() -> PathBuf {
    let set = std::env::var_os("CARGO_TARGET_DIR").filter(|set| !set.is_empty());
    root().join(set.map_or_else(|| "target".into(), PathBuf::from))
}

/// A cargo command that runs in the workspace.
pub(crate) fn cargo() -> Command {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or("cargo".into()));
    cargo.current_dir(root());
    cargo
}

pub(crate) fn files(root: &Path) -> anyhow::Result<Vec<File>> {
    let list = Command::new("git")
        .current_dir(root)
        .args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"])
        .output()
        .context("cannot run git")?;
    ensure!(list.status.success(), "git ls-files: {}", String::from_utf8_lossy(&list.stderr));
    let list = String::from_utf8(list.stdout).context("a file name is not UTF-8")?;
    let paths: BTreeSet<&str> = list.split('\0').filter(|path| !path.is_empty()).collect();
    // A deleted file may still be tracked. It is left out.
    Ok(paths.into_iter().filter_map(|path| file(root, path)).collect())
}

fn file(root: &Path, path: &str) -> Option<File> {
    let bytes = fs::read(root.join(path)).ok()?;
    let length = bytes.len() as u64;
    let text = String::from_utf8(bytes).unwrap_or_default();
    Some(File { path: path.to_owned(), bytes: length, text })
}

fn crates(root: &Path) -> anyhow::Result<Vec<Crate>> {
    let metadata =
        MetadataCommand::new().current_dir(root).exec().context("cargo metadata failed")?;
    let mut crates = Vec::new();
    for package in metadata.workspace_packages() {
        let manifest = package.manifest_path.strip_prefix(&metadata.workspace_root)?;
        crates.push(Crate {
            name: package.name.to_string(),
            manifest: manifest.to_string(),
            names: package.dependencies.iter().map(|dep| dep.name.clone()).collect(),
            links: links(&package.name)?,
        });
    }
    crates.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(crates)
}

/// The packages that a crate links with the features that it asks for. Other crates may turn on more features of the
/// packages that they share with it.
pub(crate) fn links(name: &str) -> anyhow::Result<BTreeSet<String>> {
    let tree = tree(&["--package", name, "--edges", "normal"])?;
    // The first line is the crate itself.
    let packages = tree.lines().skip(1).filter_map(|line| line.split(' ').next());
    Ok(packages.map(str::to_owned).collect())
}

fn compiled(selection: &[&str]) -> anyhow::Result<Compiled> {
    let packages = |edges| {
        // Without `--target`, the tree merges a package that a build script uses with its linked copy.
        let args = ["--target", "host-tuple", "--format", "{p}|{f}", "--edges", edges];
        tree(&[&args, selection].concat()).map(|tree| parse_features(&tree))
    };
    Ok(Compiled { all: packages("normal,build")?, linked: packages("normal,no-proc-macro")? })
}

/// Parses the output of `cargo tree --format '{p}|{f}'`.
pub(crate) fn parse_features(tree: &str) -> Packages {
    let lines = tree.lines().filter_map(|line| line.trim_end_matches(" (*)").rsplit_once('|'));
    let names = |list: &str| list.split_terminator(',').map(str::to_owned).collect();
    lines.map(|(package, list)| (package.to_owned(), names(list))).collect()
}

fn tree(args: &[&str]) -> anyhow::Result<String> {
    let tree = cargo().args(["tree", "--prefix", "none"]).args(args).output();
    let tree = tree.context("cannot run cargo tree")?;
    ensure!(tree.status.success(), "cargo tree: {}", String::from_utf8_lossy(&tree.stderr));
    String::from_utf8(tree.stdout).context("a package name is not UTF-8")
}
