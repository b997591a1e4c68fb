//! Parses the `cache` key of a filler file: one entry or a list, each given as a path, a URL, a repository or a table.

use std::{borrow::Cow, path::Path};

use rowen_api::v1::CachedFile;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, de::Error as _};
use serde_json::{Value, json};

use super::{Problem, hub_links, origin::Origin};

#[derive(Debug, Default)]
pub(super) struct CacheFiles(Vec<CacheFile>);

/// A file or a Hugging Face repository that each agent fetches once and caches on its disk.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "CachedFile")]
struct CacheFile {
    /// A URL, a path that exists on every node, or a Hugging Face repository as `hf://OWNER/NAME[@REVISION]`.
    from: String,
    /// Name of the file, or of the repository's directory, in $ROWEN_CACHE. Default: the last component of `from`.
    #[serde(default)]
    name: String,
    /// Expected size in bytes.
    size: Option<u64>,
    /// Expected SHA-256 checksum. By default, each job and each deployment checks whether the source has changed.
    #[serde(default)]
    sha256: String,
    /// For a repository, the patterns that select its files, such as `*.safetensors`. Default: all files.
    include: Option<Patterns>,
    /// Name of the secret that contains the bearer token for the download. See `rowen secret set`.
    token_secret: Option<String>,
    /// Delete the files from a node before the node is leased to a buyer.
    #[serde(default)]
    private: bool,
}

/// One pattern, or a list of patterns.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(
    untagged,
    expecting = "include must be a pattern such as \"*.json\", or a list of patterns"
)]
enum Patterns {
    One(String),
    Many(Vec<String>),
}

/// A Hugging Face token is `hf_` and at least this many letters.
const TOKEN_LETTERS: usize = 30;

impl CacheFile {
    /// The first mistake that the message would hide, as the key and the explanation.
    fn mistake(&self) -> Option<(&'static str, String)> {
        let is_token = |name: &str| {
            name.strip_prefix("hf_").is_some_and(|rest| {
                rest.len() >= TOKEN_LETTERS && rest.bytes().all(|b| b.is_ascii_alphanumeric())
            })
        };
        let (key, text) = match (&self.include, self.token_secret.as_deref()) {
            (Some(Patterns::Many(patterns)), _) if patterns.is_empty() => {
                ("include", "selects no files; add a pattern, or remove the key")
            }
            (_, Some("")) => ("token_secret", "must not be empty; set a value, or remove the key"),
            (_, Some(name)) if is_token(name) => (
                "token_secret",
                "this is a token, not the name of a secret; store it with `rowen secret set NAME`, and use NAME here",
            ),
            _ => return Some(("from", hub_links::mistake(&self.from)?)),
        };
        Some((key, text.to_owned()))
    }
}

impl CacheFiles {
    /// Relative paths start at `cwd`.
    pub(super) fn message(self, cwd: &Path, origin: Origin) -> Result<Vec<CachedFile>, Problem> {
        let message = |(at, file): (usize, CacheFile)| {
            if let Some((key, text)) = file.mistake() {
                return Err(Problem::new(format!("cache[{at}].{key}"), text));
            }
            let home = file.from.strip_prefix("~/").zip(origin.home());
            let from = match home {
                Some((rest, home)) => home.join(rest),
                None if file.from.contains("://") || file.from.is_empty() => file.from.into(),
                None if file.from.starts_with("~/") => file.from.into(),
                None => cwd.join(file.from),
            };
            let from = from.into_os_string().into_string();
            let from = from.map_err(|_| {
                Problem::new("cache", "a path is not valid UTF-8; rename the directory")
            })?;
            Ok(CachedFile {
                from,
                name: file.name,
                size_bytes: file.size,
                sha256: file.sha256,
                private: file.private,
                token_secret: file.token_secret.unwrap_or_default(),
                include: match file.include {
                    Some(Patterns::One(pattern)) => vec![pattern],
                    Some(Patterns::Many(patterns)) => patterns,
                    None => Vec::new(),
                },
            })
        };
        self.0.into_iter().enumerate().map(message).collect()
    }
}

impl<'de> Deserialize<'de> for CacheFiles {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<CacheFiles, D::Error> {
        let all = match Value::deserialize(deserializer)? {
            Value::Array(all) => all,
            one => vec![one],
        };
        let file = |one: Value| {
            if one.get("size").is_some_and(|size| !size.is_u64()) {
                return Err(D::Error::custom("size must be an exact number of bytes"));
            }
            let table = if one.is_string() { json!({ "from": one }) } else { one };
            CacheFile::deserialize(table).map_err(D::Error::custom)
        };
        all.into_iter().map(file).collect::<Result<_, _>>().map(CacheFiles)
    }
}

impl JsonSchema for CacheFiles {
    fn schema_name() -> Cow<'static, str> {
        "Cache".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let one =
            json!({ "anyOf": [{ "type": "string" }, generator.subschema_for::<CacheFile>()] });
        json_schema!({ "anyOf": [one, { "type": "array", "items": one }] })
    }
}
