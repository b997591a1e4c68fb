//! Describes whose work a task is, as far as its Unix account depends on that.

use rowen_api::{accounts::is_buyers, v1::DesiredTask};
use rowen_state::{
    Cluster,
    access::Accounts,
    model::{AllocationId, LeaseId, User, UserKind},
    scheduler::{
        jobs::{Job, JobSpec},
        nodes::Owner,
    },
};

use crate::convert::unix_user;

/// The owner of a task.
#[derive(Debug, Default)]
pub(crate) struct Subject {
    /// The value of `{tenant}`.
    pub(super) tenant: String,
    /// The value of `{user}`. Empty for a filler.
    pub(crate) user: String,
    /// The tenant whose people can run commands as this owner. Only operators deploy fillers, so those have none.
    pub(super) party: String,
    /// The tenant of the user that `{user}` names. It differs from `party` if an operator submits a buyer's job.
    pub(super) user_party: String,
    /// The key of the owner's assigned ID. A colleague has none, and must have an account.
    pub(crate) holder: Option<String>,
    pub(super) is_buyer: bool,
    /// Whether the task is a filler's, or an operator has submitted it.
    pub(crate) is_operators: bool,
    /// See [`Accounts::is_unverified`].
    pub(super) is_unverified: bool,
    /// For 0.6.0: whether the task keeps the account that it had before the upgrade.
    pub(super) is_earlier: bool,
}

impl Subject {
    pub(super) fn of_task(view: &Cluster, task: &DesiredTask) -> Subject {
        let own = view.allocations().get(AllocationId(task.allocation));
        let lease = match own {
            Some(own) => view
                .nodes()
                .get(own.tasks[task.rank as usize].node)
                .and_then(|node| view.commerce().lease_on(node)),
            None => task
                .owner
                .as_ref()
                .and_then(|owner| view.commerce().leases().get(LeaseId(owner.id))),
        };
        let mut subject = match own.map(|own| own.owner) {
            Some(Owner::Gang { job, .. }) => Subject::of_job(
                view,
                view.jobs().get(job).expect("an owner outlives its allocation"),
            ),
            Some(Owner::Instance { filler, .. }) => {
                // A later filler with this name, or another tenant, must not find this one's files.
                let name = view.fillers().get(filler).map_or("", |filler| &filler.spec.name);
                Subject {
                    party: JobSpec::NO_TENANT.into(),
                    user_party: JobSpec::NO_TENANT.into(),
                    holder: Some(format!("filler:{}/{name}#{}", task.tenant, filler.0)),
                    is_operators: true,
                    ..Subject::default()
                }
            }
            None => lease.map_or_else(Subject::default, |lease| {
                Subject::of_user(
                    view,
                    &User::parse(Some(&lease.tenant), &lease.user),
                    &lease.tenant,
                )
            }),
        };
        if is_buyers(task) {
            let Subject { user_party, is_unverified, is_earlier, .. } = subject;
            let is_earlier = is_earlier
                || lease.is_some_and(|lease| Accounts::of(view).is_earlier_lease(lease.original()));
            subject = Subject {
                user_party,
                is_unverified,
                is_earlier,
                ..Subject::of_buyer(&task.tenant)
            };
        }
        Subject { tenant: task.tenant.clone(), user: task.user.clone(), ..subject }
    }

    pub(crate) fn of_job(view: &Cluster, job: &Job) -> Subject {
        Subject {
            is_operators: job.user.starts_with("operator/")
                || view.user_of_job(job).kind == UserKind::Operator,
            is_earlier: *job.keeps_account,
            ..Subject::of_user(view, &view.user_of_job(job), &job.spec.tenant)
        }
    }

    /// The owner of a job that `user` submits for `tenant`.
    pub(crate) fn of_user(view: &Cluster, user: &User, tenant: &str) -> Subject {
        let is_colleague = user.tenant.is_none() && user.kind == UserKind::Person;
        let party = match &user.tenant {
            Some(own) => own,
            None if user.is_program() => tenant, // It runs as `rowen-TENANT`.
            None => JobSpec::NO_TENANT,
        };
        Subject {
            tenant: tenant.to_owned(),
            user: unix_user::name(view, user, tenant),
            party: party.to_owned(),
            user_party: party.to_owned(),
            holder: (!is_colleague).then(|| user.text(None)),
            is_operators: user.kind == UserKind::Operator,
            is_unverified: Accounts::of(view).is_unverified(user),
            ..Subject::default()
        }
    }

    /// The owner of the jobs and shells of a buyer's members.
    pub(crate) fn of_buyer(tenant: &str) -> Subject {
        Subject {
            tenant: tenant.to_owned(),
            user: tenant.to_owned(),
            party: tenant.to_owned(),
            user_party: tenant.to_owned(),
            holder: Some(format!("buyer:{tenant}")),
            is_buyer: true,
            ..Subject::default()
        }
    }
}
