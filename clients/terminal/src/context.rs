//! Decides which named context a command uses.
//!
//! A context applies completely or not at all, so that its credentials never reach another cluster's address.

use std::env;

use anyhow::{Context as _, Result, bail};
use rowen_client::{Contexts, DEFAULT_ADDR};

use crate::{ClusterArgs, Selected, note};

/// The variables that describe a cluster without a context.
pub const CLUSTER_VARIABLES: [&str; 3] = ["ROWEN_ADDR", "ROWEN_TLS", "ROWEN_TOKEN"];

#[derive(Debug)]
enum Choice {
    Named(String),
    Current,
    /// This flag or variable has credentials, but no address comes with them.
    DefaultAddress(&'static str),
    NoContext,
}

impl ClusterArgs {
    /// Loads the context that applies, if any. Services never call this, so no context can redirect them.
    pub fn with_context(&self) -> Result<ClusterArgs> {
        let named = match self.choice(variable)? {
            Choice::Named(name) => Some(name),
            Choice::Current => None,
            Choice::DefaultAddress(cause) => {
                if let Some(name) = Contexts::read().ok().and_then(|all| all.current) {
                    note(&format!(
                        "warning: using {DEFAULT_ADDR} instead of context {name}, because {cause} is set"
                    ));
                }
                return Ok(self.clone());
            }
            Choice::NoContext => return Ok(self.clone()),
        };
        let all = Contexts::read()?;
        let Some(name) = named.or(all.current.clone()) else { return Ok(self.clone()) };
        let options =
            all.get(&name)?.options().with_context(|| format!("cannot use context {name}"))?;
        Ok(ClusterArgs { selected: Some(Selected { name, options }), ..self.clone() })
    }

    fn choice(&self, variable: impl Fn(&str) -> Option<String>) -> Result<Choice> {
        if let Some(name) = &self.context {
            if !self.addr.is_empty() || self.has_tls_flag {
                bail!("--context cannot be combined with --addr or --tls; omit one of them");
            }
            return Ok(Choice::Named(name.clone()));
        }
        if !self.addr.is_empty() || variable(rowen_api::NOTICE_URL).is_some() {
            return Ok(Choice::NoContext);
        }
        let other = CLUSTER_VARIABLES.into_iter().find(|name| variable(name).is_some());
        Ok(match (variable("ROWEN_CONTEXT"), other.or(self.has_tls_flag.then_some("--tls"))) {
            (Some(_), Some(other)) => {
                bail!("both ROWEN_CONTEXT and {other} are set; remove one of them")
            }
            (Some(name), None) => Choice::Named(name),
            (None, Some("ROWEN_ADDR")) => Choice::NoContext,
            (None, Some(other)) => Choice::DefaultAddress(other),
            (None, None) => Choice::Current,
        })
    }
}

/// Whether this process runs inside a task.
pub fn is_in_task() -> bool {
    variable(rowen_api::NOTICE_URL).is_some()
}

/// The value of an environment variable, unless it is empty.
pub fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_context_is_never_mixed_with_other_settings() {
        for (given, expected) in [
            ("", "Current"),
            (
                "--context ROWEN_CONTEXT ROWEN_ADDR ROWEN_TOKEN ROWEN_NOTICE_URL",
                r#"Named("--context")"#,
            ),
            ("--context --addr", "error"),
            ("--context --tls", "error"),
            ("--addr ROWEN_CONTEXT", "NoContext"),
            ("ROWEN_NOTICE_URL ROWEN_CONTEXT", "NoContext"),
            ("ROWEN_CONTEXT", r#"Named("ROWEN_CONTEXT")"#),
            ("ROWEN_CONTEXT ROWEN_ADDR", "error"),
            ("ROWEN_CONTEXT --tls", "error"),
            ("ROWEN_ADDR ROWEN_TLS", "NoContext"),
            ("ROWEN_TOKEN", r#"DefaultAddress("ROWEN_TOKEN")"#),
        ] {
            let get = |name: &str| given.contains(name).then(|| name.to_owned());
            let args = ClusterArgs {
                addr: get("--addr").into_iter().collect(),
                context: get("--context"),
                has_tls_flag: get("--tls").is_some(),
                ..ClusterArgs::default()
            };
            let choice =
                args.choice(get).map_or("error".to_owned(), |choice| format!("{choice:?}"));
            assert_eq!(choice, expected, "{given}");
        }
    }
}
