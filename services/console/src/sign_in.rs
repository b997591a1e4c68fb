//! Signs a browser in with a token, a one-time link, an invitation or the identity provider, and signs it out.
//!
//! Each way ends with a Rowen token in a cookie, so every replica accepts the session. The provider is used through the
//! device flow, as in `rowen login`, and therefore needs no redirect URL for each replica.

use axum::{
    http::{StatusCode, header},
    response::{IntoResponse as _, Redirect, Response},
};
use maud::html;
use rowen_api::{CONSOLE_TOKEN_PREFIX, INVITATION_PREFIX, v1};
use rowen_login::{DeviceCode, LoginError, Poll, Provider, Settings};
use rowen_rest::Error;
use sha2::{Digest as _, Sha256};
use tokio::sync::{Mutex, OnceCell};

use crate::{
    Console,
    visit::{COOKIE, Page, Reply, Result, Visit, own_target, random_hex, url},
    widgets::{action, copyable, hidden, link_button, prose, sentence},
};

/// The lock lets callers who are not signed in cause only one request to the provider at a time.
pub(crate) type ProviderCache = OnceCell<Mutex<Provider>>;

pub(crate) fn redirect(visit: &Visit) -> Reply {
    let next = if visit.parts.method.is_safe() { &visit.target } else { "" };
    Reply::redirect(&url(&["sign-in"], &[("next", next)]))
}

pub(crate) async fn form(visit: &Visit, problem: Option<&str>) -> Result<Page> {
    let login = visit.call.access().get_login(v1::GetLoginRequest {}).await?.into_inner();
    let next = hidden("next", visit.field("next"));
    let body = html! {
        section.card.narrow {
            h1 { "Sign in" }
            @if let Some(problem) = problem { p.notice.bad role="alert" { (prose(&sentence(problem))) } }
            // Opening a link must not use it up, because chat programs fetch links to preview them.
            @if problem.is_none() && !visit.field("code").is_empty() {
                @if is_invited(visit) {
                    p { "You have been invited to rent GPUs and call models on this cluster. This link works once." }
                } @else {
                    p { "Continue only if you created this link with " code { "rowen console" } "." }
                }
                form method="post" action="/console/sign-in" {
                    (hidden("code", visit.field("code")))
                    button.primary name="with" value="link" autofocus { "Continue" }
                }
            } @else {
                @if !login.issuer.is_empty() {
                    form method="post" action="/console/sign-in" {
                        (next)
                        button.primary name="with" value="provider" { "Sign in with your organization" }
                    }
                    hr;
                }
                form.stack method="post" action="/console/sign-in" {
                    (next)
                    label { "Access token" input type="password" name="token" autocomplete="off" required; }
                    button.primary[login.issuer.is_empty()] name="with" value="token" { "Sign in with the token" }
                }
                p.muted { "If the command line already works for you, run " code { "rowen console" } " to get a link." }
            }
        }
    };
    Ok(Page::new("Sign in", body))
}

pub(crate) async fn submit(console: &Console, visit: &Visit) -> Result<Reply> {
    match attempt(console, visit).await {
        Err(error) if error.status().is_client_error() => {
            Ok(Page { status: error.status(), ..form(visit, Some(error.message())).await? }.into())
        }
        reply => reply,
    }
}

fn is_invited(visit: &Visit) -> bool {
    visit.field("code").starts_with(INVITATION_PREFIX)
}

fn denied(message: impl Into<String>) -> Error {
    Error::new(StatusCode::FORBIDDEN, "sign_in_failed", message)
}

async fn attempt(console: &Console, visit: &Visit) -> Result<Reply> {
    let failed = |error: LoginError| denied(error.to_string());
    let token = match visit.field("with") {
        "link" => {
            let link = v1::Link { code: visit.field("code").to_owned() };
            visit.call.console().redeem_link(link).await?.into_inner().token
        }
        "provider" => {
            let code =
                provider(console, visit).await?.lock().await.begin().await.map_err(failed)?;
            return waiting(visit, &code);
        }
        "device" => {
            let code = serde_json::from_str(visit.field("device"));
            let mut code: DeviceCode = code.map_err(|error| Error::invalid("device", error))?;
            let poll = provider(console, visit)
                .await?
                .lock()
                .await
                .poll(&mut code)
                .await
                .map_err(failed)?;
            let Poll::Done(tokens) = poll else { return waiting(visit, &code) };
            let token = format!("{CONSOLE_TOKEN_PREFIX}{}", random_hex::<32>()?);
            let request = v1::LoginRequest {
                request: None,
                id_token: tokens.id_token,
                access_token: tokens.access_token,
                secret_sha256: Sha256::digest(&token).to_vec(),
            };
            visit.call.access().login(request).await?;
            token
        }
        _ => visit.field("token").to_owned(),
    };
    let is_plain = token.bytes().all(|byte| byte.is_ascii_graphic() && !b";,\"\\".contains(&byte));
    if !is_plain || !is_known(console, visit, &token).await? {
        return Err(denied("the token is unknown or has expired; ask an operator for a new one"));
    }
    if is_invited(visit) {
        let guest = Visit::with_token(&console.connect, visit.parts.clone(), &token, "").await?;
        return Ok(with_cookie(
            visit,
            crate::layout::page(Some(&guest), &welcome(&guest, &token)),
            &token,
        ));
    }
    Ok(with_cookie(visit, Redirect::to(own_target(visit.field("next"))).into_response(), &token))
}

