//! Lets web pages from the configured origins call the gateway. Browsers send no cookies, because keys are headers.

use std::{convert::Infallible, sync::Arc, time::Duration};

use futures::{TryFutureExt as _, future::BoxFuture};
use http::{Method, StatusCode};
use http_body_util::{Either, Full};
use hyper::body::Incoming;
use tower::{Layer as _, ServiceExt as _, service_fn};
use tower_http::cors::{AllowHeaders, AllowOrigin, Any, CorsLayer};

use crate::api::{
    activity::Activity,
    proxy::{self, Paths, Proxy, Response},
};

/// Returns an origin in the form in which browsers send it, or `*`.
pub fn parse_origin(text: &str) -> Result<String, &'static str> {
    let origin = text.trim_end_matches('/');
    match origin.split_once("://") {
        Some((scheme, host)) if !host.is_empty() && !host.contains(['*', '/', ',', ' ']) => {
            let default_port = if scheme == "https" { ":443" } else { ":80" };
            Ok(origin.strip_suffix(default_port).unwrap_or(origin).to_owned())
        }
        None if origin == "*" => Ok(origin.to_owned()),
        _ => Err(
            "expected a scheme and one host, such as https://app.example.com, or `*` for all origins",
        ),
    }
}

/// Like [`proxy::handle`], but also adds the CORS headers and answers preflight requests.
pub(crate) fn handle(
    proxy: Arc<Proxy>,
    activity: Arc<Activity>,
    paths: Paths,
    request: http::Request<Incoming>,
) -> BoxFuture<'static, Result<Response, Infallible>> {
    let config = proxy.config.clone();
    let is_listed = AllowOrigin::predicate(move |origin, _| {
        let matches = |listed: &str| origin.as_bytes().eq_ignore_ascii_case(listed.as_bytes());
        config.cors_origins.iter().any(|listed| listed == "*" || matches(listed))
    });
    let cors = CorsLayer::new()
        .allow_origin(is_listed)
        .allow_methods([Method::GET, Method::POST, Method::DELETE])
        .allow_headers(AllowHeaders::mirror_request()) // A wildcard would not cover `Authorization`.
        .expose_headers(Any)
        .max_age(Duration::from_secs(7_200));
    // The layer answers a preflight request with the default body, which is `None`.
    let routes = service_fn(move |request| {
        let response = proxy::handle(proxy.clone(), activity.clone(), paths.clone(), request);
        response.map_ok(|response| response.map(Some))
    });
    Box::pin(cors.layer(routes).oneshot(request).map_ok(|mut response| {
        if response.body().is_none() {
            *response.status_mut() = StatusCode::NO_CONTENT;
        }
        response.map(|body| body.unwrap_or_else(|| Either::Left(Full::default())))
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_origin_that_cannot_match_is_an_error() {
        assert_eq!(parse_origin("https://a.test:443/").unwrap(), "https://a.test");
        assert_eq!(parse_origin("http://a.test:8080").unwrap(), "http://a.test:8080");
        for text in ["a.test", "https://*.test", "https://a.test/app", "https://", ""] {
            assert!(parse_origin(text).is_err(), "{text}");
        }
    }
}
