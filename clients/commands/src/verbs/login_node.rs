//! `login-node`: runs the service that lets the Unix users of this machine use the cluster without credentials.

use std::{path::PathBuf, process::ExitCode};

use anyhow::Context as _;
use clap::Args;
use rowen_agent::login;
use rowen_tls::{Identity, Role};

use super::{
    join::{self, TokenSource},
    renew,
    runtime::{interrupted, on_all_cores},
};
use crate::exit::{DONE, Outcome};

/// `login-node`.
#[derive(Debug, Args)]
pub(crate) struct LoginNodeArgs {
    /// Name of this machine in the audit log and in `rowen cert revoke login/NAME` [default: the host name]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Directory for the machine's certificate and the addresses of the replicas.
    #[arg(long, value_name = "DIR", default_value = "/var/lib/rowen-login")]
    dir: PathBuf,
    /// Path of the socket; clients find another one than the default through ROWEN_ADDR=unix:PATH.
    #[arg(long, value_name = "PATH", default_value = rowen_api::LOGIN_SOCKET)]
    socket: PathBuf,
    #[command(flatten)]
    token: TokenSource,
}

pub(super) fn run(LoginNodeArgs { name, dir, socket, token }: LoginNodeArgs) -> Outcome {
    login::require_root()?;
    let host = nix::unistd::gethostname().context("cannot read the host name; use --name")?;
    let (name, tls) =
        (name.unwrap_or_else(|| host.to_string_lossy().into_owned()), dir.join("tls"));
    on_all_cores(async {
        let _logging = crate::logging::start("rowen-login");
        if !join::prepare_service(&Identity { role: Role::Login, name }, &tls, &token).await? {
            let fix = "set ROWEN_JOIN_TOKEN to a token from `rowen join-token create --role login`";
            anyhow::bail!(crate::exit::UsageError(format!(
                "this machine has not joined yet; {fix}"
            )));
        }
        let config = login::Config { tls, socket, renew_certificate: renew::command(&[])? };
        login::run(config, interrupted()?).await?;
        Ok(ExitCode::from(DONE))
    })
}
