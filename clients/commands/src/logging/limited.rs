//! Applies the rate limit when log lines are written, and writes summaries of the suppressed lines.

use std::{
    fmt::{self, Write as _},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use tracing::{
    Event, Level, Subscriber,
    callsite::Identifier,
    field::{Field, Visit},
};
use tracing_subscriber::{
    fmt::{FmtContext, FormatEvent, FormatFields, format::Writer},
    registry::LookupSpan,
};

use super::limit::{Limit, Sum};

/// The target of the lines that are sums themselves.
pub(super) const SUMS: &str = "rowen::repeated";
const LOOK: Duration = Duration::from_secs(5);

/// The limit, and where its sums are written. Clones share the counts.
#[derive(Clone)]
pub(super) struct Limited(Arc<Mutex<Limit<Identifier>>>);

impl Limited {
    pub(super) fn new() -> Limited {
        Limited(Arc::new(Mutex::new(Limit::new())))
    }

    /// Writes the sums when they are due, for as long as the process runs.
    pub(super) async fn say_sums(self) {
        loop {
            tokio::time::sleep(LOOK).await;
            let sums = self.limit().due(Instant::now());
            sums.iter().for_each(say);
        }
    }

    pub(super) fn say_rest(&self) {
        let sums = self.limit().rest(Instant::now());
        sums.iter().for_each(say);
    }

    fn admits(&self, event: &Event<'_>) -> bool {
        if [SUMS, rowen_feeder::UNLIMITED].contains(&event.metadata().target()) {
            return true;
        }
        let mut line = Line::default();
        event.record(&mut line);
        let place = (event.metadata().callsite(), *event.metadata().level());
        self.limit().admit(Instant::now(), place, (line.words, &line.text))
    }

    fn limit(&self) -> MutexGuard<'_, Limit<Identifier>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn say(sum: &Sum) {
    let Sum { level, text, times, within } = sum;
    let seconds = within.as_secs();
    match *level {
        Level::ERROR => tracing::error!(target: SUMS, times, seconds, "again: {text}"),
        Level::WARN => tracing::warn!(target: SUMS, times, seconds, "again: {text}"),
        _ => tracing::info!(target: SUMS, times, seconds, "again: {text}"),
    }
}

/// Writes lines as `format` does, those that the limit admits. Not a filter of `tracing_subscriber`: one that looks
/// into events makes it forget which of the next it wants.
pub(super) struct Within<F> {
    pub(super) limited: Limited,
    pub(super) format: F,
}

impl<S, N, F> FormatEvent<S, N> for Within<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        if self.limited.admits(event) {
            self.format.format_event(context, writer, event)
        } else {
            Ok(()) // no bytes
        }
    }
}

/// The text of an event.
#[derive(Default)]
struct Line {
    text: String,
    /// The text without the numbers in its sentence, since libraries put counters there. Rowen's own lines have such
    /// numbers in fields, which are kept.
    words: String,
}

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let from = self.text.len();
        let written = match field.name() {
            "message" => write!(self.text, "{value:?} "),
            name => write!(self.text, "{name}={value:?} "),
        };
        written.expect("writing to a String cannot fail");
        let said = self.text[from..].chars();
        let is_counted = |letter: &char| field.name() != "message" || !letter.is_ascii_digit();
        self.words.extend(said.filter(is_counted));
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use tracing_subscriber::{Layer as _, filter::LevelFilter, layer::SubscriberExt as _};

    use super::*;

    #[derive(Clone, Default)]
    struct Written(Arc<Mutex<Vec<u8>>>);

    impl io::Write for Written {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_flood_is_written_five_times_and_summed_up_and_an_error_among_it_is_heard() {
        let (limited, written) = (Limited::new(), Written::default());
        let (format, writer) = (limited.clone(), written.clone());
        let lines = tracing_subscriber::fmt::layer()
            .with_ansi(false)
            .with_writer(move || writer.clone())
            .map_event_format(|inner| Within { limited: format, format: inner })
            .with_filter(LevelFilter::INFO);
        tracing::subscriber::with_default(tracing_subscriber::registry().with(lines), || {
            for at in 0..1_000 {
                tracing::warn!("attempt {at} failed");
                if at == 500 {
                    tracing::error!(disk = "/data", "it is full");
                }
            }
            limited.say_rest();
        });
        let written = String::from_utf8(written.0.lock().unwrap().clone()).unwrap();
        let lines: Vec<&str> = written.lines().collect();
        assert_eq!(lines.len(), 7, "{written}");
        assert!(lines[5].contains("it is full disk=\"/data\""), "{written}");
        assert!(lines[6].contains("again: attempt 999 failed") && lines[6].contains("times=995"));
    }
}
