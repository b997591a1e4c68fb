//! Converts a task's command into a container runtime command line.
//!
//! The operator selects the runtime: either a definition from `deploy/containers` or a custom file in the same format.
//! This module does not run commands or inspect images.

pub(crate) mod import;
pub mod launcher;
mod program;
pub(crate) mod pyxis;
mod syntax;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use anyhow::Context;
use rowen_api::v1::DesiredTask;
use serde::{Deserialize, Serialize};

/// The built-in runtime definitions.
const KNOWN: [(&str, &str); 3] = [
    ("enroot", include_str!("../../../deploy/containers/enroot")),
    ("apptainer", include_str!("../../../deploy/containers/apptainer")),
    ("podman", include_str!("../../../deploy/containers/podman")),
];

/// The variables that come from the image unless the job sets them. The runtime itself needs the node's values. USER
/// and LOGNAME are not listed, because PyTorch needs the user's name even if the image has no such account.
const OF_IMAGE: [&str; 6] = ["PATH", "HOME", "SHELL", "LANG", "TMPDIR", "LD_LIBRARY_PATH"];

/// The variable with the names of the task's variables that the image's own values override.
const YIELDING: &str = "ROWEN_CONTAINER_ENV";

type Env = BTreeMap<String, String>;

/// The command line template of a container runtime.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Runtime {
    /// The name or path that the operator specified.
    pub name: String,
    /// The lines of the definition, without comments and blank lines.
    pub lines: Vec<String>,
}

/// A task's image, and the settings for its runtime.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Container {
    /// The image reference from the job.
    pub image: String,
    /// `None` if the node has no runtime.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub runtime: Option<Runtime>,
    /// UUIDs of the GPUs that the task's job has on this node, unless they are simulated.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gpus: Vec<String>,
    /// The job's own values of the variables that would otherwise come from the image.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub own: Env,
    /// The mounts that the user requests, each as `SOURCE[:TARGET[:FLAGS]]`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub mounts: Vec<String>,
    /// The directory in which the program starts inside the container. If empty, the task's directory is used.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub dir: String,
    /// The agent's values of the variables that the runtime needs.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub outer: Env,
    /// Whether the process runs in a terminal, which only a session can provide.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_terminal: bool,
    /// The options of Slurm's commands. See the module `pyxis`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub options: BTreeSet<String>,
}

impl Runtime {
    /// Loads a built-in runtime by its name, or a runtime definition file.
    pub fn open(name: &str) -> anyhow::Result<Runtime> {
        Runtime::open_with(name, |file| Ok(fs::read_to_string(file)?))
    }

    /// Like [`Runtime::open`], but reads a file with `read`. The command line supports more encodings than the agent.
    pub fn open_with(
        name: &str,
        read: impl FnOnce(&Path) -> anyhow::Result<String>,
    ) -> anyhow::Result<Runtime> {
        let text = match KNOWN.iter().find(|(known, _)| *known == name) {
            Some((_, text)) => (*text).to_owned(),
            None => read(Path::new(name)).with_context(|| {
                format!(
                    "cannot read {name}; specify enroot, apptainer or podman, or the path of a runtime file"
                )
            })?,
        };
        Ok(Runtime { name: name.to_owned(), lines: syntax::lines(name, &text)? })
    }

    /// Returns the runtime's error message if the runtime failed instead of the program. A failure rule must match both
    /// the exit code and the start of the last line of `err`, which is the standard error.
    pub(crate) fn refusal(&self, code: i32, err: &str) -> Option<String> {
        let last = err.trim_end().lines().next_back()?;
        let fits = |(codes, mark): (&str, &str)| {
            let said = last.strip_prefix(mark.trim())?;
            codes.split(',').any(|one| one.parse() == Ok(code)).then(|| said.trim().to_owned())
        };
        self.failure_rules().find_map(fits)
    }

    /// The exit codes and the text of each failure rule.
    fn failure_rules(&self) -> impl Iterator<Item = (&str, &str)> {
        self.lines.iter().filter_map(|line| line.strip_prefix('!')?.trim().split_once(' '))
    }
}

