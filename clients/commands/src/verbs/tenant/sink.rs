//! Writes one JSON Lines file of an export. The file gets its name only when it is complete.

use std::io::{self, BufWriter, Write as _};
use std::path::Path;

use rowen_atomic::{Draft, Flush};
use rowen_terminal::escape;
use serde::Serialize;
use sha2::{Digest as _, Sha256};

/// A file that only its owner can read, because job environments can contain credentials.
pub(super) struct Sink {
    file: BufWriter<Draft>,
    hash: Sha256,
    lines: u64,
}

impl Sink {
    pub(super) fn new(dir: &Path) -> io::Result<Sink> {
        Ok(Sink { file: BufWriter::new(Draft::new(dir, 0o600)?), hash: Sha256::new(), lines: 0 })
    }

    /// Writes each record as one line.
    pub(super) fn records(
        &mut self,
        records: impl IntoIterator<Item = impl Serialize>,
    ) -> io::Result<()> {
        records.into_iter().try_for_each(|one| self.line(&escape(&serde_json::to_string(&one)?)))
    }

    /// Writes a line that is already JSON, unchanged.
    pub(super) fn line(&mut self, line: &str) -> io::Result<()> {
        self.hash.update(line);
        self.hash.update("\n");
        self.lines += 1;
        writeln!(self.file, "{line}")
    }

    /// Renames the file to `path`, and returns its number of lines and its hash.
    pub(super) fn finish(self, path: &Path) -> io::Result<(u64, String)> {
        self.file.into_inner()?.commit(path, Flush::Nothing)?;
        Ok((self.lines, self.hash.finalize().iter().map(|byte| format!("{byte:02x}")).collect()))
    }
}
