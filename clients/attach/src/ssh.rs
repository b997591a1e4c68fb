//! Describes the OpenSSH server that `rowen ssh-proxy` starts in a job.

use std::{
    env, fs,
    process::{Command, Stdio},
};

use rowen_api::v1::Launch;

const SCRIPT: &str = include_str!("sshd.sh");

/// Runs an SSH server on the session's standard streams, with the environment of the job.
pub fn ssh_server() -> Launch {
    let command = ["sh", "-c", SCRIPT, "rowen ssh-proxy", &public_keys()];
    Launch { command: command.map(str::to_owned).into(), ..Launch::default() }
}

/// The keys in `~/.ssh` and in the user's SSH agent, in the format of `authorized_keys`.
fn public_keys() -> String {
    let files = env::home_dir().and_then(|home| fs::read_dir(home.join(".ssh")).ok());
    let paths = files.into_iter().flatten().flatten().map(|file| file.path());
    let public = paths.filter(|path| path.extension().is_some_and(|extension| extension == "pub"));
    let mut keys: Vec<String> = public.filter_map(|path| fs::read_to_string(path).ok()).collect();
    let listed = Command::new("ssh-add").arg("-L").stdin(Stdio::null()).output().ok();
    let listed = listed.filter(|output| output.status.success());
    keys.extend(listed.and_then(|output| String::from_utf8(output.stdout).ok()));
    keys.join("\n")
}
