//! The `token` subcommands and `whoami`.

use std::time::Duration;

use clap::Subcommand;
use rowen_api::v1::{ListTokensRequest, RemoveTokenRequest, Token, WhoAmIRequest};
use rowen_client::random_id;
use rowen_spec::requests::{TokenRequest, limits};
use rowen_terminal::{Printable, note};
use rowen_views::{TokenChangedView, TokenCreatedView};

use super::session::Session;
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
    Create(TokenRequest),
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
async fn create(session: &mut Session, args: TokenRequest) -> Outcome {
    let token = new_secret("rowen_");
    let request = args.message(&token, None);
    limits::short_validity("--for", Duration::from_millis(request.good_for_ms))
        .iter()
        .for_each(note);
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
        let teams =
            (!answer.teams.is_empty()).then(|| format!("teams: {}", answer.teams.join(", ")));
        let expiry = rowen_views::some(answer.expires_unix_ms)
            .map(|ms| format!("token expires: {}", crate::moment::both(ms)));
        let lines = [
            format!("{name} at {from}{tenant}"),
            format!("user: {user}"),
            format!("rights: {rights}"),
        ];
        Printable::lines(lines.into_iter().chain(teams).chain(expiry))
    })
}

/// The secret of a new token or invitation. The cluster receives only its hash.
pub(super) fn new_secret(prefix: &str) -> String {
    format!("{prefix}{}{}", random_id(), random_id())
}
