//! The web console under `/console/`.
//!
//! Pages are rendered on the server. Like the REST API, the console makes gRPC calls on behalf of its caller, so
//! the server decides what each caller can see and do, and rejects requests from other sites. Calls to a gateway use
//! an API key that the caller provides.

mod draw;
mod form;
mod gateway;
mod layout;
mod live;
mod pages;
mod sign_in;
mod terminal;
mod visit;
mod widgets;

use std::sync::Arc;

use axum::{
    Router,
    extract::{Request, State},
    http::{HeaderValue, StatusCode, header},
    middleware::map_response,
    response::{IntoResponse as _, Redirect, Response},
    routing::get,
};
use rowen_rest::{Connect, Error};

use crate::visit::{Reply, Result, Visit};

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      form-action 'self'; base-uri 'none'; frame-ancestors 'none'";
/// A form can contain a batch script, and percent-encoding can triple its size.
const MAX_FORM_BYTES: usize = 4 << 20;
/// Callers who are not signed in send only sign-in forms.
const MAX_SIGN_IN_BYTES: usize = 16 << 10;

struct Console {
    connect: Connect,
    renderer: live::Renderer,
    provider: sign_in::ProviderCache,
    terminals: terminal::Terminals,
}

/// The routes of the console. `connect` opens a gRPC channel for the caller of each request.
pub fn router(connect: Connect) -> Router {
    let console = Console {
        connect,
        renderer: Default::default(),
        provider: Default::default(),
        terminals: Default::default(),
    };
    let home = get(async || Redirect::to("/console/"));
    let mut router = Router::new()
        .route("/", home.clone())
        .route("/console", home)
        .route("/favicon.ico", get(async || Redirect::to("/console/static/icon.svg")))
        .route("/console/", get(handle))
        .route("/console/{*path}", get(handle).post(handle));
    for (name, kind, text) in layout::ASSETS {
        let headers = [(header::CONTENT_TYPE, kind), (header::CACHE_CONTROL, "max-age=86400")];
        router =
            router.route(&format!("/console/static/{name}"), get(async move || (headers, text)));
    }
    router.layer(map_response(add_headers)).with_state(Arc::new(console))
}

async fn add_headers(mut response: Response) -> Response {
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(header::REFERRER_POLICY, HeaderValue::from_static("same-origin"));
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    response
}

async fn handle(State(console): State<Arc<Console>>, request: Request) -> Response {
    let (parts, body) = request.into_parts();
    let mut visit = match Visit::open(&console.connect, parts).await {
        Ok(visit) => visit,
        Err(error) => return layout::error(None, &error),
    };
    let reply = async {
        if visit.is_post() {
            if visit.ended.is_some()
                && !visit.segments().iter().any(|first| first.starts_with("sign-"))
            {
                return sign_in::redirect(&visit);
            }
            let limit = if visit.is_signed_in() { MAX_FORM_BYTES } else { MAX_SIGN_IN_BYTES };
            let form = axum::body::to_bytes(body, limit).await.map_err(|_| {
                Error::new(
                    StatusCode::PAYLOAD_TOO_LARGE,
                    "too_large",
                    format!("the form exceeds {limit} bytes"),
                )
            })?;
            visit.read_form(&form).await?;
        }
        Box::pin(route(&console, &visit)).await
    };
    match reply.await {
        Ok(Reply::Page(page)) => layout::page(Some(&visit), &page),
        Ok(Reply::Other(response)) => response,
        Err(error) => layout::error(Some(&visit), &error),
    }
}

async fn route(console: &Arc<Console>, visit: &Visit) -> Result<Reply> {
    let is_post = visit.is_post();
    match &visit.segments()[..] {
        ["sign-in"] if is_post => sign_in::submit(console, visit).await,
        ["sign-in"] => Ok(sign_in::form(visit, None).await?.into()),
        ["sign-out"] if is_post => sign_in::sign_out(visit).await,
        ["events"] if !is_post => {
            Ok(Reply::Other(live::events(console.clone(), visit).into_response()))
        }
        _ if !visit.is_signed_in() => sign_in::redirect(visit),
        ["jobs", id, "terminal"] if is_post => console.terminals.open(visit, id).await,
        ["terminals", id] if is_post => console.terminals.send(visit, id).await,
        _ => pages::serve(visit).await,
    }
}

/// Private items that `tests/it` checks.
#[doc(hidden)]
pub mod internals {
    pub use crate::{
        draw::plots::{Part, Series, lines, round_up},
        terminal::screen::{SCROLLBACK_ROWS, Screen},
        visit::{own_target, segments, url},
        widgets::{event_text, money, sentence},
    };
}
