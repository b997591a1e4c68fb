//! The operator's rules, which decide what the pods of each namespace may use.

use std::{borrow::Cow, collections::BTreeMap};

use anyhow::{Context as _, anyhow, bail, ensure};
use serde::{Deserialize, Serialize};
use serde_saphyr::{Error, MessageFormatter, UserMessageFormatter};
use wildmatch::WildMatch;

use crate::pod::HOSTNAME;

const LEVELS: [&str; 5] = ["site", "pod", "block", "nvlink", "node"];
const NAMESPACE: &str = "{namespace}";
const MAX_NAMESPACE_BYTES: usize = 63;

/// The configuration file. See docs/reference/kubernetes.md for its keys.
#[derive(Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    namespaces: Vec<Rule>,
    pub(crate) topology_labels: BTreeMap<String, String>,
    pub(crate) scheduler_names: Vec<String>,
    pub(crate) resume_kueue_jobs: bool,
}

impl Default for Config {
    fn default() -> Self {
        let (namespaces, topology_labels) = Default::default();
        Config {
            namespaces,
            topology_labels,
            scheduler_names: vec!["rowen".into()],
            resume_kueue_jobs: true,
        }
    }
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Rule {
    r#match: String,
    tenant: String,
    team: String,
    queues: Vec<String>,
    queue_aliases: BTreeMap<String, String>,
    priority: u32,
    priorities: BTreeMap<String, u32>,
    pub(crate) max_grace_seconds: u64,
    pub(crate) ready_timeout_seconds: u64,
    pub(crate) replacement_seconds: u64,
    pub(crate) tolerance_seconds: Option<u64>,
    pub(crate) filler_value: Option<f64>,
}

impl Default for Rule {
    fn default() -> Self {
        Rule {
            r#match: String::new(),
            tenant: "default".into(),
            team: String::new(),
            queues: vec!["default".into()],
            queue_aliases: BTreeMap::new(),
            priority: 50,
            priorities: BTreeMap::new(),
            max_grace_seconds: 120,
            ready_timeout_seconds: 1_800,
            replacement_seconds: 120,
            tolerance_seconds: None,
            filler_value: None,
        }
    }
}

impl Config {
    /// Parses and validates the text of a configuration file.
    pub fn parse(text: &str) -> anyhow::Result<Config> {
        let mut config: Config = serde_saphyr::from_str(text)
            .map_err(|error| anyhow!(error.render_with_formatter(&YamlMessages)))?;
        ensure!(
            !config.namespaces.is_empty(),
            "namespaces: add a rule, for example `- match: \"*\"`"
        );
        for (at, rule) in config.namespaces.iter().enumerate() {
            rule.check().with_context(|| format!("namespaces[{at}]"))?;
        }
        ensure!(!config.scheduler_names.is_empty(), "scheduler_names: list at least one name");
        config.scheduler_names.iter().try_for_each(|name| check_name("scheduler_names", name))?;
        for (label, level) in &config.topology_labels {
            check_name("topology_labels", &label.replace('/', ".").to_lowercase())?;
            ensure!(
                LEVELS.contains(&level.as_str()),
                "topology_labels: unknown level {level:?}; use {}",
                LEVELS.join(", ")
            );
        }
        for (label, level) in [(HOSTNAME, "node"), ("nvidia.com/gpu.clique", "nvlink")] {
            config.topology_labels.entry(label.into()).or_insert_with(|| level.into());
        }
        Ok(config)
    }

