//! One request to the console: who makes it, its path and fields, and the reply.

use std::convert::Infallible;

use axum::{
    body::Body,
    http::{HeaderValue, StatusCode, header, request::Parts},
    response::{IntoResponse as _, Redirect, Response},
};
use futures::{Stream, StreamExt as _};
use maud::Markup;
use rowen_api::v1;
use rowen_rest::{Call, Connect, Error};
use serde_json::Value;

pub(crate) type Result<T> = std::result::Result<T, Error>;

/// The cookie that holds the caller's token.
pub(crate) const COOKIE: &str = "rowen_console";

pub(crate) const SUSPENDED: &str = "your account is suspended or closed; contact the operator";

#[derive(Clone)]
pub(crate) struct Visit {
    pub(crate) call: Call,
    pub(crate) connect: Connect,
    pub(crate) who: v1::WhoAmIResponse,
    pub(crate) parts: Parts,
    /// The path and query of the page, such as `/console/jobs?state=queued`.
    pub(crate) target: String,
    /// Why the browser's cookie no longer signs it in.
    pub(crate) ended: Option<&'static str>,
    /// The fields of the form, or else the parameters of the query.
    fields: Vec<(String, String)>,
}

pub(crate) struct Page {
    pub(crate) title: String,
    pub(crate) body: Markup,
    pub(crate) status: StatusCode,
    /// Whether the elements with a `data-live` attribute follow the cluster.
    pub(crate) is_live: bool,
}

pub(crate) enum Reply {
    Page(Page),
    Other(Response),
}

impl Page {
    pub(crate) fn new(title: impl Into<String>, body: Markup) -> Page {
        Page { title: title.into(), body, status: StatusCode::OK, is_live: false }
    }

    pub(crate) fn live(title: impl Into<String>, body: Markup) -> Page {
        Page { is_live: true, ..Page::new(title, body) }
    }
}

impl From<Page> for Reply {
    fn from(page: Page) -> Reply {
        Reply::Page(page)
    }
}

impl Reply {
    /// A response that the page's script reads line by line, as it arrives.
    pub(crate) fn json_lines(values: impl Stream<Item = Value> + Send + 'static) -> Reply {
        let body = Body::from_stream(values.map(|value| Ok::<_, Infallible>(format!("{value}\n"))));
        Reply::Other(
            ([("content-type", "application/x-ndjson"), ("x-accel-buffering", "no")], body)
                .into_response(),
        )
    }

    pub(crate) fn redirect(target: &str) -> Reply {
        Reply::Other(Redirect::to(own_target(target)).into_response())
    }
}

/// Replaces a target outside the console with its first page.
pub fn own_target(target: &str) -> &str {
    let is_own =
        target.starts_with("/console/") && target.bytes().all(|byte| byte.is_ascii_graphic());
    if is_own { target } else { "/console/" }
}

/// A URL below `/console/`. Empty parameters are omitted.
pub fn url(segments: &[&str], parameters: &[(&str, &str)]) -> String {
    let encode = |text: &&str| form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>();
    let path = segments.iter().map(encode).collect::<Vec<_>>().join("/");
    let given = parameters.iter().filter(|(_, value)| !value.is_empty());
    match form_urlencoded::Serializer::new(String::new()).extend_pairs(given).finish() {
        query if query.is_empty() => format!("/console/{path}"),
        query => format!("/console/{path}?{query}"),
    }
}

pub(crate) fn random_hex<const BYTES: usize>() -> Result<String> {
    let mut bytes = [0; BYTES];
    getrandom::fill(&mut bytes).map_err(Error::internal)?;
    Ok(hex::encode(bytes))
}

fn decode(text: &[u8]) -> Vec<(String, String)> {
    form_urlencoded::parse(text).into_owned().collect()
}

impl Visit {
    pub(crate) async fn open(connect: &Connect, mut parts: Parts) -> Result<Visit> {
        let cookies =
            parts.headers.get_all(header::COOKIE).iter().filter_map(|value| value.to_str().ok());
        let mut cookies =
            cookies.flat_map(|all| all.split(';')).filter_map(|one| one.trim().split_once('='));
        let token = cookies.find(|(name, _)| *name == COOKIE).map(|(_, token)| token.to_owned());
        let target = parts.uri.path_and_query().map(ToString::to_string).unwrap_or_default();
        let mut ended = None;
        if let Some(token) = token {
            let visit = Visit::with_token(connect, parts.clone(), &token, &target).await?;
            // Browsers share cookies between ports, so the token may be from another cluster on the same host.
            if visit.is_signed_in() {
                return Ok(visit);
            } else if visit.who.is_suspended {
                return Ok(Visit { ended: Some(SUSPENDED), ..visit });
            }
            ended = Some("your session has ended");
        }
        let call = Call::new(connect, &mut parts, &[]).await?;
        let visit = Visit::identify(connect, call, parts, &target).await?;
        Ok(Visit { ended: ended.filter(|_| !visit.is_signed_in()), ..visit })
    }

