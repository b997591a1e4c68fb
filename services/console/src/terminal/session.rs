//! Runs a shell on one worker through `Enter`, which authorizes and audits it like `rowen exec`. The session resumes
//! after a leader change.

use std::time::Duration;

use rowen_api::v1::{self, enter_request, enter_response, frame::Body, open_session::Start};
use rowen_rest::{Call, Error};
use rowen_session::Link;
use serde_json::{Value, json};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, sleep_until, timeout},
};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Streaming;

use super::screen::Screen;
use crate::visit::{Result, random_hex};

/// The browser always sends UTF-8. In the C locale, the default of most images, Bash reads those bytes as Meta keys.
const SHELL: &str = "[ \"$(locale charmap 2>/dev/null)\" = UTF-8 ] || export LC_CTYPE=C.UTF-8; \
                     command -v bash >/dev/null && exec bash; exec sh";
const FRAME_PERIOD: Duration = Duration::from_millis(30);
/// An unchanged screen is sent this often, so that proxies keep the response open.
const KEEP_ALIVE: Duration = Duration::from_secs(15);
const WORK_SLICE: Duration = Duration::from_millis(1);
/// After processing output, a terminal pauses this many times as long, to leave the CPU to the replica's other work.
const PAUSE_FACTOR: u32 = 19;
const RECONNECT_LIMIT: Duration = Duration::from_secs(120);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How long to wait for the shell to exit after the browser has left.
const LEAVE_LIMIT: Duration = Duration::from_secs(5);

pub(super) enum Input {
    Keys(Vec<u8>),
    Resize(v1::Terminal),
    Scroll(isize),
}

/// The link's window limits the requests that can wait here.
pub(super) struct Connection {
    requests: mpsc::UnboundedSender<v1::EnterRequest>,
    responses: Streaming<v1::EnterResponse>,
}

pub(super) struct Session {
    call: Call,
    open: v1::OpenSession,
    link: Link,
    /// Whether the worker has greeted the current connection.
    is_connected: bool,
    screen: Screen,
    /// Why the shell has ended.
    end: Option<String>,
}

impl Session {
    pub(super) fn new(call: Call, job: &str, rank: u32, size: v1::Terminal) -> Result<Session> {
        let screen = Screen::new(&size);
        let launch = v1::Launch {
            command: ["sh", "-c", SHELL].map(String::from).into(),
            terminal: Some(size),
            ..Default::default()
        };
        let open = v1::OpenSession {
            job: job.to_owned(),
            session: random_hex::<16>()?,
            resume: None,
            ranks: vec![rank],
            start: Some(Start::Exec(launch)),
            purpose: "console".into(),
        };
        Ok(Session { call, open, link: Link::new(1), is_connected: false, screen, end: None })
    }

    pub(super) async fn connect(&mut self) -> Result<Connection> {
        self.is_connected = false;
        let (requests, receiver) = mpsc::unbounded_channel();
        let _ = requests
            .send(v1::EnterRequest { kind: Some(enter_request::Kind::Open(self.open.clone())) });
        let responses =
            self.call.sessions().enter(UnboundedReceiverStream::new(receiver)).await?.into_inner();
        Ok(Connection { requests, responses })
    }

    pub(super) async fn run(
        mut self,
        mut connection: Connection,
        mut inputs: mpsc::Receiver<Input>,
        screens: mpsc::Sender<Value>,
    ) {
        let (mut work_at, mut sent_at, mut has_changed) = (Instant::now(), Instant::now(), false);
        while self.end.is_none() || !self.screen.is_current() {
            self.flush(&connection);
            let frame_at = sent_at + if has_changed { FRAME_PERIOD } else { KEEP_ALIVE };
            tokio::select! {
                () = screens.closed() => break,
                response = connection.responses.message(), if self.end.is_none() => match response.map_err(Error::from) {
                    Ok(Some(response)) => self.receive(response),
                    Err(error) if error.status().is_client_error() => self.end = Some(error.message().to_owned()),
                    _ => self.reconnect(&mut connection).await,
                },
                Some(input) = inputs.recv(), if self.link.has_room() => has_changed |= self.input(input),
                () = sleep_until(work_at), if !self.screen.is_current() => (work_at, has_changed) = (self.work(), true),
                Ok(permit) = async { sleep_until(frame_at).await; screens.reserve().await } => {
                    permit.send(self.screen.view());
                    (sent_at, has_changed) = (Instant::now(), false);
                }
            }
        }
        drop(inputs);
        let _ = screens.send(self.screen.view()).await;
        let _ = screens.send(json!({ "end": self.end })).await;
        drop(screens);
        let _ = timeout(LEAVE_LIMIT, self.leave(connection)).await;
    }

