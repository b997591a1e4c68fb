//! The members of a buyer, and its privacy.

use rowen_api::v1;
use rowen_spec::requests::{InviteRequest, MemberRequest, PrivacyRequest};
use rowen_views::{MemberInvitedView, TokenRotatedView};
use schemars::JsonSchema;
use serde::Deserialize;
use sha2::{Digest as _, Sha256};

use crate::{
    api::Api,
    call::{Call, random},
    error::Result,
    input::{Json, Query},
};

pub(super) fn add(api: &mut Api) {
    api.tag = "Market";
    api.add("GET /v1/members", "List the members of a buyer", list_members);
    api.add("POST /v1/members", "Create a link that gives a member a token", invite_member);
    api.add("PATCH /v1/members/{name}", "Grant or revoke the role of administrator", set_member);
    api.add(
        "POST /v1/members/{name}/rotate",
        "Replace a member's token, and return it",
        rotate_member_token,
    );
    api.add(
        "DELETE /v1/members/{name}",
        "Remove a member, with its tokens and keys",
        remove_member,
    );
    api.add(
        "PUT /v1/buyers/{name}/privacy",
        "Choose what gateways may store for a buyer",
        set_privacy,
    );
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct BuyerOptions {
    /// The buyer. Buyers can omit it.
    tenant: String,
}

type OfBuyer = Query<BuyerOptions>;

async fn list_members(
    call: Call,
    Query(BuyerOptions { tenant }): OfBuyer,
    (): (),
) -> Result<Json<v1::ListMembersResponse>> {
    Ok(Json(call.members().list_members(v1::ListMembersRequest { tenant }).await?.into_inner()))
}

/// Creates an invitation for a member. Its URL is a path on any replica.
pub async fn invite_by_name(
    call: &Call,
    tenant: &str,
    invite: InviteRequest,
) -> Result<MemberInvitedView> {
    let code = format!("{}{}", rowen_api::INVITATION_PREFIX, hex::encode(random()?));
    let request = invite.message(tenant, &code, call.request_with(code.as_bytes()));
    let v1::MemberChanged { member, tenant, .. } =
        call.members().invite_member(request).await?.into_inner();
    Ok(MemberInvitedView { member, tenant, url: format!("/console/sign-in?code={code}") })
}

async fn invite_member(
    call: Call,
    Query(options): OfBuyer,
    Json(body): Json<InviteRequest>,
) -> Result<Json<MemberInvitedView>> {
    invite_by_name(&call, &options.tenant, body).await.map(Json)
}

async fn set_member(
    call: Call,
    Query(options): OfBuyer,
    Json(body): Json<MemberRequest>,
) -> Result<Json<v1::MemberChanged>> {
    let request = body.message(&options.tenant, &call.name, call.request.clone());
    Ok(Json(call.members().set_member(request).await?.into_inner()))
}

/// Replaces a member's token with one that has a random secret.
pub async fn rotate(call: &Call, tenant: &str, member: &str) -> Result<TokenRotatedView> {
    let token = format!("rowen_{}", hex::encode(random()?));
    let request = v1::RotateTokenRequest {
        request: call.request_with(token.as_bytes()),
        tenant: tenant.to_owned(),
        member: member.to_owned(),
        secret_sha256: Sha256::digest(&token).to_vec(),
    };
    let v1::MemberChanged { member, tenant, .. } =
        call.members().rotate_token(request).await?.into_inner();
    Ok(TokenRotatedView { member, tenant, token })
}

async fn rotate_member_token(
    call: Call,
    Query(options): OfBuyer,
    (): (),
) -> Result<Json<TokenRotatedView>> {
    rotate(&call, &options.tenant, &call.name).await.map(Json)
}

async fn remove_member(
    call: Call,
    Query(BuyerOptions { tenant }): OfBuyer,
    (): (),
) -> Result<Json<v1::MemberChanged>> {
    let request = v1::RemoveMemberRequest {
        request: call.request.clone(),
        tenant,
        member: call.name.clone(),
    };
    Ok(Json(call.members().remove_member(request).await?.into_inner()))
}

async fn set_privacy(
    call: Call,
    (): (),
    Json(body): Json<PrivacyRequest>,
) -> Result<Json<v1::Privacy>> {
    let request = body.message(&call.name, call.request.clone());
    Ok(Json(call.members().set_privacy(request).await?.into_inner()))
}
