//! `user list` and `user release`: the user names that are bound to identities at the login provider.

use clap::Subcommand;
use rowen_api::v1::{ListUsersRequest, ReleaseUserRequest, User};
use rowen_views::UserChangedView;

use super::session::Session;
use crate::{exit::Outcome, output::token as output};

/// Subcommands of `rowen user`.
#[derive(Debug, Subcommand)]
pub(crate) enum UserVerb {
    /// List the users who have signed in, and the identity that each name is bound to.
    #[command(visible_alias = "ls", after_help = "Example:\n  rowen user list")]
    List,
    /// Release a user name and end its logins.
    ///
    /// The next person who signs in with the name inherits its jobs and secrets.
    #[command(after_help = "Example:\n  rowen user release ann --tenant lab")]
    Release {
        /// User name, as shown by `rowen user list`.
        #[arg(value_name = "USER")]
        user: String,
        /// The user's tenant [default: none]
        #[arg(long, value_name = "TENANT")]
        tenant: Option<String>,
    },
}

/// Runs a subcommand of `rowen user`.
pub(super) async fn run(session: &mut Session, verb: UserVerb) -> Outcome {
    match verb {
        UserVerb::List => {
            let answer = session.client.list_users(ListUsersRequest {}).await?;
            let colour = session.out.colour;
            session.print(&answer.users, |users: &Vec<User>| output::users(users, colour))
        }
        UserVerb::Release { user, tenant } => {
            let tenant = tenant.unwrap_or_default();
            let request = ReleaseUserRequest { request: None, user: user.clone(), tenant };
            let index = session.client.release_user(request).await?.index;
            session.done(&UserChangedView::new(&user, index), &format!("Released user {user}."))
        }
    }
}
