//! Decides which Unix account each task may use, so that no two tenants share one.
//!
//! An account belongs to the first tenant that uses it. That is recorded in the log before the task is sent, because
//! the nodes of a cluster share a user database and file systems. Only the agent knows whether the account exists.

mod subject;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, Weak},
};

use rowen_api::{
    accounts::expand,
    v1::{AccountMode, AccountPolicy, BuyerAccess, DesiredTask, EarlierUser, TaskAccount},
};
use rowen_raft::task;
use rowen_state::{
    Cluster,
    access::{AccountClaim, AccountCommand, Accounts},
    command::Command,
    model::Feature,
    scheduler::jobs::JobSpec,
};

pub(crate) use self::subject::Subject;
use super::agents::{Connection, Machine};
use crate::identity::unix_login::is_colleagues;
use crate::{consensus::log::Log, identity::principal::Principal, mutex::lock};
use rowen_state::scheduler::teams::Teams;

/// The leader's view of accounts during one term.
#[derive(Default)]
pub(crate) struct Claims {
    /// The claims that are being written to the log, and the agents that wait for them.
    pending: Arc<Mutex<BTreeMap<AccountClaim, Vec<Weak<Connection>>>>>,
    /// For 0.6.0: its default account, as far as any agent has reported that.
    earlier_user: Mutex<EarlierUser>,
}

impl Claims {
    /// For 0.6.0: records what an agent knows about the default account of that release.
    pub(crate) fn observe(&self, machine: &Machine) {
        let is_root =
            matches!(machine.buyer_access, BuyerAccess::RootRefused | BuyerAccess::RootAllowed);
        let reported = match &machine.accounts {
            Some(policy) => policy.earlier_user(),
            None if is_root => EarlierUser::Root,
            None => EarlierUser::Unspecified,
        };
        let mut known = lock(&self.earlier_user);
        *known = reported.max(*known); // If nodes differ, no job becomes root on a node that has no record.
    }

    /// For 0.6.0: the default account of that release.
    pub(crate) fn earlier_user(&self) -> EarlierUser {
        *lock(&self.earlier_user)
    }

    /// Sets the account of a task. Fails with the claim that must be in the log before the task can start.
    pub(super) fn assign(
        &self,
        view: &Cluster,
        machine: &Machine,
        task: &mut DesiredTask,
    ) -> Result<(), AccountClaim> {
        let policy = machine.accounts.as_ref().filter(|one| one.mode() != AccountMode::Unchecked);
        let Some(policy) = policy.filter(|_| task.pod_namespace.is_empty()) else { return Ok(()) };
        // For 0.6.0: its cluster version stores no accounts.
        let mut account = match view.has(Feature::Accounts) {
            true => decide(view, policy, &Subject::of_task(view, task))?,
            false => TaskAccount { is_earlier: true, ..Default::default() },
        };
        account.set_earlier_user(self.earlier_user());
        task.account = Some(account);
        Ok(())
    }

    /// Writes a claim to the log, and then updates the agent. After a failure, the agent's next heartbeat repeats this.
    pub(super) fn propose(&self, log: &Arc<Log>, claim: AccountClaim, agent: &Weak<Connection>) {
        let mut pending = lock(&self.pending);
        let waiting = pending.entry(claim.clone()).or_default();
        waiting.push(agent.clone());
        if waiting.len() > 1 {
            return;
        }
        let (log, pending) = (log.clone(), self.pending.clone());
        task::spawn(async move {
            let command = Command::Accounts(AccountCommand::Claim(claim.clone()));
            let is_done = log.propose(&Principal::own("accounts"), None, command).await.is_ok()
                && log.read().await.is_ok();
            let waiting = lock(&pending).remove(&claim).filter(|_| is_done).unwrap_or_default();
            waiting.iter().filter_map(Weak::upgrade).for_each(|agent| agent.update());
        });
    }
}

/// The account of `subject` on a node with this policy, or the claim that the decision needs first.
pub(crate) fn decide(
    view: &Cluster,
    policy: &AccountPolicy,
    subject: &Subject,
) -> Result<TaskAccount, AccountClaim> {
    let mut account = match policy.mode() {
        AccountMode::Unchecked => TaskAccount::default(),
        AccountMode::OwnUser => of_unprivileged_agent(&policy.own_user, subject),
        AccountMode::Rule => by_rule(view, &policy.rule, subject)?,
        AccountMode::Users => by_default(view, subject)?,
    };
    account.is_earlier = subject.is_earlier;
    if subject.is_earlier {
        account.refusal.clear();
    }
    Ok(account)
}