fn welcome(guest: &Visit, token: &str) -> Page {
    let body = html! {
        h1 #welcome { "Welcome, " (guest.who.tenant) }
        section.card {
            h2 { "Save your access token" }
            p { "You need it to sign in again, and for the command line and the REST API. It is valid for 90 days, and is not shown again." }
            (copyable(token))
        }
        section.card {
            h2 { "Get started" }
            p { "Trying a model creates an API key with a budget of $1 a day, which expires in one day." }
            div.actions { (action("Try a model", &["playground", "key"], None)) (link_button("Rent GPUs", &["market"])) }
        }
    };
    Page::new("Welcome", body)
}

/// A follower learns of a new token shortly after the leader has created it.
async fn is_known(console: &Console, visit: &Visit, token: &str) -> Result<bool> {
    let tries = if visit.field("with") == "token" { 1 } else { 60 };
    for _ in 0..tries {
        if Visit::with_token(&console.connect, visit.parts.clone(), token, "").await?.is_signed_in()
        {
            return Ok(true);
        }
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
    Ok(false)
}

async fn provider<'a>(console: &'a Console, visit: &Visit) -> Result<&'a Mutex<Provider>> {
    let create = async || {
        let v1::GetLoginResponse { issuer, client_id, scopes } =
            visit.call.access().get_login(v1::GetLoginRequest {}).await?.into_inner();
        if issuer.is_empty() {
            return Err(denied(
                "this cluster has no login provider; ask its operators for a token",
            ));
        }
        let settings =
            Settings { issuer, client_id, scopes, groups_claim: String::new(), user_claim: None };
        Ok(Mutex::new(Provider::new(settings).map_err(Error::internal)?))
    };
    console.provider.get_or_try_init(create).await
}

/// The form carries the state of the flow, so that any replica can continue it.
fn waiting(visit: &Visit, code: &DeviceCode) -> Result<Reply> {
    let link = code.direct_url().unwrap_or(code.url());
    let link =
        Some(link).filter(|link| link.starts_with("https://") || link.starts_with("http://"));
    let body = html! {
        section.card.narrow {
            h1 { "Confirm the sign-in" }
            p { "Open your organization's sign-in page, and confirm this code:" }
            p #device-code .figure { (code.code()) }
            p { a.button.primary href=[link] target="_blank" rel="noopener noreferrer" { "Open the sign-in page" } }
            form method="post" action="/console/sign-in" data-repeat-seconds=(code.interval_s().max(1)) {
                (hidden("with", "device"))
                (hidden("next", visit.field("next")))
                (hidden("device", &serde_json::to_string(code).map_err(Error::internal)?))
                button { "I have confirmed it" }
            }
        }
    };
    Ok(Page::new("Confirm the sign-in", body).into())
}

/// A token that the user entered stays valid, because other programs may use it.
pub(crate) async fn sign_out(visit: &Visit) -> Result<Reply> {
    if visit.token().is_some_and(|token| token.starts_with(CONSOLE_TOKEN_PREFIX)) {
        visit
            .call
            .access()
            .logout(v1::LogoutRequest { request: visit.call.request.clone() })
            .await?;
    }
    Ok(with_cookie(visit, Redirect::to("/console/sign-in").into_response(), ""))
}

fn with_cookie(visit: &Visit, response: Response, token: &str) -> Reply {
    let origin = visit.parts.headers.get(header::ORIGIN);
    let secure = if origin.is_some_and(|origin| origin.as_bytes().starts_with(b"http://")) {
        ""
    } else {
        "; Secure"
    };
    let age = if token.is_empty() { "; Max-Age=0" } else { "" };
    let cookie = format!("{COOKIE}={token}; Path=/console; HttpOnly; SameSite=Lax{secure}{age}");
    Reply::Other(([(header::SET_COOKIE, cookie)], response).into_response())
}
