//! Selects the Unix account of a task, from the agent's settings and the leader's decision. `user` looks it up.

use nix::unistd::{Uid, User};
use rowen_api::{
    accounts::is_buyers,
    v1::{AccountMode, AccountPolicy, DesiredTask, EarlierUser, TaskAccount},
};

use crate::{
    Config,
    spec::{OwnerKind, Spec},
    user::{self, Name},
};

/// The agent's settings for accounts.
#[derive(Debug, Clone)]
pub(crate) struct Policy {
    mode: AccountMode,
    /// Empty if `--task-user` is not set, or names the agent's own user.
    rule: String,
    own_user: String,
    allow_root_buyers: bool,
}

impl Policy {
    pub(crate) fn new(config: &Config) -> Policy {
        let own_user = user::login(None);
        let is_own = !own_user.is_empty() && config.task_user == own_user;
        let mode = match config.task_user.as_str() {
            _ if is_own || config.connector.credentials().is_none() => AccountMode::Unchecked,
            // A guest belongs to the user of its Slurm job, and runs only fillers.
            "" if Uid::effective().is_root() && config.guest.is_none() => AccountMode::Users,
            "" => AccountMode::OwnUser,
            _ => AccountMode::Rule,
        };
        let rule = if is_own { String::new() } else { config.task_user.clone() };
        Policy { mode, rule, own_user, allow_root_buyers: config.allow_root_buyers }
    }

    /// The policy as the leader receives it.
    pub(crate) fn report(&self, earlier_user: EarlierUser) -> AccountPolicy {
        AccountPolicy {
            mode: self.mode.into(),
            rule: self.rule.clone(),
            own_user: self.own_user.clone(),
            earlier_user: earlier_user.into(),
        }
    }

    /// The account of a buyer's tasks, apart from its name. `None` is the agent's own user.
    pub(crate) fn of_any_buyer(&self) -> Option<Name> {
        match self.mode {
            AccountMode::Users if !self.allow_root_buyers => Name::of("{tenant}", "tenant", ""),
            _ => Name::of(&self.rule, "tenant", "user"),
        }
    }

    /// The account of a task. `None` is the agent's own user.
    pub(crate) fn select(&self, task: &DesiredTask) -> Option<Name> {
        let account = task.account.clone().unwrap_or_default();
        if !account.refusal.is_empty() {
            return Some(Name::refused(account.refusal));
        }
        if self.mode != AccountMode::Users {
            return Name::of(&self.rule, &task.tenant, &task.user);
        }
        let is_buyers = is_buyers(task);
        match account.earlier_user() {
            _ if is_buyers && self.allow_root_buyers => None,
            // For 0.6.0: the next three arms.
            EarlierUser::Root if account.is_earlier && !is_buyers => None,
            EarlierUser::Nobody if account.is_earlier => Name::of("nobody", "", ""),
            _ if account.name.is_empty() && account.id == 0 => {
                Name::of("{user}", &task.tenant, &task.user)
            }
            _ => Some(Name::decided(&account, is_buyers, task.user.is_empty())),
        }
    }
}

/// For 0.6.0: the default account under which that release has run tasks on this node, if their directories show it.
pub(crate) fn earlier_user<'a>(specs: impl Iterator<Item = &'a Spec>) -> EarlierUser {
    let nobody = User::from_name("nobody").ok().flatten().map(|user| user.uid.as_raw());
    let specs = specs.filter(|spec| spec.owner.kind != OwnerKind::Lease && spec.pod_slot.is_none());
    let users = specs.map(|spec| match user::ids(spec.user.as_ref()) {
        (0, _) => EarlierUser::Root,
        (uid, _) if Some(uid) == nobody => EarlierUser::Nobody,
        _ => EarlierUser::Unspecified,
    });
    users.max().unwrap_or_default()
}

/// For 0.6.0: adds what this node knows to the leader's decision. A leader of that release sends none.
pub(crate) fn complete(task: &mut DesiredTask, earlier_user: EarlierUser) {
    let earlier = || TaskAccount { is_earlier: true, ..Default::default() };
    let account = task.account.get_or_insert_with(earlier);
    if earlier_user != EarlierUser::Unspecified {
        account.set_earlier_user(earlier_user);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_job_from_before_the_upgrade_stays_root() {
        let policy = Policy {
            mode: AccountMode::Users,
            rule: String::new(),
            own_user: "root".into(),
            allow_root_buyers: false,
        };
        let check = |account: Option<TaskAccount>, here, billed_hourly, expect: Option<&str>| {
            let user = "ann".into();
            let mut task = DesiredTask { account, user, billed_hourly, ..Default::default() };
            complete(&mut task, here);
            assert_eq!(policy.select(&task).map(|name| user::login(Some(name))).as_deref(), expect);
        };
        let sent = |is_earlier, user: EarlierUser| {
            let (name, earlier_user) = ("ann".into(), user.into());
            Some(TaskAccount { name, is_earlier, earlier_user, ..Default::default() })
        };
        use EarlierUser::{Nobody, Root, Unspecified};
        check(sent(false, Root), Root, false, Some("ann"));
        check(sent(true, Root), Unspecified, false, None);
        check(sent(true, Root), Nobody, false, Some("nobody"));
        check(sent(true, Root), Root, true, Some("ann"));
        check(sent(true, Unspecified), Unspecified, false, Some("ann"));
        check(None, Root, false, None);
        check(None, Unspecified, false, Some("ann"));
    }
}
