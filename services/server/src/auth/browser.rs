//! Prevents web pages from using the REST API or the console with the permissions of the browser's user.
//!
//! A browser supplies two kinds of credentials without the user's consent: a loopback address, which has all
//! permissions on a cluster without TLS, and an installed client certificate. It never supplies a bearer token, so
//! requests with a token skip these checks.

use std::net::IpAddr;

use rowen_api::REASON_KEY;
use tonic::{
    Status,
    codegen::http::{Request, header, uri::Authority},
    metadata::MetadataValue,
};

/// The content types that a page can send to another origin without a CORS preflight, which Rowen never grants.
const FORM_TYPES: [&str; 4] =
    ["", "text/plain", "application/x-www-form-urlencoded", "multipart/form-data"];

fn value<B>(request: &Request<B>, name: impl header::AsHeaderName) -> Option<&str> {
    request.headers().get(name).map(|value| value.to_str().unwrap_or_default())
}

/// The origin that the request is addressed to.
fn own_origin<B>(request: &Request<B>, is_secure: bool) -> Result<String, Status> {
    let host = request.uri().authority().map(Authority::as_str).or(value(request, header::HOST));
    let host = host.unwrap_or_default();
    // With DNS rebinding, a page reaches this machine under its own domain name. TLS prevents that by itself.
    if !is_secure && !is_fixed(host) {
        return Err(denied(
            "host_not_allowed",
            "a replica without TLS accepts only localhost or an IP address in the Host header; use one, or send a token",
        ));
    }
    Ok(format!("{}://{host}", if is_secure { "https" } else { "http" }))
}

/// Accepts a form only from the console's own pages. A proxy can change the host, but not `Sec-Fetch-Site`.
pub(super) fn check_console<B>(request: &Request<B>, is_secure: bool) -> Result<(), Status> {
    let own_origin = own_origin(request, is_secure)?;
    let is_own = match value(request, "sec-fetch-site") {
        Some(site) => site == "same-origin",
        None => value(request, header::ORIGIN)
            .is_some_and(|origin| origin.eq_ignore_ascii_case(&own_origin)),
    };
    match is_own || request.method().is_safe() {
        true => Ok(()),
        false => {
            Err(denied("origin_not_allowed", "the console accepts forms only from its own pages"))
        }
    }
}

/// Checks a REST request that has no token.
pub(super) fn check<B>(request: &Request<B>, is_secure: bool) -> Result<(), Status> {
    let header = |name| value(request, name);
    let own_origin = own_origin(request, is_secure)?;
    if header(header::ORIGIN).is_some_and(|origin| !origin.eq_ignore_ascii_case(&own_origin)) {
        return Err(denied("origin_not_allowed", "cross-origin requests require a token"));
    }
    let content_type = header(header::CONTENT_TYPE).unwrap_or_default();
    let content_type = content_type.split([';', ',']).next().unwrap_or_default().trim();
    let is_form = FORM_TYPES.iter().any(|form| content_type.eq_ignore_ascii_case(form));
    // A page cannot send DELETE without a preflight, and generated clients send it without a content type.
    if !request.method().is_safe() && request.method() != "DELETE" && is_form {
        return Err(denied(
            "content_type_required",
            "a write without a token requires the header `Content-Type: application/json`, or the type of the uploaded file",
        ));
    }
    Ok(())
}

/// Whether DNS cannot change the machine that `host` names.
fn is_fixed(host: &str) -> bool {
    let Ok(authority) = host.parse::<Authority>() else { return false };
    let name = authority.host().trim_matches(['[', ']']);
    name.eq_ignore_ascii_case("localhost") || name.parse::<IpAddr>().is_ok()
}

fn denied(code: &'static str, message: &str) -> Status {
    let mut status = Status::permission_denied(message);
    status.metadata_mut().insert(REASON_KEY, MetadataValue::from_static(code));
    status
}

#[cfg(test)]
mod tests {
    use super::*;

    fn code(method: &str, is_secure: bool, headers: &[(&str, &str)]) -> String {
        let request = Request::builder().method(method).uri("/v1/jobs");
        let request = headers.iter().fold(request, |request, (k, v)| request.header(*k, *v));
        match check(&request.body(()).unwrap(), is_secure) {
            Ok(()) => "ok".into(),
            Err(status) => status.metadata().get(REASON_KEY).unwrap().to_str().unwrap().into(),
        }
    }

    #[test]
    fn a_rebound_domain_is_rejected_without_tls() {
        for host in ["localhost:7077", "LOCALHOST", "127.0.0.1:7077", "[::1]:7077"] {
            assert_eq!(code("GET", false, &[("host", host)]), "ok", "{host}");
        }
        for host in ["page.example:7077", "localhost.example", "127.0.0.1.example", ""] {
            assert_eq!(code("GET", false, &[("host", host)]), "host_not_allowed", "{host}");
        }
        assert_eq!(code("GET", true, &[("host", "rowen.example")]), "ok");
    }

    #[test]
    fn another_origin_is_rejected() {
        let from = |origin| code("GET", false, &[("host", "localhost:7077"), ("origin", origin)]);
        assert_eq!(from("http://localhost:7077"), "ok");
        for origin in ["http://localhost:8888", "https://page.example", "null"] {
            assert_eq!(from(origin), "origin_not_allowed", "{origin}");
        }
    }

    #[test]
    fn the_console_accepts_only_its_own_forms() {
        let accepts = |method: &str, name: &str, value: &str| {
            let request = Request::builder()
                .method(method)
                .header("host", "localhost:7077")
                .header(name, value);
            check_console(&request.body(()).unwrap(), false).is_ok()
        };
        assert!(
            accepts("POST", "sec-fetch-site", "same-origin")
                && accepts("GET", "sec-fetch-site", "cross-site")
        );
        assert!(accepts("POST", "origin", "http://localhost:7077"));
        for (name, value) in [
            ("sec-fetch-site", "same-site"),
            ("origin", "http://localhost:8888"),
            ("cookie", "a=b"),
        ] {
            assert!(!accepts("POST", name, value), "{name}");
        }
    }

    #[test]
    fn a_form_cannot_write() {
        let host = ("host", "rowen.example");
        assert_eq!(code("POST", true, &[host]), "content_type_required");
        let typed = |kind| code("POST", true, &[host, ("content-type", kind)]);
        for kind in ["Text/Plain; a=application/json", "multipart/form-data; boundary=x"] {
            assert_eq!(typed(kind), "content_type_required", "{kind}");
        }
        assert_eq!(typed("application/json; charset=utf-8"), "ok");
    }
}
