//! Resolves the executable, working directory and environment of a task's process.
//!
//! This module also provides the error messages for anything that is missing. It does not start processes.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Read as _},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use nix::{
    errno::Errno,
    unistd::{getegid, geteuid},
};
use rowen_api::released::{COMMAND, DOES_NOT_EXIST_ON, NOT_FOUND_ON};

use crate::{
    container::{Container, Place, launcher, pyxis::ENROOT_CONFIG},
    env::DEFAULT_TMPDIR,
    launch::{limits::Propagated, tmp_dir},
    spec::{SECRET_PREFIX, Spec, expand_home},
    user,
};

/// See [`Place::enter`].
const ENTER: &str = "enter";
/// See [`Place::config`].
const CONFIG: &str = "pyxis.conf";
/// Changes to the working directory inside the image, because enroot has no flag for that. An empty directory selects
/// the image's, which enroot has written to `/etc/rc` with the entry point. The script runs in the image's shell, and
/// its errors imitate those of enroot.
const ENTER_SCRIPT: &str = r#"fail() { echo "[ERROR] $*" >&2; exit 1; }
for _name in ${ROWEN_ESCAPED-}; do
    eval "_value=\$$_name"
    case $_value in .*.) _value=$(printf %b "${_value#.}") && export "$_name=${_value%.}" ;; esac
done
unset ROWEN_ESCAPED
if [ -n "${ROWEN_ENTRYPOINT-}" ]; then
    exec 9>&1
    [ -n "${ROWEN_ENTRYPOINT_LOG-}" ] || exec >/dev/null
    unset ROWEN_ENTRYPOINT ROWEN_ENTRYPOINT_LOG
    set -- /bin/sh -c '[ -z "$0" ] || cd "$0" || exit; exec "$@" >&9 9>&-' "$@"
    . /etc/rc
elif [ -n "$1" ]; then
    cd "$1" || fail "working_dir: $1 is neither on this node nor in the image"
elif cd / && [ -f /etc/rc ]; then
    while read -r _line; do case $_line in 'cd '*) eval "$_line"; break ;; esac; done </etc/rc
fi
shift
command -v "$1" >/dev/null || fail "command: $1 is not in the image"
exec "$@"
"#;

/// NCCL needs these devices for InfiniBand and for NVLink between nodes. A GPU's CDI entry includes neither.
const NETWORK_DEVICES: [&str; 2] = ["/dev/infiniband", "/dev/nvidia-caps-imex-channels"];

/// Why a process could not start.
#[derive(Debug, thiserror::Error)]
pub(super) enum StartError {
    /// The command is missing, or cannot be executed.
    #[error("{COMMAND}{0}")]
    Command(String),
    #[error("{0}")]
    Other(String),
}

impl From<String> for StartError {
    fn from(message: String) -> Self {
        StartError::Other(message)
    }
}

impl From<&str> for StartError {
    fn from(message: &str) -> Self {
        StartError::Other(message.to_owned())
    }
}

/// A resolved program, ready to be started.
pub(super) struct Program {
    pub(super) file: PathBuf,
    /// The arguments, starting with the program's name.
    pub(super) words: Vec<String>,
    pub(super) env: BTreeMap<String, String>,
    pub(super) dir: PathBuf,
    pub(super) propagated: Propagated,
}

/// Writes the scripts that the container runtime needs into the task's directory. Call this before starting any process.
pub(super) fn prepare(spec: &Spec) -> io::Result<()> {
    if spec.container.is_none() && spec.container_template.is_none() {
        return Ok(());
    }
    [(ENTER, ENTER_SCRIPT), (CONFIG, ENROOT_CONFIG)].into_iter().try_for_each(|(name, text)| {
        fs::write(name, text)?;
        fs::set_permissions(name, fs::Permissions::from_mode(0o644))
    })
}