/// The container of a task, if it names an image. `template` describes the node's runtime and GPUs.
pub(crate) fn choose(
    processes: &mut [Env],
    task: &DesiredTask,
    template: &Container,
) -> Option<Container> {
    if task.container.is_empty() {
        return None;
    }
    let options = task.slurm.get("container-options").map_or("", String::as_str);
    let options = options.split_whitespace().map(str::to_owned).collect();
    let mut container = Container { options, ..template.clone() };
    let kept = processes.iter().take(1).flatten();
    let kept = kept.filter(|(name, _)| container.values("env").any(|own| own == *name));
    let own = kept.chain(&task.env).filter(|(name, _)| OF_IMAGE.contains(&name.as_str()));
    container.own = own.map(|(name, value)| (name.clone(), value.clone())).collect();
    let mut container = container.with_image(&task.container, processes);
    container.mount(task.slurm.get("container-mounts").map_or("", String::as_str));
    container.dir = task.slurm.get("container-workdir").cloned().unwrap_or_default();
    Some(container)
}

/// The host resources of a task. Each path is the same in the container as on the node.
#[derive(Serialize, Deserialize)]
pub(crate) struct Place {
    /// The working directory.
    pub(crate) dir: PathBuf,
    /// The node's directories to mount.
    pub(crate) folders: Vec<PathBuf>,
    /// A script that changes to the directory in its first argument, and runs the remaining arguments.
    pub(crate) enter: PathBuf,
    /// enroot's configuration for the defaults of Pyxis.
    pub(crate) config: PathBuf,
    /// The task's home directory, if it exists.
    pub(crate) home: Option<PathBuf>,
    /// The node's directories of network device files.
    pub(crate) devices: Vec<PathBuf>,
    /// The task's user ID and group ID, unless it runs as root.
    pub(crate) rootless: Option<(u32, u32)>,
}

impl Container {
    /// Describes the node's runtime and GPUs. `agent` is the agent's environment.
    pub(crate) fn template(runtime: Option<Runtime>, gpus: Vec<String>, agent: &Env) -> Container {
        let mut outer = agent.clone();
        outer.retain(|name, _| OF_IMAGE.contains(&name.as_str()));
        Container { runtime, gpus, outer, ..Container::default() }
    }

    /// Selects an image, and gives the processes the agent's values of the variables that the runtime needs.
    pub(crate) fn with_image(self, image: &str, processes: &mut [Env]) -> Container {
        for env in processes {
            env.retain(|name, _| !OF_IMAGE.contains(&name.as_str()));
            env.extend(self.outer.clone());
        }
        Container { image: image.to_owned(), ..self }
    }

    /// Adds a comma-separated list of mounts.
    pub(crate) fn mount(&mut self, list: &str) {
        for mount in list.split(',').filter(|mount| !mount.is_empty()) {
            // podman rejects two mounts with the same target.
            self.mounts.retain(|earlier| target(earlier) != target(mount));
            self.mounts.push(mount.to_owned());
        }
    }

    /// Whether the runtime mounts the task's directories.
    pub(crate) fn mounts_folders(&self) -> bool {
        let lines = self.runtime.iter().flat_map(|runtime| &runtime.lines);
        lines.flat_map(|line| syntax::placeholders(line)).any(|name| name == "folder")
    }

    /// Gives the program a `TMPDIR` unless the job sets one. Returns whether the node's directory `dir` must be mounted.
    pub(crate) fn use_tmp_dir(&mut self, dir: &Path) -> bool {
        let can_mount = self.mounts_folders();
        let is_covered = self.mounts.iter().any(|mount| dir.starts_with(target(mount)));
        let value = self.own.entry("TMPDIR".to_owned()).or_default();
        if value.is_empty() {
            let dir = if can_mount && !is_covered { dir } else { Path::new("/tmp") };
            *value = dir.display().to_string();
        }
        Path::new(value) == dir
    }

    /// Keeps a session's own values of the image's variables away from the runtime, which needs those in `task`.
    pub(crate) fn separate(&mut self, session: &mut Env, task: &Env) {
        for name in OF_IMAGE {
            self.own.extend(
                session.remove_entry(name).filter(|(_, value)| task.get(name) != Some(value)),
            );
            session.extend(task.get(name).map(|value| (name.to_owned(), value.clone())));
        }
    }