    pub(crate) async fn with_token(
        connect: &Connect,
        mut parts: Parts,
        token: &str,
        target: &str,
    ) -> Result<Visit> {
        let value = HeaderValue::try_from(format!("Bearer {token}"));
        parts
            .headers
            .insert(header::AUTHORIZATION, value.map_err(|error| Error::invalid("token", error))?);
        let call = Call::new(connect, &mut parts, &[]).await?;
        Visit::identify(connect, call, parts, target).await
    }

    /// The same caller on another page, with the permissions that the caller has now.
    pub(crate) async fn revisit(&self, target: &str) -> Result<Visit> {
        Visit::identify(&self.connect, self.call.clone(), self.parts.clone(), target).await
    }

    async fn identify(connect: &Connect, call: Call, parts: Parts, target: &str) -> Result<Visit> {
        let who = call.access().who_am_i(v1::WhoAmIRequest {}).await?.into_inner();
        let fields = decode(target.split_once('?').map_or("", |(_, query)| query).as_bytes());
        Ok(Visit {
            call,
            connect: connect.clone(),
            who,
            parts,
            target: target.to_owned(),
            ended: None,
            fields,
        })
    }

    /// A form with a `once` field takes effect once, however often the browser sends it.
    pub(crate) async fn read_form(&mut self, body: &[u8]) -> Result<()> {
        self.fields = decode(body);
        if !self.field("once").is_empty() {
            let key = hex::encode(&<sha2::Sha256 as sha2::Digest>::digest(body)[..16]);
            self.parts.headers.insert("idempotency-key", key.try_into().map_err(Error::internal)?);
            self.call = Call::new(&self.connect, &mut self.parts, body).await?;
        }
        Ok(())
    }

    /// The `once` field for the next form. The cluster remembers rejections, so the value is kept only if the outcome
    /// of this request is unknown.
    pub(crate) fn next_once(&self, error: Option<&Error>) -> Result<String> {
        match error.is_some_and(|error| error.status().is_server_error()) {
            true => Ok(self.field("once").to_owned()),
            false => random_hex::<16>(),
        }
    }

    pub(crate) fn is_post(&self) -> bool {
        !self.parts.method.is_safe()
    }

    /// The parts of the path after `/console/`. Names in paths contain no characters that need encoding.
    pub(crate) fn segments(&self) -> Vec<&str> {
        segments(&self.target)
    }

    pub(crate) fn token(&self) -> Option<&str> {
        self.parts.headers.get(header::AUTHORIZATION)?.to_str().ok()?.strip_prefix("Bearer ")
    }

    /// The scheme and the host at which the browser has sent a form.
    pub(crate) fn origin(&self) -> &str {
        self.parts
            .headers
            .get(header::ORIGIN)
            .and_then(|origin| origin.to_str().ok())
            .unwrap_or_default()
    }

    /// The page of the console from which the request came.
    pub(crate) fn referrer(&self) -> Option<&str> {
        let url = self.parts.headers.get(header::REFERER)?.to_str().ok()?;
        Some(own_target(&url[url.find("/console/")?..]))
    }

    pub(crate) fn is_signed_in(&self) -> bool {
        !self.who.rights.is_empty()
    }

    pub(crate) fn may(&self, right: &str) -> bool {
        self.who.rights.iter().any(|own| own == right)
    }

    pub(crate) fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.fields.iter().filter(move |(own, _)| own == name).map(|(_, value)| value.as_str())
    }

    /// The value of a field without surrounding space, or an empty string.
    pub(crate) fn field(&self, name: &str) -> &str {
        self.fields.iter().find(|(own, _)| own == name).map_or("", |(_, value)| value.trim())
    }

    /// Parses a field. An empty field is absent.
    pub(crate) fn parsed<T, E: std::fmt::Display>(
        &self,
        name: &str,
        parse: impl FnOnce(&str) -> std::result::Result<T, E>,
    ) -> Result<Option<T>> {
        let text = Some(self.field(name)).filter(|text| !text.is_empty());
        text.map(parse).transpose().map_err(|problem| Error::invalid(name, problem))
    }

    /// Parses a whole number. An empty field is absent.
    pub(crate) fn count(&self, name: &str) -> Result<Option<u32>> {
        self.parsed(name, rowen_spec::whole)
    }

    /// This page's URL with one parameter replaced.
    pub(crate) fn url_with(&self, name: &str, value: &str) -> String {
        let others = self.fields.iter().filter(|(own, _)| own != name);
        let fields: Vec<_> =
            others.map(|(name, value)| (&**name, &**value)).chain([(name, value)]).collect();
        url(&self.segments(), &fields)
    }
}

/// An empty segment inside the path is kept, so that the next segment cannot take the place of an empty ID.
pub fn segments(target: &str) -> Vec<&str> {
    let path = target.split('?').next().unwrap_or_default();
    path.trim_end_matches('/').split('/').skip(2).collect()
}
