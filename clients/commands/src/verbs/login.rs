//! `login` and `logout`, and the function that replicas use to verify logins.

use std::sync::Arc;

use anyhow::{Context as _, bail};
use rowen_api::v1::{GetLoginRequest, LoginRequest, LogoutRequest, LogoutResponse};
use rowen_client::{CallError, may_pass};
use rowen_login::{Person, Provider, ProviderTokens, Settings};
use rowen_server::{Login, SignIn, SignedIn};
use rowen_terminal::note;
use sha2::{Digest, Sha256};
use tonic::Code;

use super::session::Session;
use crate::exit::Outcome;
use crate::moment;

/// `login`: a code for the browser, then a token for this account.
pub(super) async fn login(session: &mut Session) -> Outcome {
    if !session.client.is_private() {
        bail!(
            "signing in requires TLS to protect your login; add --tls with a directory that contains \
             the cluster's ca.crt"
        );
    }
    let known = session.client.get_login(GetLoginRequest {}).await?;
    if known.issuer.is_empty() {
        bail!("this cluster has no login provider; ask its operators for a token");
    }
    let provider = Provider::new(Settings {
        issuer: known.issuer,
        client_id: known.client_id,
        scopes: known.scopes,
        groups_claim: String::new(), // the replica reads the claims
        user_claim: None,
    })?;
    let code = provider.begin().await?;
    note(&format!("Open {} and type {}", code.url(), code.code()));
    if let Some(url) = code.direct_url() {
        note(&format!("or open {url}"));
    }
    let ProviderTokens { id_token, access_token } = provider.finish(&code).await?;
    let token = super::token::new_secret("rowen_");
    let secret_sha256 = Sha256::digest(&token).to_vec();
    let request = LoginRequest { request: None, id_token, secret_sha256, access_token };
    let answer = session.client.login(request).await?.token.unwrap_or_default();
    let kept = session.client.keep_login(token, answer.expires_unix_ms);
    kept.context("cannot save the login")?;
    if session.cluster.has_credentials() {
        note(
            "warning: commands use your certificate or token instead of this login; see `rowen whoami`",
        );
    }
    let tenant = match answer.tenant.as_str() {
        "" => String::new(),
        tenant => format!(" for tenant {tenant}"),
    };
    let until = moment::both(answer.expires_unix_ms);
    let said = format!("Signed in as {}: {}{tenant}, until {until}.", answer.name, answer.role);
    session.done(&answer, &said)
}

/// `logout`: the cluster accepts the token no more.
pub(super) async fn logout(session: &mut Session) -> Outcome {
    if !session.client.use_login() {
        bail!("you are not signed in to this cluster");
    }
    let request = LogoutRequest { request: None };
    let answer = session.client.logout(request).await;
    let is_gone = match &answer {
        Err(CallError::Refused { status }) => !may_pass(status), // it was removed before
        answer => answer.is_ok(),
    };
    if is_gone {
        session.client.forget_login()?;
    }
    match answer {
        // The replica treats an invalid token like a missing one.
        Err(CallError::Refused { status }) if status.code() == Code::FailedPrecondition => {
            session.done(&LogoutResponse::default(), "Signed out. The token was already invalid.")
        }
        answer => {
            let answer = answer?;
            let said = format!("Signed out. The token {} is no longer valid.", answer.name);
            session.done(&answer, &said)
        }
    }
}

/// How a replica asks the provider that its configuration names.
pub(super) fn sign_in(login: &Login) -> anyhow::Result<SignIn> {
    let provider = Arc::new(Provider::new(Settings {
        issuer: login.issuer.clone(),
        client_id: login.client_id.clone(),
        scopes: login.scopes.clone(),
        groups_claim: login.groups_claim.clone(),
        user_claim: login.user_claim.clone(),
    })?);
    Ok(Arc::new(move |id_token, access_token| {
        let provider = provider.clone();
        Box::pin(async move {
            let person = provider.verify(&ProviderTokens { id_token, access_token }).await;
            let Person { subject, name, claimed_user, groups } =
                person.map_err(|error| error.to_string())?;
            Ok(SignedIn { subject, name, claimed_user, groups })
        })
    }))
}
