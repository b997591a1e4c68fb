//! The `join-token` subcommands, which operators run. `join.rs` implements the side of the joining machine.

use clap::Subcommand;
use rowen_api::v1::{ListJoinTokensRequest, RevokeJoinTokenRequest};
use rowen_client::random_id;
use rowen_spec::requests::JoinTokenRequest;
use rowen_terminal::note;
use rowen_tls::JoinToken;
use rowen_views::{JoinTokenCreatedView, TokenChangedView};
use sha2::{Digest, Sha256};

use super::session::Session;
use crate::exit::{Outcome, UsageError};
use crate::moment;
use crate::output::token::join_tokens;

/// Subcommands of `rowen join-token`.
#[derive(Debug, Subcommand)]
pub(crate) enum JoinTokenVerb {
    /// Create a join token and print it.
    ///
    /// The token is shown only once. Pass it to `rowen agent`, `login-node`, `gateway` or `serve` in ROWEN_JOIN_TOKEN, or in the file that
    /// `--join-token-file` names.
    #[command(after_help = "Example:\n  rowen join-token create rack7 --for 2h")]
    Create(JoinTokenRequest),
    /// List the join tokens that have not expired.
    #[command(visible_alias = "ls", after_help = "Example:\n  rowen join-token list")]
    List,
    /// Revoke a join token; machines that have already joined are not affected.
    #[command(visible_aliases = ["remove", "rm"], after_help = "Example:\n  rowen join-token revoke rack7")]
    Revoke {
        /// Name of the token.
        #[arg(value_name = "NAME")]
        name: String,
    },
}

/// `join-token …`.
pub(super) async fn run(session: &mut Session, verb: JoinTokenVerb) -> Outcome {
    match verb {
        JoinTokenVerb::Create(args) => create(session, args).await,
        JoinTokenVerb::List => {
            let answer = session.client.list_join_tokens(ListJoinTokensRequest {}).await?;
            session.print(&answer.tokens, |tokens| join_tokens(tokens, session.out.colour))
        }
        JoinTokenVerb::Revoke { name } => {
            let request = RevokeJoinTokenRequest { request: None, name: name.clone() };
            let index = session.client.revoke_join_token(request).await?.index;
            session
                .done(&TokenChangedView::new(&name, index), &format!("Revoked join token {name}."))
        }
    }
}

async fn create(session: &mut Session, args: JoinTokenRequest) -> Outcome {
    let secret: [u8; 32] = Sha256::digest(random_id() + &random_id()).into();
    let request = args.message(&secret, None).map_err(UsageError::of_flag)?;
    let name = request.name.clone();
    let answer = session.client.add_join_token(request).await?;
    let (expires_unix_ms, index) = (answer.expires_unix_ms, answer.index);
    if session.out.is_text() {
        let until = moment::both(expires_unix_ms);
        note(&format!("join token {name} is valid until {until} and is shown only once"));
    }
    let token = JoinToken::new(&answer.authority, secret, answer.replicas).reveal();
    session.print(&JoinTokenCreatedView { name, token, expires_unix_ms, index }, |view| {
        view.token.clone()
    })
}
