//! Terminals in running jobs. The replica keeps each screen, and the browser only draws it and sends keys.
//!
//! A terminal lasts as long as the response that carries its screens.

pub(crate) mod screen;
mod session;

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

use axum::{http::StatusCode, response::IntoResponse as _};
use futures::{StreamExt as _, stream};
use serde_json::json;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use self::session::{Input, Session};
use crate::visit::{Reply, Result, Visit, random_hex};

const MAX_TERMINALS: usize = 64;
const MAX_PER_CALLER: usize = 8;

/// The caller's name and the input of each terminal, by its random ID.
type Table = BTreeMap<String, (String, mpsc::Sender<Input>)>;

#[derive(Default)]
pub(crate) struct Terminals(Mutex<Table>);

impl Terminals {
    /// Starts a shell, and streams its screens.
    pub(crate) async fn open(&self, visit: &Visit, job: &str) -> Result<Reply> {
        let (id, inputs) = self.add(&visit.who.name)?;
        let mut session =
            Session::new(visit.call.clone(), job, visit.count("rank")?.unwrap_or(0), size(visit)?)?;
        let connection = session.connect().await?;
        let (sender, screens) = mpsc::channel(1);
        tokio::spawn(Box::pin(session.run(connection, inputs, sender)));
        Ok(Reply::json_lines(
            stream::iter([json!({ "id": id })]).chain(ReceiverStream::new(screens)),
        ))
    }

    /// Passes keys, a new size or a scroll movement to a terminal of the same caller.
    pub(crate) async fn send(&self, visit: &Visit, id: &str) -> Result<Reply> {
        let closed = || Status::not_found("the terminal has ended, or is on another replica");
        let own = self.table().get(id).filter(|(owner, _)| *owner == visit.who.name).cloned();
        let input = match (visit.all("keys").next(), visit.parsed("scroll", str::parse)?) {
            (Some(keys), _) if keys.len() > rowen_session::CHUNK_BYTES => {
                return Err(Status::out_of_range("keys: the limit is 64 KiB").into());
            }
            (Some(keys), _) => Input::Keys(keys.into()),
            (_, Some(rows)) => Input::Scroll(rows),
            _ => Input::Resize(size(visit)?),
        };
        own.ok_or_else(closed)?.1.send(input).await.map_err(|_| closed())?;
        Ok(Reply::Other(StatusCode::OK.into_response()))
    }

    fn add(&self, caller: &str) -> Result<(String, mpsc::Receiver<Input>)> {
        let mut table = self.table();
        table.retain(|_, (_, input)| !input.is_closed());
        if table.len() >= MAX_TERMINALS
            || table.values().filter(|(owner, _)| owner == caller).count() >= MAX_PER_CALLER
        {
            let message = format!(
                "a replica allows {MAX_PER_CALLER} terminals for each user and {MAX_TERMINALS} in total; close one, or use `rowen exec`"
            );
            return Err(Status::resource_exhausted(message).into());
        }
        let (id, (sender, receiver)) = (random_hex::<16>()?, mpsc::channel(4));
        table.insert(id.clone(), (caller.to_owned(), sender));
        Ok((id, receiver))
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn size(visit: &Visit) -> Result<rowen_api::v1::Terminal> {
    Ok(rowen_api::v1::Terminal {
        columns: visit.count("columns")?.unwrap_or(80).clamp(20, 240),
        rows: visit.count("rows")?.unwrap_or(24).clamp(5, 80),
        name: "xterm-256color".into(),
    })
}
