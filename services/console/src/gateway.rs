//! Calls a gateway with the API key in a form, because the content security policy lets pages contact only the replica.
//! The gateway authorizes and bills these requests like any other. The key is never stored.

use std::{sync::LazyLock, time::Duration};

use axum::{
    body::Bytes,
    http::{Method, StatusCode, header},
};
use maud::{Markup, html};
use reqwest::{Client, Response, redirect::Policy};
use rowen_api::v1;
use rowen_rest::Error;
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use crate::visit::{Result, Visit};

static CLIENT: LazyLock<reqwest::Result<Client>> = LazyLock::new(|| {
    let builder = || {
        Client::builder()
            .no_proxy()
            .redirect(Policy::none())
            .connect_timeout(Duration::from_secs(3))
            .read_timeout(Duration::from_secs(600))
    };
    // Plain HTTP also works on a machine without CA certificates.
    builder().build().or_else(|_| builder().tls_certs_only([]).build())
});

/// Sends a request to the first gateway in the key's sites that accepts a connection. With a content type and a body,
/// it is a POST.
pub(crate) async fn call(
    visit: &Visit,
    path: &str,
    body: Option<(&str, Bytes)>,
) -> Result<Response> {
    let (client, key) = (CLIENT.as_ref().map_err(Error::internal)?, visit.field("key"));
    if key.is_empty() || !key.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(Error::invalid(
            "API key",
            "enter the secret of a key, which starts with sk-rowen-",
        ));
    }
    let mut problem = "no gateway that this key can use is running with a known address; try again later, or ask an operator, who \
                       may need to start one with `--public-url` or `--site`"
        .to_owned();
    let for_key = v1::GetTrafficRequest { key_sha256: Sha256::digest(key).to_vec() };
    for base in visit.call.console().get_traffic(for_key).await?.into_inner().gateway_urls {
        let method = if body.is_some() { Method::POST } else { Method::GET };
        let mut request = client.request(method, format!("{base}{path}")).bearer_auth(key);
        if let Some((kind, bytes)) = body.clone() {
            request = request.header(header::CONTENT_TYPE, kind).body(bytes);
        }
        match request.send().await {
            Ok(response) if response.status().is_success() => return Ok(response),
            Ok(response) => return Err(rejection(response).await),
            Err(error) if error.is_connect() => {
                problem = format!(
                    "this replica cannot connect to the gateway at {base}; it must be able to reach that URL and trust its certificate: {}",
                    cause(&error)
                )
            }
            Err(error) => return Err(failed(&error)),
        }
    }
    Err(Error::new(StatusCode::BAD_GATEWAY, "no_gateway", problem))
}

pub(crate) async fn post(visit: &Visit, path: &str, body: &Value) -> Result<Response> {
    call(visit, path, Some(("application/json", body.to_string().into()))).await
}

pub(crate) async fn json(response: Response) -> Result<Value> {
    serde_json::from_slice(&response.bytes().await.map_err(|error| failed(&error))?)
        .map_err(|error| failed(&error))
}

pub(crate) fn chunks(response: Response) -> impl futures::Stream<Item = reqwest::Result<Bytes>> {
    futures::stream::try_unfold(response, |mut response| async move {
        Ok(response.chunk().await?.map(|chunk| (chunk, response)))
    })
}

/// The input for the key. The page's script remembers its value for the tab.
pub(crate) fn key_field(secret: &str) -> Markup {
    html! { label { "API key" input type="password" name="key" value=(secret) placeholder="sk-rowen-…" autocomplete="off" required; } }
}

async fn rejection(response: Response) -> Error {
    let status = Some(response.status())
        .filter(|status| !status.is_redirection())
        .unwrap_or(StatusCode::BAD_GATEWAY);
    let body = json(response).await.unwrap_or_default();
    let message = body["error"]["message"]
        .as_str()
        .map_or(format!("the gateway responded with {status}"), str::to_owned);
    Error::new(status, "gateway_rejected", message)
}

fn cause(error: &dyn std::error::Error) -> String {
    error.source().map_or_else(|| error.to_string(), cause)
}

fn failed(error: &dyn std::error::Error) -> Error {
    Error::new(
        StatusCode::BAD_GATEWAY,
        "gateway_failed",
        format!("the gateway failed: {}", cause(error)),
    )
}
