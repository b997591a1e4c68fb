//! Selects the cluster to connect to, from command-line options or, by default, environment variables.

use std::path::{Path, PathBuf};
use std::sync::Once;
use std::{env, fmt};

use clap::Args;
use rowen_api::LOGIN_SOCKET;
use rowen_client::{Client, DEFAULT_ADDR, Options, SOCKET_PREFIX};

use crate::note;

/// Options that select the cluster and how to connect to it.
#[derive(Clone, Debug, Default, Args)]
pub struct ClusterArgs {
    /// Control plane addresses as HOST:PORT, comma-separated and tried in order [env: ROWEN_ADDR]
    /// [default: 127.0.0.1:7077].
    // ROWEN_ADDR is read in `addresses` and not by clap, which would also write it into the --addr that `rowen agent`
    // has for something else.
    #[arg(
        long,
        global = true,
        help_heading = "Global options",
        value_name = "ADDR",
        value_delimiter = ','
    )]
    pub addr: Vec<String>,
    /// Directory with your TLS files: `ca.crt`, `tls.crt` and `tls.key` [default: no TLS]
    ///
    /// With a token or a login, only `ca.crt` is required. Connections without TLS are accepted only by replicas that
    /// have no certificates, and only from the same machine.
    #[arg(
        long,
        global = true,
        help_heading = "Global options",
        value_name = "FOLDER",
        env = "ROWEN_TLS",
        hide_env_values = true
    )]
    pub tls: Option<PathBuf>,
    /// Whether `tls` comes from the command line instead of ROWEN_TLS.
    #[arg(skip)]
    pub has_tls_flag: bool,
    /// Context to use instead of --addr and --tls [env: ROWEN_CONTEXT] [default: the current context]
    #[arg(long, global = true, help_heading = "Global options", value_name = "NAME")]
    pub context: Option<String>,
    /// The result of [`ClusterArgs::with_context`].
    #[arg(skip)]
    pub selected: Option<Selected>,
    /// Read consistency: `linearizable`, `stale` or a log index [default: linearizable]
    ///
    /// A `linearizable` read includes all previously acknowledged changes. A `stale` read returns the state of the
    /// first replica that responds. With a log index, such as that of your last change, the response includes at least
    /// that entry. If you use this option, the response's log index is printed on standard error.
    #[arg(long, global = true, help_heading = "Global options", value_name = "HOW", value_parser = freshness)]
    pub read: Option<String>,
}

/// The context that a command uses.
#[derive(Clone)]
pub struct Selected {
    /// The context's name.
    pub name: String,
    pub(crate) options: Options,
}

/// Omits the token.
impl fmt::Debug for Selected {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.name)
    }
}

fn warn_of_expiry(unix_ms: u64) {
    static WARNED: Once = Once::new();
    WARNED.call_once(|| {
        let left = match unix_ms.saturating_sub(rowen_client::now_ms()).div_ceil(60_000) {
            ..=1 => "less than a minute".to_owned(),
            minutes @ ..=120 => format!("{minutes} minutes"),
            minutes @ ..=2_880 => format!("{} hours", minutes / 60),
            minutes => format!("{} days", minutes / 1_440),
        };
        note(&format!(
            "warning: your token expires in {left}; run `rowen login`, or ask for a new token"
        ));
    });
}

/// What `--read` takes.
fn freshness(text: &str) -> Result<String, String> {
    match text {
        "linearizable" | "stale" => Ok(text.to_owned()),
        _ if text.parse::<u64>().is_ok() => Ok(text.to_owned()),
        _ => Err("choose linearizable, stale or a log index".to_owned()),
    }
}

impl ClusterArgs {
    /// The connection options for the selected cluster, without a saved login.
    ///
    /// The token comes from ROWEN_TOKEN. There is no option for a token, because all users of a machine can read
    /// process arguments.
    pub fn options(&self) -> Options {
        if let Some(selected) = &self.selected {
            return Options { read: self.read.clone(), ..selected.options.clone() };
        }
        let (addrs, token) = match self.own_agent() {
            Some((addr, secret)) => (vec![addr], Some(secret)),
            None => (self.addresses(), env::var("ROWEN_TOKEN").ok().filter(|t| !t.is_empty())),
        };
        Options { addrs, tls: self.tls.clone(), token, read: self.read.clone() }
    }

    /// Creates a client for the selected cluster, which uses a saved login if there is no token. It connects on the first
    /// call.
    pub fn client(&self) -> Client {
        let mut client = Client::new(self.options());
        if let Some(selected) = &self.selected {
            client.set_context(&selected.name);
        }
        if !self.has_credentials() {
            client.use_login();
        }
        client.on_expiry(warn_of_expiry);
        if let Some(read) = self.read.clone() {
            let last = std::sync::Mutex::new(None);
            client.on_index(move |index| {
                if last.lock().is_ok_and(|mut last| last.replace(index) != Some(index)) {
                    note(&format!("as of log index {index} (--read {read})"));
                }
            });
        }
        client
    }

    /// The addresses of the flag, else those of ROWEN_ADDR, else a login node's socket, else the usual one.
    fn addresses(&self) -> Vec<String> {
        let split = |text: String| text.split(',').map(str::to_owned).collect::<Vec<_>>();
        let given = if self.addr.is_empty() {
            env::var("ROWEN_ADDR").map(split).unwrap_or_default()
        } else {
            self.addr.clone()
        };
        let mut addrs: Vec<String> =
            given.iter().map(|a| a.trim().to_owned()).filter(|a| !a.is_empty()).collect();
        if addrs.is_empty() {
            // The directory outlasts the service. While that is down, any user could listen on the default address.
            let is_login_node = Path::new(LOGIN_SOCKET).parent().is_some_and(Path::exists);
            let has_credentials = self.tls.is_some()
                || std::env::var_os("ROWEN_TOKEN").is_some_and(|token| !token.is_empty());
            addrs.push(match is_login_node && !has_credentials {
                true => format!("{SOCKET_PREFIX}{LOGIN_SOCKET}"),
                false => DEFAULT_ADDR.to_owned(),
            });
        }
        addrs
    }

    /// A task that was told no cluster asks the agent of its node, which passes the calls on in the name of the job's
    /// user. The address of that agent, and the secret that shows which task asks.
    fn own_agent(&self) -> Option<(String, String)> {
        let is_set = |name| env::var_os(name).is_some_and(|value| !value.is_empty());
        if !self.addr.is_empty()
            || self.tls.is_some()
            || is_set("ROWEN_ADDR")
            || is_set("ROWEN_TOKEN")
        {
            return None;
        }
        let url = env::var(rowen_api::NOTICE_URL).ok()?;
        let (addr, path) = url.strip_prefix("http://")?.split_once('/')?;
        Some((addr.to_owned(), path.rsplit('/').next()?.to_owned()))
    }

    /// Whether a token or a certificate is set. Both take precedence over a login, which may have fewer permissions.
    pub fn has_credentials(&self) -> bool {
        let options = self.options();
        options.token.is_some() || options.tls.is_some_and(|dir| dir.join("tls.crt").exists())
    }
}
