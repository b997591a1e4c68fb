//! Asks a task's shim to start a session's supervisor, and connects to that supervisor.

use std::{
    fs,
    io::ErrorKind,
    os::unix::{fs::symlink, net::UnixStream},
    path::Path,
    time::Duration,
};

use anyhow::{Context as _, ensure};
use prost::Message as _;
use rowen_api::v1::{Frame, SessionSpec, session_spec::Kind};
use rowen_atomic::Flush;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::unix::{OwnedReadHalf, OwnedWriteHalf},
    task::spawn_blocking,
    time::{Instant, sleep},
};

use crate::{
    events::Entrance,
    json_file,
    session_dir::{self, MAIN},
    spec::{Order, Role, SPEC_FILE, Spec},
    tasks::at_socket,
};

/// How long a shim may take to create the socket.
const START_LIMIT: Duration = Duration::from_secs(30);

/// A connection to a supervisor.
pub(super) struct Supervisor {
    pub(super) reader: Reader,
    pub(super) writer: Writer,
}

pub(super) struct Reader(OwnedReadHalf, Vec<u8>);
pub(super) struct Writer(OwnedWriteHalf);

impl Supervisor {
    /// Connects in `role`, after starting the session if `start` is set. Returns `None` if the session has ended.
    pub(super) async fn open(
        entrance: Entrance,
        session: &str,
        start: Option<SessionSpec>,
        role: u8,
    ) -> anyhow::Result<Option<Supervisor>> {
        ensure!(session_dir::is_id(session), "the session ID is not valid");
        let (dir, shim) = (session_dir::path(&entrance.dir, session), entrance.shim.clone());
        let session = session.to_owned();
        spawn_blocking(move || request(&entrance, session, start)).await??;
        let begun = Instant::now();
        let stream = loop {
            let dir = dir.clone();
            match spawn_blocking(move || at_socket(&dir, UnixStream::connect)).await? {
                Ok(stream) => break stream,
                Err(error) if error.kind() == ErrorKind::ConnectionRefused || shim.is_closed() => {
                    return Ok(None);
                }
                Err(_) if begun.elapsed() < START_LIMIT => {
                    sleep(begun.elapsed().min(Duration::from_secs(1)) / 8).await
                }
                Err(error) => return Err(error).context("the session did not start"),
            }
        };
        stream.set_nonblocking(true)?;
        let (reader, mut writer) = tokio::net::UnixStream::from_std(stream)?.into_split();
        let is_open = writer.write_u8(role).await.is_ok();
        Ok(is_open
            .then(|| Supervisor { reader: Reader(reader, Vec::new()), writer: Writer(writer) }))
    }
}

/// Repeating a request has no effect.
fn request(entrance: &Entrance, session: String, start: Option<SessionSpec>) -> anyhow::Result<()> {
    let task: Spec = json_file::read(&entrance.dir.join(SPEC_FILE))?;
    ensure!(
        task.role != Role::Legacy,
        "an older agent started this job; requeue the job to enter it"
    );
    let Some(start) = start else { return Ok(()) };
    let dir = session_dir::path(&entrance.dir, &session);
    if matches!(start.kind, Some(Kind::Main(_))) {
        return claim_main(&entrance.dir, &dir);
    }
    let write = || -> anyhow::Result<()> {
        session_dir::create(&dir)?;
        // For 0.6.0: its shims need the address.
        let spec = SessionSpec { node_addr: entrance.addr.clone(), ..start }.encode_to_vec();
        rowen_atomic::replace(&dir.join(session_dir::SPEC), &spec, 0o600, Flush::Nothing)?;
        Ok(())
    };
    write().context("cannot write to the task's directory")?;
    let _ = entrance.shim.send(Order::Session { session });
    Ok(())
}

/// Makes `dir` another name of the main session, for the first client only.
fn claim_main(task: &Path, dir: &Path) -> anyhow::Result<()> {
    let claim = session_dir::path(task, MAIN).join("client");
    let _ = symlink(dir, &claim);
    ensure!(
        fs::read_link(claim)? == dir,
        "another client has already attached to this job; use `rowen exec`"
    );
    let _ = symlink(MAIN, dir);
    Ok(())
}

impl Reader {
    /// The next frame, or `None` at the end of the connection. Canceling this future loses no data.
    pub(super) async fn next(&mut self) -> Option<Frame> {
        loop {
            if let Some(frame) = session_dir::decode(&mut self.1) {
                return Some(frame);
            }
            self.0.read_buf(&mut self.1).await.ok().filter(|bytes| *bytes > 0)?;
        }
    }
}

impl Writer {
    /// An error is ignored, because the reader then reaches the end of the connection.
    pub(super) async fn send(&mut self, frame: &Frame) {
        let _ = self.0.write_all(&session_dir::encode(frame)).await;
    }
}
