//! The gateway's data directory: its ID, and the usage reports that the cluster has not acknowledged.
//!
//! A report is written before it is first sent and is never changed, so a restarted gateway resends the same content
//! under the same number. An acknowledged report is renamed to `last`, which keeps its number from being used again.

use std::{
    collections::VecDeque,
    fs::{self, File, TryLockError},
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use prost::Message as _;
use rowen_api::v1::ReportTokensRequest;
use rowen_atomic::{Draft, Flush};
use xxhash_rust::xxh3::xxh3_64;

use crate::config::StartError;

/// A locked data directory.
#[derive(Debug)]
pub(crate) struct Spool {
    pub(crate) id: String,
    reports: PathBuf,
    _lock: File,
}

/// The reports that an earlier process left.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    pub(crate) reports: VecDeque<ReportTokensRequest>,
    /// The highest number that has been used.
    pub(crate) number: u64,
}

impl Spool {
    pub(crate) fn open(dir: &Path) -> Result<(Spool, Backlog), StartError> {
        let failed = |error| StartError::DataDir(dir.to_owned(), error);
        let reports = dir.join("reports");
        rowen_tls::private::create(dir).map_err(failed)?;
        fs::create_dir_all(&reports).map_err(failed)?;
        let lock = File::create(dir.join("lock")).map_err(failed)?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => StartError::InUse(dir.to_owned()),
            TryLockError::Error(error) => failed(error),
        })?;
        let id = match fs::read_to_string(dir.join("id")) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let id = rowen_client::random_id();
                replace(&dir.join("id"), &id).map(|()| id)
            }
            read => read.map(|id| id.trim().to_owned()),
        };
        let spool = Spool { id: id.map_err(failed)?, reports, _lock: lock };
        let backlog = spool.backlog().map_err(failed)?;
        Ok((spool, backlog))
    }

    fn backlog(&self) -> io::Result<Backlog> {
        let mut backlog = Backlog::default();
        for entry in fs::read_dir(&self.reports)? {
            let path = entry?.path();
            let Some(report) = decode(&fs::read(&path)?) else {
                tracing::warn!(file = %path.display(), "deleting an incomplete usage report");
                fs::remove_file(&path)?;
                continue;
            };
            backlog.number = backlog.number.max(report.number);
            if !path.ends_with("last") {
                backlog.reports.push_back(report);
            }
        }
        backlog.reports.make_contiguous().sort_by_key(|report| report.number);
        Ok(backlog)
    }

    pub(crate) fn write(&self, report: &ReportTokensRequest) -> io::Result<()> {
        let mut bytes = report.encode_to_vec();
        bytes.extend(xxh3_64(&bytes).to_le_bytes());
        let mut file = File::create(self.reports.join(report.number.to_string()))?;
        file.write_all(&bytes)?;
        file.sync_data()
    }

    pub(crate) fn acknowledge(&self, number: u64) -> io::Result<()> {
        fs::rename(self.reports.join(number.to_string()), self.reports.join("last"))
    }
}

fn decode(bytes: &[u8]) -> Option<ReportTokensRequest> {
    let (report, checksum) = bytes.split_last_chunk::<8>()?;
    (xxh3_64(report).to_le_bytes() == *checksum)
        .then(|| ReportTokensRequest::decode(report).ok())?
}

/// Replaces a file with one line, so that readers see all of it or none.
pub(crate) fn replace(path: &Path, line: &str) -> io::Result<()> {
    let mut draft = Draft::reusing(path.with_extension("new"), 0o666)?;
    writeln!(draft, "{line}")?;
    draft.commit(path, Flush::File)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_unacknowledged_reports_survive_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let (spool, _) = Spool::open(dir.path()).unwrap();
        assert!(matches!(Spool::open(dir.path()), Err(StartError::InUse(_))));
        for number in 8..=11 {
            spool.write(&ReportTokensRequest { number, ..Default::default() }).unwrap();
        }
        spool.acknowledge(8).unwrap();
        File::options()
            .write(true)
            .open(dir.path().join("reports/11"))
            .unwrap()
            .set_len(9)
            .unwrap();
        let id = spool.id.clone();
        drop(spool);
        let (spool, backlog) = Spool::open(dir.path()).unwrap();
        assert_eq!(spool.id, id);
        assert_eq!(Vec::from_iter(backlog.reports.iter().map(|it| it.number)), [9, 10]);
    }
}
