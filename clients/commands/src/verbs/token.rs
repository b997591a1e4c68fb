//! The `token` subcommands and `whoami`.

use std::time::Duration;

use clap::{Args, Subcommand};
use rowen_api::v1::{AddTokenRequest, ListTokensRequest, RemoveTokenRequest, Token, WhoAmIRequest};
use rowen_client::random_id;
use rowen_terminal::{Printable, note};
use rowen_views::{TokenChangedView, TokenCreatedView};
use sha2::{Digest, Sha256};

use super::{limits, session::Session};
use crate::exit::Outcome;
use crate::moment;
use crate::output::token as output;

/// Subcommands of `rowen token`.
#[derive(Debug, Subcommand)]
pub(crate) enum TokenVerb {
    /// Create a token and print it.
    ///
    /// The token is shown only once, because the cluster stores only its hash. To use the token, set ROWEN_TOKEN.
    #[command(
        after_help = "Example:\n  rowen token create ci --role submitter --tenant lab --for 90d"
    )]
    Create(TokenArgs),
    /// List tokens.
    #[command(visible_alias = "ls", after_help = "Example:\n  rowen token list")]
    List,
    /// Revoke and remove a token.
    #[command(visible_alias = "rm", after_help = "Example:\n  rowen token remove ci")]
    Remove {
        /// Name of the token.
        #[arg(value_name = "NAME")]
        name: String,
    },
}

/// `token create`.
#[derive(Debug, Args)]
pub(crate) struct TokenArgs {
    /// Name of the token.
    #[arg(value_name = "NAME")]
    name: String,
    /// Role to grant: viewer, submitter, operator, billing, auditor or buyer.
    #[arg(long, value_name = "ROLE")]
    role: rowen_state::Role,
    /// Restrict the token to this tenant's jobs.
    #[arg(long, value_name = "TENANT")]
    tenant: Option<String>,
    /// User to issue the token to [default: none]
    ///
    /// A user can cancel only their own jobs, and owns the same jobs across all of their tokens and logins. A token
    /// without a user is intended for programs, and can access all jobs that its role and tenant allow.
    #[arg(long, value_name = "USER")]
    user: Option<String>,
    /// Validity period, at most one year.
    #[arg(long = "for", value_name = "TIME", default_value = "30d", value_parser = limits::validity)]
    good_for: Duration,
}

/// `token …`.
pub(super) async fn run(session: &mut Session, verb: TokenVerb) -> Outcome {
    match verb {
        TokenVerb::Create(args) => create(session, args).await,
        TokenVerb::List => {
            let answer = session.client.list_tokens(ListTokensRequest {}).await?;
            let colour = session.out.colour;
            session.print(&answer.tokens, |tokens: &Vec<Token>| output::list(tokens, colour))
        }
        TokenVerb::Remove { name } => remove(session, name).await,
    }
}

/// The secret is made here and never sent.
async fn create(session: &mut Session, args: TokenArgs) -> Outcome {
    if let Some(warning) = limits::short_validity("--for", args.good_for) {
        note(&warning);
    }
    let token = format!("rowen_{}{}", random_id(), random_id());
    let request = AddTokenRequest {
        request: None,
        name: args.name,
        role: args.role.as_str().into(),
        tenant: args.tenant.unwrap_or_default(),
        user: args.user.unwrap_or_default(),
        good_for_ms: args.good_for.as_millis() as u64,
        secret_sha256: Sha256::digest(&token).to_vec(),
    };
    let answer = session.client.add_token(request).await?;
    let view =
        TokenCreatedView { token, expires_unix_ms: answer.expires_unix_ms, index: answer.index };
    if session.out.is_text() {
        let until = moment::both(view.expires_unix_ms);
        note(&format!("the token is valid until {until} and is shown only once"));
    }
    session.print(&view, |view| view.token.clone())
}

async fn remove(session: &mut Session, name: String) -> Outcome {
    let request = RemoveTokenRequest { request: None, name: name.clone() };
    let index = session.client.remove_token(request).await?.index;
    let view = TokenChangedView::new(&name, index);
    session.done(&view, &format!("Removed token {name}."))
}

/// `whoami`: who the caller is to the cluster.
pub(super) async fn whoami(session: &mut Session) -> Outcome {
    let answer = session.client.who_am_i(WhoAmIRequest {}).await?;
    session.print(&answer, |answer| {
        let tenant = match answer.tenant.as_str() {
            "" => String::new(),
            tenant => format!(", restricted to tenant {tenant}"),
        };
        let rights =
            if answer.rights.is_empty() { "none".into() } else { answer.rights.join(", ") };
        let (name, user, from) = (&answer.name, &answer.user, &answer.from);
        Printable::lines([
            format!("{name} at {from}{tenant}"),
            format!("user: {user}"),
            format!("rights: {rights}"),
        ])
    })
}
