//! Reads standard input for a session, and recognizes ssh's escape sequence in a terminal.

use std::{
    io::{self, IsTerminal as _},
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
use std::os::fd::AsFd as _;
use tokio::sync::mpsc;

use crate::connection::Control;

/// Forwards standard input until it ends. With `escape`, typing `~.` at the start of a line leaves the session.
pub(super) fn read(input: &mpsc::Sender<Vec<u8>>, escape: Option<&mpsc::UnboundedSender<Control>>) {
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
            _ => return,
        };
        match escape {
            None => unsent.extend(&buffer[..length]),
            Some(control) if keys.filter(&buffer[..length], &mut unsent) => {
                let _ = control.send(Control::Leave(Signal::SIGHUP));
                // The end of the input would arrive as Ctrl-D, and could make a shell exit normally.
                return std::mem::forget(input.clone());
            }
            Some(_) => {}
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
