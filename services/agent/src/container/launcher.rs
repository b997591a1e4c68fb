//! `rowen shim-container COMMAND…` prepares an image or a named container, and then becomes the container runtime.
//!
//! It runs as the task's user and within the task's limits, because an import takes minutes, and because enroot
//! evaluates the user's credentials file as shell code. Its files are deleted when the task ends.

use std::{
    fs::{self, File},
    os::unix::{fs::DirBuilderExt as _, process::CommandExt as _},
    path::Path,
    process::{Command, ExitCode},
};

use anyhow::{Context as _, anyhow, bail, ensure};
use serde::{Deserialize, Serialize};

use super::{Container, Env, Place, import, program::Program};
use crate::{core::LAUNCH_FAILED, json_file, spec::Spec, user};

/// The variable with the [`Plan`].
pub(crate) const VARIABLE: &str = "ROWEN_CONTAINER_PLAN";
/// The directory of these files, in `ROWEN_TASK_DIR`.
pub(crate) const FOLDER: &str = ".containers";
/// The starts of the names of a named container's directories. `pyxis::ENROOT_CONFIG` has them too.
const ROOT: &str = "rowen-root-";
const TMP: &str = "rowen-tmp-";

#[derive(Serialize, Deserialize)]
pub(crate) struct Plan {
    pub(crate) container: Container,
    pub(crate) place: Place,
}

