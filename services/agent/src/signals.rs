//! Gives the commands that the agent starts the default signal state. It never changes the agent's own state.

use std::{os::unix::process::CommandExt as _, process::Command};

use nix::{libc, sys::signal::SigSet};

/// Makes `command` start with no signal ignored or blocked.
///
/// Both settings survive `exec`. An agent that was started with `nohup` or `&` ignores some signals, and the shim
/// blocks those that it reads from a descriptor. A shell cannot even trap a signal that was ignored when it started.
pub(crate) fn reset_for(command: &mut Command) {
    let last = libc::SIGRTMAX();
    #[expect(unsafe_code, reason = "only system calls, between fork and exec")]
    unsafe {
        command.pre_exec(move || {
            for signal in 1..=last {
                libc::signal(signal, libc::SIG_DFL); // This fails for SIGKILL and SIGSTOP, which cannot be ignored.
            }
            Ok(SigSet::empty().thread_set_mask()?)
        });
    }
}