    /// The runtime's command line and environment for running `command` in the image with the variables of `env`.
    pub(crate) fn wrap(
        &self,
        command: &[String],
        env: &Env,
        place: &Place,
    ) -> Result<(Vec<String>, Env), String> {
        let runtime = self.runtime.as_ref().ok_or_else(|| {
            "container: this node has no container runtime; start its agent with \
             --container-runtime, or omit the image"
                .to_owned()
        })?;
        let mut placeholders = runtime.lines.iter().flat_map(|line| syntax::placeholders(line));
        if !self.mounts.is_empty() && !placeholders.any(|name| name == "source") {
            return Err("container: this node's runtime file does not allow mounts; remove \
                        --container-mounts, or ask an operator to add a {source} line"
                .to_owned());
        }
        if let Some(mount) = self.mounts.iter().find(|mount| !mount.starts_with(['/', '.'])) {
            return Err(format!("container: cannot mount {mount}; the source must be a path"));
        }
        if runtime.name == "enroot" && self.image.starts_with("docker://") && !self.has("pyxis") {
            return Err(
                "container: enroot cannot start an image from a registry; convert it with \
                        `enroot import`, and use the path of the .sqsh file, or use --container-image with srun or sbatch"
                    .to_owned(),
            );
        }
        let enters = runtime.lines.iter().any(|line| line.contains("--rc={enter}"));
        let env = &if enters { escaped(env) } else { env.clone() };
        let (mut words, mut outer) = (Vec::new(), env.clone());
        if self.has_pyxis_defaults() {
            let names = passed(env).map(|(name, _)| name.as_str()).filter(|name| self.yields(name));
            outer.insert(YIELDING.to_owned(), names.collect::<Vec<_>>().join(" "));
        }
        for line in runtime.lines.iter().filter(|line| !line.starts_with('!')) {
            let (condition, line) = syntax::condition(line);
            if condition.is_some_and(|(option, is_wanted)| self.has(option) != is_wanted) {
                continue;
            }
            for place in self.repeated(line, env, place) {
                for word in line.split_whitespace() {
                    if word == "{command}" {
                        words.extend_from_slice(command);
                        continue;
                    }
                    let filled = fill(word, &place);
                    // As in a shell, `NAME=VALUE` before the program sets a variable.
                    match filled.split_once('=').filter(|_| words.is_empty()) {
                        Some((name, value)) => set(&mut outer, name, value),
                        None => words.push(filled),
                    }
                }
            }
        }
        Ok((words, outer))
    }

    /// The placeholder values for each repetition of a line, for example for each variable, directory or GPU.
    fn repeated(&self, line: &str, env: &Env, place: &Place) -> Vec<BTreeMap<&str, String>> {
        let gpus = if self.gpus.is_empty() { "void".to_owned() } else { self.gpus.join(",") };
        let dir = match self.dir.is_empty() && self.has_pyxis_defaults() {
            true => String::new(),
            false => place.dir.join(&self.dir).components().as_path().display().to_string(),
        };
        let once = BTreeMap::from([
            ("image", self.image.clone()),
            ("dir", dir),
            ("config", place.config.display().to_string()),
            ("enter", place.enter.display().to_string()),
            ("gpus", gpus),
            ("terminal", self.has_terminal.to_string()),
        ]);
        let with = |more: Vec<(&'static str, String)>| {
            once.clone().into_iter().chain(more).collect::<BTreeMap<_, _>>()
        };
        let asks = |names: &[&str]| syntax::placeholders(line).any(|name| names.contains(&name));
        if asks(&["variable", "name", "value"]) {
            let variable = |(name, value, is_own): (&String, &String, bool)| {
                // The other values pass through the runtime's environment, which other users cannot read.
                let variable = if is_own { format!("{name}={value}") } else { name.clone() };
                with(vec![("variable", variable), ("name", name.clone()), ("value", value.clone())])
            };
            let others = passed(env).filter(|(name, _)| !self.yields(name));
            let all = others.map(|(name, value)| (name, value, false));
            return all
                .chain(self.own.iter().map(|(name, value)| (name, value, true)))
                .map(variable)
                .collect();
        }
        if asks(&["folder"]) {
            return place
                .folders
                .iter()
                .filter(|folder| {
                    self.mounts.iter().all(|mount| place.dir.join(target(mount)) != **folder)
                })
                .map(|one| with(vec![("folder", one.display().to_string())]))
                .collect();
        }
        if asks(&["source", "target", "mode"]) {
            let mount = |mount: &String| {
                let mut parts = mount.splitn(3, ':');
                let source = parts.next().unwrap_or_default();
                let own =
                    place.dir.join(source).components().collect::<PathBuf>().display().to_string();
                let target = parts.next().unwrap_or(&own);
                let is_read_only = parts.any(|flags| flags.split('+').any(|flag| flag == "ro"));
                let mode = if is_read_only { "ro" } else { "rw" };
                let values = [("source", source), ("target", target), ("mode", mode)];
                with(values.map(|(name, value)| (name, value.to_owned())).into())
            };
            return self.mounts.iter().map(mount).collect();
        }
        if asks(&["gpu"]) {
            return self.gpus.iter().map(|gpu| with(vec![("gpu", gpu.clone())])).collect();
        }
        for (name, paths) in [("home", place.home.as_slice()), ("device", &place.devices)] {
            if asks(&[name]) {
                return paths
                    .iter()
                    .map(|path| with(vec![(name, path.display().to_string())]))
                    .collect();
            }
        }
        if asks(&["uid", "gid"]) {
            let ids =
                |(uid, gid): (u32, u32)| vec![("uid", uid.to_string()), ("gid", gid.to_string())];
            return place.rootless.map(ids).map(with).into_iter().collect();
        }
        vec![once]
    }
}

