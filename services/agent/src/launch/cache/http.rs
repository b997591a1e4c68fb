//! Sends the HTTP requests of downloads, including redirects, tokens and retries.
//!
//! Downloads honor the agent's `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY`, except from loopback addresses. Errors name
//! only the host, because the rest of a URL may contain a signature.

use std::{
    collections::{BTreeMap, HashMap},
    error::Error,
    net::IpAddr,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, SystemTime},
};

use anyhow::{Context, anyhow, bail, ensure};
use axum::body::Bytes;
use reqwest::{
    Client, Response, StatusCode, Url,
    header::{self, AsHeaderName, HeaderMap, HeaderValue},
    redirect::Policy,
};
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// A request fails if the source sends nothing for this long.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Model hubs redirect to a mirror.
const MAX_REDIRECTS: usize = 10;
/// A download fails after this many consecutive attempts that make no progress.
pub(super) const MAX_ATTEMPTS: u32 = 4;
/// An instance occupies GPUs while it waits, so it fails instead of waiting longer for `Retry-After`.
const MAX_WAIT: Duration = Duration::from_secs(300);
/// A longer `Retry-After` is shortened to this, so that one bad response cannot disable a source for days.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(3600);

/// A failure that a retry may resolve.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Transient(pub(super) String);

/// A timeout or a server error. It is retried like [`Transient`], and is the only failure that permits an older copy.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Outage(String);

/// Status 400, with which the Hugging Face Hub's CDN rejects a request for a whole file that is too large.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct BadRequest(String);

/// The state that all downloads of an agent share.
#[derive(Clone)]
pub(super) struct Network {
    pub(super) idle_timeout: Duration,
    /// The pause before the first retry. It doubles with each failure.
    pub(super) pause: Duration,
    /// The origins that sent `Retry-After`, and when they accept requests again.
    busy_until: Arc<Mutex<HashMap<String, Instant>>>,
}

impl Default for Network {
    fn default() -> Self {
        let pause = Duration::from_millis(250);
        Network { idle_timeout: IDLE_TIMEOUT, pause, busy_until: Arc::default() }
    }
}

/// The requests for one cache entry.
pub(super) struct Session {
    network: Network,
    /// The only origin that receives the token.
    origin: String,
    authorization: Option<HeaderValue>,
    /// Keyed by whether the host is a loopback address, and whether the scheme is plain HTTP.
    clients: Mutex<BTreeMap<(bool, bool), Client>>,
}

impl Session {
    pub(super) fn new(network: &Network, source: &Url, token: &str) -> anyhow::Result<Session> {
        let token = Some(token.trim()).filter(|token| !token.is_empty());
        let value = token.map(|token| HeaderValue::from_str(&format!("Bearer {token}")));
        let mut authorization = value.transpose().ok().context(
            "the secret that `token_secret` names contains a line break or a control character",
        )?;
        authorization.iter_mut().for_each(|value| value.set_sensitive(true));
        let (network, origin) = (network.clone(), origin(source));
        Ok(Session { network, origin, authorization, clients: Mutex::default() })
    }

    /// Returns a response with status 200 or, if `headers` request a range, 206 or 416.
    ///
    /// Redirects are followed here rather than in reqwest, so that each request has its own proxy decision and
    /// credentials, no `Referer`, and an error that names the host that failed.
    pub(super) async fn get(&self, url: &Url, headers: HeaderMap) -> anyhow::Result<Response> {
        let mut url = url.clone();
        for _ in 0..=MAX_REDIRECTS {
            // reqwest would send these in an `Authorization` header.
            let _ = (url.set_username(""), url.set_password(None));
            let host = url.host_str().unwrap_or_default().to_owned();
            self.wait_for(&url, &host).await?;
            let mut request = self.client(&url)?.get(url.clone()).headers(headers.clone());
            request = request.header(header::ACCEPT_ENCODING, "identity");
            if let Some(value) = self.authorization_for(&url) {
                request = request.header(header::AUTHORIZATION, value);
            }
            let response = self.in_time(request.send()).await.context(host.clone())?;
            let (status, location) =
                (response.status(), text(response.headers(), header::LOCATION));
            if status.is_redirection() && !location.is_empty() {
                let to = follow(&url, location);
                url = to.with_context(|| format!("invalid redirect from {host}"))?;
                continue;
            }
            let is_range = matches!(status.as_u16(), 206 | 416);
            if status == StatusCode::OK || is_range && headers.contains_key(header::RANGE) {
                return Ok(response);
            }
            return Err(self.failure(&url, &host, &response));
        }
        bail!("the source redirected more than {MAX_REDIRECTS} times")
    }

    /// Reads the next part of the body, or `None` at the end.
    pub(super) async fn chunk(&self, response: &mut Response) -> anyhow::Result<Option<Bytes>> {
        self.in_time(response.chunk()).await.context("the download was interrupted")
    }

    /// Pauses before the next attempt, or returns the error if there should be none. `failures` includes this one.
    pub(super) async fn retry(&self, error: anyhow::Error, failures: u32) -> anyhow::Result<()> {
        if !(error.is::<Transient>() || error.is::<Outage>()) || failures >= MAX_ATTEMPTS {
            return Err(error);
        }
        tracing::warn!(error = format!("{error:#}"), "retrying a download");
        sleep(self.network.pause * (1 << failures.saturating_sub(1))).await;
        Ok(())
    }

    fn authorization_for(&self, url: &Url) -> Option<HeaderValue> {
        self.authorization.clone().filter(|_| origin(url) == self.origin)
    }

