//! Test fixture: a running `rowen` command that a test can write to and read from.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, ChildStdout, Command, Stdio};

use nix::sys::signal::{SigHandler, Signal, kill};
use nix::unistd::Pid;

use super::group::{Group, set_signals};
use crate::rig::wait;

/// A command with piped standard input and output. It is killed when dropped.
pub(super) struct Client {
    pub(super) child: Child,
    output: BufReader<ChildStdout>,
}

impl Client {
    pub(super) fn start(group: &Group, args: &[&str]) -> Client {
        Client::of(group.command(&group.addrs.join(","), args))
    }

    pub(super) fn of(mut command: Command) -> Client {
        // A client that starts with SIGHUP ignored keeps ignoring it, as `nohup rowen exec` must.
        set_signals(&mut command, SigHandler::SigDfl);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        Client { output: BufReader::new(child.stdout.take().unwrap()), child }
    }

    pub(super) fn line(&mut self) -> String {
        let mut line = String::new();
        assert_ne!(self.output.read_line(&mut line).unwrap(), 0, "the output has ended");
        line.trim_end().to_owned()
    }

    pub(super) fn send(&mut self, input: &str) {
        self.child.stdin.as_mut().unwrap().write_all(input.as_bytes()).unwrap();
    }

    pub(super) fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.child.id() as i32), signal).unwrap();
    }

    pub(super) fn code(&mut self) -> i32 {
        wait("the client to exit", 20, || self.child.try_wait().unwrap()).code().unwrap()
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