fn of_unprivileged_agent(own_user: &str, subject: &Subject) -> TaskAccount {
    let is_own =
        subject.user == own_user && subject.party == JobSpec::NO_TENANT && !subject.is_unverified;
    // The agent itself refuses buyers, unless the operator has allowed them.
    if is_own || subject.is_operators || subject.is_buyer {
        return TaskAccount::default();
    }
    refused(format!(
        "this node's agent is not root, so it runs only fillers and the jobs of operators and of {own_user}"
    ))
}

fn by_rule(view: &Cluster, rule: &str, subject: &Subject) -> Result<TaskAccount, AccountClaim> {
    if subject.is_unverified && rule.contains("{user}") {
        return Ok(unverified(subject));
    }
    let name = expand(rule, &subject.tenant, &subject.user);
    let party = match () {
        () if rule.contains("{tenant}") => &subject.tenant,
        () if rule.contains("{user}") => &subject.user_party,
        () => &subject.party,
    };
    match Accounts::of(view).tenants().get(&name) {
        None => Err(AccountClaim { account: Some(claim(view, name, party)), holder: None }),
        Some(tenant) if may_use(view, tenant, party) => Ok(TaskAccount::default()),
        Some(_) => Ok(taken(&name)),
    }
}

fn by_default(view: &Cluster, subject: &Subject) -> Result<TaskAccount, AccountClaim> {
    let accounts = Accounts::of(view);
    // A buyer's name could be that of any account, such as one that may use sudo.
    let rule = if subject.is_buyer { "rowen-{tenant}" } else { "{user}" };
    let name = expand(rule, &subject.tenant, &subject.user);
    let is_unverified = subject.is_unverified && !subject.is_buyer;
    let tenant = accounts.tenants().get(&name);
    let id = subject.holder.as_ref().and_then(|holder| accounts.assigned().get(holder)).copied();
    let needed = AccountClaim {
        account: (tenant.is_none() && !is_unverified)
            .then(|| claim(view, name.clone(), &subject.party)),
        holder: subject.holder.clone().filter(|_| id.is_none() && accounts.next_id().is_some()),
    };
    if needed != AccountClaim::default() {
        return Err(needed);
    }
    let is_own = (tenant.is_some_and(|tenant| may_use(view, tenant, &subject.party))
        && !is_unverified)
        || subject.is_earlier;
    Ok(match id {
        _ if is_own => TaskAccount { name, id: id.unwrap_or(0), ..Default::default() },
        Some(id) => TaskAccount { id, ..Default::default() },
        None if is_unverified => unverified(subject),
        None => taken(&name),
    })
}

/// Whether `party` may use an account that is recorded as that of `tenant`.
fn may_use(view: &Cluster, tenant: &str, party: &str) -> bool {
    tenant == party || (party == JobSpec::NO_TENANT && is_colleagues(view, tenant))
}

/// A colleague keeps the account with their name, even if a tenant's namesake runs a job first.
fn claim(view: &Cluster, name: String, party: &str) -> (String, String) {
    let mut tokens = view.access().tokens().filter(|token| token.tenant.is_none());
    let mut logins = view.bindings().filter(|binding| binding.tenant.is_none());
    let is_colleague = tokens.any(|token| token.user.as_ref() == Some(&name))
        || logins.any(|binding| binding.unix_name() == name)
        || Teams::of(view).has_unix_login(&name);
    (name, if is_colleague { JobSpec::NO_TENANT } else { party }.to_owned())
}

/// The message names no other tenant, because the job's tenant reads it.
fn taken(name: &str) -> TaskAccount {
    refused(format!(
        "the Unix account {name} belongs to another tenant; an operator must change --task-user, or run `rowen user set-accounts`"
    ))
}

fn unverified(subject: &Subject) -> TaskAccount {
    refused(format!(
        "the login provider's name {} cannot select a Unix account; an operator must set `user_claim`, and the user must sign in again",
        subject.user
    ))
}

fn refused(refusal: String) -> TaskAccount {
    TaskAccount { refusal, ..Default::default() }
}
