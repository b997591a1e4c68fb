//! Opens the user's output files, which a task writes in addition to its logs.
//!
//! The files are opened with the permissions of the task's user. Output that cannot be written later is discarded,
//! because a full disk must not terminate the task.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, PipeReader, Write as _},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    process::Command,
};

use nix::libc::{O_NOCTTY, O_NONBLOCK};

use crate::{
    cause::{StopCause, StopKind},
    launch::limits,
    spec::{Role, Spec},
    user,
};

/// The name of a stream of process `local`, as in the names of its logs.
pub(super) fn stream(spec: &Spec, stream: &str, local: usize) -> String {
    match spec.processes.len() {
        1 => stream.to_owned(),
        _ => format!("{stream}.{local}"),
    }
}

/// Opens the file of a stream, if it has one. By default, only the first attempt of a job truncates the file.
pub(super) fn open(spec: &Spec, name: &str, local: usize) -> Result<Option<File>, String> {
    let truncates = match spec.processes[local].get("SLURM_OPEN_MODE").map(String::as_str) {
        Some("a") => false,
        Some("t") => true,
        _ => spec.owner.part <= 1,
    };
    open_file(spec, name, local, truncates)
}

/// Appends the reason why a task ended to its error file, in the words that tools search for in Slurm's files.
pub(super) fn explain_end(spec: &Spec, stop: Option<StopCause>, stop_reason: &str, failure: &str) {
    let Some(env) = spec.processes.first().filter(|_| spec.role != Role::Holder) else { return };
    let value = |name: &str| env.get(name).map_or("", String::as_str);
    let cause = match stop.map(|stop| stop.kind) {
        Some(StopKind::Preemption) => " DUE TO PREEMPTION",
        Some(StopKind::TimeLimit) => " DUE TO TIME LIMIT",
        Some(StopKind::Requeue) => " DUE TO JOB REQUEUE",
        Some(StopKind::NodeFailure) => " DUE TO NODE FAILURE",
        Some(StopKind::Cancellation | StopKind::JobFailure | StopKind::Other) | None => "",
    };
    let line = match (stop_reason, failure) {
        ("", "") => return,
        ("", failure) => format!("rowen: error: {failure}\n"),
        (reason, _) => format!(
            "rowen: error: *** JOB {} ON {} CANCELLED AT {}{cause} *** ({reason})\n",
            value("ROWEN_JOB_ID"),
            value("ROWEN_NODE"),
            jiff::ZonedDateTime::now().strftime("%Y-%m-%dT%H:%M:%S"),
        ),
    };
    if let Some(mut file) = error_file(spec) {
        let _ = file.write_all(line.as_bytes());
    }
}

/// Opens the task's error file for appending, if it has one.
pub(super) fn error_file(spec: &Spec) -> Option<File> {
    open_file(spec, &stream(spec, "stderr", 0), 0, false).ok()?
}

fn open_file(
    spec: &Spec,
    name: &str,
    local: usize,
    truncates: bool,
) -> Result<Option<File>, String> {
    let Some(file) = spec.outputs.get(name) else { return Ok(None) };
    let field = if name.starts_with("stderr") && !joined(spec, local) { "error" } else { "output" };
    let env = &spec.processes[local];
    let path = place(spec, env, file).map_err(|why| format!("{field}: {why}"))?;
    let open = || {
        if let Some(folder) = path.parent() {
            fs::create_dir_all(folder)?;
        }
        let mut options = File::options();
        options.append(true).create(true).mode(0o666 & !limits::umask(env).unwrap_or(0));
        // A named pipe without a reader must not block the task's start.
        let file = options.custom_flags(O_NONBLOCK | O_NOCTTY).open(&path)?;
        if truncates && file.metadata()?.is_file() {
            file.set_len(0)?;
        }
        Ok(file)
    };
    let opened: io::Result<File> = match &spec.user {
        Some(user) => user.sees(open).and_then(|opened| opened),
        None => open(),
    };
    let user = spec.user.as_ref().map(|user| format!("; the job runs with user ID {}", user.uid));
    let failed = |error| {
        format!(
            "{field}: {} cannot be written: {error}{}",
            path.display(),
            user.unwrap_or_default()
        )
    };
    opened.map(Some).map_err(failed)
}

/// Resolves the path of an output file. Relative paths start in the task's working directory.
fn place(spec: &Spec, env: &BTreeMap<String, String>, file: &Path) -> Result<PathBuf, String> {
    let in_home = |path: &Path| match path.strip_prefix("~") {
        Ok(rest) => {
            let home = env
                .get("HOME")
                .ok_or("cannot expand ~ because HOME is not set; use an absolute path");
            home.map(|home| Path::new(home).join(rest))
        }
        Err(_) => Ok(path.to_path_buf()),
    };
    let file = in_home(file)?;
    if file.is_absolute() {
        return Ok(file);
    }
    let here = std::env::current_dir().map_err(|error| format!("task directory: {error}"))?;
    let folder = match (spec.working_dir.as_str(), &spec.user) {
        ("", Some(_)) => user::folder(&here),
        ("", None) => here,
        (folder, _) => in_home(Path::new(folder))?,
    };
    let is_there = match &spec.user {
        Some(user) => {
            user.sees(|| folder.is_dir()).map_err(|error| format!("task-user: {error}"))?
        }
        None => folder.is_dir(),
    };
    // Do not create the directory, because a job with a missing working directory must fail.
    match is_there {
        true => Ok(folder.join(file)),
        false => Err(format!("working_dir: {} does not exist on this node", folder.display())),
    }
}

/// Whether stdout and stderr of a process share one file.
fn joined(spec: &Spec, local: usize) -> bool {
    let file = |name| spec.outputs.get(&stream(spec, name, local));
    file("stdout").is_some() && file("stdout") == file("stderr")
}

/// Connects stdout and stderr to one pipe if they share a file, which is the only way to preserve their order. Returns
/// the read end, which replaces the stdout pipe. The stderr log stays empty.
pub(super) fn join(
    command: &mut Command,
    spec: &Spec,
    local: usize,
) -> io::Result<Option<PipeReader>> {
    if !joined(spec, local) {
        return Ok(None);
    }
    let (reader, writer) = io::pipe()?;
    command.stdout(writer.try_clone()?).stderr(writer);
    Ok(Some(reader))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::{OwnerKind, OwnerSpec};

    #[test]
    fn the_kind_of_a_stop_selects_the_words_of_slurm() {
        let check = |kind: StopKind, expect: Option<&str>| {
            let file = tempfile::NamedTempFile::new().unwrap();
            let owner = OwnerSpec { kind: OwnerKind::Job, id: 17, name: String::new(), part: 1 };
            let spec = Spec {
                processes: vec![BTreeMap::new()],
                outputs: [("stderr".to_owned(), file.path().to_owned())].into(),
                ..Spec::sample(owner)
            };
            explain_end(&spec, Some(kind.into()), "time limit", "");
            let text = fs::read_to_string(file.path()).unwrap();
            let words = text.split_once(" DUE TO ").and_then(|(_, rest)| rest.split_once(" ***"));
            assert_eq!(words.map(|(words, _)| words), expect, "{text}");
        };
        check(StopKind::Preemption, Some("PREEMPTION"));
        check(StopKind::TimeLimit, Some("TIME LIMIT"));
        check(StopKind::Requeue, Some("JOB REQUEUE"));
        check(StopKind::NodeFailure, Some("NODE FAILURE"));
        check(StopKind::Cancellation, None);
    }
}
