//! Registers each operation once, and derives both its route and its OpenAPI description from the handler's types.

use std::{sync::Arc, time::Duration};

use axum::{
    Router,
    body::{Body, Bytes},
    extract::{Request, State},
    http::{Method, StatusCode, request::Parts},
    response::Response,
    routing::{MethodFilter, on},
};
use futures::future::BoxFuture;
use rowen_views::ErrorView;
use schemars::{SchemaGenerator, generate::SchemaSettings};
use serde_json::{Value, json};

use crate::{
    call::{Call, Connect},
    error::{Error, Result},
    input::{Input, Params},
    output::Output,
};

/// Twice the size of the largest batch script.
const MAX_BODY_BYTES: usize = 2 << 20;
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
pub(crate) const SCHEMAS: &str = "#/components/schemas/";
/// Where request schemas are defined until [`Api::finish`] renames them. A type can have different schemas in requests
/// and responses, and a file's section can have the name of a view.
const INPUTS: &str = "#/inputs/";

type Serve =
    Arc<dyn Fn(Call, Box<Parts>, Bytes) -> BoxFuture<'static, Result<Response>> + Send + Sync>;

/// The functions that describe an operation's types in OpenAPI.
struct Types {
    params: fn(&mut SchemaGenerator) -> Vec<Value>,
    input: fn(&mut SchemaGenerator) -> Value,
    output: fn(&mut SchemaGenerator) -> Value,
}

pub(crate) struct Api {
    router: Router<Connect>,
    paths: Value,
    requests: SchemaGenerator,
    responses: SchemaGenerator,
    /// The group of the operations that are added next.
    pub(crate) tag: &'static str,
}

impl Api {
    pub(crate) fn new() -> Api {
        let settings = |path: &'static str| {
            SchemaSettings::draft2020_12().with(|settings| settings.definitions_path = path.into())
        };
        Api {
            router: Router::new(),
            paths: json!({}),
            requests: settings(INPUTS).for_deserialize().into_generator(),
            responses: settings(SCHEMAS).for_serialize().into_generator(),
            tag: "",
        }
    }

    /// Adds the operation `route`, such as `GET /v1/jobs/{job}`. The handler's name becomes the operation's ID.
    pub(crate) fn add<H, F, P, I, O>(&mut self, route: &'static str, summary: &str, handler: H)
    where
        H: Fn(Call, P, I) -> F + Copy + Send + Sync + 'static,
        F: Future<Output = Result<O>> + Send + 'static,
        P: Params,
        I: Input,
        O: Output,
    {
        let serve: Serve = Arc::new(move |call, parts, body| {
            Box::pin(async move {
                let params = P::parse(parts.uri.query().unwrap_or_default())?;
                let input = I::parse(&parts.headers, body)?;
                Ok(handler(call, params, input).await?.respond(&parts))
            })
        });
        let types = Types { params: P::describe, input: I::describe, output: O::describe };
        self.register(route, summary, std::any::type_name::<H>(), types, serve);
    }

    /// The part of [`Api::add`] that is compiled only once.
    fn register(
        &mut self,
        route: &'static str,
        summary: &str,
        handler: &str,
        types: Types,
        serve: Serve,
    ) {
        let (method, path) = route.split_once(' ').expect("a route is a method and a path");
        let method: Method = method.parse().expect("a route starts with a method");
        let mut parameters = common_parameters(&method, path);
        parameters.extend((types.params)(&mut self.requests));
        let mut operation = json!({
            "operationId": handler.rsplit("::").next(),
            "summary": summary,
            "tags": [self.tag],
            "parameters": parameters,
            "responses": (types.output)(&mut self.responses),
        });
        operation["responses"]["default"] = json!({ "$ref": "#/components/responses/Error" });
        if !method.is_safe() {
            operation["requestBody"] = (types.input)(&mut self.requests);
            operation["requestBody"]["required"] = (method != Method::DELETE).into();
        }
        self.paths[path][method.as_str().to_lowercase()] = operation;

        let serve = move |State(connect): State<Connect>, request: Request| async move {
            let (mut parts, body) = request.into_parts();
            let body = read(body).await?;
            check_consistency(&parts)?;
            let call = Call::new(&connect, &mut parts, &body).await?;
            serve(call, Box::new(parts), body).await
        };
        let method = MethodFilter::try_from(method).expect("the method is a standard one");
        self.router = std::mem::take(&mut self.router).route(path, on(method, serve));
    }

    /// The routes, and their OpenAPI document.
    pub(crate) fn finish(mut self) -> (Router<Connect>, Value) {
        let error = self.responses.subschema_for::<ErrorView>();
        let mut schemas = self.responses.take_definitions(true);
        crate::states::declare(&mut schemas);
        let inputs = self.requests.take_definitions(true).into_iter();
        schemas.extend(inputs.map(|(name, schema)| (input_name(&name), schema)));
        let mut document = json!({
            "openapi": "3.1.0",
            "info": {
                "title": "Rowen",
                "version": "1",
                "description": "Every replica serves this API. Responses have the same JSON as `rowen -o json`.",
            },
            "security": [{ "token": [] }, {}],
            "paths": self.paths,
            "components": {
                "schemas": schemas,
                "responses": { "Error": {
                    "description": "The request failed. `error.code` identifies the reason.",
                    "content": { "application/json": { "schema": error } },
                } },
                "securitySchemes": { "token": {
                    "type": "http",
                    "scheme": "bearer",
                    "description": "Not required with a client certificate, or on a cluster without TLS.",
                } },
            },
        });
        rename_inputs(&mut document);
        document.sort_all_objects();
        (self.router, document)
    }
}

