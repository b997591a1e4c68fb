//! The `member` subcommands, with which a buyer manages its own access.

use clap::{Args, Subcommand, builder::NonEmptyStringValueParser};
use rowen_api::{INVITATION_PREFIX, v1};
use rowen_spec::requests::{InviteRequest, MemberRequest};
use rowen_terminal::note;
use rowen_views::{MemberInvitedView, TokenRotatedView};
use sha2::{Digest as _, Sha256};

use super::{session::Session, settings::Subject, token::new_secret};
use crate::exit::Outcome;
use crate::output::token as output;

/// Arguments of `rowen member`.
#[derive(Debug, Args)]
pub(crate) struct MemberArgs {
    #[command(subcommand)]
    verb: MemberVerb,
    /// Buyer whose members to manage; buyers can omit this option.
    #[arg(long, global = true, value_name = "TENANT", value_parser = rowen_spec::one_name)]
    tenant: Option<String>,
}

#[derive(Debug, Subcommand)]
enum MemberVerb {
    /// List the members of a buyer.
    #[command(visible_alias = "ls", after_help = "Example:\n  rowen member list")]
    List,
    /// Print a link that gives a member an access token.
    ///
    /// The link works once, for a week. To replace a lost token, invite the member again: accepting the invitation
    /// revokes the member's earlier tokens.
    #[command(after_help = "Example:\n  rowen member invite ann --admin")]
    Invite(InviteRequest),
    /// Replace a member's token, and print the new one.
    ///
    /// The old token, its browser sessions and the open invitations that the member created end at once. API keys keep working.
    #[command(after_help = "Example:\n  rowen member rotate ann")]
    Rotate {
        /// Name of the member [default: you]
        #[arg(value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
        name: Option<String>,
    },
    /// Grant or revoke the role of administrator.
    #[command(after_help = "Example:\n  rowen member set ann --admin on")]
    Set {
        /// Name of the member.
        #[arg(value_name = "NAME")]
        name: String,
        #[command(flatten)]
        settings: MemberRequest,
    },
    /// Remove a member, and revoke its tokens and API keys.
    #[command(visible_alias = "rm", after_help = "Example:\n  rowen member remove ann")]
    Remove {
        /// Name of the member.
        #[arg(value_name = "NAME")]
        name: String,
    },
}

/// `member …`.
pub(super) async fn run(session: &mut Session, MemberArgs { verb, tenant }: MemberArgs) -> Outcome {
    let tenant = tenant.unwrap_or_default();
    match verb {
        MemberVerb::List => {
            let listed = session.client.list_members(v1::ListMembersRequest { tenant }).await?;
            session.print(&listed, |listed| output::members(&listed.members, session.out.colour))
        }
        MemberVerb::Invite(invite) => {
            let code = new_secret(INVITATION_PREFIX);
            let v1::MemberChanged { member, tenant, .. } =
                session.client.invite_member(invite.message(&tenant, &code, None)).await?;
            if session.out.is_text() {
                note(&format!("send this link privately to {member}; it works once, for a week"));
            }
            let url = format!("{}/console/sign-in?code={code}", session.client.url());
            session.print(&MemberInvitedView { member, tenant, url }, |view| view.url.clone())
        }
        MemberVerb::Rotate { name } => {
            let token = new_secret("rowen_");
            let (member, secret_sha256) =
                (name.unwrap_or_default(), Sha256::digest(&token).to_vec());
            let request = v1::RotateTokenRequest { request: None, tenant, member, secret_sha256 };
            let v1::MemberChanged { member, tenant, .. } =
                session.client.rotate_token(request).await?;
            if session.out.is_text() {
                note(&format!(
                    "the earlier tokens of {member} are revoked; this one is valid for 90 days and is shown only once"
                ));
            }
            session.print(&TokenRotatedView { member, tenant, token }, |view| view.token.clone())
        }
        MemberVerb::Set { name, settings } => {
            let request = settings.message(&tenant, &name, None);
            let role = if request.is_admin { "an administrator" } else { "an ordinary member" };
            let before = Subject::Member { tenant, name: name.clone() }.before(session).await;
            let changed = session.client.set_member(request).await?;
            session.done(&changed, &format!("{name} is now {role} of {}.", changed.tenant))?;
            before.print(session).await
        }
        MemberVerb::Remove { name } => {
            let request = v1::RemoveMemberRequest { request: None, tenant, member: name.clone() };
            let removed = session.client.remove_member(request).await?;
            removed.warnings.iter().for_each(note);
            session.done(
                &removed,
                &format!(
                    "Removed {name} from {}, and revoked its tokens and API keys.",
                    removed.tenant
                ),
            )
        }
    }
}
