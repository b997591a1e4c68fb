//! Stores the login tokens of this operating system account, in a file that only the account can read.
//!
//! The key is `ADDR`, or `CONTEXT@ADDR` for a context's login, because tunnels to different clusters can share an address.

use std::{collections::BTreeMap, env, fs, path::PathBuf};

use anyhow::Context as _;
use serde::{Deserialize, Serialize};

use crate::clock::now_ms;

/// A token that stands for a person who has signed in.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Login {
    pub(crate) token: String,
    pub(crate) expires_unix_ms: u64,
    /// It came over TLS and is only sent over TLS: without, another machine could pose as this address.
    pub(crate) by_tls: bool,
}

type Logins = BTreeMap<String, Login>;

/// The directory for logins and contexts.
pub(crate) fn directory() -> Option<PathBuf> {
    let set = |name| env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let folder = set("XDG_CONFIG_HOME").or_else(|| Some(set("HOME")?.join(".config")))?;
    Some(folder.join("rowen"))
}

fn path() -> Option<PathBuf> {
    Some(directory()?.join("logins.json"))
}

fn read() -> Logins {
    let text = path().and_then(|path| fs::read(path).ok());
    text.and_then(|text| serde_json::from_slice(&text).ok()).unwrap_or_default()
}

/// The login under one of these keys, unless it has expired.
pub(crate) fn find(keys: &[String], by_tls: bool) -> Option<Login> {
    let logins = read();
    let is_good = |login: &&Login| login.by_tls == by_tls && login.expires_unix_ms > now_ms();
    keys.iter().filter_map(|key| logins.get(key)).find(is_good).cloned()
}

/// Keeps the login for a cluster; `None` forgets the one it had.
pub(crate) fn keep(keys: &[String], login: Option<&Login>) -> anyhow::Result<()> {
    let path = path().context("HOME is not set")?;
    let mut logins = read();
    for key in keys {
        match login {
            Some(login) => logins.insert(key.clone(), login.clone()),
            None => logins.remove(key),
        };
    }
    fs::create_dir_all(path.parent().expect("the path has a parent directory"))?;
    rowen_tls::write_secret(&path, &serde_json::to_string(&logins)?)
}

/// Forgets the logins of the contexts that `is_kept` rejects.
pub(crate) fn retain_contexts(is_kept: impl Fn(&str) -> bool) -> anyhow::Result<()> {
    let is_stale = |key: &String| key.split_once('@').is_some_and(|(name, _)| !is_kept(name));
    let stale: Vec<String> = read().into_keys().filter(is_stale).collect();
    if stale.is_empty() { Ok(()) } else { keep(&stale, None) }
}
