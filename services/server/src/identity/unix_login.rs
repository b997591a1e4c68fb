//! Decides which user a Unix account of a login node is. Names are compared exactly.

use rowen_state::{
    Cluster,
    access::Accounts,
    model::{User, UserKind},
    scheduler::{
        jobs::JobSpec,
        teams::{Member, Teams},
    },
};

/// A Unix account for which a login node vouches.
pub(crate) struct UnixLogin<'a> {
    unix_name: &'a str,
    /// The user that it is. The two names differ only for a sign-in whose name is older than its Unix user.
    pub(crate) user: &'a str,
}

impl<'a> UnixLogin<'a> {
    /// Finds the user of an account. This visits all sign-ins and tokens, so a login node keeps the result for a while.
    pub(crate) fn find(
        view: &'a Cluster,
        unix_name: &'a str,
        uid: u32,
    ) -> Result<Self, &'static str> {
        if !(1_000..u32::MAX - 1).contains(&uid) || uid == 65_534 {
            return Err(SYSTEM);
        }
        let (accounts, own) = (Accounts::of(view), Some(unix_name));
        if accounts.assigned().values().any(|id| *id == uid) {
            return Err(OF_TENANT);
        }
        let signed_in =
            view.bindings().find(|one| one.tenant.is_none() && one.unix_user.as_deref() == own);
        let login = UnixLogin { unix_name, user: signed_in.map_or(unix_name, |one| &one.user) };
        // A tenant's person whose account has not run a job yet.
        let tokens = view
            .access()
            .tokens()
            .filter(|token| token.user.as_deref() == own && view.now_ms() < token.expires_ms);
        let logins = view
            .bindings()
            .filter(|one| one.unix_name() == unix_name)
            .map(|one| one.tenant.as_deref());
        let tenants: Vec<_> = tokens.map(|token| token.tenant.as_deref()).chain(logins).collect();
        let is_strangers =
            tenants.iter().all(|tenant| tenant.is_some_and(|name| !is_colleagues(view, name)));
        if !tenants.is_empty() && is_strangers && !accounts.tenants().contains_key(unix_name) {
            return Err(OF_TENANT);
        }
        login.check(view)
    }

    /// Reads the result of [`UnixLogin::key`], and repeats the checks that take constant time.
    pub(crate) fn of_key(view: &Cluster, key: &'a str) -> Result<Self, &'static str> {
        let (unix_name, user) = key.split_once(' ').unwrap_or((key, key));
        UnixLogin { unix_name, user }.check(view)
    }

    /// The value of [`rowen_api::USER_KEY`].
    pub(crate) fn key(&self) -> String {
        format!("{} {}", self.unix_name, self.user)
    }

    fn check(self, view: &Cluster) -> Result<Self, &'static str> {
        let UnixLogin { unix_name, user } = self;
        let member = Member::of(unix_name);
        if !member.is_valid()
            || !member.is_person()
            || !unix_name.is_ascii()
            || unix_name.len() > 64
        {
            return Err(
                "the name of this Unix account cannot be a user's; ask an operator for a token",
            );
        }
        if ["root", "nobody", "nfsnobody", "rowen"].contains(&unix_name) {
            return Err(SYSTEM);
        }
        let tenant = Accounts::of(view).tenants().get(unix_name);
        if unix_name.starts_with("rowen-") || tenant.is_some_and(|name| !is_colleagues(view, name))
        {
            return Err(OF_TENANT);
        }
        match view.binding_of(&User::new(None, UserKind::Person, user)) {
            None if user == unix_name => Ok(self),
            Some(binding) if binding.unix_user.as_deref() == Some(unix_name) => Ok(self),
            _ => Err(
                "the name of this Unix account belongs to a sign-in that may be another person's; an operator must set \
                 `login.user_claim` and have that person sign in again, or run `rowen user release`",
            ),
        }
    }
}

const SYSTEM: &str = "a login node cannot vouch for a system account; use your own account";
const OF_TENANT: &str = "this Unix account belongs to a tenant, a buyer or a filler; use a token, or ask an operator to \
                         run `rowen user set-accounts`";

/// Whether the Unix accounts of this tenant are those of colleagues: it is no tenant, or a team has replaced it.
pub(crate) fn is_colleagues(view: &Cluster, tenant: &str) -> bool {
    tenant == JobSpec::NO_TENANT || Teams::of(view).named(tenant).is_some()
}
