//! Connects a session to this process's standard streams, terminal and signals.

mod input;
mod output;

use std::{
    collections::BTreeMap,
    env,
    fs::File,
    io::{self, IsTerminal as _},
    path::Path,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use crossterm::terminal;
use nix::sys::signal::Signal;
use rowen_api::v1::{SessionOpened, Terminal};
use rowen_client::{CallError, Client};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::{mpsc, oneshot},
    task::JoinSet,
};

use self::output::Printer;
use crate::{
    connection::{Control, Session, Streams},
    exchange::Event,
    request::{Ending, Request},
};

/// A second Ctrl-C within this time leaves the session.
const DOUBLE_INTERRUPT: Duration = Duration::from_secs(1);

/// How a session uses the standard streams.
#[derive(Clone, Copy, Debug, Default)]
pub struct Stdio {
    /// Runs the first process in a terminal.
    pub pty: bool,
    /// Leaves standard input unread.
    pub no_input: bool,
    /// Starts each line of output with the number of its task.
    pub label: bool,
    /// Ignores SIGHUP, so that only the end of the input ends the command.
    pub ignores_hangup: bool,
    /// Terminates the processes this long after they have started.
    pub time_limit: Option<Duration>,
    /// Terminates the processes this long after a task has failed, or after all tasks of a worker have exited.
    pub straggler_limit: Option<Duration>,
    /// Cancels a step that is still waiting for resources after this time.
    pub queue_limit: Option<Duration>,
    /// The effect of Ctrl-C if there is no remote terminal.
    pub interrupt: Interrupt,
    /// Passes incomplete lines on at once, and makes the tasks write each line at once.
    pub unbuffered: bool,
    /// Omits the notice that a step is waiting for resources.
    pub quiet: bool,
}

/// The effect of the first Ctrl-C. A second one within a second sends SIGINT and terminates the processes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Interrupt {
    /// Sends SIGINT to the processes.
    #[default]
    Forward,
    /// Only prints the state of the tasks.
    Report,
    /// Acts like a second Ctrl-C.
    Quit,
}

/// The files that receive the output of tasks instead of the standard streams, by task and by whether the output is
/// standard error.
pub type Files = BTreeMap<(u32, bool), Arc<File>>;

/// Runs a session on the standard streams. From then on, this process no longer terminates on SIGINT or SIGTERM.
pub async fn attach(
    client: &mut Client,
    request: Request,
    stdio: Stdio,
) -> Result<Ending, CallError> {
    attach_files(client, request, stdio, |_| Ok(Files::new())).await
}

/// Like [`attach`], but writes output to the files that `open` returns when the session starts.
pub async fn attach_files(
    client: &mut Client,
    mut request: Request,
    stdio: Stdio,
    open: impl Fn(&SessionOpened) -> io::Result<Files> + Send + 'static,
) -> Result<Ending, CallError> {
    request.reports_first_exit = stdio.straggler_limit.is_some();
    request.launch_mut().terminal = stdio.pty.then(window);
    if stdio.unbuffered {
        request.launches_mut().for_each(rowen_session::unbuffered::request);
    }
    let (mut session, streams) = Session::new(request);
    session.is_quiet = stdio.quiet;
    let mut listeners = forward_signals(&streams.control, stdio);
    if let Some(limit) = stdio.queue_limit {
        let control = streams.control.clone();
        // The check is repeated, because the cluster may not have answered yet.
        listeners.spawn(async move {
            loop {
                tokio::time::sleep(limit).await;
                let _ = control.send(Control::CancelIfQueued);
            }
        });
    }
    let (done, printed) = oneshot::channel();
    thread::spawn(move || done.send(print(streams, stdio, open)));
    let ending = session.run(client).await;
    // A reader that is stuck must not keep a client that is leaving.
    let limit =
        if matches!(ending, Ok(Ending::Left(_))) { DOUBLE_INTERRUPT } else { Duration::MAX };
    let printed = tokio::time::timeout(limit, printed).await;
    let _ = terminal::disable_raw_mode();
    match printed {
        Ok(Ok(Err(error))) if error.kind() == io::ErrorKind::BrokenPipe => {
            Ok(Ending::Left(Signal::SIGPIPE as u8))
        }
        Ok(Ok(Err(error))) => {
            rowen_terminal::note(&format!("rowen: cannot write the output: {error}"));
            Ok(Ending::Interrupted)
        }
        _ => ending,
    }
}

