//! The `key` subcommands: manage the API keys that call hosted models.

use std::time::Duration;

use clap::{Args, Subcommand};
use rowen_api::v1::{
    ConfirmKeysRequest, GetKeyRequest, KeySelector, KeySettings, ListKeysRequest, RevokeKeyRequest,
    SetKeyRequest,
};
use rowen_client::now_ms;
use rowen_spec::requests::{KeySettingsRequest, NewKeyRequest, limits};
use rowen_terminal::note;
use rowen_views::KeysConfirmedView;

use super::session::Session;
use super::settings::Subject;
use crate::exit::{Outcome, UsageError};
use crate::output::{key as output, words};

/// Subcommands of `rowen key`.
#[derive(Debug, Subcommand)]
pub(crate) enum KeyVerb {
    /// Create an API key and print its secret.
    ///
    /// The secret is shown only once, because the cluster stores only its hash. By default, a key can call every model
    /// in every site, has no limits, and does not expire.
    ///
    /// Without --tenant, the key is personal: it calls the models that are open to your team, and ends with your membership.
    #[command(
        after_help = "Example:\n  rowen key create laptop\n  rowen key create app --tenant acme --tpm 100000 --budget 50/day --expires 30d"
    )]
    Create(NewKeyRequest),
    /// List API keys with their limits and spending.
    #[command(visible_alias = "ls", after_help = "Example:\n  rowen key list --all")]
    List {
        /// List only this buyer's keys.
        #[arg(long, value_name = "TENANT", value_parser = rowen_spec::one_name)]
        tenant: Option<String>,
        /// Include revoked and expired keys.
        #[arg(short = 'a', long)]
        all: bool,
    },
    /// Show an API key's settings and usage.
    #[command(after_help = "Example:\n  rowen key show app")]
    Show(KeyArgs),
    /// Change an API key's settings.
    ///
    /// Settings that you omit keep their current values. The value `none` removes a limit.
    #[command(after_help = "Example:\n  rowen key set app --rpm 600 --budget none")]
    Set {
        #[command(flatten)]
        key: KeyArgs,
        #[command(flatten)]
        settings: KeySettingsRequest,
    },
    /// Revoke an API key permanently.
    #[command(after_help = "Example:\n  rowen key revoke app")]
    Revoke(KeyArgs),
    /// Reactivate API keys that a restore suspended.
    ///
    /// A backup can contain keys that were revoked after it was made. Revoke those keys again before you use --all.
    #[command(after_help = "Example:\n  rowen key confirm --all")]
    Confirm {
        /// Names or IDs of the keys.
        #[arg(value_name = "KEY", required_unless_present = "all")]
        keys: Vec<String>,
        /// Buyer that owns the named keys.
        #[arg(long, value_name = "TENANT")]
        tenant: Option<String>,
        /// Reactivate every suspended key of every buyer.
        #[arg(long, conflicts_with_all = ["keys", "tenant"])]
        all: bool,
    },
}

/// One key.
#[derive(Debug, Args)]
pub(crate) struct KeyArgs {
    /// Name or ID of the key.
    #[arg(value_name = "KEY")]
    key: String,
    /// Buyer that owns the key; not needed for an ID or for your own keys.
    #[arg(long, value_name = "TENANT")]
    tenant: Option<String>,
}

/// `key …`.
pub(super) async fn run(session: &mut Session, verb: KeyVerb) -> Outcome {
    let style = session.out.style();
    match verb {
        KeyVerb::Create(new) => {
            let request = new.message(None).map_err(UsageError::of_flag)?;
            request.settings.iter().for_each(warn_if_short);
            warn_of_unknown_models(session, request.settings.as_ref()).await;
            let created = session.client.create_key(request).await?;
            created.warnings.iter().for_each(|warning| note(&format!("warning: {warning}")));
            if let Some(key) = created.key.as_ref().filter(|_| session.out.is_text()) {
                note(&output::created(key));
            }
            session.print(&created, |created| created.secret.clone())
        }
        KeyVerb::List { tenant, all } => {
            let request = ListKeysRequest { tenant: tenant.unwrap_or_default(), all };
            let listed = session.client.list_keys(request).await?;
            session.print(&listed, |listed| output::list(&listed.keys, style))
        }
        KeyVerb::Show(key) => {
            let key = session.client.get_key(GetKeyRequest { key: Some(key.selector()?) }).await?;
            session.print(&key, |key| output::show(key, style.colour))
        }
        KeyVerb::Set { key, settings } => {
            let settings = settings.settings().map_err(UsageError::of_flag)?;
            warn_if_short(&settings);
            if settings == KeySettings::default() {
                let text =
                    "nothing to change; use --model, --site, --rpm, --tpm, --budget or --expires";
                return Err(UsageError(text.into()).into());
            }
            warn_of_unknown_models(session, Some(&settings)).await;
            let selector = key.selector()?;
            let before = Subject::Key(selector.clone()).before(session).await;
            let (key, settings) = (Some(selector), Some(settings));
            let key =
                session.client.set_key(SetKeyRequest { request: None, key, settings }).await?;
            session.print(&key, |key| output::show(key, style.colour))?;
            before.print(session).await
        }
        KeyVerb::Revoke(key) => {
            let request = RevokeKeyRequest { request: None, key: Some(key.selector()?) };
            let key = session.client.revoke_key(request).await?;
            session.done(
                &key,
                &format!("Revoked key {} (ID {}) of {}.", key.name, key.id, words::key_owner(&key)),
            )
        }
        KeyVerb::Confirm { keys, tenant, all } => {
            let selector = |key| KeyArgs { key, tenant: tenant.clone() }.selector();
            let keys = keys.into_iter().map(selector).collect::<Result<_, _>>()?;
            let request = ConfirmKeysRequest { request: None, keys, all };
            let confirmed = session.client.confirm_keys(request).await?.confirmed;
            let text = format!("Reactivated {}.", words::count(confirmed, "suspended key"));
            session.done(&KeysConfirmedView { confirmed }, &text)
        }
    }
}

