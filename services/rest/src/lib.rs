//! The REST API under `/v1/`, and its OpenAPI description at `/openapi.json`.
//!
//! Handlers translate HTTP requests into gRPC calls, which the server makes on behalf of the caller. This crate has no
//! access to the cluster state and checks no permissions, so authorization, tenant isolation and auditing exist once.

mod api;
mod call;
mod dry_run;
mod error;
mod input;
mod output;
mod page;
mod returned;
mod routes;
mod states;

use axum::{
    Router,
    body::{Body, Bytes},
    http::{HeaderValue, StatusCode, header},
    middleware::map_response,
    response::Response,
    routing::{any, get},
};

pub use call::{Call, Channel, Connect};
pub use error::Error;
pub use output::Download;
pub use routes::{
    invite, invite_by_name, invoice_file, issue_join_token, issue_token, pay, read_job, rotate,
};

/// The OpenAPI description of the routes.
pub fn description() -> serde_json::Value {
    dry_run::with_all_routes().finish().1
}

/// The routes of the API. `connect` opens a gRPC channel for the caller of each request.
pub fn router(connect: Connect) -> Router {
    let (router, description) = dry_run::with_all_routes().finish();
    let description = Bytes::from(format!("{description:#}\n"));
    let describe = async move || ([(header::CONTENT_TYPE, "application/json")], description);
    let not_found = async |body: Body| {
        let _ = api::read(body).await;
        Error::new(StatusCode::NOT_FOUND, "no_such_path", "no such path; see /openapi.json")
    };
    let not_allowed = async |body: Body| {
        let _ = api::read(body).await;
        let message = "this path does not support the method; see the Allow header";
        Error::new(StatusCode::METHOD_NOT_ALLOWED, "method_not_allowed", message)
    };
    router
        .route("/openapi.json", get(describe))
        .route("/v1/", any(not_found))
        .route("/v1/{*path}", any(not_found))
        .method_not_allowed_fallback(not_allowed)
        .layer(map_response(add_headers))
        .with_state(connect)
}

/// Responses contain text that users wrote, and they depend on the caller.
async fn add_headers(mut response: Response) -> Response {
    let headers = response.headers_mut();
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// Private items that `tests/it` checks.
#[doc(hidden)]
pub mod internals {
    pub use crate::output::text;
}
