//! Secrets, which are values that only tasks can read. Requires cluster version 3.
//!
//! The leader encrypts a value before it enters the log, with a key that is not stored in any log, snapshot or backup.
//! The state never decrypts the value.

pub(crate) mod commands;
pub(crate) mod usage;

use std::collections::BTreeMap;

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    Cluster,
    model::{
        FieldError, Principal, Standing,
        reasons::Problem,
        rules::{Problems, length, range},
    },
};

/// How many secrets one owner may have, and all of them together.
pub(crate) const SECRETS: (usize, usize) = (256, 16_384);
/// The longest value of a secret.
pub const SECRET_BYTES: usize = 16 << 10;

/// Names a secret.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SecretId {
    /// See [`Principal::secret_owner`].
    pub owner: String,
    /// Its name among the secrets of that owner.
    pub name: String,
}

/// A secret as the state keeps it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret {
    /// Its owner and its name.
    pub id: SecretId,
    /// Its encrypted value.
    pub sealed: Vec<u8>,
    /// When it was set, unix time.
    pub set_ms: u64,
}

/// The variables of a job or a filler whose values are secrets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretRefs {
    /// The owner of these secrets. Apply takes it from the principal, and ignores what is given here.
    pub owner: String,
    /// The name of the secret, by the name of the variable.
    pub names: BTreeMap<String, String>,
}

impl Principal {
    /// The owner of the secrets that this principal may set and use. All operators share theirs, so that any of them can
    /// deploy a filler again. Every other user has secrets of their own.
    pub fn secret_owner(&self) -> String {
        match &self.standing {
            Standing::RunsIt => "operators".into(),
            Standing::Tenant(tenant) => format!("tenant/{tenant}/{}", self.user),
            Standing::Other => format!("user/{}", self.user),
        }
    }
}

/// Checks the name of a secret.
pub fn check_secret_name(field: &str, name: &str) -> Result<(), FieldError> {
    length(field, name.len(), 63)?;
    let fits = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    if name.is_empty() || !name.chars().all(fits) {
        return Err(FieldError::invalid(field, Problem::InvalidSecretName));
    }
    Ok(())
}

impl SecretRefs {
    /// Each variable with its secret.
    pub fn ids(&self) -> impl Iterator<Item = (&String, SecretId)> {
        let id = |name: &String| SecretId { owner: self.owner.clone(), name: name.clone() };
        self.names.iter().map(move |(variable, name)| (variable, id(name)))
    }

    /// `env` are the variables that have values of their own.
    pub(crate) fn check(&self, env: &BTreeMap<String, String>, found: &mut Problems) {
        found.check(range("env", self.names.len() as u64, 0, 32));
        for (variable, name) in self.names.iter().take(32) {
            let field = format!("env.{variable}");
            found.check(length("env", variable.len(), 255));
            found.check(check_secret_name(&field, name));
            if variable.is_empty() || variable.contains(['=', '\0']) {
                found.check(Err(FieldError::invalid(&field, Problem::InvalidSecretVariable)));
            }
            if env.contains_key(variable) {
                found.check(Err(FieldError::invalid(&field, Problem::ValueAndSecret)));
            }
        }
    }
}

impl Cluster {
    /// One secret.
    pub fn secret(&self, id: &SecretId) -> Option<&Secret> {
        self.secrets.get(id)
    }

    /// The secrets of one owner, by name.
    pub fn secrets_of<'a>(&'a self, owner: &'a str) -> impl Iterator<Item = &'a Secret> {
        let first = SecretId { owner: owner.to_owned(), name: String::new() };
        let from_first = self.secrets.range(first..).map(|(_, secret)| secret);
        from_first.take_while(move |secret| secret.id.owner == owner)
    }
}

impl Secret {
    /// Its contribution to the state hash.
    pub(crate) fn hash(&self, version: u32) -> u128 {
        crate::model::codec::hash(version, b"secret", &[self])
    }
}

impl Cluster {
    /// Whether any user has a secret, which only the cluster's `secret_key` can decrypt.
    pub fn has_secrets(&self) -> bool {
        !self.secrets.is_empty()
    }
}
