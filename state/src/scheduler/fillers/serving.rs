//! Filler settings other than the command and GPUs: placement constraints, the thresholds for considering an instance
//! hung, and required files and secrets. Requires cluster version 3.

use rowen_derive::Deserialize;
use serde::Serialize;
use sha2::{Digest, Sha256};

use crate::{
    model::{
        Earlier, FieldError, Since,
        reasons::Problem,
        rules::{Problems, length, name, range, time},
    },
    scheduler::{
        fillers::{InstanceGang, Serve},
        jobs::{
            LabelRule, NodeFilter,
            spec::{DAY_MS, MAX_PATH_BYTES},
        },
        pods::{PodClass, PodGroup},
        secrets::{SecretId, SecretRefs, check_secret_name},
        sources::SourceVersion,
    },
};

/// The most cached files of a filler. A large model has a few hundred.
const MAX_FILES: u64 = 512;
/// The most patterns that select the files of one repository.
const MAX_PATTERNS: u64 = 64;

/// The filler settings that were added after version 2.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Serving {
    /// Rules for the labels of the nodes on which instances run.
    pub labels: Vec<LabelRule>,
    /// Spreads the minimum instances across as many domains of this kind as possible: a fabric level, `rack`, or a kind
    /// of failure domain.
    pub spread: Option<String>,
    /// The instances of the minimum count against the guarantee of this queue, and no gang evicts them.
    pub queue: Option<String>,
    /// How failures of the readiness probe are handled.
    pub patience: Patience,
    /// Files that the agent fetches before an instance starts.
    pub cache: Vec<CachedFile>,
    /// Variables whose values are secrets.
    pub secrets: SecretRefs,
    /// If it is set, gateways serve the filler's model.
    pub serve: Since<4, Option<Serve>>,
    /// Whether the client filled in the working directory with its own.
    pub working_dir_is_default: Since<4, bool>,
    /// The log index of the restart that created this revision, or 0. Apply sets it, and ignores what is given here.
    pub restarted: Since<4, u64>,
    /// Whether only the main process of an instance receives SIGTERM.
    pub signals_main_only: Since<5, bool>,
    /// Set if the instances hold resources for Kubernetes pods instead of running the command.
    pub pods: Since<5, Option<std::sync::Arc<PodGroup>>>,
    /// The class of pods that the nodes must accept.
    pub pod_class: Since<5, Option<PodClass>>,
    /// Set if each instance has several workers.
    pub gang: Since<5, Option<InstanceGang>>,
}

/// How long a readiness probe may fail. What is `None` has its default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Patience {
    /// The number of consecutive failures that remove an instance from the ready list.
    pub failures: Option<u32>,
    /// A try has failed if it takes longer than this.
    pub timeout_ms: Option<u64>,
    /// An instance that was ready is replaced after it has been unready for this long.
    pub replace_after_ms: Option<u64>,
    /// An instance is replaced if it is not ready this long after its start.
    pub start_limit_ms: Option<u64>,
}

/// A file that agents keep on their local disks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CachedFile {
    /// A URL, a path that all nodes have, or a Hugging Face repository as `hf://OWNER/NAME[@REVISION]`.
    pub from: String,
    /// Its name in the instance's directory.
    pub name: String,
    /// How many bytes it must have.
    pub size_bytes: Option<u64>,
    /// The SHA-256 that it must have, in lower-case hex.
    pub sha256: Option<String>,
    /// Whether the file is deleted from a node before the node is leased.
    pub private: Since<4, bool>,
    /// The name of the secret that contains the bearer token for the download. Its owner is that of [`Serving::secrets`].
    pub token_secret: Since<4, Option<String>>,
    /// Patterns that select the files of a repository. If empty, all files are downloaded.
    pub include: Since<4, Vec<String>>,
    /// The commit that a repository's branch or tag pointed to when its filler was deployed.
    pub commit: Since<6, Option<String>>,
    /// The version of any other source that has no checksum.
    pub version: Since<8, Option<SourceVersion>>,
}

impl Serving {
    /// The nodes on which instances can run.
    pub fn node_filter(&self) -> NodeFilter {
        NodeFilter { labels: self.labels.clone(), pod_class: self.pod_class, ..Default::default() }
    }

    /// The secret that contains the token for one of the cached files.
    pub fn token_of(&self, file: &CachedFile) -> Option<SecretId> {
        Some(SecretId { owner: self.secrets.owner.clone(), name: file.token_secret.0.clone()? })
    }

    /// The secrets of all variables and cached files.
    pub(crate) fn secret_ids(&self) -> impl Iterator<Item = SecretId> {
        let tokens = self.cache.iter().filter_map(|file| self.token_of(file));
        self.secrets.ids().map(|(_, id)| id).chain(tokens)
    }