impl KeyArgs {
    fn selector(self) -> Result<KeySelector, UsageError> {
        // The secret is not sent, because errors and the audit log would repeat it.
        if self.key.starts_with("sk-rowen-") {
            return Err(UsageError(
                "this is a key's secret, not its name or ID; to find the key, compare the last \
                 four characters with the SECRET column of `rowen key list`"
                    .into(),
            ));
        }
        let tenant = self.tenant.unwrap_or_default();
        Ok(match self.key.parse() {
            Ok(id @ 1..) => KeySelector { id, tenant, name: String::new() },
            _ => KeySelector { id: 0, tenant, name: self.key },
        })
    }
}

/// A key can name a model that is deployed later, so this is not an error.
async fn warn_of_unknown_models(session: &mut Session, settings: Option<&KeySettings>) {
    let names = settings.and_then(|all| all.models.as_ref()).filter(|all| !all.names.is_empty());
    let Some(names) = names else { return };
    let Ok(listed) = session.client.list_models(Default::default()).await else { return };
    let known = listed.models.iter().flat_map(|one| one.aliases.iter().chain([&one.name]));
    let known = known.map(String::as_str).chain(["none"]);
    for name in names.names.iter().filter(|name| !known.clone().any(|one| one == *name)) {
        let advice = match known.clone().find(|one| one.eq_ignore_ascii_case(name)) {
            Some(similar) => format!("did you mean {similar}?"),
            None => "see `rowen model list`".into(),
        };
        note(&format!("warning: there is no model {name}, so the key cannot call it; {advice}"));
    }
}

fn warn_if_short(settings: &KeySettings) {
    let left_ms = settings.expires_unix_ms.and_then(|limit| limit.value?.checked_sub(now_ms()));
    left_ms
        .and_then(|ms| limits::short_validity("--expires", Duration::from_millis(ms)))
        .iter()
        .for_each(note);
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use rowen_api::v1::{
        Limit,
        key_settings::{Names, OptionalBudget},
    };

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        key: KeyArgs,
        #[command(flatten)]
        settings: KeySettingsRequest,
    }

    fn parse(line: &str) -> Line {
        Line::parse_from(["set"].into_iter().chain(line.split(' ')))
    }

    #[test]
    fn none_removes_a_setting_and_an_omitted_setting_is_kept() {
        let line = parse("app --model a,b --model c --site none --rpm none --budget none");
        let expected = KeySettings {
            models: Some(Names { names: vec!["a".into(), "b".into(), "c".into()] }),
            sites: Some(Names::default()),
            requests_per_minute: Some(Limit { value: None }),
            budget: Some(OptionalBudget { budget: None }),
            ..KeySettings::default()
        };
        assert_eq!(line.settings.settings().unwrap(), expected);
        assert!(parse("app --site fra,none").settings.settings().is_err());
        assert!(parse("app --site=").settings.settings().is_err());
    }

    #[test]
    fn a_key_is_selected_by_id_or_name_but_never_by_its_secret() {
        let selected = |line| parse(line).key.selector().map(|key| (key.id, key.tenant, key.name));
        assert_eq!(selected("12").unwrap(), (12, String::new(), String::new()));
        assert_eq!(selected("12a --tenant acme").unwrap(), (0, "acme".into(), "12a".into()));
        assert!(!selected("sk-rowen-0123abcd").unwrap_err().0.contains("0123"));
    }
}
