//! The requests that create and change API keys.

use clap::{Args, builder::BoolishValueParser};
use rowen_api::v1::{
    self,
    key_settings::{Names, OptionalBudget},
};
use schemars::JsonSchema;
use serde::Deserialize;

use super::{
    limits::{self, NONE},
    value::{Setting, cleared, limit, rate, text_value, without_defaults},
};
use crate::Problem;

text_value!(
    #[derive(Default)]
    Expiry(v1::Limit),
    limits::expiry
);

/// A spending limit that resets at the start of each UTC day or month.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Budget {
    /// The limit, in millionths of a dollar.
    amount_micros: u64,
    /// `day` or `month`.
    period: String,
}

/// Defines a struct that has the settings of a key in addition to its own fields, because `#[serde(flatten)]` does not
/// support `deny_unknown_fields`.
macro_rules! with_settings {
    ($(#[$doc:meta])* $name:ident { $($fields:tt)* }) => {
        $(#[$doc])*
        #[derive(Debug, Args, Deserialize, JsonSchema)]
        #[serde(deny_unknown_fields)]
        #[schemars(transform = without_defaults)]
        pub struct $name {
            $($fields)*
            /// Model that the key can call (repeatable), or `none` for no restriction.
            #[arg(long = "model", value_name = "MODEL|none", value_delimiter = ',')]
            #[serde(default, deserialize_with = "cleared")]
            models: Option<Vec<String>>,
            /// Site that may process the key's requests (repeatable), or `none` for no restriction.
            #[arg(long = "site", value_name = "SITE|none", value_delimiter = ',')]
            #[serde(default, deserialize_with = "cleared")]
            sites: Option<Vec<String>>,
            /// Maximum number of requests per minute, or `none` for no limit.
            #[arg(long = "rpm", value_name = "N|none", value_parser = rate)]
            #[serde(default, deserialize_with = "cleared")]
            requests_per_minute: Option<Setting<u64>>,
            /// Maximum number of input and output tokens per minute, such as 100k or 1M, or `none` for no limit.
            #[arg(long = "tpm", value_name = "N|none", value_parser = rate)]
            #[serde(default, deserialize_with = "cleared")]
            tokens_per_minute: Option<Setting<u64>>,
            /// Spending limit per UTC day or month, such as 50/day or 1000/month, or `none`.
            #[arg(long, value_name = "DOLLARS/PERIOD|none", value_parser = budget)]
            #[serde(default, deserialize_with = "cleared")]
            budget: Option<Setting<Budget>>,
            /// When the key expires: a period such as 30d, a time such as 2027-01-01 (UTC), or `none`.
            #[arg(long, value_name = "TIME|none")]
            #[serde(default, deserialize_with = "cleared")]
            expires: Option<Expiry>,
            /// Answer with status 429 at once if the model has no free capacity, instead of waiting [default: off]
            #[arg(long, value_name = "on|off", value_parser = BoolishValueParser::new(), hide_possible_values = true)]
            #[serde(default)]
            no_wait: Option<bool>,
            /// Deny the key files, batches and the receipts of other keys [default: off]
            #[arg(long, value_name = "on|off", value_parser = BoolishValueParser::new(), hide_possible_values = true)]
            #[serde(default)]
            inference_only: Option<bool>,
        }

        impl $name {
            /// Converts the settings.
            pub fn settings(&self) -> Result<v1::KeySettings, Problem> {
                Ok(v1::KeySettings {
                    models: names("model", self.models.as_deref())?,
                    sites: names("site", self.sites.as_deref())?,
                    requests_per_minute: limit(self.requests_per_minute),
                    tokens_per_minute: limit(self.tokens_per_minute),
                    budget: self.budget.clone().map(budget_message),
                    expires_unix_ms: self.expires.as_ref().map(|expiry| expiry.0),
                    no_wait: self.no_wait,
                    inference_only: self.inference_only,
                })
            }
        }
    };
}

with_settings! {
    /// A new API key. By default, it has no limits.
    NewKeyRequest {
        /// Name of the key, unique among its owner's keys.
        #[arg(value_name = "NAME", value_parser = new_name)]
        name: String,
        /// Buyer that pays for the key's requests; buyers can omit this option. Without a buyer, the key is personal.
        #[arg(long, value_name = "TENANT")]
        tenant: Option<String>,
        /// Team that a personal key is charged to [default: the first of your teams that has a model]
        #[arg(long, value_name = "TEAM", conflicts_with = "tenant")]
        team: Option<String>,
    }
}

with_settings! {
    /// Settings of an API key. Omitted settings keep their values. In JSON, write null for `none`.
    KeySettingsRequest {}
}

impl NewKeyRequest {
    /// Converts the request.
    pub fn message(self, request: Option<v1::RequestId>) -> Result<v1::CreateKeyRequest, Problem> {
        let settings = Some(self.settings()?);
        Ok(v1::CreateKeyRequest {
            request,
            tenant: self.tenant.unwrap_or_default(),
            team: self.team.unwrap_or_default(),
            name: self.name,
            settings,
        })
    }
}

fn budget(text: &str) -> Result<Setting<Budget>, String> {
    let parsed = limits::budget(text)?.budget;
    Ok(Setting(parsed.map(|v1::Budget { amount_micros, period }| Budget { amount_micros, period })))
}

fn budget_message(Setting(budget): Setting<Budget>) -> OptionalBudget {
    OptionalBudget {
        budget: budget.map(|Budget { amount_micros, period }| v1::Budget { amount_micros, period }),
    }
}

/// An empty list or `none` removes the restriction.
fn names(field: &str, names: Option<&[String]>) -> Result<Option<Names>, Problem> {
    let Some(names) = names else { return Ok(None) };
    let names: Vec<String> = names.iter().map(|name| name.trim().to_owned()).collect();
    match names.as_slice() {
        [only] if only == NONE => Ok(Some(Names::default())),
        [only] if only == "all" => {
            Err(Problem::new(field, "`all` is not a keyword; use `none` for no restriction"))
        }
        _ if names.iter().any(|name| name == NONE || name.is_empty()) => {
            Err(Problem::new(field, "specify either names or `none`, and no empty name"))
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
