//! The versions of the sources of cached files. Agents determine them, and the state only keeps the first answer.

pub(crate) mod commands;

pub use self::commands::SourceReport;

use std::collections::BTreeMap;

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    Cluster,
    model::{Feature, Since},
    scheduler::{
        fillers::CachedFile,
        jobs::Job,
        nodes::{Allocation, Owner},
    },
};

/// The longest validator that can be stored.
const VALIDATOR_BYTES: usize = 256;

/// Identifies the contents that a source had when it was resolved.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SourceVersion {
    /// A filler's first instance resolves the source. The number distinguishes the deployment from all others.
    Pending(u64),
    /// The commit of a repository.
    Commit(String),
    /// The checksum of a URL that has no validator.
    Sha256(String),
    /// The metadata of a URL or a path.
    Stamp {
        /// An `ETag` or a modification time.
        validator: String,
        /// The size, if the source announced it.
        size_bytes: Option<u64>,
    },
}

/// An agent's answer for one source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResolvedSource {
    /// The version that all tasks use.
    pub version: SourceVersion,
    /// The timeout or server error, if the version is that of an older copy.
    pub outage: Option<String>,
}

/// Resolved sources, by their positions in the list of cached files.
pub type ResolvedSources = BTreeMap<u32, ResolvedSource>;

impl CachedFile {
    /// Whether nothing identifies the contents yet.
    pub fn is_unresolved(&self) -> bool {
        let can_change = self.follows_branch() || !self.is_repository() && self.sha256.is_none();
        can_change
            && self.commit.is_none()
            && matches!(*self.version, None | Some(SourceVersion::Pending(_)))
    }

    /// Whether the source is a repository, and not a single file.
    pub fn is_repository(&self) -> bool {
        self.from.starts_with("hf://")
    }

    /// The file as the user wrote it.
    pub fn without_version(&self) -> CachedFile {
        CachedFile { commit: Since(None), version: Since(None), ..self.clone() }
    }

    /// The file at this version.
    pub fn at(&self, resolved: SourceVersion) -> CachedFile {
        let mut file = self.without_version();
        match resolved {
            SourceVersion::Commit(commit) => *file.commit = Some(commit),
            other => *file.version = Some(other),
        }
        file
    }

    /// Whether an agent's answer is a possible version of this source.
    pub fn can_have(&self, answer: &SourceVersion) -> bool {
        match answer {
            SourceVersion::Pending(_) => false,
            SourceVersion::Commit(commit) => self.is_repository() && Self::is_commit(commit),
            _ if self.is_repository() => false,
            SourceVersion::Sha256(hash) => Self::is_sha256(hash),
            SourceVersion::Stamp { validator, .. } => {
                (1..=VALIDATOR_BYTES).contains(&validator.len())
            }
        }
    }
}

impl Cluster {
    /// The job whose versions a job uses. Array tasks and replicas use those of their whole job.
    pub fn source_owner<'a>(&'a self, job: &'a Job) -> &'a Job {
        self.jobs.get(job.turn()).unwrap_or(job)
    }

    /// The files of an allocation whose sources an agent has yet to resolve, with their positions.
    pub fn unresolved_files(
        &self,
        allocation: &Allocation,
    ) -> impl Iterator<Item = (u32, &CachedFile)> {
        let files = match allocation.owner {
            _ if !self.has(Feature::SourceVersions) => None,
            Owner::Gang { job, .. } => (self.jobs.get(job))
                .filter(|job| !job.spec.run.cache.is_empty())
                .filter(|job| self.source_owner(job).sources.is_empty())
                .map(|job| &job.spec.run.cache[..]),
            Owner::Instance { filler, .. } => {
                self.fillers.get(filler).map(|filler| &filler.spec_of(allocation).serving.cache[..])
            }
        };
        (0..).zip(files.unwrap_or_default()).filter(|(_, file)| file.is_unresolved())
    }
}
