//! Tokens, join tokens, secrets, users, certificates and the audit log.

use axum::body::Body;
use futures::TryStreamExt as _;
use rowen_api::v1;
use rowen_spec::requests::{JoinTokenRequest, TokenRequest};
use rowen_views::{
    ConsoleLinkView, IdentityChangedView, JoinTokenCreatedView, SecretChangedView,
    SecretRemovedView, TokenChangedView, TokenCreatedView, UserChangedView,
};
use schemars::JsonSchema;
use serde::Deserialize;

use crate::{
    api::Api,
    call::{Call, random},
    error::{Result, reject_empty},
    input::{Json, Query, now_ms, unix_ms},
    output::Download,
};

pub(super) fn add(api: &mut Api) {
    api.tag = "Access";
    api.add("GET /v1/tokens", "List access tokens and invitations", list_tokens);
    api.add("POST /v1/tokens", "Create an access token, and return its secret", create_token);
    api.add("DELETE /v1/tokens/{name}", "Revoke an access token or an invitation", remove_token);
    api.add("POST /v1/logout", "Revoke the token of this request", log_out);
    api.add("POST /v1/console-links", "Create a link that signs a browser in", create_console_link);
    api.add("GET /v1/join-tokens", "List join tokens", list_join_tokens);
    api.add("POST /v1/join-tokens", "Create a join token, and return it", create_join_token);
    api.add("DELETE /v1/join-tokens/{name}", "Revoke a join token", revoke_join_token);
    api.add("GET /v1/secrets", "List the names of your secrets", list_secrets);
    api.add("PUT /v1/secrets/{name}", "Set a secret", set_secret);
    api.add("DELETE /v1/secrets/{name}", "Remove a secret", remove_secret);
    api.add("GET /v1/users", "List the users who have signed in", list_users);
    api.add("DELETE /v1/users/{name}", "Release a user name, and end its logins", release_user);
    api.add("POST /v1/revocations", "Revoke an identity's certificates", revoke_certificates);
    api.add("GET /v1/log-sharing", "Show who shares logs", get_log_sharing);
    api.add("PUT /v1/log-sharing", "Share the logs of a tenant or of the cluster", set_log_sharing);
    api.add("GET /v1/audit", "Export the audit log as JSON lines", export_audit_log);
}

async fn list_tokens(call: Call, (): (), (): ()) -> Result<Json<Vec<v1::Token>>> {
    Ok(Json(call.access().list_tokens(v1::ListTokensRequest {}).await?.into_inner().tokens))
}

/// Creates an access token with a random secret.
pub async fn issue_token(call: &Call, request: TokenRequest) -> Result<TokenCreatedView> {
    let token = format!("rowen_{}", hex::encode(random()?));
    let request = request.message(&token, call.request_with(token.as_bytes()));
    let v1::AddTokenResponse { index, expires_unix_ms } =
        call.access().add_token(request).await?.into_inner();
    Ok(TokenCreatedView { token, expires_unix_ms, index })
}

async fn create_token(
    call: Call,
    (): (),
    Json(body): Json<TokenRequest>,
) -> Result<Json<TokenCreatedView>> {
    // An unset variable must not remove a restriction.
    body.tenant.iter().try_for_each(|tenant| reject_empty("tenant", tenant))?;
    body.user.iter().try_for_each(|user| reject_empty("user", user))?;
    issue_token(&call, body).await.map(Json)
}

async fn remove_token(call: Call, (): (), (): ()) -> Result<Json<TokenChangedView>> {
    let request = v1::RemoveTokenRequest { request: call.request.clone(), name: call.name.clone() };
    let index = call.access().remove_token(request).await?.get_ref().index;
    Ok(Json(TokenChangedView::new(call.name, index)))
}

async fn log_out(call: Call, (): (), (): ()) -> Result<Json<v1::LogoutResponse>> {
    Ok(Json(
        call.access()
            .logout(v1::LogoutRequest { request: call.request.clone() })
            .await?
            .into_inner(),
    ))
}

async fn create_console_link(call: Call, (): (), (): ()) -> Result<Json<ConsoleLinkView>> {
    let code = call.console().create_link(v1::CreateLinkRequest {}).await?.into_inner().code;
    let url =
        if code.is_empty() { "/console/".into() } else { format!("/console/sign-in?code={code}") };
    Ok(Json(ConsoleLinkView { url }))
}

async fn list_join_tokens(call: Call, (): (), (): ()) -> Result<Json<Vec<v1::JoinToken>>> {
    Ok(Json(call.joins().list_join_tokens(v1::ListJoinTokensRequest {}).await?.into_inner().tokens))
}

async fn create_join_token(
    call: Call,
    (): (),
    Json(body): Json<JoinTokenRequest>,
) -> Result<Json<JoinTokenCreatedView>> {
    Ok(Json(issue_join_token(&call, body).await?))
}

