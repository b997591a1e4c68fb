//! The table of permitted job actions, by kind of caller and job ownership. `auth.rs` decides which RPCs a caller may
//! use at all.

use rowen_planted::{Bug, planted};
use rowen_state::{
    Cluster,
    model::UserKind,
    scheduler::{jobs::Job, teams::Teams},
};

use crate::identity::principal::{Principal, Right};

/// Replaces the value of an environment variable that the caller may not see.
pub(crate) const HIDDEN: &str = "(hidden)";

/// What can be done with a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Deed {
    /// See the job, and what happened to it.
    See,
    /// Read its logs, which often contain credentials.
    ReadLogs,
    /// See its script and the values of its environment variables, which may hold secrets.
    SeeEnv,
    /// Cancel, requeue, change or signal it.
    End,
    /// Start processes in it, or connect to its ports.
    Enter,
}

/// The kinds of callers that the table distinguishes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// An operator of the cluster.
    Operator,
    /// A person who has signed in, or who has a personal token.
    User,
    /// A token or a certificate that names no person.
    Program,
    /// A tenant's certificate, a buyer's administrator or the pod scheduler. It may also cancel other users' jobs, as far
    /// as its role and its tenant reach. [`Principal::kind`] counts it as a user or a program.
    Manager,
}

/// Whose job it is, as the caller sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Whose {
    /// The caller's own.
    Own,
    /// Another user's, which the caller may see.
    Others,
    /// Another tenant's, of which the caller may know nothing.
    Hidden,
}

impl Deed {
    /// The table itself.
    pub(crate) fn is_allowed(self, kind: Kind, whose: Whose) -> bool {
        match (self, kind, whose) {
            (Deed::See, _, Whose::Hidden) => planted(Bug::TenantSeesAll),
            (_, _, Whose::Hidden) => false,
            (_, Kind::Operator, _) | (_, _, Whose::Own) | (Deed::See, _, Whose::Others) => true,
            (Deed::SeeEnv, _, Whose::Others) => planted(Bug::EnvShown),
            (Deed::ReadLogs | Deed::Enter, _, Whose::Others) => false,
            (Deed::End, Kind::Manager, Whose::Others) => true,
            (Deed::End, Kind::User | Kind::Program, Whose::Others) => planted(Bug::UserEndsOthers),
        }
    }
}

impl Principal {
    /// Whether this caller may do that with a job.
    pub(crate) fn may(&self, view: &Cluster, deed: Deed, job: &Job) -> bool {
        // A job that ended before the cluster had tenants has no number, and no tenant may see it.
        let is_known = |tenant| job.spec.tenant == tenant && job.number > 0;
        let kind = if self.is_manager() { Kind::Manager } else { self.kind() };
        let is_shared = || *job.spec.control.shares_logs || self.reads_all_logs(view);
        let deed = if deed == Deed::ReadLogs && is_shared() { Deed::See } else { deed };
        let allows = |whose| deed.is_allowed(kind, whose);
        let is_outside_role = self.is_pod_scheduler() && job.spec.run.pods.is_none();
        if is_outside_role || !self.tenant().is_none_or(is_known) {
            return allows(Whose::Hidden);
        }
        allows(Whose::Others) || (allows(Whose::Own) && self.owns(view, job))
    }

    /// Whether this caller leads the team of a job, and may therefore cancel the job and change its priority.
    pub(crate) fn leads(&self, view: &Cluster, job: &Job) -> bool {
        let team = job.spec.team.as_deref().filter(|_| self.rights.contains(&Right::SubmitJobs));
        team.is_some_and(|team| {
            self.member().is_some_and(|own| Teams::of(view).is_lead(&own, team))
        })
    }

    /// Whether this caller may read the logs of every job and filler that it can view.
    pub(crate) fn reads_all_logs(&self, view: &Cluster) -> bool {
        self.kind() == Kind::Operator || view.log_sharing().includes(self.tenant())
    }

    /// See [`Kind::Manager`]. A buyer's administrator must be able to stop the jobs of a member that it has removed.
    pub(crate) fn is_manager(&self) -> bool {
        self.rights.contains(&Right::ManageMembers)
            || (self.kind() == Kind::Program && self.user.kind == UserKind::Certificate)
    }

    /// The column of the table for this caller.
    pub(crate) fn kind(&self) -> Kind {
        match (self.rights.contains(&Right::Operate), self.is_person) {
            (true, _) => Kind::Operator,
            (false, true) => Kind::User,
            (false, false) => Kind::Program,
        }
    }

    /// Whether a job belongs to this caller's user. An ended job may be older than the distinction between tokens and
    /// people, so it also counts for the token or certificate that submitted it. It no longer contains any values.
    pub(crate) fn owns(&self, view: &Cluster, job: &Job) -> bool {
        (job.state.ended() && !self.is_person && job.user == self.name)
            || view.user_of_job(job) == self.user
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    /// Checks every cell. `tests/e2e/cluster/users.rs` checks that the services ask the table.
    #[test]
    fn who_may_do_what_with_whose_jobs() {
        let mut text = String::new();
        for kind in [Kind::Operator, Kind::User, Kind::Program, Kind::Manager] {
            for whose in [Whose::Own, Whose::Others, Whose::Hidden] {
                let deeds = [Deed::See, Deed::ReadLogs, Deed::SeeEnv, Deed::End, Deed::Enter];
                let may = deeds.into_iter().filter(|deed| deed.is_allowed(kind, whose));
                let may: Vec<String> = may.map(|deed| format!("{deed:?}")).collect();
                text += &format!("{kind:?} {whose:?}: {}\n", may.join(" "));
            }
        }
        expect![[r#"
            Operator Own: See ReadLogs SeeEnv End Enter
            Operator Others: See ReadLogs SeeEnv End Enter
            Operator Hidden: 
            User Own: See ReadLogs SeeEnv End Enter
            User Others: See
            User Hidden: 
            Program Own: See ReadLogs SeeEnv End Enter
            Program Others: See
            Program Hidden: 
            Manager Own: See ReadLogs SeeEnv End Enter
            Manager Others: See End
            Manager Hidden: 
        "#]]
        .assert_eq(&text);
    }
}
