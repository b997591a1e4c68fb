//! The messages that concern roles and replicas.

use crate::{
    messages::{Asks, Field, Reader, Told, Words, say},
    model::reasons::{Note, RoleProblem, RoleWhy, Why},
    scheduler::{
        jobs::{Job, JobState, spec::MAX_WORKERS},
        nodes::{Allocation, Owner, StopReason},
        roles::{MAX_MEMBERS, MAX_ROLES, ReplicasPhase},
    },
};

impl Words<'_> {
    /// The message in a gang's preemption notice. A member's [`StopReason`] says only what happens next.
    pub fn gang_stop(&self, gang: &Allocation, reason: StopReason) -> String {
        let Owner::Gang { job, .. } = gang.owner else { return self.stop(reason) };
        let job = self.view.jobs().get(job);
        match (job.map(|row| &row.reason), reason) {
            (Some(note), StopReason::Resized)
                if matches!(note.why(), Some(Why::MovesFor(_)))
                    && job.is_some_and(|job| job.spec.saves_on_notice()) =>
            {
                "the job is moving to other nodes to make room for another job".to_owned()
            }
            (Some(Note::Stops(Why::Roles(why))), StopReason::Requeued | StopReason::TaskFailed) => {
                self.role_why(why, Asks::Forgotten).sentence
            }
            _ => self.stop(reason),
        }
    }

    /// What a replica waits for, or the first required replica of a running job that waits for anything. May be empty.
    pub(super) fn lagging_replica(&self, job: &Job) -> String {
        let view = self.view;
        let lag = |row: &Job| {
            let (_, role) = view.role_of(row)?;
            match row.allocation.and_then(|id| view.allocations().get(id)) {
                Some(own) if own.stop.is_some() => None,
                Some(own) if *own.service.is_deferred => {
                    Some(format!("is launched when {} is ready", role.after.join(", ")))
                }
                _ if view.has_exited(row) => (row.id == job.id)
                    .then(|| "has completed, and keeps its GPUs for its peers".to_owned()),
                _ if row.state == JobState::Running && !view.is_ready(row) => {
                    Some("has not passed its readiness probe".to_owned())
                }
                None if row.id != job.id => Some(format!("waits: {}", self.reason(row).sentence)),
                _ => None,
            }
        };
        if job.phase() != Some(ReplicasPhase::Active) {
            return lag(job).map_or(String::new(), |lag| format!("; it {lag}"));
        }
        let mut required = view.tasks_of(job.id).filter(|row| !row.spec.is_extra());
        let first = required.find_map(|row| Some(format!("; {} {}", row.part_name()?, lag(row)?)));
        first.unwrap_or_default()
    }

    pub(super) fn role_why(&self, why: &RoleWhy, asks: Asks<'_>) -> Told {
        let apart = match asks {
            Asks::Job(spec) if spec.separates_roles() => ", which need separate nodes",
            _ => "",
        };
        match why {
            RoleWhy::Member { role, replica, why } => {
                let member = match asks {
                    Asks::Job(spec) => spec
                        .roles()
                        .and_then(|roles| roles.position(role))
                        .map(|role| spec.replica(role, None)),
                    _ => None,
                };
                let mut told = self.why(why, member.as_ref().map_or(asks, Asks::Job));
                told.fields.push(("role", Field::Text(role.clone())));
                told.fields
                    .extend(replica.map(|replica| ("replica", Field::Number(replica.into()))));
                match replica {
                    Some(replica) => {
                        told.with(|why| format!("replica {replica} of role {role}: {why}"))
                    }
                    None => told.with(|why| format!("role {role}: {why}")),
                }
            }
            RoleWhy::Placed { at, members, victims: 0 } => {
                say!(
                    "roles_fit",
                    "all {members} required replicas fit inside {domain}",
                    members = *members,
                    domain = self.domain(*at)
                )
            }
            RoleWhy::Placed { at, members, victims } => say!(
                "roles_fit_after_preemption",
                "all {members} required replicas fit inside {domain} once other workloads have stopped ({victims})",
                members = *members,
                victims = *victims,
                domain = self.domain(*at)
            ),
            RoleWhy::Extra(why) => self.why(why, asks),
            RoleWhy::AtLimit(gpus) => say!(
                "extra_at_limit",
                "another extra replica would exceed the limit of {limit_gpus} GPUs of its queue or user",
                limit_gpus = *gpus
            ),
            RoleWhy::DomainFull(level) => say!(
                "extra_domain_full",
                "all replicas must be in one {level}, which has no room for another",
                level = crate::messages::level_word(*level).to_owned()
            ),
            RoleWhy::AwaitsJob => say!("awaits_job", "starts together with the job's other roles"),
            RoleWhy::AwaitsIdleGpus => {
                say!("awaits_idle_gpus", "an extra replica starts when no other job needs the GPUs")
            }
            RoleWhy::NotTogether { role, is_never: true } => {
                say!(
                    "too_large",
                    "can never start: the required replicas of role {role} do not all fit, beside those of any other roles{apart}; \
                     the nodes have too few GPUs, cores, memory or rendezvous ports",
                    role
                )
            }
            RoleWhy::NotTogether { role, is_never: false } => {
                say!(
                    "roles_not_together",
                    "the required replicas of role {role} do not all fit yet, beside those of any other roles{apart}",
                    role
                )
            }
            RoleWhy::BelowMinimum { role } => {
                say!("below_minimum", "role {role} has had too few replicas for too long", role)
            }
            RoleWhy::NotReady { timeout_s } => say!(
                "readiness_timeout",
                "the readiness probe did not pass within {timeout_s} s",
                timeout_s = *timeout_s
            ),
            RoleWhy::NotNeeded => say!("replica_not_needed", "the role does not need this replica"),
            RoleWhy::OthersFinished => {
                say!("roles_finished", "the roles that the job waits for have finished")
            }
            RoleWhy::OverLimit => say!(
                "extra_over_limit",
                "preempted, because the queue needs its GPU limit for other jobs"
            ),
            RoleWhy::Outbid(filler) => {
                let filler =
                    self.view.fillers().get(*filler).filter(|_| self.reader == Reader::Everything);
                let name = filler
                    .map_or("a filler".to_owned(), |filler| format!("filler {}", filler.spec.name));
                say!("extra_outbid", "preempted")
                    .with(|_| format!("preempted for {name}, which has a higher value"))
            }
        }
    }
}

