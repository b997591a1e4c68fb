//! Stores the named contexts of this operating system account, in a file next to its logins.
//!
//! The Python client reads the same file. This module does not decide which context a command uses.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, Serialize};

use crate::{Options, logins};

const FILE: &str = "contexts.json";

/// All contexts of this account.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Contexts {
    /// The context that `rowen context use` has selected.
    pub current: Option<String>,
    /// The contexts by name.
    pub contexts: BTreeMap<String, Context>,
}

/// A cluster, and the location of the credentials for it.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Context {
    /// Replica addresses as HOST:PORT.
    pub addrs: Vec<String>,
    /// The absolute path of the TLS directory.
    pub tls: Option<PathBuf>,
    /// The absolute path of a file that contains an access token.
    pub token_file: Option<PathBuf>,
}

impl Contexts {
    /// Reads the file. A damaged file is an error, because ignoring it would send commands to another cluster.
    pub fn read() -> Result<Contexts> {
        let path = logins::directory().map(|dir| dir.join(FILE));
        let Some(path) = path.filter(|path| path.exists()) else { return Ok(Contexts::default()) };
        let read = || -> Result<Contexts> { Ok(serde_json::from_str(&read_text(&path)?)?) };
        read().with_context(|| format!("cannot read {} (repair or delete it)", path.display()))
    }

    /// Changes the file atomically, and forgets the logins of contexts that may now lead to another cluster.
    pub fn update(change: impl FnOnce(&mut Contexts) -> Result<()>) -> Result<Contexts> {
        let dir = logins::directory().context("cannot save contexts: HOME is not set")?;
        let lock = fs::create_dir_all(&dir)
            .and_then(|()| fs::File::create(dir.join("contexts.lock")))
            .with_context(|| format!("cannot write to {}", dir.display()))?;
        // Some network file systems have no locks. There, the last of several concurrent changes wins.
        let _ = lock.lock();
        let old = Contexts::read()?;
        let mut new = old.clone();
        change(&mut new)?;
        logins::retain_contexts(|name| {
            let both = old.contexts.get(name).zip(new.contexts.get(name));
            both.is_some_and(|(old, new)| old.addrs == new.addrs && old.tls == new.tls)
        })?;
        // A symbolic link stays, for those who keep their settings in a repository.
        let path = fs::canonicalize(dir.join(FILE)).unwrap_or(dir.join(FILE));
        rowen_tls::write_secret(&path, &(serde_json::to_string_pretty(&new)? + "\n"))?;
        Ok(new)
    }

    /// The context with this name.
    pub fn get(&self, name: &str) -> Result<&Context> {
        let unknown = || format!("there is no context {name:?}; see `rowen context list`");
        self.contexts.get(name).with_context(unknown)
    }
}

impl Context {
    /// Checks the addresses and reads the token.
    pub fn options(&self) -> Result<Options> {
        ensure!(!self.addrs.is_empty(), "it has no address; use `rowen context set` with --addr");
        for addr in &self.addrs {
            let (host, port) = addr.rsplit_once(':').unwrap_or_default();
            let is_host = !host.is_empty() && !host.contains(['/', '@', ' ', ';', ',']);
            ensure!(is_host && port.parse::<u16>().is_ok(), "address {addr:?} is not HOST:PORT");
        }
        let token = self.token_file.as_ref().map(|path| {
            let file = path.display();
            let text = read_text(path).with_context(|| format!("cannot read {file}"))?;
            let token = text.trim().trim_matches(['"', '\'']);
            let is_token = !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic());
            ensure!(is_token, "{file} must contain a token and nothing else");
            Ok(token.to_owned())
        });
        let token = token.transpose()?;
        Ok(Options { addrs: self.addrs.clone(), tls: self.tls.clone(), token, read: None })
    }
}

fn read_text(path: &Path) -> Result<String> {
    Ok(rowen_text::read_from(&mut fs::File::open(path)?, 1 << 20)?)
}
