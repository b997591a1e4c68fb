//! `audit export` and `verify`: the audit log of changes and denied requests.

use std::path::Path;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context as _;
use clap::Subcommand;
use rowen_api::v1::ReadAuditRequest;
use rowen_client::{CallError, Exact, Printable, access, note};
use rowen_state::{AuditLine, check_audit};

use super::session::{Session, client};
use crate::exit::{DONE, Outcome};
use crate::files::plain_text;
use crate::global::GlobalArgs;
use crate::output::Output;

/// Subcommands of `rowen audit`.
#[derive(Debug, Subcommand)]
pub(crate) enum AuditVerb {
    /// Print the audit log, oldest entry first, with one JSON object per line.
    #[command(after_help = "Example:\n  rowen audit export --after 1000")]
    Export {
        /// Print only entries after this sequence number [default: 0]
        #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
        after: u64,
    },
    /// Verify that an exported audit log is complete and unmodified.
    ///
    /// This command does not need a cluster.
    #[command(after_help = "Example:\n  rowen audit verify audit.jsonl")]
    Verify {
        /// Output of `audit export`, or `-` for standard input.
        #[arg(value_name = "FILE")]
        file: PathBuf,
        /// Expected hash of the last line, from a copy that you stored separately.
        ///
        /// Without this option, lines missing from the end of the file are not detected.
        #[arg(long, value_name = "HASH")]
        anchor: Option<String>,
    },
}

/// `audit …`.
pub(super) fn run(global: &GlobalArgs, verb: AuditVerb) -> Outcome {
    match verb {
        AuditVerb::Export { after } => client(global, async |session| export(session, after).await),
        AuditVerb::Verify { file, anchor } => {
            verify(Output::new(global.output), &file, anchor.as_deref())
        }
    }
}

/// Prints the lines as they are, whatever the output format: the hash of each is of its exact text.
async fn export(session: &mut Session, after: u64) -> Outcome {
    let read = |ch, r| async move { access(ch).read_audit(r).await };
    let mut messages = session.client.call(ReadAuditRequest { after }, read).await?;
    let mut is_first = true;
    while let Some(message) = messages.message().await.map_err(CallError::from)? {
        if let Some(first) = message.lines.first().filter(|_| std::mem::take(&mut is_first)) {
            say_what_is_gone(first, after);
        }
        for line in message.lines {
            rowen_client::export(&format!("{line}\n"), Exact::InFilesAndPipes)?;
        }
    }
    Ok(ExitCode::from(DONE))
}

/// The cluster keeps lines as long as its archive.
fn say_what_is_gone(first: &str, after: u64) {
    let first: Option<AuditLine> = serde_json::from_str(first).ok();
    if let Some(AuditLine { number, .. }) = first.filter(|line| line.number > after + 1) {
        note(&format!(
            "lines {} to {} are missing, because the cluster does not keep them any more",
            after + 1,
            number - 1
        ));
    }
}

fn verify(out: Output, file: &Path, anchor: Option<&str>) -> Outcome {
    let text = plain_text(file)?;
    let head = check_audit(text.lines(), anchor).with_context(|| file.display().to_string())?;
    let lines = text.lines().count();
    let view = serde_json::json!({ "lines": lines, "number": head.number, "hash": head.hex() });
    out.emit(&view, |_| {
        let hash = head.hex();
        let sure = match anchor {
            Some(_) => "none is missing or changed",
            None => "each follows the one before it; with --anchor the end is checked too",
        };
        Printable::lines([
            format!("{lines} lines, the last is number {}: {sure}.", head.number),
            format!("hash {hash}"),
        ])
    })?;
    Ok(ExitCode::from(DONE))
}