/// What is wrong, and how to fix it.
pub(super) fn problem(problem: RoleProblem) -> (String, String) {
    let (what, fix) = match problem {
        RoleProblem::Count => {
            return ("has an invalid length".into(), format!("list 1 to {MAX_ROLES} roles"));
        }
        RoleProblem::TooLarge => {
            return (
                "is too large".into(),
                format!("use at most {MAX_MEMBERS} replicas and {MAX_WORKERS} workers in total"),
            );
        }
        RoleProblem::InvalidName => (
            "is not a valid role name",
            "use up to 32 lowercase letters, digits and '-', starting with a letter",
        ),
        RoleProblem::RepeatedName => {
            ("is also the name of an earlier role", "give each role its own name")
        }
        RoleProblem::NotAnEarlierRole => (
            "must name earlier roles that have at least one required replica",
            "check the names, and the order of the roles",
        ),
        RoleProblem::NothingFinishes => ("names no role", "name the roles that must finish"),
        RoleProblem::FinishesWithoutMinimum => {
            ("is 0 for a role that must finish", "raise it, or omit the role from `until`")
        }
        RoleProblem::ExtrasNeedGpus => {
            ("can exceed the minimum only for a role with GPUs", "use a fixed number of replicas")
        }
        RoleProblem::ExtrasRestartAlone => {
            ("must be `replica` for a range of replicas", "remove it")
        }
        RoleProblem::Fraction => ("cannot be a fraction in a role", "request whole GPUs"),
        RoleProblem::Unsupported => ("is not supported for such a role or its job", "remove it"),
        RoleProblem::NotInBatchJob => (
            "is not supported in a batch job, whose command runs only once",
            "remove it, or use `kind: gang`",
        ),
        RoleProblem::BelongsToRole => {
            ("cannot apply to a whole job with roles", "move it into a role")
        }
        RoleProblem::NoSuchRole => {
            ("is not a role of this job", "run `rowen job show` to list its roles")
        }
        RoleProblem::FixedReplicas => (
            "restarts with the whole job, so its replicas cannot change",
            "submit it with `restart: replica`",
        ),
        RoleProblem::NeverFits => (
            "the minimum needs more GPUs than the cluster has or the queue allows",
            "raise only the maximum, as in `train=2-8`",
        ),
        RoleProblem::OnlyWholeJob => (
            "names a replica, which can only be requeued or signaled on its own",
            "name the whole job, or change its replicas with `rowen job set --replicas`",
        ),
    };
    (what.into(), fix.into())
}
