//! The files that a job takes from the nodes' caches.

use sha2::{Digest, Sha256};

use crate::{
    Cluster,
    model::{FieldError, Principal, reasons::Problem, rules::Problems},
    scheduler::{
        fillers::{CachedFile, Serving},
        jobs::{JobSpec, RunOptions},
        secrets::{SecretId, SecretRefs},
    },
};

impl JobSpec {
    /// The number under which nodes keep one of the job's files. It includes the job's owner, because anyone who knows
    /// the source or the checksum of another user's file could otherwise read the cached copy.
    pub fn file_key(&self, file: &CachedFile) -> u128 {
        let mut hasher = Sha256::new_with_prefix(file.key().to_be_bytes());
        let token_owner = self.run.token_of(file).map(|id| id.owner).unwrap_or_default();
        for name in [&self.tenant, &self.user, &token_owner] {
            hasher.update((name.len() as u64).to_be_bytes());
            hasher.update(name);
        }
        u128::from_be_bytes(hasher.finalize()[..16].try_into().expect("a SHA-256 has 32 bytes"))
    }
}

impl RunOptions {
    /// The secret that contains the token for one of the cached files.
    pub fn token_of(&self, file: &CachedFile) -> Option<SecretId> {
        Some(SecretId { owner: self.secrets.owner.clone(), name: file.token_secret.0.clone()? })
    }

    /// The secrets of all variables and cached files.
    pub fn secret_ids(&self) -> impl Iterator<Item = SecretId> {
        let tokens = self.cache.iter().filter_map(|file| self.token_of(file));
        self.secrets.ids().map(|(_, id)| id).chain(tokens)
    }

    /// The files of jobs have the same rules as those of fillers.
    pub(crate) fn check_files(&self, version: u32, found: &mut Problems) {
        if !self.cache.is_empty() {
            Serving { cache: self.cache.to_vec(), ..Serving::default() }.check(version, found);
        }
    }

    /// The approximate size of the list of files.
    pub(crate) fn cache_bytes(&self) -> usize {
        let texts =
            self.cache.iter().flat_map(|file| file.include.iter().chain([&file.from, &file.name]));
        texts.map(String::len).sum()
    }
}

impl Cluster {
    /// Checks that the submitter has the tokens of a job's files, and records their owner in `secrets`.
    pub(crate) fn own_tokens(
        &self,
        files: &[CachedFile],
        secrets: &mut SecretRefs,
        by: &Principal,
    ) -> Result<(), FieldError> {
        for (at, file) in files.iter().enumerate() {
            let Some(name) = file.token_secret.0.clone() else { continue };
            let id = SecretId { owner: by.secret_owner(), name };
            if self.secret(&id).is_none() {
                let field = format!("cache[{at}].token_secret");
                return Err(FieldError::invalid(&field, Problem::UnknownSecret { name: id.name }));
            }
            secrets.owner = id.owner;
        }
        Ok(())
    }
}
