//! Parses the `cache` key of a filler file: one file or a list of files, each given as a path, a URL or a table.

use std::{borrow::Cow, path::Path};

use rowen_api::v1::CachedFile;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, de::Error as _};
use serde_json::{Value, json};

use super::Problem;

#[derive(Debug, Default)]
pub(super) struct CacheFiles(Vec<CacheFile>);

/// A file that agents fetch once and keep on their disks.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "CachedFile")]
struct CacheFile {
    /// A URL, or a path that all nodes have.
    from: String,
    /// Its name in the folder $ROWEN_CACHE. Left out: the last part of `from`.
    #[serde(default)]
    name: String,
    /// How many bytes it has.
    size: Option<u64>,
    /// Its SHA-256. Left out: it is not checked, and a node that has fetched `from` once never does so again.
    #[serde(default)]
    sha256: String,
}

impl CacheFiles {
    /// Relative paths start at `cwd`.
    pub(super) fn message(self, cwd: &Path) -> Result<Vec<CachedFile>, Problem> {
        let message = |file: CacheFile| {
            let home = file.from.strip_prefix("~/").zip(std::env::home_dir());
            let from = match home {
                Some((rest, home)) => home.join(rest),
                None if file.from.contains("://") || file.from.is_empty() => file.from.into(),
                None => cwd.join(file.from),
            };
            let from = from.into_os_string().into_string();
            let from =
                from.map_err(|_| Problem::new("cache", "a path is not UTF-8; rename the folder"))?;
            Ok(CachedFile { from, name: file.name, size_bytes: file.size, sha256: file.sha256 })
        };
        self.0.into_iter().map(message).collect()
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
                return Err(D::Error::custom("size is checked exactly; write the number of bytes"));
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
