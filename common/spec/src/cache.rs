//! Parses the `cache` key of a filler file: one file or a list of files, each given as a path, a URL or a table.

use std::{borrow::Cow, path::Path};

use rowen_api::v1::CachedFile;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, de::Error as _};
use serde_json::{Value, json};

use super::{Problem, origin::Origin};

#[derive(Debug, Default)]
pub(super) struct CacheFiles(Vec<CacheFile>);

/// A file that each agent fetches once and caches on its disk.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "CachedFile")]
struct CacheFile {
    /// A URL, or a path that exists on every node.
    from: String,
    /// File name in the $ROWEN_CACHE directory. Default: the last component of `from`.
    #[serde(default)]
    name: String,
    /// Expected size in bytes.
    size: Option<u64>,
    /// Expected SHA-256 checksum. By default, the file is not verified, and a node never fetches the same `from` twice.
    #[serde(default)]
    sha256: String,
}

impl CacheFiles {
    /// Relative paths start at `cwd`.
    pub(super) fn message(self, cwd: &Path, origin: Origin) -> Result<Vec<CachedFile>, Problem> {
        let message = |file: CacheFile| {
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
