//! Connects a local TCP connection to a port on a worker's node.

use rowen_client::{CallError, Client};
use rowen_session::CHUNK_BYTES;
use rowen_terminal::note;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use crate::{
    connection::{Control, Session, Streams},
    exchange::Event,
    request::Request,
};

/// Fails unless the caller may enter the worker. No program can listen on port 0, so nothing in the job is disturbed.
pub async fn check_access(client: &mut Client, job: &str, rank: u32) -> Result<(), CallError> {
    let (session, Streams { mut events, .. }) = Session::new(Request::port(job, rank, 0));
    let discard = async { while events.recv().await.is_some() {} };
    tokio::join!(session.run(client), discard).0.map(drop)
}

/// Relays one connection until both sides have closed it.
pub async fn forward(
    client: &mut Client,
    job: &str,
    rank: u32,
    port: u16,
    socket: TcpStream,
) -> Result<(), CallError> {
    let (session, Streams { input, control, mut events }) =
        Session::new(Request::port(job, rank, port));
    let _ = socket.set_nodelay(true);
    let (mut reader, mut writer) = socket.into_split();
    let upload = tokio::spawn(async move {
        loop {
            let mut bytes = Vec::with_capacity(CHUNK_BYTES);
            match reader.read_buf(&mut bytes).await {
                Ok(1..) if input.send(bytes).await.is_ok() => {}
                Ok(_) => return,
                Err(_) => {
                    return drop(control.send(Control::Leave(nix::sys::signal::Signal::SIGPIPE)));
                }
            }
        }
    });
    let download = async move {
        while let Some(event) = events.recv().await {
            match event {
                Event::Output { bytes, .. } if bytes.is_empty() => drop(writer.shutdown().await),
                Event::Output { bytes, .. } if writer.write_all(&bytes).await.is_err() => return,
                Event::Notice(text) => note(&format!("rowen: {text}")),
                _ => {}
            }
        }
    };
    let (ending, ()) = tokio::join!(session.run(client), download);
    upload.abort();
    ending.map(drop)
}