    /// Fails if a rule can never apply. Such a rule does not keep the others from working, so `parse` accepts it.
    pub fn check_reachable(&self) -> anyhow::Result<()> {
        for (at, Rule { r#match: pattern, .. }) in self.namespaces.iter().enumerate() {
            let problem = format!("namespaces[{at}]: match: {pattern:?} never applies");
            ensure!(
                can_match(pattern),
                "{problem}: a namespace has at most {MAX_NAMESPACE_BYTES} lowercase letters, digits and inner hyphens; \
                 use * for any text and ? for one character, as in \"team-*\""
            );
            let mut earlier = self.namespaces[..at].iter().map(|rule| &rule.r#match);
            if let Some(wider) = earlier.find(|other| covers(other, pattern)) {
                bail!(
                    "{problem}: the earlier rule {wider:?} matches first; reorder or merge the rules"
                );
            }
        }
        Ok(())
    }

    pub(crate) fn is_scheduler(&self, name: Option<&str>) -> bool {
        self.scheduler_names.iter().any(|own| Some(own.as_str()) == name)
    }

    pub(crate) fn rule(&self, namespace: &str) -> Result<&Rule, String> {
        let found =
            self.namespaces.iter().find(|rule| WildMatch::new(&rule.r#match).matches(namespace));
        found.ok_or_else(|| {
            format!("namespace {namespace} may not use Rowen; ask an operator to add a rule for it")
        })
    }
}

impl Rule {
    fn check(&self) -> anyhow::Result<()> {
        check_name("match", &self.r#match.replace(['*', '?'], "x"))?;
        check_name("tenant", &self.tenant)?;
        if !self.team.is_empty() {
            check_name("team", &self.team)?;
            ensure!(
                self.tenant == "default",
                "team: a tenant's jobs have no team; remove `tenant` or `team`"
            );
        }
        ensure!(!self.queues.is_empty(), "queues: list at least one queue");
        self.queues
            .iter()
            .filter(|queue| *queue != "@leased")
            .try_for_each(|queue| check_name("queues", queue))?;
        for (alias, queue) in &self.queue_aliases {
            check_name("queue_aliases", alias)?;
            ensure!(self.queues.contains(queue), "queue_aliases: {queue:?} is not in `queues`");
        }
        self.priorities.keys().try_for_each(|class| check_name("priorities", class))?;
        ensure!(
            self.priorities.values().chain([&self.priority]).all(|one| *one <= 1_000),
            "priority: use 0 to 1000"
        );
        ensure!(self.max_grace_seconds <= 3_600, "max_grace_seconds: use 0 to 3600");
        ensure!(self.replacement_seconds <= 3_600, "replacement_seconds: use 0 to 3600");
        ensure!(
            self.filler_value.is_none_or(|value| (0.0..=1e6).contains(&value)),
            "filler_value: use 0 to 1000000"
        );
        Ok(())
    }

    pub(crate) fn tenant(&self, namespace: &str) -> String {
        self.tenant.replace(NAMESPACE, namespace)
    }

    pub(crate) fn team(&self, namespace: &str) -> String {
        self.team.replace(NAMESPACE, namespace)
    }

    pub(crate) fn queue(&self, namespace: &str, asked: Option<&str>) -> Result<String, String> {
        let all: Vec<String> =
            self.queues.iter().map(|queue| queue.replace(NAMESPACE, namespace)).collect();
        let asked = asked.unwrap_or(&all[0]);
        let queue = self
            .queue_aliases
            .get(asked)
            .map_or(asked.to_owned(), |queue| queue.replace(NAMESPACE, namespace));
        match all.contains(&queue) {
            true => Ok(queue),
            false => Err(format!(
                "namespace {namespace} may not use queue {asked:?}; use {}",
                all.join(" or ")
            )),
        }
    }

    pub(crate) fn priority(&self, class: Option<&str>) -> u32 {
        class.and_then(|class| self.priorities.get(class)).copied().unwrap_or(self.priority)
    }
}

/// Whether a pattern matches any valid namespace.
fn can_match(pattern: &str) -> bool {
    pattern.chars().all(|c| c.is_ascii_alphanumeric() || "-*?".contains(c))
        && pattern.trim_matches('-') == pattern
        && pattern.replace('*', "").len() <= MAX_NAMESPACE_BYTES
}

/// Whether `wider` certainly matches every name that `pattern` matches. A `?` matches the character `*`, but not all the
/// text for which it stands.
fn covers(wider: &str, pattern: &str) -> bool {
    let is_comparable = !wider.contains('?') || !pattern.contains('*');
    wider == pattern || (is_comparable && WildMatch::new(wider).matches(pattern))
}

/// Describes values without the names of Rust's types or the parser's events.
struct YamlMessages;

impl MessageFormatter for YamlMessages {
    fn format_message<'a>(&self, error: &'a Error) -> Cow<'a, str> {
        Cow::Borrowed(match error.without_snippet() {
            Error::AliasError { error, .. } => return self.format_message(error),
            Error::InvalidScalar { ty: "u32" | "u64", .. } => {
                "expected a whole number without a sign or a unit, such as 120"
            }
            Error::InvalidScalar { ty: "boolean", .. } => "expected true or false",
            Error::InvalidScalar { ty: "floating point", .. } => "expected a number, such as 1.5",
            Error::Unexpected { expected: "sequence start", .. } => {
                "expected a list, such as [a, b]"
            }
            Error::Unexpected { expected: "mapping start", .. } => "expected `key: value` pairs",
            Error::Unexpected { expected: "scalar" | "string scalar", .. } => {
                "expected a single value; put quotes around text that starts with { or ["
            }
            other => return UserMessageFormatter.format_message(other),
        })
    }
}

fn check_name(field: &str, name: &str) -> anyhow::Result<()> {
    ensure!(!name.is_empty(), "{field}: a name is required");
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "-_.".contains(c);
    match name.replace(NAMESPACE, "").chars().find(|c| !is_allowed(*c)) {
        Some(wrong) => bail!(
            "{field}: {wrong:?} is not allowed; use lowercase letters, digits, '-', '_' and '.'"
        ),
        None => Ok(()),
    }
}
