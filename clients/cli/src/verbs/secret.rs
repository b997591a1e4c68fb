//! `secret set`, `list` and `remove`: manage secrets.

use std::io::{self, IsTerminal as _, Read as _};

use anyhow::{Context as _, bail, ensure};
use clap::Subcommand;
use crossterm::event::{self, Event, KeyCode, KeyEvent, KeyModifiers};
use crossterm::terminal::{disable_raw_mode, enable_raw_mode};
use rowen_api::v1::{ListSecretsRequest, RemoveSecretRequest, Secret, SetSecretRequest};
use rowen_client::{access, note};
use rowen_state::SECRET_BYTES;

use super::session::Session;
use crate::exit::Outcome;
use crate::output::token as output;

/// Subcommands of `rowen secret`.
#[derive(Debug, Subcommand)]
pub(crate) enum SecretVerb {
    /// Set a secret from standard input or an interactive prompt.
    ///
    /// After the secret is set, only tasks can read its value.
    #[command(after_help = "Example:\n  rowen secret set hf-token")]
    Set {
        /// Name of the secret.
        ///
        /// To use the secret, add `env: {VARIABLE: {secret: NAME}}` to a job or filler file.
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// List the names of your secrets.
    ///
    /// All operators share one set of secrets.
    #[command(visible_alias = "ls", after_help = "Example:\n  rowen secret list")]
    List,
    /// Remove a secret.
    ///
    /// Running tasks keep the value. Tasks that start later and need the secret fail.
    #[command(visible_alias = "rm", after_help = "Example:\n  rowen secret remove hf-token")]
    Remove {
        /// Name of the secret.
        #[arg(value_name = "NAME")]
        name: String,
    },
}

/// `secret …`.
pub(super) async fn run(session: &mut Session, verb: SecretVerb) -> Outcome {
    match verb {
        SecretVerb::Set { name } => {
            rowen_state::check_secret_name("name", &name)?;
            ensure!(
                session.client.is_private(),
                "a secret is only sent over TLS, or on this machine; add --tls"
            );
            let value = if io::stdin().is_terminal() { typed(&name)? } else { piped()? };
            let request = SetSecretRequest {
                request: session.client.request_id(),
                name: name.clone(),
                value,
            };
            let send = |ch, r| async move { access(ch).set_secret(r).await };
            let index = session.client.call(request, send).await?.index;
            session.changed(
                "secret",
                &name,
                index,
                &format!("Set secret {name}. Tasks that start from now on get it."),
            )
        }
        SecretVerb::List => {
            let list = |ch, r| async move { access(ch).list_secrets(r).await };
            let (secrets, colour) = (
                session.client.call(ListSecretsRequest {}, list).await?.secrets,
                session.out.colour,
            );
            session.print(&secrets, |secrets: &Vec<Secret>| output::secrets(secrets, colour))
        }
        SecretVerb::Remove { name } => {
            let request =
                RemoveSecretRequest { request: session.client.request_id(), name: name.clone() };
            let send = |ch, r| async move { access(ch).remove_secret(r).await };
            let index = session.client.call(request, send).await?.index;
            session.changed("secret", &name, index, &format!("Removed secret {name}."))
        }
    }
}

/// Standard input without its last line end, which `echo` and editors add.
fn piped() -> anyhow::Result<String> {
    let (most, mut bytes) = (2 * SECRET_BYTES as u64 + 8, Vec::new()); // UTF-16 has two bytes for a letter
    io::stdin().take(most + 1).read_to_end(&mut bytes)?;
    ensure!(bytes.len() as u64 <= most, "a secret has at most {SECRET_BYTES} bytes");
    let text = rowen_text::decode(bytes).context("standard input is no text")?;
    Ok(text.strip_suffix('\n').unwrap_or(&text).to_owned())
}

/// One line, which the terminal does not show.
fn typed(name: &str) -> anyhow::Result<String> {
    note(&format!("type or paste the value of {name}, and press Enter; it is not shown"));
    enable_raw_mode()?;
    let line = hidden_line();
    disable_raw_mode()?;
    line
}

fn hidden_line() -> anyhow::Result<String> {
    let mut line = String::new();
    loop {
        let Event::Key(KeyEvent { code, modifiers, .. }) = event::read()? else { continue };
        match code {
            KeyCode::Enter => return Ok(line),
            KeyCode::Char('j') if modifiers == KeyModifiers::CONTROL => return Ok(line),
            KeyCode::Char(_) if modifiers == KeyModifiers::CONTROL => {
                bail!("interrupted; nothing was set")
            }
            KeyCode::Char(letter) => line.push(letter),
            KeyCode::Backspace => drop(line.pop()),
            _ => {}
        }
    }
}
