//! Signs a browser in with a token, a one-time link, an invitation or the identity provider, and signs it out.
//!
//! Each way ends with a cookie that has a token for this browser alone, so every replica accepts the session, and signing
//! out can revoke it. The provider is used through the device flow, as in `rowen login`, and therefore needs no redirect
//! URL for each replica.

use axum::{
    http::{StatusCode, header},
    response::{IntoResponse as _, Redirect, Response},
};
use maud::{Markup, html};
use rowen_api::{CONSOLE_TOKEN_PREFIX, INVITATION_PREFIX, v1};
use rowen_login::{DeviceCode, LoginError, Poll, Provider, Settings};
use rowen_rest::Error;
use sha2::{Digest as _, Sha256};
use tokio::sync::{Mutex, OnceCell};

use crate::{
    Console,
    visit::{COOKIE, Page, Reply, Result, SUSPENDED, Visit, own_target, random_hex, url},
    widgets::{action, copyable, hidden, link_button, prose, sentence, time},
};

/// The lock lets callers who are not signed in cause only one request to the provider at a time.
pub(crate) type ProviderCache = OnceCell<Mutex<Provider>>;

/// A form that was sent after its session has ended stays in the browser, so that nothing has to be typed again.
pub(crate) fn redirect(visit: &Visit) -> Result<Reply> {
    if let Some(why) = visit.ended.filter(|_| visit.is_post()) {
        let message = format!(
            "{why}. Nothing was changed. To try again, sign in in another tab, and reload this page"
        );
        return Err(Error::new(StatusCode::UNAUTHORIZED, "unauthenticated", message));
    }
    let next = if visit.is_post() { "" } else { &visit.target };
    Ok(Reply::redirect(&url(&["sign-in"], &[("next", next)])))
}

pub(crate) async fn form(visit: &Visit, problem: Option<&str>) -> Result<Page> {
    let login = visit.call.access().get_login(v1::GetLoginRequest {}).await?.into_inner();
    let next = hidden("next", visit.field("next"));
    let (mut problem, mut invitation) = (problem.map(str::to_owned), None);
    if problem.is_none() && is_invited(visit) {
        match visit
            .call
            .console()
            .get_invitation(v1::Link { code: visit.field("code").to_owned(), ..Default::default() })
            .await
        {
            Ok(found) => invitation = Some(found.into_inner()),
            Err(status) if status.code() == tonic::Code::Unauthenticated => {
                problem = Some(status.message().to_owned())
            }
            // After a temporary error, the invitation can still be accepted.
            Err(_) => {}
        }
    }
    let body = html! {
        section.card.narrow {
            h1 { "Sign in" }
            @if let Some(problem) = &problem { p.notice.bad role="alert" { (prose(&sentence(problem))) } }
            @else if let Some(why) = visit.ended { p #ended .notice { (sentence(why)) } }
            // Opening a link must not use it up, because chat programs fetch links to preview them.
            @if problem.is_none() && !visit.field("code").is_empty() {
                @if let Some(invitation) = &invitation {
                    (describe(visit, invitation))
                } @else if is_invited(visit) {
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

fn describe(visit: &Visit, invitation: &v1::Invitation) -> Markup {
    let v1::Invitation { seller, tenant, user, .. } = invitation;
    html! {
        p #invitation {
            "You are invited to rent GPUs and call models from " strong { (seller) } ", on the account of " strong { (tenant) }
            ", as " strong { (user) } @if invitation.is_admin { " (administrator)" } "."
        }
        p { "This link works once, until " (time(invitation.expires_unix_ms)) "." }
        @if invitation.replaces_tokens { p.notice { "Continuing revokes the access token that " (user) " has now." } }
        @if visit.is_signed_in() {
            p.notice { "You are signed in as " (visit.who.user) ". Continuing uses up the link, so stop here if it is for someone else." }
        }
    }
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
            let link = v1::Link { code: visit.field("code").to_owned(), ..Default::default() };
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
    let (holder, session) = open_session(visit, &token).await?;
    let response = match is_invited(visit) {
        true => crate::layout::page(Some(&holder), &welcome(&holder, &token)),
        false => Redirect::to(own_target(visit.field("next"))).into_response(),
    };
    Ok(with_cookie(visit, response, &session))
}

/// Returns the holder of `token`, and the value for this browser's cookie.
pub(crate) async fn open_session(visit: &Visit, token: &str) -> Result<(Visit, String)> {
    let unknown = || {
        denied(
            "the token is unknown or has expired; ask an operator or your administrator for a new one",
        )
    };
    let is_plain = token.bytes().all(|byte| byte.is_ascii_graphic() && !b";,\"\\".contains(&byte));
    let is_typed = visit.field("with") == "token";
    let holder = if is_plain { holder_of(visit, token, !is_typed).await? } else { None };
    let holder = holder.ok_or_else(unknown)?;
    if token.starts_with(CONSOLE_TOKEN_PREFIX) {
        return Ok((holder, token.to_owned()));
    }
    let session = holder.call.console().open_session(v1::OpenSessionRequest {}).await;
    let session = match session.map(|opened| opened.into_inner().token) {
        Ok(session) if !session.is_empty() => session,
        Err(status) if is_typed => return Err(status.into()),
        // A token that was just created is shown only once, so this request must not fail.
        _ => token.to_owned(),
    };
    holder_of(visit, &session, true).await?;
    Ok((holder, session))
}

fn welcome(guest: &Visit, token: &str) -> Page {
    let body = html! {
        h1 #welcome { "Welcome, " (guest.who.user) }
        section.card {
            h2 { "Save your access token" }
            p { "You need it to sign in again, and for the command line and the REST API. It is valid for 90 days, and is not shown again." }
            (copyable(token))
        }
        section.card {
            h2 { "Get started" }
            p { "Trying a model creates an API key with a budget of $1 a day, which expires in one day." }
            div.actions { (action("Try a model", &["playground", "key"], None)) (link_button("Rent GPUs", &["market"])) (link_button("Your members", &["members"])) }
        }
    };
    Page::new("Welcome", body)
}

/// A follower learns of a new token shortly after the leader has created it.
async fn holder_of(visit: &Visit, token: &str, is_new: bool) -> Result<Option<Visit>> {
    for _ in 0..if is_new { 60 } else { 1 } {
        let holder = Visit::with_token(&visit.connect, visit.parts.clone(), token, "").await?;
        if holder.is_signed_in() {
            return Ok(Some(holder));
        } else if holder.who.is_suspended {
            return Err(denied(SUSPENDED));
        }
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
    Ok(None)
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

/// Revoking the session ends its terminals and live pages. The token that opened it stays valid for other programs.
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

pub(crate) fn with_cookie(visit: &Visit, response: Response, token: &str) -> Reply {
    let secure = if visit.origin().starts_with("http://") { "" } else { "; Secure" };
    let age = if token.is_empty() { "; Max-Age=0" } else { "" };
    let cookie = format!("{COOKIE}={token}; Path=/console; HttpOnly; SameSite=Lax{secure}{age}");
    Reply::Other(([(header::SET_COOKIE, cookie)], response).into_response())
}
