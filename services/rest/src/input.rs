//! Parses query strings and request bodies, and describes them for OpenAPI. Unknown parameters and fields are errors,
//! because ignoring a misspelled filter or limit would do something that the caller did not intend.

use std::{
    any::TypeId,
    collections::BTreeMap,
    marker::PhantomData,
    path::Path,
    sync::{Arc, Mutex, PoisonError},
};

use axum::{
    body::Bytes,
    http::{HeaderMap, StatusCode, header},
};
use rowen_spec::{FileError, FillerFile, Flags, Format, HealthFile, JobFile, Source};
use schemars::{JsonSchema, SchemaGenerator};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::call::Call;
use crate::error::{Error, Result, reject_empty};

/// The query parameters of an operation.
pub(crate) trait Params: Sized + Send + 'static {
    fn parse(query: &str) -> Result<Self>;
    fn describe(schemas: &mut SchemaGenerator) -> Vec<Value>;
}

/// The request body of an operation.
pub(crate) trait Input: Sized + Send + 'static {
    fn parse(headers: &HeaderMap, body: Bytes) -> Result<Self>;
    fn describe(schemas: &mut SchemaGenerator) -> Value;
}

/// Query parameters that are the fields of `T`.
pub(crate) struct Query<T>(pub(crate) T);

/// A JSON body. An empty body counts as `{}`.
pub(crate) struct Json<T>(pub(crate) T);

/// An object without fields.
#[derive(serde::Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Empty {}

impl Params for () {
    fn parse(query: &str) -> Result<()> {
        Query::<Empty>::parse(query).map(drop)
    }

    fn describe(_: &mut SchemaGenerator) -> Vec<Value> {
        Vec::new()
    }
}

impl<T: DeserializeOwned + JsonSchema + Send + 'static> Params for Query<T> {
    fn parse(query: &str) -> Result<Self> {
        check_values(query)?;
        // Python formats booleans as `True` and `False`.
        let booleans = boolean_fields::<T>();
        let pairs = form_urlencoded::parse(query.as_bytes()).map(|(name, value)| {
            let is_boolean = booleans.iter().any(|field| *field == name);
            (name, if is_boolean { value.to_lowercase().into() } else { value })
        });
        let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish();
        let pairs = serde_urlencoded::Deserializer::new(form_urlencoded::parse(query.as_bytes()));
        serde_path_to_error::deserialize(pairs).map(Query).map_err(|error| invalid("query", &error))
    }

    fn describe(schemas: &mut SchemaGenerator) -> Vec<Value> {
        let object = T::json_schema(schemas).to_value();
        let parameter = |(name, schema): (&String, &Value)| {
            let mut schema = schema.as_object().cloned().unwrap_or_default();
            let description = schema.remove("description");
            // A parameter is omitted, not null or empty. Generated clients send the declared defaults.
            if let Some(Value::Array(types)) = schema.get("type") {
                schema.insert("type".to_owned(), types[0].clone());
            }
            schema.retain(|key, value| key != "default" || !(value.is_null() || value == ""));
            json!({ "name": name, "in": "query", "description": description, "schema": schema })
        };
        object["properties"].as_object().into_iter().flatten().map(parameter).collect()
    }
}

/// Rejects an empty value, which would select everything, and a list of names, which would select nothing.
fn check_values(query: &str) -> Result<()> {
    form_urlencoded::parse(query.as_bytes()).try_for_each(|(name, value)| {
        if ["queue", "tenant", "team", "user", "site", "gpu_model"].contains(&&*name) {
            rowen_spec::one_name(&value).map_err(|problem| Error::invalid(&name, problem))?;
        }
        reject_empty(&name, &value)
    })
}

