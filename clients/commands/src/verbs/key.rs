//! The `key` subcommands: manage the API keys that call hosted models.

use std::time::Duration;

use clap::{Args, Subcommand};
use rowen_api::v1::{
    ConfirmKeysRequest, CreateKeyRequest, GetKeyRequest, KeySelector, KeySettings, Limit,
    ListKeysRequest, RevokeKeyRequest, SetKeyRequest,
    key_settings::{Names, OptionalBudget},
};
use rowen_client::now_ms;
use rowen_terminal::note;
use rowen_views::KeysConfirmedView;

use super::limits::{self, NONE, RateArgs};
use super::session::Session;
use crate::exit::{Outcome, UsageError};
use crate::output::{key as output, words};

/// Subcommands of `rowen key`.
#[derive(Debug, Subcommand)]
pub(crate) enum KeyVerb {
    /// Create an API key and print its secret.
    ///
    /// The secret is shown only once, because the cluster stores only its hash. By default, a key can call every model
    /// in every site, has no limits, and does not expire.
    #[command(
        after_help = "Example:\n  rowen key create app --tenant acme --tpm 100000 --budget 50/day --expires 30d"
    )]
    Create {
        /// Name of the key, unique among the tenant's keys.
        #[arg(value_name = "NAME", value_parser = new_name)]
        name: String,
        /// Buyer that pays for the key's requests; buyers can omit this option.
        #[arg(long, value_name = "TENANT")]
        tenant: Option<String>,
        #[command(flatten)]
        settings: KeySettingsArgs,
    },
    /// List API keys with their limits and spending.
    #[command(visible_alias = "ls", after_help = "Example:\n  rowen key list --all")]
    List {
        /// List only this buyer's keys.
        #[arg(long, value_name = "TENANT")]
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
        settings: KeySettingsArgs,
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

/// The settings of a key.
#[derive(Debug, Args)]
pub(crate) struct KeySettingsArgs {
    /// Model that the key can call (repeatable), or `none` for no restriction.
    #[arg(long, value_name = "MODEL|none", value_delimiter = ',')]
    model: Vec<String>,
    /// Site that may process the key's requests (repeatable), or `none` for no restriction.
    #[arg(long, value_name = "SITE|none", value_delimiter = ',')]
    site: Vec<String>,
    #[command(flatten)]
    rates: RateArgs,
    /// Spending limit per UTC day or month, such as 50/day or 1000/month, or `none`.
    #[arg(long, value_name = "DOLLARS/PERIOD|none", value_parser = limits::budget)]
    budget: Option<OptionalBudget>,
    /// When the key expires: a period such as 30d, a time such as 2027-01-01 (UTC), or `none`.
    #[arg(long, value_name = "TIME|none", value_parser = limits::expiry)]
    expires: Option<Limit>,
}

/// `key …`.
pub(super) async fn run(session: &mut Session, verb: KeyVerb) -> Outcome {
    let style = session.out.style();
    match verb {
        KeyVerb::Create { name, tenant, settings } => {
            let (tenant, settings) = (tenant.unwrap_or_default(), Some(settings.message()?));
            let request = CreateKeyRequest { request: None, tenant, name, settings };
            let created = session.client.create_key(request).await?;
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
            let settings = settings.message()?;
            if settings == KeySettings::default() {
                let text =
                    "nothing to change; use --model, --site, --rpm, --tpm, --budget or --expires";
                return Err(UsageError(text.into()).into());
            }
            let (key, settings) = (Some(key.selector()?), Some(settings));
            let key =
                session.client.set_key(SetKeyRequest { request: None, key, settings }).await?;
            session.print(&key, |key| output::show(key, style.colour))
        }
        KeyVerb::Revoke(key) => {
            let request = RevokeKeyRequest { request: None, key: Some(key.selector()?) };
            let key = session.client.revoke_key(request).await?;
            session
                .done(&key, &format!("Revoked key {} (ID {}) of {}.", key.name, key.id, key.tenant))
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

impl KeySettingsArgs {
    fn message(self) -> Result<KeySettings, UsageError> {
        let left_ms = self.expires.and_then(|limit| limit.value?.checked_sub(now_ms()));
        if let Some(warning) =
            left_ms.and_then(|ms| limits::short_validity("--expires", Duration::from_millis(ms)))
        {
            note(&warning);
        }
        Ok(KeySettings {
            models: names("--model", self.model)?,
            sites: names("--site", self.site)?,
            requests_per_minute: self.rates.rpm,
            tokens_per_minute: self.rates.tpm,
            budget: self.budget,
            expires_unix_ms: self.expires,
        })
    }
}

/// Converts a repeatable option. Without values, the setting is unchanged, and `none` removes the restriction.
fn names(option: &str, names: Vec<String>) -> Result<Option<Names>, UsageError> {
    let names: Vec<String> = names.iter().map(|name| name.trim().to_owned()).collect();
    match names.as_slice() {
        [] => Ok(None),
        [only] if only == NONE => Ok(Some(Names::default())),
        _ if names.iter().any(|name| name == NONE || name.is_empty()) => {
            Err(UsageError(format!("{option}: specify either names or `none`, and no empty name")))
        }
        _ => Ok(Some(Names { names })),
    }
}

fn new_name(name: &str) -> Result<String, String> {
    match name.parse::<u64>() {
        Ok(_) => Err("a number would be read as a key's ID; add a letter".to_owned()),
        Err(_) => Ok(name.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        key: KeyArgs,
        #[command(flatten)]
        settings: KeySettingsArgs,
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
        assert_eq!(line.settings.message().unwrap(), expected);
        assert!(parse("app --site fra,none").settings.message().is_err());
        assert!(parse("app --site=").settings.message().is_err());
    }

    #[test]
    fn a_key_is_selected_by_id_or_name_but_never_by_its_secret() {
        let selected = |line| parse(line).key.selector().map(|key| (key.id, key.tenant, key.name));
        assert_eq!(selected("12").unwrap(), (12, String::new(), String::new()));
        assert_eq!(selected("12a --tenant acme").unwrap(), (0, "acme".into(), "12a".into()));
        assert!(!selected("sk-rowen-0123abcd").unwrap_err().0.contains("0123"));
        assert!(new_name("12").is_err());
    }
}
