//! Reads a filler's file from its source, which is a path or a URL.

use std::{error::Error, time::Duration};

use anyhow::{Context, anyhow, bail, ensure};
use axum::{
    body::{Body, Bytes},
    http::{Request, Uri, header},
};
use http_body_util::{BodyExt as _, Empty};
use hyper_rustls::HttpsConnectorBuilder;
use hyper_util::{client::legacy::Client, rt::TokioExecutor};
use tokio::{fs::File, io::AsyncReadExt, time::timeout};

/// A source that sends nothing for so long is given up.
const SILENCE: Duration = Duration::from_secs(60);
/// Model hubs send their callers on to a mirror.
const REDIRECTIONS: usize = 10;
const CHUNK_BYTES: usize = 1 << 20;

pub(super) enum Source {
    File(File),
    Url(Body),
}

impl Source {
    /// Also gives the size, if the source tells it.
    pub(super) async fn open(from: &str) -> anyhow::Result<(Source, Option<u64>)> {
        let opened = async {
            if !from.starts_with('/') {
                return get(from.parse().context("its source is no URL")?).await;
            }
            let about =
                tokio::fs::metadata(from).await.with_context(|| format!("cannot read {from}"))?;
            ensure!(about.is_file(), "{from} is no file; of a folder, name each file");
            let file = File::open(from).await.with_context(|| format!("cannot read {from}"))?;
            Ok((Source::File(file), Some(about.len())))
        };
        patiently(opened).await
    }

    /// The next bytes. `None`: there are no more.
    pub(super) async fn next(&mut self) -> anyhow::Result<Option<Bytes>> {
        patiently(async {
            match self {
                Source::File(file) => {
                    let mut chunk = Vec::with_capacity(CHUNK_BYTES);
                    Ok((file.read_buf(&mut chunk).await? > 0).then(|| chunk.into()))
                }
                Source::Url(body) => {
                    let frame = body.frame().await.transpose().map_err(|error| cause(&error))?;
                    Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
                }
            }
        })
        .await
    }
}

async fn patiently<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let done = timeout(SILENCE, work).await;
    done.map_err(|_| anyhow!("its source has sent nothing for {} s", SILENCE.as_secs()))?
}

/// Messages name only the host, because the rest of a URL may be a signature.
async fn get(mut uri: Uri) -> anyhow::Result<(Source, Option<u64>)> {
    let tls = HttpsConnectorBuilder::new()
        .with_provider_and_native_roots(rustls::crypto::aws_lc_rs::default_provider())
        .context("this node has no certificates of authorities; install ca-certificates")?;
    let client =
        Client::builder(TokioExecutor::new()).build(tls.https_or_http().enable_http1().build());
    for _ in 0..=REDIRECTIONS {
        let host = uri.host().unwrap_or_default().to_owned();
        let request =
            Request::get(&uri).header(header::USER_AGENT, "rowen").body(Empty::<Bytes>::new())?;
        let answer =
            client.request(request).await.map_err(|error| cause(&error).context(host.clone()))?;
        let said = |name| answer.headers().get(name).and_then(|value| value.to_str().ok());
        if let Some(location) = said(header::LOCATION).filter(|_| answer.status().is_redirection())
        {
            uri = follow(&uri, location).with_context(|| format!("{host} redirects"))?;
            continue;
        }
        ensure!(answer.status() == 200, "{host} answers {}", answer.status());
        let size_bytes = said(header::CONTENT_LENGTH).and_then(|text| text.parse().ok());
        return Ok((Source::Url(Body::new(answer.into_body())), size_bytes));
    }
    bail!("its source redirects more than {REDIRECTIONS} times")
}

/// Where a redirection leads. A location may leave out the scheme, the host, or the folder.
fn follow(from: &Uri, location: &str) -> anyhow::Result<Uri> {
    let scheme = from.scheme_str().unwrap_or_default();
    let host = from.authority().map_or("", |host| host.as_str());
    let to: Uri = match location {
        _ if location.starts_with("http://") || location.starts_with("https://") => {
            location.parse()
        }
        _ if location.starts_with("//") => format!("{scheme}:{location}").parse(),
        _ if location.starts_with('/') => format!("{scheme}://{host}{location}").parse(),
        _ => {
            let folder = from.path().rsplit_once('/').map_or("", |(folder, _)| folder);
            format!("{scheme}://{host}{folder}/{location}").parse()
        }
    }?;
    ensure!(scheme != "https" || to.scheme_str() == Some("https"), "it leads from https to http");
    Ok(to)
}

/// The innermost cause of an error, which says most.
pub(crate) fn cause(error: &dyn Error) -> anyhow::Error {
    let mut at = error;
    while let Some(source) = at.source() {
        at = source;
    }
    anyhow!("{at}")
}
