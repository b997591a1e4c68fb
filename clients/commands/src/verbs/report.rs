//! Prints the error of a failed command.

use std::io;

use rowen_client::CallError;
use rowen_terminal::{Printable, note};
use rowen_views::ErrorView;

use crate::output::{OutputFormat, may_colour};

/// Prints an error on standard error. With `-o json`, an error from the cluster is followed by one line of JSON.
pub(crate) fn report(error: &anyhow::Error, format: OutputFormat) {
    // Each problem starts with the file name, so that editors can jump to it.
    if let Some(problems) = error.downcast_ref() {
        return super::file::note_problems(problems);
    }
    let colour = io::IsTerminal::is_terminal(&io::stderr()) && may_colour();
    let red = anstyle::AnsiColor::Red.on_default().bold();
    let style = if colour { red } else { anstyle::Style::new() };
    note(&(Printable::styled("error:", style) + format!(" {error:#}")));
    if format == OutputFormat::Json
        && let Some(CallError::Refused { status }) = error.downcast_ref()
        && let Ok(json) = serde_json::to_string(&ErrorView::from(&**status))
    {
        note(&json);
    }
}
