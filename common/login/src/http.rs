//! HTTP requests to an identity provider.
//!
//! Requests use this machine's trusted CAs and the proxy variables (`HTTP_PROXY`, `HTTPS_PROXY`, `NO_PROXY`). They limit
//! the response size and do not follow redirects. Errors omit a URL's credentials and query.

use std::{net::IpAddr, time::Duration};

use reqwest::{Client, RequestBuilder, StatusCode, Url, header, redirect::Policy};
use serde::de::DeserializeOwned;

const MAX_RESPONSE_BYTES: usize = 1 << 20;
/// The time limit of one request. A replica makes up to three for a login, and together they must take less than the
/// 15 s that a client waits for the replica.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The reason that a request failed.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct HttpError(String);

impl From<reqwest::Error> for HttpError {
    /// Keeps the innermost cause, which is the most specific.
    fn from(error: reqwest::Error) -> Self {
        let error = error.without_url();
        let mut cause: &dyn std::error::Error = &error;
        while let Some(source) = cause.source() {
            cause = source;
        }
        HttpError(cause.to_string())
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Http(Client);

impl Http {
    /// Creates a client for the provider at `issuer`. A loopback provider is never contacted through a proxy, and a
    /// plain HTTP provider does not require CA certificates.
    pub(crate) fn new(issuer: &str) -> Result<Http, HttpError> {
        let issuer = parse_url(issuer)?;
        let builder = || {
            let builder = Client::builder().redirect(Policy::none()).http1_only();
            if is_loopback(&issuer) { builder.no_proxy() } else { builder }
        };
        match builder().build() {
            Ok(client) => Ok(Http(client)),
            Err(_) if issuer.scheme() == "http" => Ok(Http(builder().tls_certs_only([]).build()?)),
            Err(error) => Err(HttpError(format!(
                "{}; install ca-certificates or set SSL_CERT_FILE",
                HttpError::from(error)
            ))),
        }
    }

    /// Fetches a JSON document, with an access token if the document requires one.
    pub(crate) async fn get<T: DeserializeOwned>(
        &self,
        url: &str,
        token: Option<&str>,
    ) -> Result<T, HttpError> {
        let url = parse_url(url)?;
        let mut request = self.0.get(url.clone());
        if let Some(token) = token {
            request = request.bearer_auth(token);
        }
        match send(request).await? {
            (StatusCode::OK, body) => parse_body(&url, &body),
            (status, _) => Err(unexpected(&url, status)),
        }
    }

    /// Posts a form. The response is a JSON document for both success and failure.
    pub(crate) async fn post<T: DeserializeOwned>(
        &self,
        url: &str,
        form: &[(&str, &str)],
    ) -> Result<T, HttpError> {
        let url = parse_url(url)?;
        let form = form_urlencoded::Serializer::new(String::new()).extend_pairs(form).finish();
        let request = self.0.post(url.clone()).body(form);
        let request = request.header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
        let (status, body) = send(request).await?;
        parse_body(&url, &body).map_err(|error| match status {
            StatusCode::OK => error,
            status => unexpected(&url, status),
        })
    }
}

async fn send(request: RequestBuilder) -> Result<(StatusCode, Vec<u8>), HttpError> {
    let exchange = async {
        let mut response = request.header(header::ACCEPT, "application/json").send().await?;
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await? {
            if body.len() + chunk.len() > MAX_RESPONSE_BYTES {
                return Err(HttpError(format!("the response exceeds {MAX_RESPONSE_BYTES} bytes")));
            }
            body.extend_from_slice(&chunk);
        }
        Ok((response.status(), body))
    };
    let timed_out = |_| HttpError(format!("no response within {} s", TIMEOUT.as_secs()));
    tokio::time::timeout(TIMEOUT, exchange).await.map_err(timed_out)?
}

/// Parses a URL and drops its credentials, which reqwest would send in an `Authorization` header.
fn parse_url(text: &str) -> Result<Url, HttpError> {
    let mut url = Url::parse(text).map_err(|error| HttpError(format!("invalid URL: {error}")))?;
    let _ = (url.set_username(""), url.set_password(None));
    Ok(url)
}

fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

fn parse_body<T: DeserializeOwned>(url: &Url, body: &[u8]) -> Result<T, HttpError> {
    serde_json::from_slice(body)
        .map_err(|error| HttpError(format!("invalid response from {}: {error}", redacted(url))))
}

fn unexpected(url: &Url, status: StatusCode) -> HttpError {
    HttpError(format!("{} returned {status}", redacted(url)))
}

fn redacted(url: &Url) -> String {
    format!("{}{}", url.origin().ascii_serialization(), url.path())
}

#[cfg(test)]
mod tests {
    use std::env;

    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
        process::Command,
    };

    use super::*;

    /// Starts a server that sends the same response to every request, and returns its port.
    async fn serve(head: &'static str, body: String) -> u16 {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        tokio::spawn(async move {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut request = Vec::new();
                while !request.ends_with(b"\r\n\r\n") {
                    request.push(stream.read_u8().await.unwrap());
                }
                let response = format!("HTTP/1.1 {head}\r\nconnection: close\r\n\r\n{body}");
                let _ = stream.write_all(response.as_bytes()).await;
            }
        });
        port
    }

    async fn get(url: &str) -> Result<String, HttpError> {
        Http::new(url)?.get(url, None).await
    }

    #[tokio::test]
    async fn a_redirect_is_an_error_without_the_secrets_of_the_url() {
        let port = serve("302 Found\r\nlocation: /", String::new()).await;
        let error = get(&format!("http://ann:secret@127.0.0.1:{port}/keys?secret")).await;
        let expected = format!("http://127.0.0.1:{port}/keys returned 302 Found");
        assert_eq!(error.unwrap_err().to_string(), expected);
    }

    #[tokio::test]
    async fn a_large_response_is_rejected() {
        let port = serve("200 OK", format!("{:?}", "x".repeat(MAX_RESPONSE_BYTES))).await;
        let error = get(&format!("http://127.0.0.1:{port}")).await.unwrap_err();
        assert!(error.to_string().contains("exceeds"), "{error}");
    }

    /// Each case reruns this test in a child process that has proxy variables and no CA certificates.
    #[tokio::test]
    async fn requests_honor_the_proxy_variables() {
        if let (Ok(url), Ok(expected)) = (env::var("TEST_URL"), env::var("TEST_EXPECTED")) {
            assert_eq!(get(&url).await.unwrap(), expected);
            return;
        }
        let origin = serve("200 OK", r#""origin""#.into()).await;
        let proxy = serve("200 OK", r#""proxy""#.into()).await;
        // 0.0.0.0 reaches the same server as 127.0.0.1, but is not a loopback address.
        for (host, no_proxy, expected) in [
            ("0.0.0.0", "", "proxy"),
            ("0.0.0.0", "0.0.0.0", "origin"),
            ("127.0.0.1", "", "origin"),
        ] {
            let mut child = Command::new(env::current_exe().unwrap());
            child.args(["--exact", "http::tests::requests_honor_the_proxy_variables"]).env_clear();
            child.env("HTTP_PROXY", format!("http://127.0.0.1:{proxy}")).env("NO_PROXY", no_proxy);
            child.env("SSL_CERT_FILE", "/dev/null").env("TEST_EXPECTED", expected);
            child.env("TEST_URL", format!("http://{host}:{origin}"));
            let output = String::from_utf8(child.output().await.unwrap().stdout).unwrap();
            assert!(output.contains("ok. 1 passed"), "{host} {no_proxy}: {output}");
        }
    }
}
