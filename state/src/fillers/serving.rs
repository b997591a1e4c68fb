//! Filler settings other than the command and GPUs: placement constraints, the thresholds for considering an instance
//! hung, and required files and secrets. Requires cluster version 3.

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::{
    FieldError, LabelRule, Problem, SecretRefs,
    jobs::spec::{DAY_MS, MAX_PATH_BYTES},
    rules::{Problems, length, name, range, time},
};

/// A filler may name so many files. A large model has a few hundred.
const MAX_FILES: u64 = 512;

/// The settings of a filler that version 2 does not know.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Serving {
    /// Rules for the labels of the nodes on which instances run.
    pub labels: Vec<LabelRule>,
    /// The instances of the minimum stand in as many domains of this kind as possible: a level of the fabric, `rack`, or a
    /// kind of failure domain.
    pub spread: Option<String>,
    /// The instances of the minimum count against the guarantee of this queue, and no gang evicts them.
    pub queue: Option<String>,
    /// What follows when the readiness probe fails.
    pub patience: Patience,
    /// Files that the agent fetches before an instance starts.
    pub cache: Vec<CachedFile>,
    /// Variables whose values are secrets.
    pub secrets: SecretRefs,
}

/// How long a readiness probe may fail. What is `None` has its default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Patience {
    /// An instance leaves the ready list after so many failed tries in a row.
    pub failures: Option<u32>,
    /// A try has failed if it takes longer than this.
    pub timeout_ms: Option<u64>,
    /// An instance that was ready is replaced when it has been off the list for so long.
    pub replace_after_ms: Option<u64>,
    /// An instance is replaced if it is not ready so long after its start.
    pub start_limit_ms: Option<u64>,
}

/// A file that agents keep on their local disks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CachedFile {
    /// A URL, or a path that all nodes have.
    pub from: String,
    /// Its name in the folder of the instance.
    pub name: String,
    /// How many bytes it must have.
    pub size_bytes: Option<u64>,
    /// The SHA-256 that it must have, in lower-case hex.
    pub sha256: Option<String>,
}

impl Serving {
    pub(crate) fn check(&self, found: &mut Problems) {
        LabelRule::check_all("nodes.labels", &self.labels, found);
        found.check(length("spread", self.spread.as_ref().map_or(0, String::len), 63));
        if let Some(queue) = &self.queue {
            found.check(name("queue", queue));
        }
        let Patience { failures, timeout_ms, replace_after_ms, start_limit_ms } = self.patience;
        found.check(range("readiness.failures", failures.unwrap_or(1).into(), 1, 1_000));
        found.check(time("readiness.timeout", timeout_ms.unwrap_or(10), 10, 600_000));
        found.check(time("readiness.replace_after", replace_after_ms.unwrap_or(0), 0, DAY_MS));
        found.check(time("readiness.start_limit", start_limit_ms.unwrap_or(0), 0, DAY_MS));
        let files = range("cache", self.cache.len() as u64, 0, MAX_FILES);
        let checked = if files.is_ok() { self.cache.len() } else { 0 };
        found.check(files);
        for (at, file) in self.cache[..checked].iter().enumerate() {
            found.check(file.check(&format!("cache[{at}]"), &self.cache[..at]));
        }
    }
}

impl Patience {
    /// See [`Patience::replace_after_ms`].
    pub fn hung_after_ms(&self) -> u64 {
        self.replace_after_ms.unwrap_or(300_000)
    }

    /// See [`Patience::start_limit_ms`]. The default is long, because the first start on a node may download a model.
    pub fn never_ready_after_ms(&self, warm_up_ms: u64) -> u64 {
        self.start_limit_ms.unwrap_or((10 * warm_up_ms).max(3_600_000))
    }
}

impl CachedFile {
    /// The number under which nodes keep the file. It follows from the checksum, or from the source if there is none.
    pub fn key(&self) -> u128 {
        let digest = Sha256::digest(self.sha256.as_ref().unwrap_or(&self.from));
        u128::from_be_bytes(digest[..16].try_into().expect("a SHA-256 has 32 bytes"))
    }

    fn check(&self, field: &str, earlier: &[CachedFile]) -> Result<(), FieldError> {
        let fail =
            |key: &str, problem| Err(FieldError::invalid(&format!("{field}.{key}"), problem));
        length(&format!("{field}.from"), self.from.len(), MAX_PATH_BYTES)?;
        if !["/", "http://", "https://"].iter().any(|start| self.from.starts_with(start)) {
            return fail("from", Problem::InvalidSource { source: self.from.clone() });
        }
        length(&format!("{field}.name"), self.name.len(), 255)?;
        if self.name.contains('\0')
            || self.name.split('/').any(|part| ["", ".", ".."].contains(&part))
        {
            return fail("name", Problem::InvalidFileName { name: self.name.clone() });
        }
        if earlier.iter().any(|other| other.name == self.name) {
            return fail("name", Problem::DuplicateFileName { name: self.name.clone() });
        }
        let is_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
        if self.sha256.as_ref().is_some_and(|hex| hex.len() != 64 || !hex.bytes().all(is_digit)) {
            return fail("sha256", Problem::InvalidChecksum);
        }
        Ok(())
    }
}
