//! Certificates, tokens and the audit log.

use schemars::JsonSchema;
use serde::Serialize;

/// A TLS certificate.
#[derive(Debug, Serialize, JsonSchema)]
pub struct CertificateView {
    /// The identity that the certificate proves, as `ROLE/NAME`.
    pub identity: String,
    /// When the certificate was issued.
    pub issued_unix_ms: u64,
    /// When the certificate expires.
    pub expires_unix_ms: u64,
}

/// A newly created token.
#[derive(Debug, Serialize, JsonSchema)]
pub struct TokenCreatedView {
    /// The secret value. It cannot be retrieved later.
    pub token: String,
    /// When the token expires.
    pub expires_unix_ms: u64,
    /// The Raft log index at which the change was committed.
    pub index: u64,
}

/// A newly created invitation.
#[derive(Debug, Serialize, JsonSchema)]
pub struct InvitationView {
    /// The name by which the invitation is listed and revoked among the tokens.
    pub name: String,
    /// The path to open on any replica. It works once, and cannot be retrieved later.
    pub path: String,
    /// When the invitation expires.
    pub expires_unix_ms: u64,
}

/// A newly created invitation for a member of a buyer.
#[derive(Debug, Serialize, JsonSchema)]
pub struct MemberInvitedView {
    /// The name of the member.
    pub member: String,
    /// The buyer.
    pub tenant: String,
    /// The address to open. It works once, for a week, and cannot be retrieved later.
    pub url: String,
}

/// The new token of a member of a buyer.
#[derive(Debug, Serialize, JsonSchema)]
pub struct TokenRotatedView {
    /// The name of the member.
    pub member: String,
    /// The buyer.
    pub tenant: String,
    /// The secret value. It is valid for 90 days, and cannot be retrieved later.
    pub token: String,
}

/// A newly created join token.
#[derive(Debug, Serialize, JsonSchema)]
pub struct JoinTokenCreatedView {
    /// The name by which the token is listed and revoked.
    pub name: String,
    /// The value for `ROWEN_JOIN_TOKEN`. It cannot be retrieved later.
    pub token: String,
    /// When the token expires.
    pub expires_unix_ms: u64,
    /// The Raft log index at which the change was committed.
    pub index: u64,
}

/// The result of verifying an audit log file.
#[derive(Debug, Serialize, JsonSchema)]
pub struct AuditVerifiedView {
    /// The hexadecimal hash of the last line, which can anchor a later verification.
    pub hash: String,
    /// The number of lines in the file.
    pub lines: usize,
    /// The sequence number of the last line.
    pub number: u64,
}

/// A link to the web console.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ConsoleLinkView {
    /// The address to open. If the cluster requires a sign-in, it works once, for five minutes.
    pub url: String,
}
