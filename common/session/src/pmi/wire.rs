//! Decodes PMI requests and encodes replies. It never executes a command.
//!
//! A PMI-1 message is a line such as `cmd=get key=a`. A PMI-2 message is a decimal length, padded with spaces to six
//! bytes, followed by a body such as `cmd=kvs-get;key=a;`. Two semicolons in a body represent a literal semicolon.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::mem;

use super::error::{Error, limit};

/// Collects the bytes of one request.
#[derive(Debug, Default)]
pub(super) struct Decoder {
    buffer: Vec<u8>,
    /// The length of the current PMI-2 message, including its header.
    frame_bytes: Option<usize>,
}

pub(super) struct Request {
    pub(super) version: Version,
    fields: Fields,
}

/// The parts of a request that its reply depends on.
#[derive(Debug)]
pub(super) struct Responder {
    version: Version,
    command: String,
    thread: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Version {
    V1,
    V2,
}

type Fields = BTreeMap<String, String>;

const HEADER_BYTES: usize = 6;
const MAX_MESSAGE_BYTES: usize = 64 << 10;
const MAX_THREAD_BYTES: usize = 64;

impl Decoder {
    /// Appends a byte, and returns the request if it is complete.
    pub(super) fn push(&mut self, byte: u8) -> Result<Option<Request>, Error> {
        limit("bytes in a message", self.buffer.len() + 1, MAX_MESSAGE_BYTES)?;
        self.buffer.push(byte);
        // Every message identifies its own version, because PMI-2 clients also send PMI-1 lines.
        let (version, fields) = match self.buffer[0] {
            b'0'..=b'9' | b' ' => (Version::V2, self.frame()?),
            _ if byte != b'\n' => return Ok(None),
            _ if self.buffer.starts_with(b"mcmd=spawn\n") => (Version::V1, self.spawn()?),
            _ => (Version::V1, Some(parse_line(&self.take()?))),
        };
        Ok(fields.map(|fields| Request { version, fields }))
    }

    fn frame(&mut self) -> Result<Option<Fields>, Error> {
        if self.buffer.len() == HEADER_BYTES {
            let length = String::from_utf8_lossy(&self.buffer).trim().parse::<usize>();
            let length =
                HEADER_BYTES + length.map_err(|_| Error::Protocol("the length is not a number"))?;
            limit("bytes in a message", length, MAX_MESSAGE_BYTES)?;
            self.frame_bytes = Some(length);
        }
        if self.frame_bytes != Some(self.buffer.len()) {
            return Ok(None);
        }
        self.buffer.drain(..HEADER_BYTES);
        parse_body(&self.take()?).map(Some)
    }

    /// Decodes a PMI-1 spawn request, which has one block of lines per executable and expects only one reply.
    fn spawn(&mut self) -> Result<Option<Fields>, Error> {
        if !self.buffer.ends_with(b"\nendcmd\n") {
            return Ok(None);
        }
        let fields: Fields = self.take()?.lines().map(field).chain([field("cmd=spawn")]).collect();
        Ok((fields.get("spawnssofar") == fields.get("totspawns")).then_some(fields))
    }

    fn take(&mut self) -> Result<String, Error> {
        String::from_utf8(mem::take(self).buffer)
            .map_err(|_| Error::Protocol("the message is not UTF-8"))
    }
}

impl Request {
    pub(super) fn get(&self, key: &str) -> Option<&str> {
        self.fields.get(key).map(String::as_str)
    }

    pub(super) fn require(&self, key: &'static str) -> Result<&str, Error> {
        self.get(key).ok_or(Error::MissingField(key))
    }

    pub(super) fn responder(&self) -> Result<Responder, Error> {
        let command = match self.require("cmd")? {
            name if self.version == Version::V2 => format!("{name}-response"),
            "init" => "response_to_init".into(),
            "barrier_in" => "barrier_out".into(),
            "finalize" => "finalize_ack".into(),
            name => match name.strip_prefix("get_") {
                Some(property) => property.into(),
                None => format!("{}_result", name.trim_end_matches("_name")),
            },
        };
        let thread = self.get("thrid");
        limit("bytes in a thread ID", thread.map_or(0, str::len), MAX_THREAD_BYTES)?;
        Ok(Responder { version: self.version, command, thread: thread.map(String::from) })
    }
}

impl Responder {
    pub(super) fn success(&self, fields: &[(&str, &dyn Display)]) -> Vec<u8> {
        self.encode(0, fields)
    }

    pub(super) fn failure(&self, reason: &str) -> Vec<u8> {
        self.encode(-1, &[(if self.version == Version::V1 { "msg" } else { "errmsg" }, &reason)])
    }

    pub(super) fn lookup(&self, value: Option<&str>) -> Vec<u8> {
        match (self.version, value) {
            (Version::V1, Some(value)) if value.contains('\n') => {
                self.failure("value_contains_newline")
            }
            (Version::V1, Some(value)) => self.success(&[("value", &value)]),
            (Version::V1, None) => self.failure("key_not_found"),
            (Version::V2, Some(value)) => self.success(&[("found", &"TRUE"), ("value", &value)]),
            (Version::V2, None) => self.success(&[("found", &"FALSE")]),
        }
    }

    fn encode(&self, code: i32, fields: &[(&str, &dyn Display)]) -> Vec<u8> {
        let mut parts = vec![format!("cmd={}", self.command)];
        parts.extend(self.thread.iter().map(|thread| format!("thrid={thread}")));
        parts.push(format!("rc={code}"));
        parts.extend(fields.iter().map(|(key, value)| format!("{key}={value}")));
        match self.version {
            Version::V1 => (parts.join(" ") + "\n").into_bytes(),
            Version::V2 => {
                let body: String = parts.iter().map(|part| part.replace(';', ";;") + ";").collect();
                format!("{:<HEADER_BYTES$}{body}", body.len()).into_bytes()
            }
        }
    }
}

/// Parses a PMI-1 line. Clients do not escape spaces, so a value or an abort message extends to the end of the line.
fn parse_line(line: &str) -> Fields {
    let line = line.trim_end_matches('\n');
    let start =
        [" value=", " message=", " error_msg="].into_iter().filter_map(|key| line.find(key)).min();
    let (words, text) = line.split_at(start.unwrap_or(line.len()));
    words.split(' ').chain(text.strip_prefix(' ')).map(field).collect()
}

fn parse_body(body: &str) -> Result<Fields, Error> {
    let (mut fields, mut part) = (Vec::new(), String::new());
    let mut chars = body.chars().peekable();
    while let Some(c) = chars.next() {
        if c == ';' && chars.next_if_eq(&';').is_none() {
            fields.push(field(&mem::take(&mut part)));
        } else {
            part.push(c);
        }
    }
    if !part.is_empty() {
        return Err(Error::Protocol("the last field does not end with a semicolon"));
    }
    Ok(fields.into_iter().collect())
}

fn field(text: &str) -> (String, String) {
    let (key, value) = text.split_once('=').unwrap_or((text, ""));
    (key.into(), value.into())
}
