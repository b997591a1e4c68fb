//! HTTPS requests to an identity provider. Requests use this machine's trusted CAs, limit the response size and do not
//! follow redirects.

use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode, header};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::TokioExecutor,
};
use serde::de::DeserializeOwned;

const ANSWER_BYTES: usize = 1 << 20;
/// How long one request may take. A replica makes up to three for a login, and together they must
/// take less than the 15 s that a client waits for the replica.
const PATIENCE: Duration = Duration::from_secs(3);
const JSON: &str = "application/json";

/// Why there is no answer.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct HttpError(String);

impl HttpError {
    /// The innermost cause of `error`, which says most.
    fn new(error: &dyn std::error::Error) -> Self {
        let mut at = error;
        while let Some(source) = at.source() {
            at = source;
        }
        HttpError(at.to_string())
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Http(Client<HttpsConnector<HttpConnector>, Full<Bytes>>);

impl Http {
    pub(crate) fn new() -> Result<Http, HttpError> {
        let connector = HttpsConnectorBuilder::new()
            .with_provider_and_native_roots(rustls::crypto::aws_lc_rs::default_provider())
            .map_err(|error| HttpError::new(&error))?;
        let connector = connector.https_or_http().enable_http1().build();
        Ok(Http(Client::builder(TokioExecutor::new()).build(connector)))
    }

    /// Fetches a document. `token`: the access token, for a document that only its holder may read.
    pub(crate) async fn get<T: DeserializeOwned>(
        &self,
        url: &str,
        token: Option<&str>,
    ) -> Result<T, HttpError> {
        let mut request = Request::get(url).header(header::ACCEPT, JSON);
        if let Some(token) = token {
            request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
        }
        let request = request.body(Full::default());
        let (status, body) = self.send(request).await?;
        if status != StatusCode::OK {
            return Err(HttpError(format!("{url} answers with {status}")));
        }
        parse(url, &body)
    }

    /// Sends a form and reads the answer, which is a document whether it is good or bad.
    pub(crate) async fn post<T: DeserializeOwned>(
        &self,
        url: &str,
        form: &[(&str, &str)],
    ) -> Result<T, HttpError> {
        let form = form_urlencoded::Serializer::new(String::new()).extend_pairs(form).finish();
        let request = Request::post(url)
            .header(header::ACCEPT, JSON)
            .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded")
            .body(Full::from(form));
        let (status, body) = self.send(request).await?;
        parse(url, &body).map_err(|error| match status {
            StatusCode::OK => error,
            status => HttpError(format!("{url} answers with {status}")),
        })
    }

    async fn send(
        &self,
        request: http::Result<Request<Full<Bytes>>>,
    ) -> Result<(StatusCode, Bytes), HttpError> {
        let request = request.map_err(|error| HttpError::new(&error))?;
        let ask = async {
            let answer = self.0.request(request).await.map_err(|error| HttpError::new(&error))?;
            let status = answer.status();
            let body = Limited::new(answer.into_body(), ANSWER_BYTES).collect().await;
            Ok((status, body.map_err(|error| HttpError(error.to_string()))?.to_bytes()))
        };
        let silent = || HttpError(format!("no answer within {} s", PATIENCE.as_secs()));
        tokio::time::timeout(PATIENCE, ask).await.map_err(|_| silent())?
    }
}

fn parse<T: DeserializeOwned>(url: &str, body: &[u8]) -> Result<T, HttpError> {
    serde_json::from_slice(body)
        .map_err(|error| HttpError(format!("cannot read the answer of {url}: {error}")))
}
