//! The requests that create access tokens, invitations and join tokens. The caller provides the secrets.

use clap::Args;
use rowen_api::v1;
use rowen_state::{
    access::{Role, Token},
    model::FieldError,
};
use schemars::JsonSchema;
use serde::Deserialize;
use sha2::{Digest as _, Sha256};

use super::{limits, value::text_value};
use crate::Problem;

const DAY_MS: u64 = 86_400_000;

text_value!(Validity(u64), |text| Ok(limits::validity(text)?.as_millis() as u64));

/// A new access token.
#[derive(Clone, Debug, Args, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TokenRequest {
    /// Name of the token.
    #[arg(value_name = "NAME")]
    name: String,
    /// Role to grant: viewer, submitter, operator, billing, auditor, buyer or payments.
    #[arg(long, value_name = "ROLE", value_parser = role)]
    role: String,
    /// Restrict the token to this tenant's jobs.
    #[arg(long, value_name = "TENANT")]
    pub tenant: Option<String>,
    /// User to issue the token to [default: none]
    ///
    /// A user owns the same jobs across all of their tokens and logins. A token without a user is intended for
    /// programs, and owns the jobs that it submits.
    #[arg(long, value_name = "USER")]
    pub user: Option<String>,
    /// Most that a token with the role payments may record in a UTC day (in JSON, millionths of a dollar).
    #[arg(long = "daily-cap", value_name = "DOLLARS", value_parser = crate::arguments::amount)]
    daily_cap_micros: Option<u64>,
    /// Validity period, at most one year [default: 30d]
    #[arg(long = "for", value_name = "TIME", default_value = "30d", hide_default_value = true)]
    valid_for: Option<Validity>,
}

impl TokenRequest {
    /// Converts the request, which contains only the hash of `secret`.
    pub fn message(self, secret: &str, request: Option<v1::RequestId>) -> v1::AddTokenRequest {
        v1::AddTokenRequest {
            request,
            name: self.name,
            role: self.role,
            tenant: self.tenant.unwrap_or_default(),
            user: self.user.unwrap_or_default(),
            good_for_ms: self.valid_for.map_or(30 * DAY_MS, |period| period.0),
            secret_sha256: Sha256::digest(secret).to_vec(),
            daily_cap_micros: self.daily_cap_micros,
        }
    }
}

/// The request that invites a buyer for a week. `code` must start with [`rowen_api::INVITATION_PREFIX`].
pub fn invitation(tenant: &str, code: &str, request: Option<v1::RequestId>) -> v1::AddTokenRequest {
    let hash = Sha256::digest(rowen_api::invitation_secret(code));
    let prefix = Token::invitation_prefix(tenant);
    let name = format!("{prefix}{:02x}{:02x}{:02x}", hash[0], hash[1], hash[2]);
    v1::AddTokenRequest {
        request,
        name,
        role: "buyer".into(),
        tenant: tenant.to_owned(),
        // A buyer who is invited again must still own the earlier leases and jobs.
        user: tenant.to_owned(),
        good_for_ms: 7 * DAY_MS,
        daily_cap_micros: None,
        secret_sha256: hash.to_vec(),
    }
}

/// A new join token. By default, it admits nodes.
#[derive(Clone, Debug, Args, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct JoinTokenRequest {
    /// Name of the token in lists and in the audit log [default: a random name]
    #[arg(value_name = "NAME")]
    name: Option<String>,
    /// Kind of machine to admit; a login or gateway token works once, and a replica token gives full control of the cluster.
    #[arg(long, value_name = "ROLE", default_value = "node", value_parser = ["node", "login", "gateway", "guest", "replica"])]
    role: Option<String>,
    /// Admit only one machine, which takes over this node's name and revokes its earlier certificates.
    #[arg(long, value_name = "NODE", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub replace: Option<String>,
    /// Also admit diskless and reimaged machines, which take over the name of a node that is down.
    #[arg(long, conflicts_with = "replace")]
    #[serde(default)]
    rejoin: bool,
    /// Validity period, at most one year [default: 24h for nodes, 1h for replicas]
    #[arg(long = "for", value_name = "TIME")]
    valid_for: Option<Validity>,
}

impl JoinTokenRequest {
    /// Converts the request, which contains only the hash of `secret`.
    pub fn message(
        self,
        secret: &[u8; 32],
        request: Option<v1::RequestId>,
    ) -> Result<v1::AddJoinTokenRequest, Problem> {
        let (role, hash) = (self.role.unwrap_or("node".into()), Sha256::digest(secret));
        if self.rejoin && role != "node" {
            return Err(Problem::new("rejoin", "admits only nodes; omit the role"));
        }
        let suffix = u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]]);
        Ok(v1::AddJoinTokenRequest {
            request,
            name: self.name.unwrap_or_else(|| format!("{role}-{suffix:08x}")),
            good_for_ms: self
                .valid_for
                .map_or(if role == "replica" { DAY_MS / 24 } else { DAY_MS }, |period| period.0),
            role: if self.rejoin { "returning-node".into() } else { role },
            replaces: self.replace.unwrap_or_default(),
            secret_sha256: hash.to_vec(),
        })
    }
}

fn role(text: &str) -> Result<String, FieldError> {
    Ok(text.parse::<Role>()?.as_str().to_owned())
}
