//! Runs a session over a series of connections to any replica, and exchanges its events with a local end.

use std::{future::pending, pin::pin, time::Duration};

use nix::sys::signal::Signal;
use rowen_api::v1::{EnterRequest, EnterResponse, Terminal, frame::Body};
use rowen_client::{CallError, Client, may_pass, random_id};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, sleep_until, timeout},
};
use tonic::{Code, Streaming};

use crate::{
    exchange::{Event, Exchange},
    request::{Ending, Request},
};

/// How long a session other than a job's own work tries to reconnect.
const PATIENCE: Duration = Duration::from_secs(600);
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The user is told about a wait that lasts this long.
const NOTICE_AFTER: Duration = Duration::from_secs(3);
/// How long a client that is leaving tries to terminate its processes. They end later even if it fails.
const LEAVE_LIMIT: Duration = Duration::from_secs(2);

/// An instruction from the local end.
#[derive(Debug)]
pub(crate) enum Control {
    Signal(Signal),
    Resize(Terminal),
    /// Prints the state of the tasks in response to Ctrl-C. Before they have started, the client leaves instead.
    Report,
    /// Cancels the step if it is waiting for resources.
    CancelIfQueued,
    /// Terminates the processes for this reason, and waits for them.
    Terminate(&'static str),
    /// Terminates the processes without waiting for them. The signal determines the client's exit code.
    Leave(Signal),
}

/// The local end of a session.
pub(crate) struct Streams {
    /// Dropping this sender ends the input.
    pub(crate) input: mpsc::Sender<Vec<u8>>,
    pub(crate) control: mpsc::UnboundedSender<Control>,
    /// Dropping this receiver terminates the processes, like a broken pipe.
    pub(crate) events: mpsc::Receiver<Event>,
}

/// A session that has not ended.
pub(crate) struct Session {
    exchange: Exchange,
    is_work: bool,
    waits_for_leader: bool,
    input: Option<mpsc::Receiver<Vec<u8>>>,
    control: mpsc::UnboundedReceiver<Control>,
    events: mpsc::Sender<Event>,
    is_connected: bool,
    /// Whether to omit the notice that a step is waiting for resources.
    pub(crate) is_quiet: bool,
    /// When to tell the user that the session is waiting.
    notice_at: Option<Instant>,
    /// The deadline and the cause, once the client is leaving.
    leaving: Option<(Instant, Signal)>,
}

type Call = (mpsc::Sender<EnterRequest>, Streaming<EnterResponse>);

/// The time to leave is over.
struct Left(Signal);

impl Session {
    pub(crate) fn new(request: Request) -> (Session, Streams) {
        let (input, control, events) =
            (mpsc::channel(2), mpsc::unbounded_channel(), mpsc::channel(16));
        let session = Session {
            is_work: request.is_launched_by_client(),
            waits_for_leader: request.waits_for_leader,
            exchange: Exchange::new(request, random_id()),
            input: Some(input.1),
            control: control.1,
            events: events.0,
            is_connected: false,
            is_quiet: false,
            notice_at: None,
            leaving: None,
        };
        (session, Streams { input: input.0, control: control.0, events: events.1 })
    }

    /// Runs the session until it has ended and the local end has received all events.
    pub(crate) async fn run(mut self, client: &mut Client) -> Result<Ending, CallError> {
        let ending = loop {
            let call = match self.connect(client).await? {
                Ok(call) => call,
                Err(Left(signal)) => return Ok(Ending::Left(signal as u8)),
            };
            match self.converse(call).await? {
                Some(ending) => break ending,
                None => client.next_replica(),
            }
        };
        (self.is_connected, self.notice_at) = (false, None);
        while self.leaving.is_none() && self.exchange.has_event() {
            let _ = self.serve().await;
        }
        Ok(self.leaving.map_or(ending, |(_, signal)| Ending::Left(signal as u8)))
    }

    async fn connect(&mut self, client: &mut Client) -> Result<Result<Call, Left>, CallError> {
        let (open, lost) = (self.exchange.open(), Instant::now());
        let is_resuming = self.exchange.is_open();
        let (is_work, persists) = (self.is_work, is_resuming || self.waits_for_leader);
        (self.is_connected, self.notice_at) = (false, persists.then_some(lost + NOTICE_AFTER));
        let mut connecting = pin!(async {
            let mut pause = if is_resuming { RETRY_PAUSE } else { Duration::ZERO };
            loop {
                if !pause.is_zero() {
                    sleep(pause).await;
                }
                match client.enter(open.clone()).await {
                    Err(error)
                        if persists
                            && is_temporary(&error)
                            && (is_work || lost.elapsed() < PATIENCE) =>
                    {
                        pause = (2 * pause).clamp(RETRY_PAUSE, Duration::from_secs(1));
                    }
                    result => return result,
                }
            }
        });
        loop {
            tokio::select! {
                call = &mut connecting => return call.map(Ok),
                served = self.serve() => if let Err(left) = served { return Ok(Err(left)) },
            }
        }
    }

