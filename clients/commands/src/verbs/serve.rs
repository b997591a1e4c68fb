//! `serve`: runs one control plane replica until it is stopped.

use clap::Args;
use rowen_spec::{FileError, Format, Problem, Source, begins_with_home};
use rowen_terminal::note;
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use super::runtime::{interrupted, on_all_cores};
use super::{join, renew};
use crate::exit::{DONE, Outcome};
use crate::logging;

/// The keys of a replica's file that are paths. Its commands are not among them, because a shell fills in their variables.
const PATHS: [&str; 6] =
    ["data", "tls", "public_tls", "backups", "backup_passphrase_file", "secret_key"];

/// `serve`.
#[derive(Debug, Args)]
pub(crate) struct RunArgs {
    #[command(flatten)]
    serve: ServeArgs,
    /// Create a new cluster if the data directory contains no replica.
    #[arg(long)]
    bootstrap: bool,
    #[command(flatten)]
    token: join::TokenSource,
    /// Discard a log tail that was damaged by a power failure.
    ///
    /// The tail is treated as a write that was never acknowledged. You need this option only if a majority of the
    /// replicas have a damaged tail, because they cannot elect a leader in that case.
    #[arg(long)]
    accept_torn_tail: bool,
    /// Continue although a restored cluster with this incarnation has replaced this replica's cluster.
    ///
    /// Use this option to undo a mistaken restore, after you have stopped the restored replicas.
    #[arg(long, value_name = "N")]
    ignore_incarnation: Option<u64>,
    /// Include the replica's keys in backups, encrypted with the passphrase in this file [default: `backup_passphrase_file` in the configuration]
    #[arg(long, value_name = "FILE")]
    backup_passphrase_file: Option<PathBuf>,
}

/// Options that select a replica's configuration.
#[derive(Debug, Default, Args)]
pub(crate) struct ServeArgs {
    /// Replica configuration file, in TOML.
    #[arg(long, value_name = "FILE", required_unless_present = "dir", conflicts_with_all = ["dir", "listen", "advertise"])]
    config: Option<PathBuf>,
    /// Run without a configuration file, with TLS and join tokens, and keep all files in this directory.
    ///
    /// The directory contains `data`, `tls`, `backups` and `secret.key`.
    #[arg(long, value_name = "DIR", requires = "listen")]
    dir: Option<PathBuf>,
    /// With --dir: the address to listen on.
    #[arg(long, value_name = "IP:PORT")]
    listen: Option<SocketAddr>,
    /// With --dir: the address at which other machines reach this replica [default: the value of --listen]
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Option<String>,
}

/// Runs the replica that a configuration file describes.
pub(super) fn run(args: &RunArgs) -> Outcome {
    let mut config = config(&args.serve)?;
    config.accept_torn_tail = args.accept_torn_tail;
    config.bootstrap |= args.bootstrap;
    config.ignore_incarnation = args.ignore_incarnation;
    if let Some(file) = &args.backup_passphrase_file {
        config.backup_passphrase_file = Some(file.clone());
    }
    if config.join_tokens {
        config.renew_certificate.get_or_insert(renew::command(&[])?);
    }
    let sign_in = config.login.as_ref().map(super::login::sign_in).transpose()?;
    on_all_cores(async {
        let _logging = logging::start("rowen");
        survive_hangups()?;
        Box::pin(join::prepare_replica(&config, &args.token)).await?;
        let routes = |connect: rowen_rest::Connect| {
            rowen_rest::router(connect.clone()).merge(rowen_console::router(connect))
        };
        rowen_server::serve(config, sign_in, routes, interrupted()?).await?;
        Ok(ExitCode::from(DONE))
    })
}

/// Operators and log rotation send SIGHUP to reload a daemon, often on all machines at once, so it must not stop a replica.
pub(super) fn survive_hangups() -> std::io::Result<()> {
    let mut hangups = signal(SignalKind::hangup())?;
    tokio::spawn(async move {
        while hangups.recv().await.is_some() {
            tracing::warn!(
                "ignoring SIGHUP: certificates and keys are reloaded automatically, and other settings require a restart"
            );
        }
    });
    Ok(())
}

/// The configuration that `--dir` stands for.
fn from_flags(args: &ServeArgs) -> Result<Source, FileError> {
    let (mut source, dir) = (Source::empty("--dir"), args.dir.clone().unwrap_or_default());
    for (key, name) in
        [("data", "data"), ("tls", "tls"), ("backups", "backups"), ("secret_key", "secret.key")]
    {
        source.set(key, json!(dir.join(name).to_string_lossy()))?;
    }
    source.set("listen", json!(args.listen))?;
    source.set("advertise", json!(args.advertise))?;
    source.set("join_tokens", json!(true))?;
    Ok(source)
}

/// The replica that the file or the flags describe.
pub(super) fn config(args: &ServeArgs) -> Result<rowen_server::Config, FileError> {
    let mut source = match &args.config {
        Some(path) => Source::read(&path.to_string_lossy(), Some(Format::Toml))?,
        None => from_flags(args)?,
    };
    source.expand_home()?;
    let config: rowen_server::Config = source.decode()?;
    if let Some(text) = unusable(&config.data) {
        return Err(source.error(vec![Problem::new("data", text)]));
    }
    for text in source.warnings(source.unexpanded(&PATHS)) {
        note(&text);
    }
    Ok(config)
}

/// Why a data folder cannot be meant. One below a folder called `$HOME` is opened if it exists, because it may hold a cluster.
fn unusable(data: &Path) -> Option<&'static str> {
    if data.as_os_str().is_empty() {
        return Some("is empty; specify the replica's data directory");
    }
    let is_slip = begins_with_home(&data.to_string_lossy()) && !data.exists();
    is_slip.then_some(
        "variables are not expanded, and this directory does not exist; use ~ instead of $HOME",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(data: &str, listen: &str, expect: &str) {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), format!("data = {data:?}\nlisten = {listen:?}\n")).unwrap();
        let read =
            config(&ServeArgs { config: Some(file.path().to_owned()), ..ServeArgs::default() });
        let said = read.map_or_else(|error| error.problems[0].to_string(), |_| "ok".to_owned());
        assert!(said.starts_with(expect), "{said}");
    }

    #[test]
    fn a_data_folder_that_cannot_be_meant_is_refused() {
        check("", "127.0.0.1:7077", "line 1: data: is empty; ");
        check("$HOME/d2", "127.0.0.1:7077", "line 1: data: variables are not expanded");
        check("${HOME}", "127.0.0.1:7077", "line 1: data: variables are not expanded");
        check("/srv/$USER", "127.0.0.1:7077", "ok");
    }

    #[test]
    fn the_name_of_a_host_is_no_address_to_listen_on() {
        check("d", "localhost:7077", "line 2: listen: not an IP address with a port; ");
    }
}
