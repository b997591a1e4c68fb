//! `serve`: runs one control plane replica until it is stopped.

use clap::Args;
use rowen_spec::{FileError, Format, Problem, Source, begins_with_home};
use rowen_terminal::note;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use super::runtime::{interrupted, on_all_cores};
use crate::exit::{DONE, Outcome};
use crate::logging;

/// The keys of a replica's file that are paths. Its commands are not among them, because a shell fills in their variables.
const PATHS: [&str; 5] = ["data", "tls", "public_tls", "backups", "secret_key"];

/// `serve`.
#[derive(Debug, Args)]
pub(crate) struct RunArgs {
    #[command(flatten)]
    serve: ServeArgs,
    /// Discard a log tail that was damaged by a power failure.
    ///
    /// The tail is treated as a write that was never acknowledged. You need this option only if a majority of the
    /// replicas have a damaged tail, because they cannot elect a leader in that case.
    #[arg(long)]
    accept_torn_tail: bool,
}

/// Options that select a replica's configuration.
#[derive(Debug, Args)]
pub(crate) struct ServeArgs {
    /// Replica configuration file, in TOML.
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
}

/// Runs the replica that a configuration file describes.
pub(super) fn run(args: &RunArgs) -> Outcome {
    let mut config = config(&args.serve)?;
    config.accept_torn_tail = args.accept_torn_tail;
    let sign_in = config.login.as_ref().map(super::login::sign_in).transpose()?;
    on_all_cores(async {
        let _logging = logging::start("rowen");
        let routes = |connect: rowen_rest::Connect| {
            rowen_rest::router(connect.clone()).merge(rowen_console::router(connect))
        };
        rowen_server::serve(config, sign_in, routes, interrupted()?).await?;
        Ok(ExitCode::from(DONE))
    })
}

/// The replica that the file describes.
pub(super) fn config(args: &ServeArgs) -> Result<rowen_server::Config, FileError> {
    let path = args.config.to_string_lossy();
    let mut source = Source::read(&path, Some(Format::Toml))?;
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
        let read = config(&ServeArgs { config: file.path().to_owned() });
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
