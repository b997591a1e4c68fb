//! Reads a filler's file from its source, which is a path or a URL.
//!
//! Downloads honor the agent's `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY`, except from loopback addresses. Errors name
//! only the host, because the rest of a URL may contain a signature.

use std::{error::Error, net::IpAddr, time::Duration};

use anyhow::{Context, anyhow, bail, ensure};
use axum::body::Bytes;
use reqwest::{Client, Response, Url, header, redirect::Policy};
use tokio::{fs::File, io::AsyncReadExt, time::timeout};

/// A download fails if the source sends nothing for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Model hubs redirect to a mirror.
const MAX_REDIRECTS: usize = 10;
const CHUNK_BYTES: usize = 1 << 20;

pub(super) enum Source {
    File(File),
    Url(Response),
}

impl Source {
    /// Opens the source, and returns its size if that is known.
    pub(super) async fn open(from: &str) -> anyhow::Result<(Source, Option<u64>)> {
        let opened = async {
            if !from.starts_with('/') {
                let response = get(from.parse().context("the source is not a valid URL")?).await?;
                let size_bytes = response.content_length();
                return Ok((Source::Url(response), size_bytes));
            }
            let about =
                tokio::fs::metadata(from).await.with_context(|| format!("cannot read {from}"))?;
            ensure!(about.is_file(), "{from} is not a file; for a directory, list each file");
            let file = File::open(from).await.with_context(|| format!("cannot read {from}"))?;
            Ok((Source::File(file), Some(about.len())))
        };
        with_idle_timeout(opened).await
    }

    /// Reads the next chunk, or `None` at the end.
    pub(super) async fn next(&mut self) -> anyhow::Result<Option<Bytes>> {
        with_idle_timeout(async {
            match self {
                Source::File(file) => {
                    let mut chunk = Vec::with_capacity(CHUNK_BYTES);
                    Ok((file.read_buf(&mut chunk).await? > 0).then(|| chunk.into()))
                }
                Source::Url(response) => response.chunk().await.map_err(redacted),
            }
        })
        .await
    }
}

async fn with_idle_timeout<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let done = timeout(IDLE_TIMEOUT, work).await;
    done.map_err(|_| anyhow!("the source sent no data for {} s", IDLE_TIMEOUT.as_secs()))?
}

/// Follows redirects here rather than in reqwest, so that each request has its own proxy decision and proxy
/// credentials, no `Referer`, and an error that names the host that failed.
async fn get(mut url: Url) -> anyhow::Result<Response> {
    for _ in 0..=MAX_REDIRECTS {
        // reqwest would send these in an `Authorization` header.
        let _ = (url.set_username(""), url.set_password(None));
        let host = url.host_str().unwrap_or_default().to_owned();
        let response = client(&url)?.get(url.clone()).send().await;
        let response = response.map_err(|error| redacted(error).context(host.clone()))?;
        let status = response.status();
        let location = response.headers().get(header::LOCATION).and_then(|to| to.to_str().ok());
        let Some(location) = location.filter(|_| status.is_redirection()) else {
            ensure!(status == 200, "{host} returned {status}");
            return Ok(response);
        };
        url = follow(&url, location).with_context(|| format!("invalid redirect from {host}"))?;
    }
    bail!("the source redirected more than {MAX_REDIRECTS} times")
}

/// Creates a client for one request. Plain HTTP works on a node without CA certificates.
fn client(url: &Url) -> anyhow::Result<Client> {
    let builder = || {
        let builder = Client::builder().user_agent("rowen").redirect(Policy::none()).http1_only();
        // The default would drop a stalled connection before `IDLE_TIMEOUT`.
        let builder = builder.tcp_user_timeout(IDLE_TIMEOUT);
        if is_loopback(url) { builder.no_proxy() } else { builder }
    };
    match builder().build() {
        Err(_) if url.scheme() == "http" => builder().tls_certs_only([]).build().map_err(redacted),
        built => built.map_err(redacted).context(
            "this node has no CA certificates; install ca-certificates or set SSL_CERT_FILE",
        ),
    }
}

fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// Resolves the target of a redirect, which may be relative.
pub(super) fn follow(from: &Url, location: &str) -> anyhow::Result<Url> {
    let to = from.join(location)?;
    ensure!(from.scheme() != "https" || to.scheme() == "https", "it downgrades HTTPS to HTTP");
    Ok(to)
}

fn redacted(error: reqwest::Error) -> anyhow::Error {
    cause(&error.without_url())
}

/// The innermost cause of an error, which is the most specific.
pub(crate) fn cause(error: &dyn Error) -> anyhow::Error {
    let mut at = error;
    while let Some(source) = at.source() {
        at = source;
    }
    anyhow!("{at}")
}
