//! Describes the Unix accounts of tasks, and predicts what the agents of release 0.6.0 will need after their upgrade.

use std::collections::{BTreeMap, BTreeSet};

use rowen_api::v1::{self, BuyerAccess};
use rowen_state::{
    Cluster,
    access::{Accounts, Role},
    model::{NodeId, User},
    scheduler::jobs::JobSpec,
};
use rowen_topology::hostlist;

use crate::{convert, leader::accounts::Subject};

/// `earlier_agents` are the connected agents that report no policy.
pub(super) fn describe(view: &Cluster, earlier_agents: &[(NodeId, BuyerAccess)]) -> v1::Accounts {
    let accounts = Accounts::of(view);
    let tenant = |(name, tenant): (&String, &String)| v1::UsedAccount {
        name: name.clone(),
        tenant: if tenant == JobSpec::NO_TENANT { String::new() } else { tenant.clone() },
    };
    let id = |(holder, id): (&String, &u32)| v1::AssignedId { holder: holder.clone(), id: *id };
    v1::Accounts {
        first_id: *accounts.ids().start(),
        last_id: *accounts.ids().end(),
        next_id: accounts.next_id(),
        accounts: accounts.tenants().iter().map(tenant).collect(),
        ids: accounts.assigned().iter().map(id).collect(),
        upgrade: (!earlier_agents.is_empty()).then(|| upgrade(view, earlier_agents)),
    }
}

/// For 0.6.0: everyone who has a token, a login or a job can submit the next job.
fn upgrade(view: &Cluster, agents: &[(NodeId, BuyerAccess)]) -> v1::AccountUpgrade {
    let nodes = |is_root: bool| {
        let has_root =
            |access| matches!(access, BuyerAccess::RootRefused | BuyerAccess::RootAllowed);
        let nodes = agents.iter().filter(|(_, access)| has_root(*access) == is_root);
        hostlist::compress(&Vec::from_iter(nodes.map(|(node, _)| convert::node_name(view, *node))))
    };
    let may_submit = |role| matches!(role, Role::Submitter | Role::Operator | Role::Buyer);
    let tokens = view.access().token_users().filter(|(token, _)| may_submit(token.role));
    let tokens = tokens.map(|(token, user)| (user, token.role == Role::Operator));
    let jobs = view.jobs().values().filter(|job| job.spec.run.pods.is_none());
    let jobs = jobs.map(|job| (view.user_of_job(job), Subject::of_job(view, job).is_operators));
    let users: BTreeSet<(User, bool)> = tokens.chain(jobs).collect();

    let (mut people, mut others) = (BTreeSet::new(), BTreeSet::new());
    let mut tenants_by_name: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
    for (user, is_operator) in &users {
        let tenant = user.tenant.as_deref().unwrap_or(JobSpec::NO_TENANT);
        let subject = Subject::of_user(view, user, tenant);
        people.extend(subject.holder.is_none().then(|| subject.user.clone()));
        others.extend((!is_operator).then(|| user.text(None)));
        tenants_by_name.entry(subject.user).or_default().insert(tenant);
    }
    let tenants: BTreeSet<&str> = tenants_by_name.values().flatten().copied().collect();
    tenants_by_name.retain(|_, tenants| tenants.len() > 1);
    v1::AccountUpgrade {
        root_nodes: nodes(true),
        other_nodes: nodes(false),
        needed_accounts: people.into_iter().collect(),
        submitters: others.into_iter().collect(),
        tenants: tenants.into_iter().map(str::to_owned).collect(),
        namesakes: tenants_by_name.into_keys().collect(),
    }
}