/// The names of the boolean fields of `T`. The schema that lists them is generated once for each type.
fn boolean_fields<T: JsonSchema + 'static>() -> Arc<[String]> {
    static KNOWN: Mutex<BTreeMap<TypeId, Arc<[String]>>> = Mutex::new(BTreeMap::new());
    let find = || {
        let schema = T::json_schema(&mut SchemaGenerator::default()).to_value();
        let fields = schema["properties"].as_object().into_iter().flatten();
        fields
            .filter(|(_, field)| field["type"] == "boolean" || field["type"][0] == "boolean")
            .map(|(name, _)| name.clone())
            .collect()
    };
    let mut known = KNOWN.lock().unwrap_or_else(PoisonError::into_inner);
    known.entry(TypeId::of::<T>()).or_insert_with(find).clone()
}

impl Input for () {
    fn parse(headers: &HeaderMap, body: Bytes) -> Result<()> {
        Json::<Empty>::parse(headers, body).map(drop)
    }

    /// A write without a token requires a content type, which generated clients send only with a body.
    fn describe(schemas: &mut SchemaGenerator) -> Value {
        <Json<Empty> as Input>::describe(schemas)
    }
}

impl<T: DeserializeOwned + JsonSchema + Send + 'static> Input for Json<T> {
    fn parse(_: &HeaderMap, body: Bytes) -> Result<Self> {
        let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&body).trim_ascii();
        // serde would also read the fields from an array, by position.
        if !body.is_empty() && !body.starts_with(b"{") {
            return Err(Error::invalid("body", "must be a JSON object in UTF-8"));
        }
        let mut json =
            serde_json::Deserializer::from_slice(if body.is_empty() { b"{}" } else { body });
        let value = serde_path_to_error::deserialize(&mut json);
        let value = value.map_err(|error| invalid("body", &error))?;
        json.end().map_err(|error| Error::invalid("body", error))?;
        Ok(Json(value))
    }

    fn describe(schemas: &mut SchemaGenerator) -> Value {
        let content = json!({ "application/json": { "schema": schemas.subschema_for::<T>() } });
        json!({ "required": true, "content": content })
    }
}

fn invalid(whole: &str, error: &serde_path_to_error::Error<impl std::fmt::Display>) -> Error {
    let path = error.path().to_string();
    let problem = error.inner().to_string().replace(
        "invalid type: unit variant, expected newtype variant",
        r#"this value requires arguments; use an object such as {"signal": {"signal": "USR1"}}"#,
    );
    Error::invalid(if path == "." || path == "?" { whole } else { &path }, problem)
}

/// A kind of file that can be uploaded.
pub(crate) trait FileKind: JsonSchema + 'static {
    const ACCEPTS_SCRIPTS: bool = false;
}

impl FileKind for JobFile {
    const ACCEPTS_SCRIPTS: bool = true;
}

impl FileKind for FillerFile {}

impl FileKind for HealthFile {}

impl FileKind for rowen_topology::Inventory {}

/// A file, in the format that its content type names.
pub(crate) struct Upload<K> {
    bytes: Bytes,
    /// `None` for a batch script.
    format: Option<Format>,
    flags: Flags,
    kind: PhantomData<fn() -> K>,
}

impl<K: FileKind> Input for Upload<K> {
    fn parse(headers: &HeaderMap, bytes: Bytes) -> Result<Self> {
        let named = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
        let named = named.and_then(|named| named.split(';').next()).unwrap_or_default();
        let format = match named.trim().to_ascii_lowercase().as_str() {
            "application/json" => Some(Format::Json),
            "application/yaml" | "application/x-yaml" | "text/yaml" | "text/x-yaml" => {
                Some(Format::Yaml)
            }
            "application/toml" => Some(Format::Toml),
            "text/x-shellscript" | "application/x-sh" if K::ACCEPTS_SCRIPTS => None,
            _ => {
                let scripts = if K::ACCEPTS_SCRIPTS {
                    ", or text/x-shellscript for a batch script"
                } else {
                    ""
                };
                let message = format!(
                    "Content-Type: must be application/json, application/yaml or application/toml{scripts}"
                );
                return Err(Error::new(
                    StatusCode::UNSUPPORTED_MEDIA_TYPE,
                    "unsupported_media_type",
                    message,
                ));
            }
        };
        // `curl -d @FILE` removes line breaks, which can turn the whole file into one comment.
        if bytes.starts_with(b"#") && !bytes.contains(&b'\n') {
            return Err(Error::invalid(
                "body",
                "the file has no line breaks; with curl, use --data-binary instead of -d",
            ));
        }
        Ok(Upload { bytes, format, flags: Flags::default(), kind: PhantomData })
    }

