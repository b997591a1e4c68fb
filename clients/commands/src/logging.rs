//! Sets up logging for replicas and agents. Log lines are written to standard error, rate-limited by `limit`. Spans are
//! exported over OTLP to the address in OTEL_EXPORTER_OTLP_ENDPOINT.

mod escaped;
mod limit;
mod limited;
mod queued;

use std::{env, io, io::IsTerminal as _};

use escaped::Escaped;
use limited::{Limited, SUMS, Within};
use opentelemetry::trace::TracerProvider as _;
use opentelemetry_sdk::{Resource, trace::SdkTracerProvider};
use tracing::Subscriber;
use tracing_subscriber::{
    EnvFilter, Layer,
    filter::Targets,
    fmt::{
        MakeWriter,
        writer::{MakeWriterExt as _, OptionalWriter},
    },
    layer::SubscriberExt as _,
    registry::LookupSpan,
    util::SubscriberInitExt as _,
};

use crate::otlp;

/// The log of this process. Dropping it sums up the last lines and sends the last spans.
pub(crate) struct Logging {
    lines: Limited,
    spans: Option<SdkTracerProvider>,
}

impl Drop for Logging {
    fn drop(&mut self) {
        self.lines.say_rest();
        let ended = self.spans.take().map(|spans| spans.shutdown());
        if let Some(Err(error)) = ended {
            tracing::warn!(%error, "cannot send the last spans of the trace");
        }
    }
}

/// Starts the log. It needs the runtime.
pub(crate) fn start(service: &'static str) -> Logging {
    start_with_copy(service, None)
}

/// Like [`start`], and also writes the lines to a file.
pub(crate) fn start_with_copy(service: &'static str, file: Option<std::fs::File>) -> Logging {
    // openraft logs every failed call. The server describes outages itself, and reports openraft's fatal errors.
    let filter =
        EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("info,openraft=off"));
    // The sums of lines that were held back are written whatever RUST_LOG says.
    let sums = format!("{SUMS}=info").parse().expect("the filter directive is valid");
    let limited = Limited::new();
    let is_json = env::var("ROWEN_LOG_FORMAT").is_ok_and(|format| format == "json");
    let colour = file.is_none() && io::stderr().is_terminal() && crate::output::may_colour();
    // Debug lines stay out of debug bundles, because libraries log request headers at that level.
    let recent = rowen_server::RecentLog::default.with_max_level(tracing::Level::INFO);
    let stderr = queued::Queued::start(io::stderr());
    let file = file.map(queued::Queued::start);
    let copy = move || OptionalWriter::from(file.clone());
    let lines = lines(&limited, is_json, colour, (move || stderr.clone()).and(recent).and(copy))
        .with_filter(filter.add_directive(sums));
    let (spans, failed) = match spans(service) {
        Ok(spans) => (spans, None),
        Err(error) => (None, Some(error)),
    };
    let traced = spans.as_ref().map(|spans| {
        // The names that `server` gives its spans, and nothing of the libraries below.
        let own = Targets::new().with_target("rowen::trace", tracing::Level::DEBUG);
        tracing_opentelemetry::layer().with_tracer(spans.tracer("rowen")).with_filter(own)
    });
    tracing_subscriber::registry().with(lines).with(traced).init();
    if let Some(error) = failed {
        tracing::warn!(%error, "OTEL_EXPORTER_OTLP_ENDPOINT: span export is disabled");
    }
    tokio::spawn(limited.clone().say_sums());
    Logging { lines: limited, spans }
}

fn lines<S>(
    limited: &Limited,
    is_json: bool,
    colour: bool,
    writer: impl for<'a> MakeWriter<'a> + Send + Sync + 'static,
) -> Box<dyn Layer<S> + Send + Sync>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
{
    let limited = limited.clone();
    let lines = tracing_subscriber::fmt::layer().with_writer(writer).with_ansi(colour);
    if is_json {
        lines.json().map_event_format(|format| Within { limited, format: Escaped(format) }).boxed()
    } else {
        lines.map_fmt_fields(Escaped).map_event_format(|format| Within { limited, format }).boxed()
    }
}

fn spans(service: &'static str) -> anyhow::Result<Option<SdkTracerProvider>> {
    let Some(exporter) = otlp::exporter()? else { return Ok(None) };
    let resource = Resource::builder().with_service_name(service).build();
    let spans = SdkTracerProvider::builder().with_batch_exporter(exporter).with_resource(resource);
    Ok(Some(spans.build()))
}

#[cfg(test)]
mod tests {
    use std::{fs, sync::Mutex};

    use super::*;

    const HOSTILE: &str = "a\x1b[8m\u{9b}\u{202e}\r\nERROR forged";

    fn logged(is_json: bool) -> String {
        let file = tempfile::NamedTempFile::new().unwrap();
        let layer = lines(&Limited::new(), is_json, true, Mutex::new(file.reopen().unwrap()));
        tracing::subscriber::with_default(tracing_subscriber::registry().with(layer), || {
            let _span = tracing::info_span!("request", user = %HOSTILE).entered();
            tracing::warn!(reason = %HOSTILE, "rejected {HOSTILE}");
        });
        let text = fs::read_to_string(file.path()).unwrap();
        assert!(
            !text.contains(['\u{9b}', '\u{202e}', '\r']) && !text.contains("\x1b[8m"),
            "{text:?}"
        );
        assert_eq!(text.lines().count(), 1, "{text:?}");
        text
    }

    #[test]
    fn a_text_log_escapes_fields_and_keeps_its_colors() {
        assert!(logged(false).contains("\x1b[33m WARN"));
    }

    #[test]
    fn a_json_log_keeps_its_values() {
        let line: serde_json::Value = serde_json::from_str(&logged(true)).unwrap();
        assert_eq!(line["fields"]["reason"], HOSTILE);
    }
}
