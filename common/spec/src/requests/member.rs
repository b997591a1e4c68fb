//! The requests with which a buyer manages its members and its privacy. The caller provides the secrets.

use clap::{ArgAction, Args, builder::BoolishValueParser};
use rowen_api::v1;
use schemars::JsonSchema;
use serde::Deserialize;
use sha2::{Digest as _, Sha256};

/// An invitation, which is valid for a week.
#[derive(Clone, Debug, Args, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct InviteRequest {
    /// Name of the member, such as ann or ann.lee.
    #[arg(value_name = "NAME")]
    name: String,
    /// Let the member manage the other members and all API keys; an existing member is promoted at once.
    #[arg(long)]
    #[serde(default)]
    admin: bool,
}

impl InviteRequest {
    /// Converts the request. `code` must start with [`rowen_api::INVITATION_PREFIX`].
    pub fn message(
        self,
        tenant: &str,
        code: &str,
        request: Option<v1::RequestId>,
    ) -> v1::InviteMemberRequest {
        let secret_sha256 = Sha256::digest(rowen_api::invitation_secret(code)).to_vec();
        v1::InviteMemberRequest {
            request,
            tenant: tenant.to_owned(),
            member: self.name,
            is_admin: self.admin,
            secret_sha256,
        }
    }
}

/// Settings of a member.
#[derive(Clone, Debug, Args, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MemberRequest {
    /// Whether the member manages the other members and all API keys.
    #[arg(long, value_name = "on|off", required = true, action = ArgAction::Set, value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    admin: bool,
}

impl MemberRequest {
    /// Converts the request.
    pub fn message(
        self,
        tenant: &str,
        member: &str,
        request: Option<v1::RequestId>,
    ) -> v1::SetMemberRequest {
        v1::SetMemberRequest {
            request,
            tenant: tenant.to_owned(),
            member: member.to_owned(),
            is_admin: self.admin,
        }
    }
}

/// What gateways may store for a buyer.
#[derive(Clone, Debug, Args, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PrivacyRequest {
    /// Whether gateways may store Responses, which `previous_response_id` needs.
    #[arg(long, value_name = "on|off", required = true, action = ArgAction::Set, value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    store_responses: bool,
}

impl PrivacyRequest {
    /// Converts the request.
    pub fn message(self, tenant: &str, request: Option<v1::RequestId>) -> v1::SetPrivacyRequest {
        v1::SetPrivacyRequest {
            request,
            tenant: tenant.to_owned(),
            stores_responses: self.store_responses,
        }
    }
}
