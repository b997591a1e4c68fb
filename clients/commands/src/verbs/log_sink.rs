//! Prints task logs on a dedicated thread. Otherwise, a paused pager would stop the command from responding to the
//! control plane, which would treat the client as disconnected.

use std::io::{self, Write as _};
use std::thread::JoinHandle;

use rowen_api::v1::{LogGap, LogLine};
use rowen_terminal::escape;
use rowen_views::{LogLineView, gap_notice};
use tokio::sync::{mpsc, oneshot};

use crate::output::Output;

/// Lines that come together are printed together, up to about this many bytes.
const TOGETHER: usize = 64 * 1024;
/// So many of these may wait for a slow reader.
const QUEUE: usize = 4;

/// Where log lines go: ranks told apart by a prefix where there are several.
pub(super) struct Sink {
    out: Output,
    prefix: bool,
    shows_times: bool,
    /// Whether a line without a time deserves a warning.
    expects_times: bool,
    /// What was not given to the printer yet.
    held: Vec<Text>,
    bytes: usize,
    queue: mpsc::Sender<Order>,
    /// `None`: it has ended, and its error was told.
    printer: Option<JoinHandle<io::Result<()>>>,
}

/// Lines for standard output or standard error.
struct Text {
    on_stderr: bool,
    bytes: Vec<u8>,
}

enum Order {
    Print(Vec<Text>),
    /// Says when everything before is printed.
    Tell(oneshot::Sender<()>),
}

impl Sink {
    pub(super) fn new(out: Output, prefix: bool) -> Sink {
        let (queue, orders) = mpsc::channel(QUEUE);
        let printer = Some(std::thread::spawn(move || print(orders)));
        let (shows_times, expects_times) = (false, false);
        Sink { out, prefix, shows_times, expects_times, held: Vec::new(), bytes: 0, queue, printer }
    }

    /// Sets whether lines start with their times, and whether they are selected by them.
    pub(super) fn timed(self, shows_times: bool, is_selected: bool) -> Sink {
        Sink { shows_times, expects_times: shows_times || is_selected, ..self }
    }

    /// Whether lines may come piece by piece. Those of several tasks would run into each other.
    pub(super) fn takes_pieces(&self) -> bool {
        self.out.is_text() && !self.prefix && !self.expects_times
    }

    /// Waits until there is room for one more line. An error says why nothing can be printed any more.
    pub(super) async fn room(&mut self) -> anyhow::Result<()> {
        if self.bytes < TOGETHER { Ok(()) } else { self.hand_over().await }
    }

    /// Has printed what was held back for more lines. If the caller gives up while this waits, nothing is lost.
    pub(super) async fn hand_over(&mut self) -> anyhow::Result<()> {
        if self.held.is_empty() {
            return Ok(());
        }
        let is_taken = match self.queue.reserve().await {
            Ok(place) => {
                place.send(Order::Print(std::mem::take(&mut self.held)));
                true
            }
            Err(_) => false,
        };
        self.bytes = 0;
        if is_taken { Ok(()) } else { self.end() }
    }

    /// Whether the person who reads takes his time.
    pub(super) fn waits(&self) -> bool {
        self.queue.capacity() == 0
    }

    /// Waits until everything is printed.
    pub(super) async fn flush(&mut self) -> anyhow::Result<()> {
        self.hand_over().await?;
        let (tell, done) = oneshot::channel();
        let is_asked = self.queue.send(Order::Tell(tell)).await.is_ok();
        if is_asked && done.await.is_ok() { Ok(()) } else { self.end() }
    }

    /// The printer has ended, and only an error ends it.
    fn end(&mut self) -> anyhow::Result<()> {
        match self.printer.take().map(JoinHandle::join) {
            Some(Ok(Err(error))) => Err(error.into()),
            _ => anyhow::bail!("cannot print the log: the output thread has stopped"),
        }
    }

    /// Prints a line.
    pub(super) fn line(&mut self, line: &LogLine) -> anyhow::Result<()> {
        if line.unix_ms == 0 && std::mem::take(&mut self.expects_times) {
            self.note(
                "rowen: warning: an older agent wrote this log without times, so all of it follows",
            );
        }
        if !self.out.is_text() {
            return self.json(line);
        }
        let mut bytes = Vec::with_capacity(line.text.len() + 12);
        if self.shows_times && line.unix_ms > 0 {
            write!(bytes, "{:.3} ", rowen_views::words::time(line.unix_ms))?;
        }
        if self.prefix {
            let faint = if self.out.colour {
                anstyle::Style::new().dimmed()
            } else {
                anstyle::Style::new()
            };
            let space = if line.replica.is_empty() { "" } else { " " };
            write!(bytes, "{faint}{}{space}{}:{faint:#} ", line.replica, line.rank)?;
        }
        bytes.extend_from_slice(&line.text);
        if !line.goes_on {
            bytes.push(b'\n');
        }
        // Processes of one worker have streams of their own: stderr.3.
        self.print(line.stream.split('.').next() == Some("stderr"), bytes);
        Ok(())
    }

    /// Says what is gone at this place of a stream.
    pub(super) fn gap(&mut self, line: &LogLine, gap: LogGap) -> anyhow::Result<()> {
        if !self.out.is_text() {
            return self.json(&LogLine { gap: Some(gap), ..line.clone() });
        }
        self.note(&gap_notice(line, gap, self.prefix));
        Ok(())
    }

    /// Prints a remark for the person at the terminal, in its place among the lines.
    pub(super) fn note(&mut self, text: &str) {
        self.print(true, format!("{}\n", escape(text)).into_bytes());
    }

    fn json(&mut self, line: &LogLine) -> anyhow::Result<()> {
        let mut view = LogLineView::new(line);
        if let Some(gap) = line.gap {
            view.text = gap_notice(line, gap, self.prefix);
        }
        let json = serde_json::to_string(&view)?;
        self.print(false, format!("{}\n", escape(&json)).into_bytes());
        Ok(())
    }

    fn print(&mut self, on_stderr: bool, bytes: Vec<u8>) {
        self.bytes += bytes.len();
        match self.held.last_mut().filter(|last| last.on_stderr == on_stderr) {
            Some(last) => last.bytes.extend_from_slice(&bytes),
            None => self.held.push(Text { on_stderr, bytes }),
        }
    }
}

fn print(mut orders: mpsc::Receiver<Order>) -> io::Result<()> {
    while let Some(order) = orders.blocking_recv() {
        match order {
            Order::Print(texts) => texts.iter().try_for_each(write)?,
            Order::Tell(done) => drop(done.send(())),
        }
    }
    Ok(())
}

fn write(text: &Text) -> io::Result<()> {
    if text.on_stderr {
        return io::stderr().lock().write_all(&text.bytes);
    }
    let mut out = io::stdout().lock();
    out.write_all(&text.bytes)?;
    out.flush() // which otherwise waits for the end of the line
}