/// Prints all events. Input is read only after the start, so that Ctrl-C still works while the session waits.
fn print(
    Streams { input, control, mut events }: Streams,
    stdio: Stdio,
    open: impl Fn(&SessionOpened) -> io::Result<Files>,
) -> io::Result<()> {
    let terminate_after = |limit: Option<Duration>, why: &'static str| {
        let control = control.clone();
        limit.map(|limit| {
            thread::spawn(move || {
                thread::sleep(limit);
                let _ = control.send(Control::Terminate(why));
            })
        });
    };
    let (mut printer, mut input) =
        (Printer::new(stdio.label), Some(input).filter(|_| !stdio.no_input));
    printer.is_unbuffered = stdio.unbuffered;
    while let Some(event) = events.blocking_recv() {
        if event == Event::Exited {
            terminate_after(stdio.straggler_limit, "terminating the tasks that are still running");
        }
        if let Event::Started { opened, .. } = &event {
            printer.files = open(opened)?;
            terminate_after(stdio.time_limit, "*** STEP CANCELLED DUE TO TIME LIMIT ***");
            printer.is_raw =
                stdio.pty && io::stdin().is_terminal() && terminal::enable_raw_mode().is_ok();
            if printer.is_raw {
                let _ = control.send(Control::Resize(window()));
            }
            let (control, escapes) = (control.clone(), printer.is_raw);
            input.take().map(|input| thread::spawn(move || input::read(&input, &control, escapes)));
        }
        printer.print(event)?;
    }
    printer.finish()
}

fn window() -> Terminal {
    let size = terminal::window_size().ok().filter(|size| size.rows > 0 && size.columns > 0);
    let (rows, columns) = size.map_or((24, 80), |size| (size.rows.into(), size.columns.into()));
    Terminal { rows, columns, name: env::var("TERM").unwrap_or_else(|_| "dumb".into()) }
}

fn forward_signals(control: &mpsc::UnboundedSender<Control>, stdio: Stdio) -> JoinSet<()> {
    let has_terminal = stdio.pty;
    use Signal::{SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGWINCH};
    let mut listeners = JoinSet::new();
    for number in [SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGWINCH] {
        let wanted = !(is_ignored(number) || (number == SIGWINCH && !has_terminal));
        let Some(Ok(mut arrivals)) = wanted.then(|| signal(SignalKind::from_raw(number as i32)))
        else {
            continue;
        };
        let control = control.clone();
        listeners.spawn(async move {
            let mut previous: Option<Instant> = None;
            while arrivals.recv().await.is_some() {
                let is_repeated = previous
                    .replace(Instant::now())
                    .is_some_and(|at| at.elapsed() < DOUBLE_INTERRUPT);
                let _ = control.send(match number {
                    SIGWINCH => Control::Resize(window()),
                    SIGTERM if is_job_stopping() => continue,
                    SIGHUP if stdio.ignores_hangup => continue,
                    SIGHUP => Control::Leave(number),
                    SIGINT | SIGTERM if has_terminal => Control::Leave(number),
                    SIGINT if is_repeated || stdio.interrupt == Interrupt::Quit => {
                        let _ = control.send(Control::Signal(number));
                        Control::Leave(number)
                    }
                    SIGINT if stdio.interrupt == Interrupt::Report => Control::Report,
                    _ => Control::Signal(number),
                });
            }
        });
    }
    listeners
}

/// Whether the caller has asked for this process to survive a hangup, as `nohup` does.
pub fn is_ignored(signal: Signal) -> bool {
    let mask = || {
        let status = std::fs::read_to_string("/proc/self/status").ok()?;
        let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"))?;
        u64::from_str_radix(mask.trim(), 16).ok()
    };
    signal == Signal::SIGHUP && mask().is_some_and(|mask| mask & 1 != 0)
}

/// Whether this process runs in a job that is being stopped. Its steps then receive SIGTERM from their own nodes, and
/// many programs treat a second SIGTERM as an order to exit without a checkpoint.
fn is_job_stopping() -> bool {
    env::var_os("ROWEN_NOTICE_FILE").is_some_and(|file| Path::new(&file).exists())
}
