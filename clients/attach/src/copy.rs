//! Copies files and directories into and out of a job, with the rules of `cp -R`.
//!
//! A shell script in the job does the remote half, so a copy sees the job's container and has its user's permissions.

mod archive;

use std::{
    fs::{self, File, Permissions},
    io::{self, BufWriter, Read, Write},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use nix::sys::signal::Signal;
use rowen_api::v1::Launch;
use rowen_atomic::{Draft, Flush};
use rowen_client::{CallError, Client};
use rowen_session::CHUNK_BYTES;
use rowen_terminal::note;
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::mpsc,
    task::{JoinSet, spawn_blocking},
};

use crate::{
    connection::{Control, Session, Streams},
    exchange::Event,
    request::{Ending, Request},
    stdio::is_ignored,
};

const SCRIPT: &str = include_str!("copy/remote.sh");
/// The ending of a session whose local side has failed.
const LOCAL_FAILURE: u8 = Signal::SIGPIPE as u8;

/// A path inside a job.
#[derive(Clone, Copy, Debug)]
pub struct Remote<'a> {
    /// The job.
    pub job: &'a str,
    /// The worker's rank.
    pub rank: u32,
    /// The path, which can be relative to the job's working directory.
    pub path: &'a str,
}

/// Why a copy is incomplete.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The cluster rejected the session, or cannot be reached.
    #[error(transparent)]
    Call(#[from] CallError),
    /// A local file cannot be read or written.
    #[error("{}: {cause}", path.display())]
    Local {
        /// The local side of the copy.
        path: PathBuf,
        /// The failure.
        cause: io::Error,
    },
    /// The script in the job has failed, and its messages have been printed.
    #[error("the copy failed in the job")]
    Remote,
    /// This process has received the signal with this number.
    #[error("the copy was interrupted")]
    Interrupted(u8),
}

/// Copies a local file or directory into a job.
pub async fn upload(client: &mut Client, source: &Path, target: Remote<'_>) -> Result<(), Error> {
    let local = |cause| Error::Local { path: source.to_owned(), cause };
    let mut file = File::open(source).map_err(local)?;
    let metadata = file.metadata().map_err(local)?;
    // As with `cp`, the source `DIR/.` means the contents of the directory.
    let is_contents = source.as_os_str().as_encoded_bytes().ends_with(b"/.");
    let name = source.file_name().filter(|_| !is_contents).map_or(Some("."), |name| name.to_str());
    let name = name.ok_or_else(|| local(io::Error::other("the name is not valid UTF-8")))?;
    let mode = format!("{:o}", metadata.permissions().mode() & 0o777);
    let action = if metadata.is_dir() { "receive-directory" } else { "receive-file" };
    let (session, Streams { input, control, events }) =
        open(target, &[action, target.path, name, &mode]);
    let (directory, _signals) = (source.to_owned(), leave_on_signals(&control));
    let send = spawn_blocking(move || {
        let mut writer = BufWriter::with_capacity(CHUNK_BYTES, Upload(input));
        let sent = match metadata.is_dir() {
            true => archive::pack(&directory, &mut writer),
            false => io::copy(&mut file, &mut writer).map(drop),
        };
        let sent = sent.and_then(|()| writer.flush());
        if sent.is_err() {
            let _ = control.send(Control::Leave(Signal::SIGPIPE));
        }
        // After an error the input stays open, so that the script cannot take a part for the whole.
        sent.map_err(|error| (error, writer.into_parts().0))
    });
    let messages = spawn_blocking(move || io::copy(&mut Download::new(events), &mut io::sink()));
    let ending = session.run(client).await;
    let _ = messages.await;
    match ending? {
        Ending::Left(LOCAL_FAILURE) => {
            send.await.expect("the closure does not panic").map_err(|(cause, _)| local(cause))
        }
        Ending::Left(signal) => Err(Error::Interrupted(signal)),
        Ending::Exited(0) => Ok(()),
        _ => Err(Error::Remote),
    }
}