    /// See [`crate::scheduler::fillers::Autoscale::keep_warm`].
    pub fn keep_warm(&self) -> Option<bool> {
        *self.serve.as_ref()?.autoscale?.keep_warm
    }

    pub(crate) fn has_versions(&self) -> bool {
        self.cache.iter().any(|file| file.version.is_some())
    }

    pub(crate) fn check(&self, version: u32, found: &mut Problems) {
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
            found.check(file.check(&format!("cache[{at}]"), &self.cache[..at], version));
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
    /// Whether `from` names a branch or a tag of a repository, whose files can change.
    pub fn follows_branch(&self) -> bool {
        self.is_repository()
            && !self.from.split_once('@').is_some_and(|(_, revision)| Self::is_commit(revision))
    }

    /// Whether a revision is the full hash of a commit.
    pub fn is_commit(revision: &str) -> bool {
        revision.len() == 40 && revision.bytes().all(|byte| byte.is_ascii_hexdigit())
    }

    pub(crate) fn is_sha256(hash: &str) -> bool {
        hash.len() == 64 && hash.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
    }

    /// The source that agents download.
    pub fn source(&self) -> String {
        let repository = self.from.split('@').next().unwrap_or_default();
        self.commit
            .as_ref()
            .map_or_else(|| self.from.clone(), |commit| format!("{repository}@{commit}"))
    }

    /// The number under which nodes keep the file. It follows from the checksum, or else from the source and its version.
    /// `private` is not part of it, so that marking a file as private also applies to the copies that nodes already have.
    pub fn key(&self) -> u128 {
        let mut hasher =
            Sha256::new_with_prefix(self.sha256.clone().unwrap_or_else(|| self.source()));
        for pattern in self.include.iter() {
            hasher.update(b"\0");
            hasher.update(pattern);
        }
        // Without a checksum, the token can determine the contents.
        if let Some(secret) = self.token_secret.as_ref().filter(|_| self.sha256.is_none()) {
            hasher.update(b"\0\0");
            hasher.update(secret);
        }
        if let Some(version) = &*self.version {
            let mut bytes = b"\0\0\0".to_vec();
            crate::model::codec::canonical(version, &mut bytes);
            hasher.update(bytes);
        }
        let digest = hasher.finalize();
        u128::from_be_bytes(digest[..16].try_into().expect("a SHA-256 has 32 bytes"))
    }

    fn check(&self, field: &str, earlier: &[CachedFile], version: u32) -> Result<(), FieldError> {
        let fail =
            |key: &str, problem| Err(FieldError::invalid(&format!("{field}.{key}"), problem));
        length(&format!("{field}.from"), self.from.len(), MAX_PATH_BYTES)?;
        let repository =
            self.from.strip_prefix("hf://").filter(|_| Earlier::HostedModels.is_in(version));
        if repository.is_some_and(|repository| !is_repository(repository)) {
            return fail("from", Problem::InvalidRepository { source: self.from.clone() });
        }
        if repository.is_none()
            && !["/", "http://", "https://"].iter().any(|start| self.from.starts_with(start))
        {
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
        if self.sha256.as_ref().is_some_and(|hex| !Self::is_sha256(hex)) {
            return fail("sha256", Problem::InvalidChecksum);
        }
        if let Some(name) = &*self.token_secret {
            check_secret_name(&format!("{field}.token_secret"), name)?;
            if self.from.starts_with('/') {
                return fail("token_secret", Problem::TokenForPath);
            }
        }
        match repository {
            Some(_) if self.sha256.is_some() => fail("sha256", Problem::SingleFilesOnly),
            Some(_) if self.size_bytes.is_some() => fail("size", Problem::SingleFilesOnly),
            None if !self.include.is_empty() => fail("include", Problem::RepositoriesOnly),
            _ => check_patterns(&format!("{field}.include"), &self.include),
        }
    }
}

/// Whether the text is `OWNER/NAME` or `OWNER/NAME@REVISION`. A revision can contain slashes, as in `refs/pr/1`.
fn is_repository(text: &str) -> bool {
    let (repository, revision) = text.split_once('@').unwrap_or((text, "main"));
    let is_word = |word: &str| {
        let fits = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
        !["", ".", ".."].contains(&word) && word.chars().all(fits)
    };
    repository.split('/').count() == 2
        && repository.split('/').chain(revision.split('/')).all(is_word)
}

fn check_patterns(field: &str, patterns: &[String]) -> Result<(), FieldError> {
    range(field, patterns.len() as u64, 0, MAX_PATTERNS)?;
    for pattern in patterns {
        length(field, pattern.len(), 255)?;
        if pattern.is_empty() || pattern.contains(char::is_control) {
            return Err(FieldError::invalid(
                field,
                Problem::InvalidPattern { pattern: pattern.clone() },
            ));
        }
    }
    Ok(())
}