    /// Terminates the shell. Its supervisor waits for the last acknowledgment, which the leader relays before it ends
    /// the call.
    async fn leave(&mut self, mut connection: Connection) {
        if self.end.is_none() {
            self.link.send(Body::Terminate(false));
        }
        loop {
            self.link.acknowledge();
            self.flush(&connection);
            if self.end.is_some() {
                break;
            }
            let Ok(Some(response)) = connection.responses.message().await else { return };
            self.receive(response);
        }
        drop(connection.requests);
        while let Ok(Some(_)) = connection.responses.message().await {}
    }

    async fn reconnect(&mut self, connection: &mut Connection) {
        let deadline = Instant::now() + RECONNECT_LIMIT;
        loop {
            sleep(RETRY_PAUSE).await;
            match self.connect().await {
                Ok(new) => break *connection = new,
                Err(error) if error.status().is_server_error() && Instant::now() < deadline => {}
                Err(error) => break self.end = Some(error.message().to_owned()),
            }
        }
    }

    /// Output is acknowledged only when it is on the screen, which slows down a program that prints too much.
    fn flush(&mut self, connection: &Connection) {
        if self.screen.is_current() {
            self.link.acknowledge();
        }
        while self.is_connected
            && let Some(frame) = self.link.next_frame()
        {
            let frame = v1::Frame { rank: self.open.ranks[0], ..frame };
            let _ = connection
                .requests
                .send(v1::EnterRequest { kind: Some(enter_request::Kind::Frame(frame)) });
        }
    }

    fn receive(&mut self, response: v1::EnterResponse) {
        let body = match response.kind {
            Some(enter_response::Kind::Opened(opened)) => return self.open.resume = Some(opened),
            Some(enter_response::Kind::Frame(frame)) if frame.seq == 0 && frame.body.is_some() => {
                frame.body
            }
            Some(enter_response::Kind::Frame(frame)) => self.link.receive(frame),
            None => None,
        };
        match body {
            Some(Body::Hello(_)) => {
                (self.is_connected, self.open.start) = (true, None);
                self.link.rewind();
            }
            Some(Body::Data(data)) => self.screen.push(&data.bytes),
            Some(Body::Notice(text)) => {
                self.screen.push(format!("\r\nrowen: {text}\r\n").as_bytes())
            }
            Some(Body::Gone(why)) => self.end = Some(why),
            Some(Body::Exit(exit)) if exit.message.is_empty() => {
                self.end = Some(format!("the shell exited with code {}", exit.code))
            }
            Some(Body::Exit(exit)) => self.end = Some(exit.message),
            _ => {}
        }
    }

    /// Returns whether the screen has changed. Keys change it only through their echo.
    fn input(&mut self, input: Input) -> bool {
        match input {
            Input::Keys(bytes) => {
                self.screen.scroll(isize::MIN);
                self.link.send(Body::Data(v1::Data { bytes, ..Default::default() }));
                return false;
            }
            Input::Resize(size) => {
                self.screen.resize(&size);
                self.link.send(Body::Resize(size));
            }
            Input::Scroll(rows) => match self.screen.wheel_key(rows) {
                Some(key) => return self.input(Input::Keys(key)),
                None => self.screen.scroll(rows),
            },
        }
        true
    }

    /// Processes some output, and returns when to continue.
    fn work(&mut self) -> Instant {
        let began = Instant::now();
        while !self.screen.is_current() && began.elapsed() < WORK_SLICE {
            if let Some(answer) = self.screen.step().filter(|_| self.link.has_room()) {
                self.link.send(Body::Data(v1::Data { bytes: answer.into(), ..Default::default() }));
            }
        }
        Instant::now() + began.elapsed() * PAUSE_FACTOR
    }
}