/// Copies a file or directory out of a job.
pub async fn download(client: &mut Client, source: Remote<'_>, target: &Path) -> Result<(), Error> {
    let is_contents = source.path.ends_with("/.");
    let name = Path::new(source.path).file_name().filter(|_| target.is_dir() && !is_contents);
    let path = name.map_or_else(|| target.to_owned(), |name| target.join(name));
    let (session, Streams { control, events, .. }) = open(source, &["send", source.path]);
    let (destination, _signals) = (path.clone(), leave_on_signals(&control));
    let receive = spawn_blocking(move || receive(Download::new(events), &destination));
    let ending = session.run(client).await;
    let local = |cause| Error::Local { path: path.clone(), cause };
    match (receive.await.expect("the closure does not panic"), ending?) {
        (Ok(finish), Ending::Exited(0)) => finish().map_err(local),
        (Err(cause), Ending::Left(LOCAL_FAILURE) | Ending::Exited(0)) => Err(local(cause)),
        (_, Ending::Left(signal)) => Err(Error::Interrupted(signal)),
        _ => Err(Error::Remote),
    }
}

fn open(remote: Remote<'_>, arguments: &[&str]) -> (Session, Streams) {
    let command = ["sh", "-c", SCRIPT, "rowen cp"].iter().chain(arguments);
    let launch =
        Launch { command: command.map(|word| (*word).to_owned()).collect(), ..Launch::default() };
    Session::new(Request::exec(remote.job, vec![remote.rank], launch, "cp"))
}

/// Ends the session instead of this process, so that both sides delete their temporary files.
fn leave_on_signals(control: &mpsc::UnboundedSender<Control>) -> JoinSet<()> {
    let numbers = [Signal::SIGHUP, Signal::SIGINT, Signal::SIGTERM];
    let listen = |number: Signal| {
        let (mut arrivals, control) =
            (signal(SignalKind::from_raw(number as i32)).ok()?, control.clone());
        Some(async move {
            arrivals.recv().await;
            let _ = control.send(Control::Leave(number));
        })
    };
    numbers.into_iter().filter(|number| !is_ignored(*number)).filter_map(listen).collect()
}

type Finish = Box<dyn FnOnce() -> io::Result<()> + Send>;

/// Stores the script's output. A file replaces `path` only when the returned function is called.
fn receive(mut download: Download, path: &Path) -> io::Result<Finish> {
    let mut kind = [0];
    download.read_exact(&mut kind)?;
    let is_special = path.metadata().is_ok_and(|metadata| !metadata.is_file());
    if &kind == b"d" {
        if !path.is_dir() {
            fs::create_dir(path)?;
        }
        archive::unpack(&mut download, path)?;
        io::copy(&mut download, &mut io::sink())?;
    } else if is_special || path.as_os_str().as_encoded_bytes().ends_with(b"/") {
        io::copy(&mut download, &mut File::create(path)?)?;
    } else {
        let path = path.canonicalize().unwrap_or_else(|_| Path::new(".").join(path));
        let mode = match &kind {
            b"x" => 0o777,
            b"p" => 0o600,
            _ => 0o666,
        };
        let existing = path.metadata().ok().map(|file| file.permissions().mode() & 0o777);
        let dir = path.parent().unwrap_or(&path);
        let mut file = Draft::with_prefix(dir, ".rowen-cp.", existing.unwrap_or(mode))?;
        if let Some(mode) = existing {
            file.file().set_permissions(Permissions::from_mode(mode))?; // The umask must not apply.
        }
        io::copy(&mut download, &mut file)?;
        return Ok(Box::new(move || file.commit(&path, Flush::Nothing)));
    }
    Ok(Box::new(|| Ok(())))
}

struct Upload(mpsc::Sender<Vec<u8>>);

impl Write for Upload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = &bytes[..bytes.len().min(CHUNK_BYTES)];
        self.0.blocking_send(chunk.to_vec()).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The script's standard output. Reading it also prints the script's errors.
struct Download {
    events: mpsc::Receiver<Event>,
    chunk: io::Cursor<Vec<u8>>,
}

impl Download {
    fn new(events: mpsc::Receiver<Event>) -> Download {
        Download { events, chunk: io::Cursor::default() }
    }
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.position() == self.chunk.get_ref().len() as u64 {
            match self.events.blocking_recv() {
                Some(Event::Output { stderr: false, bytes, .. }) => {
                    self.chunk = io::Cursor::new(bytes)
                }
                Some(Event::Output { bytes, .. }) => {
                    String::from_utf8_lossy(&bytes).lines().for_each(note)
                }
                Some(Event::Notice(text)) => note(&format!("rowen: {text}")),
                Some(Event::Started { .. } | Event::Exited) => {}
                None => return Ok(0),
            }
        }
        self.chunk.read(buffer)
    }
}
