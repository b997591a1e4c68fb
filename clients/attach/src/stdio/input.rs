//! Reads standard input for a session, and recognizes ssh's escape sequence in a terminal.

use std::{
    io::{self, IsTerminal as _},
    os::fd::AsFd as _,
    thread,
    time::Duration,
};

use nix::{
    errno::Errno,
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sys::signal::{SigSet, Signal},
    unistd,
};
use rowen_session::CHUNK_BYTES;
use tokio::sync::mpsc;

use crate::connection::Control;

/// Forwards standard input until it ends. With `escapes`, typing `~.` at the start of a line leaves the session.
pub(super) fn read(
    input: &mpsc::Sender<Vec<u8>>,
    control: &mpsc::UnboundedSender<Control>,
    escapes: bool,
) {
    // The input stays open, because its end could make the command exit normally.
    let leave = |signal| {
        let _ = control.send(Control::Leave(signal));
        std::mem::forget(input.clone());
    };
    // Reading the terminal in the background then fails, instead of stopping the whole client.
    let _ = SigSet::from(Signal::SIGTTIN).thread_block();
    let (stdin, mut buffer, mut keys) = (io::stdin(), vec![0; CHUNK_BYTES], Keys::LineStart);
    let mut unsent = Vec::new();
    loop {
        let length = match unistd::read(&stdin, &mut buffer) {
            Ok(length @ 1..) => length,
            Err(Errno::EINTR) => continue,
            Err(Errno::EAGAIN) => {
                let _ =
                    poll(&mut [PollFd::new(stdin.as_fd(), PollFlags::POLLIN)], PollTimeout::NONE);
                continue;
            }
            Err(Errno::EIO) if stdin.is_terminal() => {
                thread::sleep(Duration::from_millis(200));
                continue;
            }
            // `nohup` opens standard input only for writing.
            Ok(_) | Err(Errno::EBADF) => return,
            Err(error) => {
                rowen_terminal::note(&format!(
                    "rowen: cannot read standard input: {}",
                    error.desc()
                ));
                return leave(Signal::SIGTERM);
            }
        };
        if !escapes {
            unsent.extend(&buffer[..length]);
        } else if keys.filter(&buffer[..length], &mut unsent) {
            return leave(Signal::SIGHUP);
        }
        if !unsent.is_empty() && input.blocking_send(std::mem::take(&mut unsent)).is_err() {
            return;
        }
    }
}

/// The position in the user's keystrokes.
#[derive(Clone, Copy)]
enum Keys {
    LineStart,
    AfterTilde,
    InLine,
}

impl Keys {
    /// Appends the keys to send. Returns true if the user wants to leave.
    fn filter(&mut self, typed: &[u8], sent: &mut Vec<u8>) -> bool {
        for &key in typed {
            match (*self, key) {
                (Keys::LineStart, b'~') => {
                    *self = Keys::AfterTilde;
                    continue;
                }
                (Keys::AfterTilde, b'.') => return true,
                (Keys::AfterTilde, b'~') => sent.push(key),
                (Keys::AfterTilde, _) => sent.extend([b'~', key]),
                _ => sent.push(key),
            }
            *self = if matches!(key, b'\r' | b'\n') { Keys::LineStart } else { Keys::InLine };
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_tilde_at_the_start_of_a_line_is_special() {
        let check = |typed: &str, expect: &str, leaves: bool| {
            let (mut keys, mut sent) = (Keys::LineStart, Vec::new());
            let left = typed.as_bytes().chunks(1).any(|key| keys.filter(key, &mut sent));
            assert_eq!((String::from_utf8(sent).unwrap().as_str(), left), (expect, leaves));
        };
        check("~.", "", true);
        check("ls\r~.", "ls\r", true);
        check("cd ~.", "cd ~.", false);
        check("~/bin/x", "~/bin/x", false);
        check("~~.", "~.", false);
        check("~\r~.", "~\r", true);
    }
}