/// What later steps need to know about a named container.
#[derive(Default, Serialize, Deserialize)]
struct Named {
    /// The runtime's name for its file system.
    image: String,
    /// The step that has created it.
    step: String,
    /// The mounts of the latest step that had any.
    mounts: Vec<String>,
    /// The image's settings, if podman has unpacked it.
    config: Option<ImageConfig>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ImageConfig {
    env: Option<Vec<String>>,
    entrypoint: Option<Vec<String>>,
}

/// Whether a container needs this program. `words` is the runtime's command line.
pub(crate) fn is_needed(container: &Container, words: &[String]) -> bool {
    let imports = Program::of(words, &Env::new()).is("enroot") && container.is_reference();
    container.values("name").next().is_some() || imports && container.has("pyxis")
}

/// Deletes the containers of a task that has ended. This can take minutes.
pub(crate) fn remove_all(task_dir: &Path) {
    let dirs = [task_dir.join(FOLDER), user::folder(task_dir).join(FOLDER)];
    tokio::task::spawn_blocking(move || dirs.map(fs::remove_dir_all));
}

/// Deletes the container that a step had to itself, if any.
pub(crate) fn remove_of_step(spec: &Spec) {
    let name = spec.container.as_ref().and_then(Container::name_of_step);
    let Some((name, dir)) = name.zip(spec.processes[0].get("ROWEN_TASK_DIR")) else { return };
    let paths = [ROOT, TMP].map(|start| Path::new(dir).join(FOLDER).join(format!("{start}{name}")));
    let remove = || drop(paths.map(fs::remove_dir_all));
    match &spec.user {
        Some(user) => drop(user.sees(remove)),
        None => remove(),
    }
}

/// Returns only if the runtime could not be started. It then fails as the runtime would, so that the shim finds the cause.
pub fn run() -> ExitCode {
    let mut env: Env = std::env::vars().collect();
    let plan = env.remove(VARIABLE).and_then(|plan| serde_json::from_str::<Plan>(&plan).ok());
    let Some(plan) = plan else { return ExitCode::from(LAUNCH_FAILED as u8) };
    let own = plan.container.runtime.clone();
    let error = runtime(plan, &env).map_or_else(|error| error, |mut runtime| runtime.exec().into());
    let (codes, mark) =
        own.iter().flat_map(|own| own.failure_rules()).next().unwrap_or(("", "rowen:"));
    #[expect(clippy::print_stderr, reason = "this is the task's log")]
    {
        eprintln!("{} {error:#}", mark.trim());
    }
    ExitCode::from(
        codes.split(',').find_map(|code| code.parse().ok()).unwrap_or(LAUNCH_FAILED as u8),
    )
}

fn runtime(Plan { mut container, place }: Plan, env: &Env) -> anyhow::Result<Command> {
    let mut command: Vec<String> = std::env::args().skip(2).collect();
    let dir =
        Path::new(env.get("ROWEN_TASK_DIR").context("ROWEN_TASK_DIR is not set")?).join(FOLDER);
    fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
    let (words, outer) = container.wrap(&command, env, &place).map_err(anyhow::Error::msg)?;
    let program = Program::of(&words, &outer);
    let name = container.values("name").next().map(str::to_owned);
    let is_named = name.is_some();
    if let Some(name) = name {
        let step = env.get("SLURM_STEP_ID").map_or("", String::as_str);
        let named = open(&container, &name, step, &program, &dir)?;
        (container.image, container.mounts) = (named.image, named.mounts);
        if let Some(config) = named.config {
            container.options.insert("rootfs".to_owned());
            let variables = config.env.iter().flatten().filter_map(|pair| pair.split_once('='));
            for (name, value) in variables {
                if super::OF_IMAGE.contains(&name) || !env.contains_key(name) {
                    container.own.entry(name.to_owned()).or_insert_with(|| value.to_owned());
                }
            }
            let entrypoint = config.entrypoint.filter(|_| container.has("entrypoint"));
            command.splice(..0, entrypoint.unwrap_or_default());
        }
    } else {
        container.image = import::resolve(&container, &program, &dir)?;
    }
    let (words, outer) = container.wrap(&command, env, &place).map_err(anyhow::Error::msg)?;
    let mut runtime = Command::new(&words[0]);
    runtime.args(&words[1..]).env_clear().envs(outer);
    if is_named && container.image.starts_with(ROOT) {
        runtime.env("ENROOT_DATA_PATH", dir);
    }
    Ok(runtime)
}

/// Finds or creates a named container. The first task of a step creates it, and the others wait.
fn open(
    container: &Container,
    name: &str,
    step: &str,
    program: &Program,
    dir: &Path,
) -> anyhow::Result<Named> {
    ensure!(!name.contains('/'), "a container's name cannot contain /");
    let (_lock, record) =
        (import::lock(dir.join(format!("{name}.lock")))?, dir.join(format!("{name}.json")));
    let mut named = match json_file::read::<Named>(&record) {
        Ok(named) if container.has("name-create") && named.step != step => {
            bail!("{name} already exists; remove :create from --container-name")
        }
        Ok(named) => named,
        Err(_) if container.is_only_named() || container.has("name-exec") => {
            bail!(
                "this worker has no container named {name}; create it with srun --container-image and --container-name"
            )
        }
        Err(_) => Named { step: step.to_owned(), ..create(container, name, program, dir)? },
    };
    if !container.mounts.is_empty() {
        named.mounts.clone_from(&container.mounts);
    }
    json_file::write(&record, &named)?;
    Ok(named)
}

fn create(
    container: &Container,
    name: &str,
    program: &Program,
    dir: &Path,
) -> anyhow::Result<Named> {
    let (root, mut image) = (format!("{ROOT}{name}"), container.image.clone());
    let path = dir.join(&root);
    // A step may have been killed while it created the container.
    let _ = fs::remove_dir_all(&path);
    if program.is("enroot") {
        image = import::resolve(container, program, dir)?;
        if Path::new(&image).is_file() {
            program.with("ENROOT_DATA_PATH", dir).output(&["create", "--name", &root, &image])?;
            image = root;
        }
    } else if program.is("podman") && container.implements("rootfs") {
        let id = program.output(&["create", "--quiet", &image, "none"])?;
        let unpacked = unpack(program, &id, &path);
        program.output(&["rm", &id])?;
        return Ok(Named {
            image: path.display().to_string(),
            config: Some(unpacked?),
            ..Named::default()
        });
    } else if container.has("writable") {
        import::tell(
            "warning: --container-name: this node's runtime keeps no changes between steps",
        );
    }
    Ok(Named { image, ..Named::default() })
}

/// Copies the files of a podman container, so that several tasks can use them at once and no container outlives them.
fn unpack(podman: &Program, id: &str, path: &Path) -> anyhow::Result<ImageConfig> {
    let image = podman.output(&["inspect", "--format={{.Image}}", id])?;
    let config = podman.output(&["image", "inspect", "--format={{json .Config}}", &image])?;
    let archive = path.with_added_extension("tar");
    podman.output(&[
        "export",
        "--output",
        archive.to_str().ok_or_else(|| anyhow!("invalid path"))?,
        id,
    ])?;
    let mut files = tar::Archive::new(File::open(&archive)?);
    fs::remove_file(archive)?;
    files.unpack(path).context("cannot unpack the image")?;
    Ok(serde_json::from_str(&config)?)
}
