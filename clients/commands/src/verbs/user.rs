//! `rowen user`: the user names that are bound to identities at the login provider, and the Unix accounts of tasks.

use clap::Subcommand;
use rowen_api::v1::{
    Accounts, GetAccountsRequest, IdRange, ListUsersRequest, ReleaseUserRequest,
    SetAccountsRequest, UsedAccount, User, set_accounts_request::Change,
};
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
    /// List the Unix accounts of tasks, and the user IDs that Rowen has assigned.
    #[command(after_help = "Example:\n  rowen user accounts")]
    Accounts,
    /// Set the range of assigned user IDs, or give a Unix account to another tenant.
    #[command(after_help = "Example:\n  rowen user set-accounts --give ann --tenant lab")]
    SetAccounts {
        /// User IDs to assign from now on [default: unchanged]
        #[arg(long, value_name = "FIRST-LAST", value_parser = id_range, required_unless_present = "give")]
        ids: Option<IdRange>,
        /// Account to give to `--tenant`, with all its files.
        #[arg(long, value_name = "ACCOUNT", conflicts_with = "ids")]
        give: Option<String>,
        /// The account's new tenant [default: none]
        #[arg(long, value_name = "TENANT", conflicts_with = "ids")]
        tenant: Option<String>,
    },
}

fn id_range(text: &str) -> Result<IdRange, &'static str> {
    let range = text.split_once('-').and_then(|(first, last)| {
        Some(IdRange { first: first.trim().parse().ok()?, last: last.trim().parse().ok()? })
    });
    range.ok_or("use two numbers, for example 3000000-3999999")
}

/// Runs a subcommand of `rowen user`.
pub(super) async fn run(session: &mut Session, verb: UserVerb) -> Outcome {
    match verb {
        UserVerb::List => {
            let answer = session.client.list_users(ListUsersRequest {}).await?;
            let colour = session.out.colour;
            session.print(&answer.users, |users: &Vec<User>| output::users(users, colour))
        }
        UserVerb::Accounts => {
            let accounts = session.client.get_accounts(GetAccountsRequest {}).await?;
            let colour = session.out.colour;
            session.print(&accounts, |accounts: &Accounts| output::accounts(accounts, colour))
        }
        UserVerb::SetAccounts { ids, give, tenant } => {
            let given = give.map(|name| UsedAccount { name, tenant: tenant.unwrap_or_default() });
            let change = given.map(Change::Account).or(ids.map(Change::Ids));
            let accounts =
                session.client.set_accounts(SetAccountsRequest { request: None, change }).await?;
            let colour = session.out.colour;
            session.print(&accounts, |accounts: &Accounts| output::accounts(accounts, colour))
        }
        UserVerb::Release { user, tenant } => {
            let tenant = tenant.unwrap_or_default();
            let request = ReleaseUserRequest { request: None, user: user.clone(), tenant };
            let index = session.client.release_user(request).await?.index;
            session.done(&UserChangedView::new(&user, index), &format!("Released user {user}."))
        }
    }
}
