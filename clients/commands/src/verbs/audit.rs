//! `audit export` and `verify`: the audit log of changes and denied requests.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, ensure};
use clap::Subcommand;
use rowen_api::v1::ReadAuditRequest;
use rowen_client::CallError;
use rowen_state::model::{AuditLine, check_audit};
use rowen_terminal::{Exact, Printable, note};
use rowen_views::AuditVerifiedView;

use super::file::read_checked;
use super::session::{Session, client};
use crate::exit::{DONE, Outcome};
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
    let mut messages = session.client.read_audit(ReadAuditRequest { after }).await?;
    let mut is_first = true;
    while let Some(message) = messages.message().await.map_err(CallError::from)? {
        if let Some(first) = message.lines.first().filter(|_| std::mem::take(&mut is_first)) {
            say_what_is_gone(first, after);
        }
        for line in message.lines {
            rowen_terminal::export(&format!("{line}\n"), Exact::InFilesAndPipes)?;
        }
    }
    Ok(ExitCode::from(DONE))
}

/// The cluster keeps lines as long as its archive.
fn say_what_is_gone(first: &str, after: u64) {
    let first: Option<AuditLine> = serde_json::from_str(first).ok();
    if let Some(AuditLine { number, .. }) = first.filter(|line| line.number > after + 1) {
        note(&format!(
            "lines {} to {} are missing, because the cluster no longer retains them",
            after + 1,
            number - 1
        ));
    }
}

fn verify(out: Output, file: &Path, anchor: Option<&str>) -> Outcome {
    let text = read(file).with_context(|| file.display().to_string())?;
    let head = check_audit(text.lines(), anchor).with_context(|| file.display().to_string())?;
    let lines = text.lines().count();
    let view = AuditVerifiedView { hash: head.hex(), lines, number: head.number };
    out.emit(&view, |_| {
        let hash = head.hex();
        let sure = match anchor {
            Some(_) => "none is missing or changed",
            None => "the hash chain is intact; use --anchor to also check the end",
        };
        Printable::lines([
            format!("{lines} lines, the last is number {}: {sure}.", head.number),
            format!("hash {hash}"),
        ])
    })?;
    Ok(ExitCode::from(DONE))
}

fn read(file: &Path) -> anyhow::Result<String> {
    if file == Path::new("-") {
        return read_export(io::stdin());
    }
    read_export(File::open(file).context("cannot read the file")?)
}

fn read_export(input: impl Read) -> anyhow::Result<String> {
    let bytes = read_checked(input, |start| {
        // Keeping only printable ASCII removes byte-order marks and the padding of UTF-16.
        let start: String =
            start.iter().filter(|byte| byte.is_ascii_graphic()).map(|&b| char::from(b)).collect();
        ensure!(
            start.starts_with('{') && start.contains("\"previous\":"),
            "not an audit log; create one with `rowen audit export`"
        );
        Ok(())
    })?;
    Ok(rowen_text::decode(&bytes)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endless_input_of_another_kind_is_rejected() {
        for byte in [0, b'a', b'{'] {
            assert!(read_export(io::repeat(byte)).is_err());
        }
    }

    #[test]
    fn a_large_export_is_read_completely() {
        let text = "{\"number\":1,\"previous\":\"00\"}\n".repeat(50_000);
        assert_eq!(read_export(text.as_bytes()).unwrap(), text);
    }
}