    async fn in_time<T>(
        &self,
        work: impl Future<Output = reqwest::Result<T>>,
    ) -> anyhow::Result<T> {
        let limit = self.network.idle_timeout;
        match timeout(limit, work).await {
            Ok(Ok(done)) => Ok(done),
            Ok(Err(error)) if error.is_timeout() => bail!(Outage(redacted(error).to_string())),
            Ok(Err(error)) => bail!(Transient(redacted(error).to_string())),
            Err(_) => {
                bail!(Outage(format!("the source sent no data for {} s", limit.as_secs_f32())))
            }
        }
    }

    /// Honors an earlier `Retry-After`, even if another task received it.
    async fn wait_for(&self, url: &Url, host: &str) -> anyhow::Result<()> {
        let until = {
            let mut busy = self.network.busy_until.lock().unwrap_or_else(PoisonError::into_inner);
            busy.retain(|_, until| *until > Instant::now());
            busy.get(&origin(url)).copied()
        };
        let Some(until) = until else { return Ok(()) };
        let wait = until.saturating_duration_since(Instant::now());
        ensure!(
            wait <= MAX_WAIT,
            "{host} is overloaded or rate limited, and accepts no requests for {} s",
            wait.as_secs()
        );
        sleep_until(until).await;
        Ok(())
    }

    fn failure(&self, url: &Url, host: &str, response: &Response) -> anyhow::Error {
        let (status, headers) = (response.status(), response.headers());
        let message = format!("{host} returned {status}");
        if status.is_server_error() || matches!(status.as_u16(), 408 | 429) {
            if let Some(wait) = retry_after(headers, SystemTime::now()) {
                let busy = self.network.busy_until.lock();
                let until = Instant::now() + wait.min(MAX_RETRY_AFTER);
                busy.unwrap_or_else(PoisonError::into_inner).insert(origin(url), until);
            }
            return match status {
                StatusCode::TOO_MANY_REQUESTS => Transient(message).into(),
                _ => Outage(message).into(),
            };
        }
        if status == StatusCode::BAD_REQUEST {
            return BadRequest(message).into();
        }
        let has_token = self.authorization.is_some();
        let hint = match (text(headers, "x-error-code"), status.as_u16()) {
            ("RevisionNotFound", _) => "; the repository has no such branch, tag or commit",
            ("GatedRepo", _) => {
                "; the repository is gated, so accept its terms and set `token_secret` to a token \
                 of that account"
            }
            (_, 401 | 403) if origin(url) != self.origin => "",
            (_, 401 | 403) if has_token => "; check `from` and the token in `token_secret`",
            (_, 401) => "; check `from`, and set `token_secret` if the source requires a token",
            _ => "",
        };
        anyhow!("{message}{hint}")
    }

    fn client(&self, url: &Url) -> anyhow::Result<Client> {
        let kind = (is_loopback(url), url.scheme() == "http");
        let mut clients = self.clients.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(client) = clients.get(&kind) {
            return Ok(client.clone());
        }
        Ok(clients.entry(kind).or_insert(new_client(url)?).clone())
    }
}

/// Plain HTTP works on a node without CA certificates.
fn new_client(url: &Url) -> anyhow::Result<Client> {
    let builder = || {
        // HTTP/2 would put the concurrent downloads of a repository on one TCP connection.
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

fn origin(url: &Url) -> String {
    url.origin().ascii_serialization()
}

fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// The value of a header. It is empty if the header is absent or is not ASCII.
pub(super) fn text(headers: &HeaderMap, name: impl AsHeaderName) -> &str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// The value for `If-Range`, which must not be a weak entity tag.
pub(super) fn validator(headers: &HeaderMap) -> &str {
    match text(headers, header::ETAG) {
        "" => text(headers, header::LAST_MODIFIED),
        tag if tag.starts_with("W/") => "",
        tag => tag,
    }
}

/// The first position and the total in the `Content-Range` header.
pub(super) fn content_range(headers: &HeaderMap) -> Option<(u64, u64)> {
    parse_range(text(headers, header::CONTENT_RANGE))
}

/// Parses `bytes FIRST-LAST/TOTAL` into the first position and the total.
pub(super) fn parse_range(value: &str) -> Option<(u64, u64)> {
    let (range, total) = value.strip_prefix("bytes ")?.split_once('/')?;
    let (first, last) = range.split_once('-')?;
    let [first, last, total] = [first, last, total].map(|number| number.parse::<u64>().ok());
    (first? <= last? && last? < total?).then_some((first?, total?))
}

/// Reads `Retry-After`, or else the Hugging Face Hub's `RateLimit: "api";r=0;t=55`.
pub(super) fn retry_after(headers: &HeaderMap, now: SystemTime) -> Option<Duration> {
    let seconds = |text: &str| text.parse().ok().map(Duration::from_secs);
    let value = text(headers, header::RETRY_AFTER);
    if let Ok(until) = httpdate::parse_http_date(value) {
        // The source's clock may differ from this node's.
        let now = httpdate::parse_http_date(text(headers, header::DATE)).unwrap_or(now);
        return until.duration_since(now).ok();
    }
    seconds(value).or_else(|| {
        let mut fields = text(headers, "ratelimit").split([';', ',']).map(str::trim);
        fields.find(|field| *field == "r=0")?;
        seconds(fields.next()?.strip_prefix("t=")?)
    })
}

/// Resolves the target of a redirect or of a link, which may be relative.
pub(super) fn follow(from: &Url, location: &str) -> anyhow::Result<Url> {
    let to = from.join(location)?;
    ensure!(matches!(to.scheme(), "http" | "https"), "it is not an HTTP URL");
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