fn common_parameters(method: &Method, path: &str) -> Vec<Value> {
    let name = path.split(['{', '}']).nth(1);
    let in_path = name.map(|name| {
        let description = match name {
            "job" => "A job ID, an array task such as `12_3`, or a name that identifies one job.",
            "key" => "The ID or the name of the API key.",
            "model" => "The name of the model. Write a slash in the name as `%2F`.",
            "batch" => "The ID of the batch.",
            "file" => "The ID of the file.",
            "replica" => "The ID of the replica.",
            "lease" => "The ID of the lease.",
            "month" => "A month in UTC, such as `2026-12`, or `current`.",
            _ => "The name.",
        };
        json!({ "name": name, "in": "path", "required": true, "description": description, "schema": { "type": "string" } })
    });
    let header = match method.is_safe() {
        true => json!({
            "name": "Rowen-Read",
            "in": "header",
            "description": "Read consistency: `linearizable` (the default), `stale` or a log index.",
            "schema": { "type": "string", "pattern": "^(linearizable|stale|[0-9]+)$" },
        }),
        false => json!({
            "name": "Idempotency-Key",
            "in": "header",
            "description": "A unique string. If you repeat the request with this key, the change is applied only once.",
            "schema": { "type": "string", "minLength": 1, "maxLength": 255 },
        }),
    };
    in_path.into_iter().chain([header]).collect()
}

/// The RPCs that read no replicated state would ignore an invalid value.
fn check_consistency(parts: &Parts) -> Result<()> {
    let header = parts.headers.get(rowen_api::READ_KEY).filter(|_| parts.method.is_safe());
    match header.map(|value| value.to_str().unwrap_or_default()) {
        None | Some("linearizable" | "stale") => Ok(()),
        Some(index) if index.parse::<u64>().is_ok() => Ok(()),
        Some(text) => Err(Error::invalid(
            rowen_api::READ_KEY,
            format!("invalid value {text:?}; use linearizable, stale or a log index"),
        )),
    }
}

fn input_name(name: &str) -> String {
    if name.ends_with("Request") { name.to_owned() } else { format!("{name}Input") }
}

fn rename_inputs(value: &mut Value) {
    match value {
        Value::String(text) => {
            if let Some(name) = text.strip_prefix(INPUTS) {
                *text = format!("{SCHEMAS}{}", input_name(name));
            }
        }
        Value::Array(items) => items.iter_mut().for_each(rename_inputs),
        Value::Object(fields) => fields.values_mut().for_each(rename_inputs),
        _ => {}
    }
}

/// Every handler reads the body first. Responding earlier resets the HTTP/2 stream, and curl then reports the reset
/// instead of the response.
pub(crate) async fn read(body: Body) -> Result<Bytes> {
    match tokio::time::timeout(BODY_TIMEOUT, axum::body::to_bytes(body, MAX_BODY_BYTES)).await {
        Ok(Ok(bytes)) => Ok(bytes),
        Ok(Err(_)) => {
            let message =
                format!("the body is incomplete or larger than {} MiB", MAX_BODY_BYTES >> 20);
            Err(Error::new(StatusCode::PAYLOAD_TOO_LARGE, "body_too_large", message))
        }
        Err(_) => {
            let message = format!("the body did not arrive within {} s", BODY_TIMEOUT.as_secs());
            Err(Error::new(StatusCode::REQUEST_TIMEOUT, "request_timeout", message))
        }
    }
}
