//! `secret set`, `list` and `remove`: manage secrets.

use std::io::{self, IsTerminal as _, Read as _};

use anyhow::{Context as _, bail, ensure};
use clap::Subcommand;
use crossterm::event::{self, Event, KeyCode, KeyEvent, KeyModifiers};
use crossterm::terminal::{disable_raw_mode, enable_raw_mode};
use rowen_api::v1::{ListSecretsRequest, RemoveSecretRequest, Secret, SetSecretRequest};
use rowen_state::scheduler::secrets::SECRET_BYTES;
use rowen_terminal::note;
use rowen_views::{SecretChangedView, SecretRemovedView};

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
    /// Running tasks keep the value. Tasks that start later and need the secret fail. The command lists the fillers and
    /// jobs that use the secret.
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
            rowen_state::scheduler::secrets::check_secret_name("name", &name)?;
            ensure!(
                session.client.is_private(),
                "secrets are sent only over TLS or to this machine; add --tls"
            );
            let value = if io::stdin().is_terminal() { typed(&name)? } else { piped()? };
            if let Some(warning) = whitespace_warning(&value) {
                note(&warning);
            }
            let request = SetSecretRequest { request: None, name: name.clone(), value };
            let index = session.client.set_secret(request).await?.index;
            session.done(
                &SecretChangedView::new(&name, index),
                &format!("Set secret {name}. Tasks that start from now on receive this value."),
            )
        }
        SecretVerb::List => {
            let (secrets, colour) = (
                session.client.list_secrets(ListSecretsRequest {}).await?.secrets,
                session.out.colour,
            );
            session.print(&secrets, |secrets: &Vec<Secret>| output::secrets(secrets, colour))
        }
        SecretVerb::Remove { name } => {
            let request = RemoveSecretRequest { request: None, name: name.clone() };
            let removed = session.client.remove_secret(request).await?;
            session.print(&SecretRemovedView::new(&name, &removed), output::secret_removed)
        }
    }
}

/// Standard input without its last line end, which `echo` and editors add.
fn piped() -> anyhow::Result<String> {
    let (most, mut bytes) = (2 * SECRET_BYTES as u64 + 8, Vec::new()); // UTF-16 has two bytes for a letter
    io::stdin().take(most + 1).read_to_end(&mut bytes)?;
    ensure!(
        bytes.len() as u64 <= most,
        "the secret is too large; the limit is {SECRET_BYTES} bytes"
    );
    let text = rowen_text::decode(&bytes).context("cannot read standard input as text")?;
    Ok(text.strip_suffix('\n').unwrap_or(&text).to_owned())
}

/// Warns about surrounding whitespace, because nobody can inspect the value after it is set.
fn whitespace_warning(value: &str) -> Option<String> {
    let found = match value {
        _ if value.ends_with('\n') => "ends with an extra newline",
        _ if value.ends_with(char::is_whitespace) => "ends with whitespace",
        _ if value.starts_with(char::is_whitespace) => "starts with whitespace",
        _ => return None,
    };
    Some(format!(
        "warning: the value {found}, which is kept; if that is a mistake, set the secret again"
    ))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn surrounding_whitespace_causes_a_warning() {
        for value in ["key\n", "key ", "key\t", " key"] {
            assert!(whitespace_warning(value).is_some(), "{value:?}");
        }
        assert_eq!(whitespace_warning("two words\nand lines"), None);
    }
}