/// Creates a join token with a new secret.
pub async fn issue_join_token(call: &Call, body: JoinTokenRequest) -> Result<JoinTokenCreatedView> {
    body.replace.iter().try_for_each(|node| reject_empty("replace", node))?;
    let secret = random()?;
    let request = body.message(&secret, call.request_with(&secret))?;
    let name = request.name.clone();
    let v1::AddJoinTokenResponse { index, expires_unix_ms, authority, replicas } =
        call.joins().add_join_token(request).await?.into_inner();
    let token = rowen_tls::JoinToken::new(&authority, secret, replicas).reveal();
    Ok(JoinTokenCreatedView { name, token, expires_unix_ms, index })
}

async fn revoke_join_token(call: Call, (): (), (): ()) -> Result<Json<TokenChangedView>> {
    let request =
        v1::RevokeJoinTokenRequest { request: call.request.clone(), name: call.name.clone() };
    let index = call.joins().revoke_join_token(request).await?.get_ref().index;
    Ok(Json(TokenChangedView::new(call.name, index)))
}

async fn list_secrets(call: Call, (): (), (): ()) -> Result<Json<Vec<v1::Secret>>> {
    Ok(Json(call.access().list_secrets(v1::ListSecretsRequest {}).await?.into_inner().secrets))
}

/// The new value of a secret.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct SecretRequest {
    /// The value. Only tasks can read it.
    value: String,
}

async fn set_secret(
    call: Call,
    (): (),
    Json(body): Json<SecretRequest>,
) -> Result<Json<SecretChangedView>> {
    let request = v1::SetSecretRequest {
        request: call.request.clone(),
        name: call.name.clone(),
        value: body.value,
    };
    let index = call.access().set_secret(request).await?.get_ref().index;
    Ok(Json(SecretChangedView::new(call.name, index)))
}

async fn remove_secret(call: Call, (): (), (): ()) -> Result<Json<SecretRemovedView>> {
    let request =
        v1::RemoveSecretRequest { request: call.request.clone(), name: call.name.clone() };
    let removed = call.access().remove_secret(request).await?;
    Ok(Json(SecretRemovedView::new(call.name, removed.get_ref())))
}

async fn list_users(call: Call, (): (), (): ()) -> Result<Json<Vec<v1::User>>> {
    Ok(Json(call.access().list_users(v1::ListUsersRequest {}).await?.into_inner().users))
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct UserOptions {
    /// The user's tenant, if there is one.
    tenant: String,
}

async fn release_user(
    call: Call,
    Query(options): Query<UserOptions>,
    (): (),
) -> Result<Json<UserChangedView>> {
    let request = v1::ReleaseUserRequest {
        request: call.request.clone(),
        user: call.name.clone(),
        tenant: options.tenant,
    };
    let index = call.access().release_user(request).await?.get_ref().index;
    Ok(Json(UserChangedView::new(call.name, index)))
}

/// The certificates to revoke.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct RevocationRequest {
    /// The identity, as `ROLE/NAME`.
    identity: String,
    /// Revoke only the certificates that were issued before this time, for example `2026-12-24T08:00Z`.
    issued_before: Option<String>,
}

async fn revoke_certificates(
    call: Call,
    (): (),
    Json(body): Json<RevocationRequest>,
) -> Result<Json<IdentityChangedView>> {
    let issued_before_unix_ms = unix_ms("issued_before", body.issued_before.as_deref())?;
    let request = v1::RevokeCertificatesRequest {
        request: call.request.clone(),
        identity: body.identity.clone(),
        issued_before_unix_ms,
        asked_unix_ms: now_ms(),
    };
    let index = call.access().revoke_certificates(request).await?.get_ref().index;
    Ok(Json(IdentityChangedView::new(body.identity, index)))
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct AuditOptions {
    /// Return only the entries after this sequence number.
    after: u64,
}

/// The lines are not serialized again, because the hash chain covers their exact text.
async fn export_audit_log(
    call: Call,
    Query(options): Query<AuditOptions>,
    (): (),
) -> Result<Download> {
    let pages =
        call.access().read_audit(v1::ReadAuditRequest { after: options.after }).await?.into_inner();
    let text =
        pages.map_ok(|page| page.lines.into_iter().map(|line| line + "\n").collect::<String>());
    Ok(Download {
        name: "audit.jsonl".into(),
        kind: "application/x-ndjson",
        body: Body::from_stream(text),
    })
}

async fn get_log_sharing(call: Call, (): (), (): ()) -> Result<Json<v1::LogSharing>> {
    Ok(Json(call.access().get_log_sharing(v1::GetLogSharingRequest {}).await?.into_inner()))
}

/// Whether a tenant or the whole cluster shares logs.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct LogSharingRequest {
    /// The tenant whose users may read each other's logs. If omitted, the setting of the whole cluster changes.
    tenant: Option<String>,
    /// Whether the logs are shared.
    shared: bool,
}

async fn set_log_sharing(
    call: Call,
    (): (),
    Json(body): Json<LogSharingRequest>,
) -> Result<Json<v1::LogSharing>> {
    // An unset variable must not share the logs of the whole cluster.
    body.tenant.iter().try_for_each(|tenant| reject_empty("tenant", tenant))?;
    let request = v1::SetLogSharingRequest {
        request: call.request.clone(),
        tenant: body.tenant.unwrap_or_default(),
        is_shared: body.shared,
    };
    Ok(Json(call.access().set_log_sharing(request).await?.into_inner()))
}
