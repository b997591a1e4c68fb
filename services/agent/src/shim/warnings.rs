//! Shows the cluster's warnings to a task's user: in the log of its first worker, and in the terminals of every worker.

use std::{fs::File, io::Write as _, os::unix::fs::OpenOptionsExt as _, path::Path, thread};

use super::output_file;
use crate::{
    json_file,
    logs::times::{Recorder, now_us},
    spec::Spec,
};

/// Readers treat this file as the standard error of one more process.
const LOG: &str = "stderr.rowen.log";
/// The time and the text of the latest warning, which the supervisors of sessions watch.
const FILE: &str = "warning.json";

/// Writes a warning on another thread, because the shim must not wait for a disk.
pub(super) fn show(spec: &Spec, unix_ms: u64, text: String) {
    let spec = spec.clone();
    let _ = thread::Builder::new().spawn(move || {
        let line = format!("rowen: warning: {text}\n");
        let _ = json_file::write(Path::new(FILE), &(unix_ms, text));
        if spec.rank == 0 {
            let log = File::options().append(true).create(true).mode(0o600).open(LOG);
            let offset = Path::new(LOG).metadata().map_or(0, |log| log.len());
            Recorder::new(Path::new(LOG), 1).record(offset, now_us());
            for mut file in log.into_iter().chain(output_file::error_file(&spec)) {
                let _ = file.write_all(line.as_bytes());
            }
        }
    });
}

/// The time and the text of the latest warning.
pub(super) fn latest() -> Option<(u64, String)> {
    json_file::read(Path::new(FILE)).ok()
}
