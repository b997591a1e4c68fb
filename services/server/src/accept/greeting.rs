//! Recognizes Raft's connections by their first bytes, without consuming them.
//!
//! With TLS, Raft offers an additional application protocol. Without TLS, it announces an unusual HTTP/2 window. Anyone
//! can imitate both, so the result never grants a permission.

use std::{io, os::fd::AsRawFd as _, time::Duration};

use nix::sys::socket::{MsgFlags, recv};
use rowen_raft::PEER_WINDOW_BYTES;
use rowen_tls::RAFT_PROTOCOL;
use tokio::{io::Interest, net::TcpStream, time::timeout};

/// A connection that is silent for this long is not Raft's, which sends its greeting at once.
const PATIENCE: Duration = Duration::from_millis(500);
/// Raft's greeting is shorter than this.
const GREETING_BYTES: usize = 4_096;

const TLS_HANDSHAKE: u8 = 22;
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const HTTP2_HEADER_BYTES: usize = 9;
const SETTINGS_INITIAL_WINDOW_SIZE: [u8; 2] = [0, 4];

/// Whether the caller claims to be Raft. `is_secure`: the port expects TLS.
pub(super) async fn is_raft(stream: &TcpStream, is_secure: bool) -> bool {
    let peek = || {
        let mut buffer = [0; GREETING_BYTES];
        let length = recv(stream.as_raw_fd(), &mut buffer, MsgFlags::MSG_PEEK)?;
        let found = if is_secure { in_tls(&buffer[..length]) } else { in_http2(&buffer[..length]) };
        // `WouldBlock` makes tokio wait for more bytes, although the first ones are still unread.
        found.ok_or(io::Error::from(io::ErrorKind::WouldBlock))
    };
    let decided = async {
        loop {
            let ready = stream.ready(Interest::READABLE).await?;
            match stream.try_io(Interest::READABLE, peek) {
                Err(error)
                    if error.kind() == io::ErrorKind::WouldBlock && !ready.is_read_closed() => {}
                result => return result,
            }
        }
    };
    matches!(timeout(PATIENCE, decided).await, Ok(Ok(true)))
}

/// `None`: the first TLS record is incomplete.
fn in_tls(bytes: &[u8]) -> Option<bool> {
    let ([kind, _, _, high, low], rest) = bytes.split_first_chunk()?;
    let length = usize::from(u16::from_be_bytes([*high, *low]));
    if *kind != TLS_HANDSHAKE || length + 5 > GREETING_BYTES {
        return Some(false);
    }
    Some(rest.get(..length)?.windows(RAFT_PROTOCOL.len()).any(|part| part == RAFT_PROTOCOL))
}

/// `None`: the first frame, which contains the settings, is incomplete.
fn in_http2(bytes: &[u8]) -> Option<bool> {
    if bytes.iter().zip(HTTP2_PREFACE).any(|(found, expected)| found != expected) {
        return Some(false);
    }
    let frame = bytes.get(HTTP2_PREFACE.len()..)?;
    let (header, rest) = frame.split_first_chunk::<HTTP2_HEADER_BYTES>()?;
    let length = u32::from_be_bytes([0, header[0], header[1], header[2]]) as usize;
    let is_marker = |setting: &[u8]| {
        setting[..2] == SETTINGS_INITIAL_WINDOW_SIZE
            && setting[2..] == PEER_WINDOW_BYTES.to_be_bytes()
    };
    Some(rest.get(..length)?.chunks_exact(6).any(is_marker))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the result, and that no shorter prefix gives another one.
    fn check(read: fn(&[u8]) -> Option<bool>, bytes: &[u8], expected: bool) {
        assert_eq!(read(bytes), Some(expected));
        assert!((0..bytes.len()).all(|length| read(&bytes[..length]) != Some(!expected)));
    }

    #[test]
    fn a_greeting_is_recognized_however_it_is_split() {
        let settings = |window: u32| {
            let frame = [0, 0, 12, 4, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 4];
            [HTTP2_PREFACE, &frame, &window.to_be_bytes()].concat()
        };
        check(in_http2, &settings(PEER_WINDOW_BYTES), true);
        check(in_http2, &settings(2 << 20), false);
        check(in_http2, b"GET /", false);
        let hello = |body: &[u8]| [&[22, 3, 1, 0, body.len() as u8], body].concat();
        check(in_tls, &hello(b"\x02h2\x0arowen-raft"), true);
        check(in_tls, &hello(b"\x02h2"), false);
        check(in_tls, &settings(PEER_WINDOW_BYTES), false);
    }
}