/// Escapes the values that enroot would cut at a line break or strip of their quotes. [`Place::enter`] restores them.
fn escaped(env: &Env) -> Env {
    let (mut all, mut names) = (env.clone(), Vec::new());
    for (name, value) in
        passed(env).filter(|(_, value)| value.contains('\n') || value.starts_with(['"', '\'']))
    {
        let value = value.replace('\\', r"\\").replace('\n', r"\n");
        all.insert(name.clone(), format!(".{value}."));
        names.push(name.as_str());
    }
    all.extend((!names.is_empty()).then(|| ("ROWEN_ESCAPED".to_owned(), names.join(" "))));
    all
}

/// The variables that reach the container through the runtime's environment.
fn passed(env: &Env) -> impl Iterator<Item = (&String, &String)> {
    env.iter().filter(|(name, _)| is_name(name) && !OF_IMAGE.contains(&name.as_str()))
}

fn target(mount: &str) -> &Path {
    Path::new(mount.split(':').nth(1).unwrap_or(mount))
}

/// Sets a variable. If the name ends with `?`, the value is only a default.
fn set(env: &mut Env, name: &str, value: &str) {
    match name.strip_suffix('?') {
        Some(name) => drop(env.entry(name.to_owned()).or_insert_with(|| value.to_owned())),
        None => drop(env.insert(name.to_owned(), value.to_owned())),
    }
}

/// Whether runtimes accept this variable name. They reject the names of exported shell functions.
fn is_name(name: &str) -> bool {
    let is_word = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    name.bytes().all(is_word) && !name.starts_with(|first: char| first.is_ascii_digit())
}

/// Replaces each known `{name}`. Inserted values are not expanded again.
fn fill(word: &str, places: &BTreeMap<&str, String>) -> String {
    let mut out = String::new();
    let mut rest = word;
    while let Some((before, after)) = rest.split_once('{') {
        out.push_str(before);
        let known =
            after.split_once('}').and_then(|(name, tail)| Some((value(name, places)?, tail)));
        match known {
            Some((value, tail)) => {
                out.push_str(&value);
                rest = tail;
            }
            None => {
                out.push('{');
                rest = after;
            }
        }
    }
    out + rest
}

/// The value of `name` or `name:format`.
fn value(placeholder: &str, places: &BTreeMap<&str, String>) -> Option<String> {
    let Some((name, format)) = placeholder.split_once(':') else {
        return places.get(placeholder).cloned();
    };
    let value = places.get(name)?;
    let octal = |one: char| match one {
        ' ' | '\t' | '\n' | ':' | '\\' => format!("\\{:03o}", u32::from(one)),
        _ => one.to_string(),
    };
    match format {
        "csv" => Some(value.replace('"', "\"\"")),
        "fstab" => Some(value.chars().map(octal).collect()),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