/// Resolves the program for local rank `local`, with the permissions of the task's user.
pub(super) fn find(spec: &Spec, local: usize) -> Result<Program, StartError> {
    let secrets = std::env::vars()
        .filter_map(|(name, value)| Some((name.strip_prefix(SECRET_PREFIX)?.to_owned(), value)));
    let mut env = spec.processes[local].clone();
    env.extend(secrets.filter(|(name, _)| !crate::env::FENCING.contains(&name.as_str())));
    // Scripts start with `cd "$SLURM_SUBMIT_DIR"`, and a shell does not expand `~` in a variable.
    if let (Some(home), Some(dir)) = (env.get("HOME").cloned(), env.get_mut("SLURM_SUBMIT_DIR"))
        && let Some(rest) = dir.strip_prefix('~')
    {
        *dir = format!("{home}{rest}");
    }
    let mut propagated = Propagated::take(&mut env);
    let env = &env;
    let here = std::env::current_dir().map_err(|error| format!("task directory: {error}"))?;
    let dir = match spec.working_dir.as_str() {
        "" if spec.user.is_some() => user::folder(&here),
        "" => here.clone(),
        dir => expand_home(dir, env)
            .ok_or("working_dir: cannot expand ~ because HOME is not set; use an absolute path")?,
    };
    let look = || {
        match &spec.container {
        Some(container) => contained(spec, container, env, here, dir, propagated),
        None if !dir.is_dir() => {
            Err(format!("working_dir: {} does not exist on this node", dir.display()).into())
        }
        None if !dir.join(".").is_dir() => Err(format!(
            "working_dir: the task's user cannot enter {}; submit from another directory, or set working_dir",
            dir.display()
        )
        .into()),
        None => {
            let name = spec.command.first().ok_or_else(empty_command)?;
            let file = resolve(name, env.get("PATH").map_or("", String::as_str), &dir);
            if let Some(missing) = spec.active_environment.as_ref().filter(|dir| !dir.is_dir()) {
                let text = format!("the active environment {} does not exist on this node", missing.display());
                // Another Python would start, and lack the environment's packages.
                let mut words = spec.command.iter().flat_map(|word| word.split_whitespace());
 if file.is_err() || words.any(|word| word.starts_with("python")) {
                    return Err(StartError::Command(format!(
                        "{name}: {text}; create it on a file system that the nodes share, or deactivate it"
                    )));
                }
                propagated.warn(&text);
            }
            let file = file?;
            let mut env = env.clone();
            tmp_dir::apply_default(&mut env);
            // As in Slurm, a missing directory is created. An earlier step may have removed it.
            if let Some(tmp) = env.get("TMPDIR") {
                let _ = tmp_dir::create(&dir.join(tmp));
            }
            Ok(Program { file, words: spec.command.clone(), env, dir, propagated })
        }
    }
    };
    match &spec.user {
        Some(user) => user.sees(look).map_err(task_user_error)?,
        None => look(),
    }
}

fn empty_command() -> StartError {
    StartError::Command("empty; specify a program".to_owned())
}

pub(super) fn task_user_error(error: io::Error) -> String {
    format!("task-user: {error}")
}

/// Resolves the runtime command that runs the task in its image.
fn contained(
    spec: &Spec,
    container: &Container,
    env: &BTreeMap<String, String>,
    here: PathBuf,
    dir: PathBuf,
    mut propagated: Propagated,
) -> Result<Program, StartError> {
    if spec.command.is_empty() {
        return Err(empty_command());
    }
    if container.image.starts_with('-') && !container.is_only_named() {
        return Err(format!("container: {} is an option, not an image", container.image).into());
    }
    // A directory that does not exist on the node may exist in the image.
    let on_node = dir.is_dir();
    let mut folders = vec![here.clone()];
    let home =
        env.get("HOME").map(PathBuf::from).filter(|home| home.parent().is_some() && home.is_dir());
    let shows_home =
        container.has("no-mount-home") && home.as_ref().is_some_and(|home| home.starts_with(&dir));
    if on_node
        && !dir.starts_with(&here)
        && dir != Path::new("/")
        && !(shows_home && container.has_pyxis_defaults())
    {
        folders.push(dir.clone());
    }
    // A job could set this variable to any path, but only operators deploy fillers.
    if spec.owner.kind == crate::spec::OwnerKind::Filler {
        let kernels = env.get(crate::launch::cache::kernels::VARIABLE).map(PathBuf::from);
        folders.extend(
            kernels.filter(|kernels| kernels.is_absolute() && kernels.is_dir() && *kernels != dir),
        );
    }
    let mut container = container.clone();
    let warnings = container.apply_options(home.as_deref())?;
    if env.get("SLURM_PROCID").is_none_or(|task| task == "0") {
        warnings.iter().for_each(|text| propagated.warn(text));
    }
    if let Some(tmp) = env.get(DEFAULT_TMPDIR).map(PathBuf::from)
        && container.use_tmp_dir(&tmp)
    {
        let _ = tmp_dir::create(&tmp);
        if !folders.iter().any(|folder| tmp.starts_with(folder)) {
            folders.push(tmp);
        }
    }
    let has_files = |dir: &PathBuf| fs::read_dir(dir).is_ok_and(|mut files| files.next().is_some());
    let own = (geteuid().as_raw(), getegid().as_raw());
    let (uid, gid) = spec.user.as_ref().map_or(own, |user| (user.uid, user.gid));
    let place = Place {
        dir: dir.clone(),
        folders,
        enter: here.join(ENTER),
        config: here.join(CONFIG),
        home,
        devices: NETWORK_DEVICES.into_iter().map(PathBuf::from).filter(has_files).collect(),
        rootless: (uid != 0).then_some((uid, gid)),
    };
    let (words, of_runtime) = container.wrap(&spec.command, env, &place)?;
    let outer = if on_node { dir.clone() } else { here };
    let image = &container.image;
    if !container.is_reference() && !outer.join(image).exists() {
        return Err(format!(
            "container: {image} does not exist on this node, or the task's user cannot access \
             it; make it available on all nodes"
        )
        .into());
    }
    let name = words.first().ok_or("container: the runtime file does not specify a program")?;
    let path = of_runtime.get("PATH").map_or("", String::as_str);
    let file = resolve(name, path, &outer).map_err(|_| {
        format!("container: {name} is not installed on this node; the agent's PATH is {path:?}")
    })?;
    if !launcher::is_needed(&container, &words) {
        return Ok(Program { file, words, env: of_runtime, dir: outer, propagated });
    }
    let plan = serde_json::to_string(&launcher::Plan { container, place });
    let mut env = env.clone();
    env.insert(launcher::VARIABLE.to_owned(), plan.map_err(|error| format!("container: {error}"))?);
    let words = [&["rowen".to_owned(), "shim-container".to_owned()], &spec.command[..]].concat();
    Ok(Program { file: "/proc/self/exe".into(), words, env, dir: outer, propagated })
}

