//! Lets web pages from the configured origins call the gateway. Browsers send no cookies, because keys are headers.

use http::{HeaderMap, HeaderValue, header};

/// Adds the response headers for the request's origin. Returns whether the origin is allowed.
pub(crate) fn allow(origins: &[String], request: &HeaderMap, response: &mut HeaderMap) -> bool {
    if origins.is_empty() {
        return false;
    }
    response.insert(header::VARY, HeaderValue::from_static("origin"));
    let is_listed = |origin: &&HeaderValue| {
        let matches = |listed: &str| origin.as_bytes().eq_ignore_ascii_case(listed.as_bytes());
        origins.iter().any(|listed| listed == "*" || matches(listed.trim_end_matches('/')))
    };
    let Some(origin) = request.get(header::ORIGIN).filter(is_listed) else { return false };
    response.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
    response.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static("*"));
    true
}

/// Adds the headers that answer a preflight request.
pub(crate) fn preflight(request: &HeaderMap, response: &mut HeaderMap) {
    response.insert(header::ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static("GET, POST"));
    response.insert(header::ACCESS_CONTROL_MAX_AGE, HeaderValue::from_static("7200"));
    // A wildcard would not cover `Authorization`.
    if let Some(names) = request.get(header::ACCESS_CONTROL_REQUEST_HEADERS) {
        response.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, names.clone());
    }
}