    /// Uses one connection. Returns `None` if it breaks before the session has ended.
    async fn converse(
        &mut self,
        (requests, mut responses): Call,
    ) -> Result<Option<Ending>, CallError> {
        if self.notice_at.is_none() && self.exchange.is_open() {
            self.exchange.notify("reconnected".into());
        }
        self.is_connected = true;
        self.notice_at = (!self.exchange.is_open()).then(|| Instant::now() + NOTICE_AFTER);
        let mut next = None;
        let ending = loop {
            next = next.or_else(|| self.exchange.next_request());
            if let Some(ending) = self.exchange.ending().filter(|_| next.is_none()) {
                break ending;
            }
            tokio::select! {
                permit = requests.reserve(), if next.is_some() => match permit {
                    Ok(permit) => permit.send(EnterRequest { kind: next.take() }),
                    // The responses that remain tell why the call has ended.
                    Err(_) => next = None,
                },
                response = responses.message() => match response {
                    Ok(Some(response)) => response.kind.into_iter().for_each(|kind| self.exchange.receive(kind)),
                    Err(status) if !may_pass(&status) => return Err(status.into()),
                    _ => return Ok(self.exchange.ending()),
                },
                served = self.serve() => if let Err(Left(signal)) = served {
                    return Ok(Some(Ending::Left(signal as u8)));
                },
            }
        };
        // The replica ends the call after it has relayed the last acknowledgments, for which the supervisors wait.
        drop(requests);
        let _ =
            timeout(LEAVE_LIMIT, async { while let Ok(Some(_)) = responses.message().await {} })
                .await;
        Ok(Some(ending))
    }

    /// Handles one event of the local end. Canceling this future loses nothing.
    async fn serve(&mut self) -> Result<(), Left> {
        let is_staying = self.leaving.is_none();
        let reads = is_staying && self.input.is_some() && self.exchange.has_room();
        let events = self.events.clone();
        tokio::select! {
            Ok(permit) = events.reserve(), if self.exchange.has_event() => {
                self.exchange.next_event().into_iter().zip([permit]).for_each(|(event, permit)| permit.send(event));
            }
            () = events.closed(), if is_staying => self.control(Control::Leave(Signal::SIGPIPE)),
            bytes = async { self.input.as_mut()?.recv().await }, if reads => {
                self.input.take_if(|_| bytes.is_none());
                self.exchange.input(bytes);
            }
            Some(control) = self.control.recv() => self.control(control),
            () = until(self.notice_at) => self.explain_wait(),
            () = until(self.leaving.map(|(deadline, _)| deadline)) => {
                return self.leaving.map_or(Ok(()), |(_, signal)| Err(Left(signal)));
            }
        }
        // Without a reader, output is discarded so that the processes can exit.
        while events.is_closed() && self.exchange.next_event().is_some() {}
        Ok(())
    }

    fn control(&mut self, control: Control) {
        use Signal::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};
        let is_reachable = self.is_connected && self.exchange.is_launched();
        match control {
            Control::Signal(signal @ (SIGHUP | SIGINT | SIGQUIT | SIGTERM)) if !is_reachable => {
                self.control(Control::Leave(signal));
            }
            Control::Signal(signal) => self.exchange.broadcast(&Body::Signal(signal as u32)),
            Control::Resize(size) => self.exchange.broadcast(&Body::Resize(size)),
            Control::Report if self.exchange.is_launched() => self.exchange.report(),
            Control::Report => self.control(Control::Leave(SIGINT)),
            Control::CancelIfQueued if self.exchange.is_queued() => self.exchange.terminate(),
            Control::CancelIfQueued => {}
            Control::Terminate(why) => {
                self.exchange.notify(why.into());
                self.exchange.terminate();
            }
            Control::Leave(signal) => {
                self.exchange.terminate();
                self.leaving.get_or_insert((Instant::now() + LEAVE_LIMIT, signal));
            }
        }
    }

    fn explain_wait(&mut self) {
        self.notice_at = None;
        let text = match (self.is_connected, self.exchange.is_open()) {
            (false, true) => "the connection to the cluster was lost; reconnecting",
            (false, false) => "waiting for the cluster",
            _ if self.exchange.is_queued() && !self.is_quiet => {
                "the step is waiting for other steps to release their resources; use --overlap to share them"
            }
            _ => return,
        };
        self.exchange.notify(text.into());
    }
}

fn is_temporary(error: &CallError) -> bool {
    match error {
        CallError::Unreachable { .. } | CallError::Silent { .. } => true,
        CallError::Refused { status } => {
            may_pass(status) || status.code() == Code::ResourceExhausted
        }
        _ => false,
    }
}

async fn until(instant: Option<Instant>) {
    match instant {
        Some(instant) => sleep_until(instant).await,
        None => pending().await,
    }
}