/// Looks up the program `name` in the task's own PATH, as a shell would. An explicit lookup lets the error name the
/// missing file.
fn resolve(name: &str, path: &str, dir: &Path) -> Result<PathBuf, StartError> {
    if name.contains('/') {
        let program = dir.join(name);
        return match program.is_file() {
            true => Ok(program),
            false => Err(StartError::Command(format!(
                "{}{DOES_NOT_EXIST_ON}this node",
                program.display()
            ))),
        };
    }
    let candidates = path.split(':').map(|folder| dir.join(folder).join(name));
    candidates.into_iter().find(|program| executable(program)).ok_or_else(|| {
        StartError::Command(format!("{name}{NOT_FOUND_ON}this node; PATH is {path:?}"))
    })
}

fn executable(program: &Path) -> bool {
    program.metadata().is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
}

/// Explains why the program `name`, which was found at `file`, did not start.
pub(super) fn cannot_start(spec: &Spec, name: &str, file: &Path, error: &io::Error) -> StartError {
    // The kernel returns the same error for a missing interpreter as for a missing program.
    if error.kind() == io::ErrorKind::NotFound {
        let look = || missing_interpreter(file);
        let missing = match &spec.user {
            Some(user) => user.sees(look).ok().flatten(),
            None => look(),
        };
        if let Some(missing) = missing {
            return StartError::Command(format!("{name} {missing}"));
        }
    }
    StartError::Command(match error.raw_os_error() {
        Some(code) if code == Errno::ENOEXEC as i32 => {
            format!("{name} is not in an executable format; a script needs a #! line")
        }
        Some(code) if code == Errno::EACCES as i32 => {
            format!("{name} is not executable; run `chmod +x` on it")
        }
        Some(code) if code == Errno::E2BIG as i32 => {
            format!("the arguments and environment of {name} are too long")
        }
        _ => format!("{name} could not be started: {error}"),
    })
}

/// Describes the interpreter or loader that an existing file needs. The text continues a sentence that starts with the
/// file's name.
fn missing_interpreter(file: &Path) -> Option<String> {
    /// The kernel reads at most this many bytes of a `#!` line.
    const HEAD_BYTES: u64 = 256;
    let mut head = Vec::new();
    fs::File::open(file).ok()?.take(HEAD_BYTES).read_to_end(&mut head).ok()?;
    if head.starts_with(b"\x7fELF") {
        return Some(
            "needs a loader that is not on this node; build it for this system".to_owned(),
        );
    }
    let head = String::from_utf8_lossy(&head);
    let line = head.strip_prefix("#!")?.split('\n').next()?;
    let interpreter = line.split([' ', '\t']).find(|word| !word.is_empty())?;
    Some(match interpreter.ends_with('\r') {
        true => format!(
            "has Windows line endings, so it requires the interpreter {interpreter:?}; convert it with dos2unix"
        ),
        false => format!(
            "requires the interpreter {interpreter:?}, which is missing or cannot run on this \
             node; correct its #! line"
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::{OwnerKind, OwnerSpec};

    #[test]
    fn a_missing_interpreter_is_named() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("t.sh");
        let check = |text: &str, expect: &str| {
            fs::write(&file, text).unwrap();
            let said = missing_interpreter(&file).unwrap();
            assert!(said.contains(expect), "{said}");
        };
        check("#!/bin/bassh\necho\n", r#"the interpreter "/bin/bassh", which is missing"#);
        check("#! /bin/bassh -e\r\n", r#"the interpreter "/bin/bassh", which is missing"#);
        check(
            "#!/bin/sh\r\necho\r\n",
            r#"Windows line endings, so it requires the interpreter "/bin/sh\r""#,
        );
        check("\x7fELF", "needs a loader");
        assert_eq!(missing_interpreter(&folder.path().join("gone")), None);
    }

    #[test]
    fn only_errors_of_the_command_itself_are_command_errors() {
        let check = |command: &[&str], working_dir: &str, expect: bool| {
            let owner = OwnerSpec { kind: OwnerKind::Job, id: 17, name: String::new(), part: 1 };
            let spec = Spec {
                command: command.iter().map(|word| (*word).to_owned()).collect(),
                working_dir: working_dir.to_owned(),
                processes: vec![BTreeMap::new()],
                ..Spec::sample(owner)
            };
            let error = find(&spec, 0).err().unwrap();
            assert_eq!(matches!(error, StartError::Command(_)), expect, "{error}");
        };
        check(&[], "/", true);
        check(&["no-such-program"], "/", true);
        check(&["/no/such/program"], "/", true);
        check(&["/bin/sh"], "/no/such/directory", false);
    }
}