    fn describe(schemas: &mut SchemaGenerator) -> Value {
        let file = json!({ "schema": schemas.subschema_for::<K>() });
        let text = json!({ "schema": { "type": "string" } });
        let mut content =
            json!({ "application/json": file, "application/yaml": file, "application/toml": text });
        if K::ACCEPTS_SCRIPTS {
            content["text/x-shellscript"] = text;
        }
        json!({ "required": true, "content": content })
    }
}

impl<K> Upload<K> {
    pub(crate) fn detect(text: String) -> Self {
        let format = if text.trim_start().starts_with('{') { Format::Json } else { Format::Yaml };
        Upload {
            format: (!text.starts_with("#!")).then_some(format),
            bytes: text.into(),
            flags: Flags::default(),
            kind: PhantomData,
        }
    }

    /// Chooses whether a batch script runs once or on every node.
    pub(crate) fn with_batch(self, is_batch: Option<bool>) -> Result<Self> {
        if is_batch.is_some() && self.format.is_some() {
            return Err(Error::invalid("batch", "applies only to a script; set `kind` instead"));
        }
        Ok(Upload { flags: Flags { is_batch, ..self.flags }, ..self })
    }

    /// Parses the file on a blocking thread, because a large one takes too long for an async task. `convert` also
    /// receives the directory for relative paths, which is the home directory of the task's user.
    pub(crate) async fn read<T: Send + 'static>(
        self,
        call: &Call,
        convert: fn(&Source, &Path) -> std::result::Result<T, FileError>,
    ) -> Result<T> {
        let Upload { bytes, format, flags, .. } = self;
        let parse = tokio::task::spawn_blocking(move || match format {
            Some(format) => Source::from_bytes("body", &bytes, format),
            None => Source::script_from_bytes("script", &bytes, flags),
        });
        let mut source = parse.await.map_err(Error::internal)??;
        let cluster = match source.script() {
            Some(script) => {
                Some(call.jobs().describe_queues(script.question()).await?.into_inner())
            }
            None => None,
        };
        let read = tokio::task::spawn_blocking(move || {
            if let Some(cluster) = &cluster {
                source.fit(cluster)?;
            }
            convert(&source, Path::new("~"))
        });
        Ok(read.await.map_err(Error::internal)??)
    }
}

/// Parses an optional value with one of the parsers that the command line uses.
pub(crate) fn parsed<T>(
    field: &str,
    text: Option<&str>,
    parse: impl FnOnce(&str) -> std::result::Result<T, String>,
) -> Result<Option<T>> {
    text.map(parse).transpose().map_err(|problem| Error::invalid(field, problem))
}

/// A duration in milliseconds, or 0 if it is absent.
pub(crate) fn duration_ms(field: &str, text: Option<&str>) -> Result<u64> {
    Ok(parsed(field, text, rowen_spec::duration)?.map_or(0, |duration| duration.as_millis() as u64))
}

/// A time in Unix milliseconds, or 0 if it is absent.
pub(crate) fn unix_ms(field: &str, text: Option<&str>) -> Result<u64> {
    Ok(parsed(field, text, rowen_spec::moment)?.map_or(0, |moment| moment.unix_ms))
}

/// The time that lies the duration `text` in the past, in Unix milliseconds.
pub(crate) fn ago_unix_ms(field: &str, text: &str) -> Result<u64> {
    Ok(now_ms().saturating_sub(duration_ms(field, Some(text))?))
}

pub(crate) fn now_ms() -> u64 {
    std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
}
