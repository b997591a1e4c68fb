//! `context set`, `use`, `list` and `remove`. These commands never contact a cluster.

use std::path::{PathBuf, absolute};
use std::process::ExitCode;

use anyhow::{Context as _, ensure};
use clap::Subcommand;
use rowen_client::{Context, Contexts};
use rowen_terminal::{CLUSTER_VARIABLES, ClusterArgs, note, variable};

use crate::exit::{DONE, Outcome, UsageError};
use crate::global::GlobalArgs;
use crate::output::{Output, context as output};

/// Subcommands of `rowen context`.
#[derive(Debug, Subcommand)]
pub(crate) enum ContextVerb {
    /// Create or replace a context from --addr, --tls and --token-file.
    #[command(after_help = "Example:\n  rowen context set prod --addr head1:7077 --tls prod-tls")]
    Set {
        /// Name of the context.
        #[arg(value_parser = valid_name)]
        name: String,
        /// File that contains an access token [default: your certificate or login]
        #[arg(long, value_name = "FILE")]
        token_file: Option<PathBuf>,
    },
    /// Select the current context, for all of your terminals.
    #[command(after_help = "Example:\n  rowen context use prod")]
    Use {
        /// Name of the context, or `none`.
        name: String,
    },
    /// List contexts, and mark the current context.
    #[command(visible_alias = "ls", after_help = "Example:\n  rowen context list")]
    List,
    /// Remove a context and forget its login.
    #[command(visible_alias = "rm", after_help = "Example:\n  rowen context remove prod")]
    Remove {
        /// Name of the context.
        name: String,
    },
}

/// Runs a subcommand of `rowen context`, and prints the resulting list.
pub(super) fn run(global: &GlobalArgs, verb: ContextVerb) -> Outcome {
    let all = match verb {
        ContextVerb::List => Contexts::read(),
        ContextVerb::Set { name, token_file } => {
            let context = from_flags(&global.cluster, token_file)
                .with_context(|| UsageError(format!("cannot set context {name}")))?;
            Contexts::update(|all| {
                all.contexts.insert(name, context);
                Ok(())
            })
        }
        ContextVerb::Use { name } => Contexts::update(|all| {
            all.current = if name == "none" { None } else { all.get(&name).and(Ok(Some(name)))? };
            Ok(())
        }),
        ContextVerb::Remove { name } => Contexts::update(|all| {
            all.get(&name)?;
            all.contexts.remove(&name);
            all.current.take_if(|current| *current == name);
            Ok(())
        }),
    }?;
    let mut stronger = CLUSTER_VARIABLES.into_iter().chain(["ROWEN_CONTEXT"]);
    if let Some(name) = stronger.find(|name| variable(name).is_some()) {
        note(&format!("warning: {name} is set, so this shell ignores the current context"));
    }
    let out = Output::new(global.output);
    out.emit(&output::views(&all), |views| output::list(views, out.colour))?;
    Ok(ExitCode::from(DONE))
}

/// Takes nothing from the environment or from the replaced context, whose credentials may belong to another cluster.
fn from_flags(cluster: &ClusterArgs, token_file: Option<PathBuf>) -> anyhow::Result<Context> {
    let context = Context {
        addrs: cluster.addr.iter().map(|addr| addr.trim().to_owned()).collect(),
        tls: cluster.tls.as_ref().filter(|_| cluster.has_tls_flag).map(absolute).transpose()?,
        token_file: token_file.map(absolute).transpose()?,
    };
    if let Some(dir) = context.options()?.tls {
        ensure!(dir.join("ca.crt").is_file(), "--tls: {} contains no ca.crt", dir.display());
    }
    Ok(context)
}

fn valid_name(text: &str) -> Result<String, &'static str> {
    if rowen_slurm::OWN_CLUSTER_NAMES.contains(&text) {
        return Err("this name is reserved; choose another name");
    }
    let is_valid = text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    is_valid.then(|| text.to_owned()).ok_or("use letters and digits, with -, _ or . between them")
}
