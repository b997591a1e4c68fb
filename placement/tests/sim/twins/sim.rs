//! A cluster with simulated agents. It draws no random numbers, so a copy behaves like the original.

use rowen_placement::plan;
use rowen_state::{
    Cluster,
    command::{Command, Entry},
    commerce::{Commerce, market::Trade},
    model::{JobId, Reply},
    scheduler::{
        jobs::{Job, JobSpec},
        nodes::{Allocation, TaskPhase},
        plans::{Decision, Plan},
        roles::ReplicasPhase,
        sites::SiteRules,
    },
};

use super::{ACCEPTED, IDLE_NAMES, NAMES, SETTLES, VERIFIED, guests, limits, picture, sites};
use crate::{rules::Checker, world::reports};

pub(super) struct Sim {
    pub(super) cluster: Cluster,
    now_ms: u64,
    /// A twin that applies the same commands and plans, with names that sort in the opposite order.
    renamed: Option<Cluster>,
    /// The states before the commands that [`sites::check`] has not seen yet.
    unchecked: Vec<Cluster>,
}

impl Sim {
    pub(super) fn new(cluster: Cluster, renames: bool) -> Sim {
        Sim {
            renamed: renames.then(|| cluster.clone()),
            cluster,
            now_ms: 1_777_700_000_000,
            unchecked: Vec::new(),
        }
    }

    pub(super) fn fork(&self) -> Sim {
        Sim {
            cluster: self.cluster.clone(),
            now_ms: self.now_ms,
            renamed: None,
            unchecked: Vec::new(),
        }
    }

    pub(super) fn job(&self, id: JobId) -> &Job {
        self.cluster.jobs().get(id).unwrap()
    }

    /// Returns `None` if the command is refused.
    pub(super) fn apply(&mut self, command: Command) -> Option<Reply> {
        self.apply_as("ann", command)
    }

    fn apply_as(&mut self, user: &str, command: Command) -> Option<Reply> {
        let at_ms = self.now_ms;
        let apply = |cluster: &mut Cluster, user: &str, command| {
            let principal = format!("operator/{user}").as_str().into();
            let entry = Entry { at_ms, principal, request: None, command };
            cluster.apply(cluster.applied() + 1, &entry).answer.unwrap().ok()
        };
        if let Some(renamed) = &mut self.renamed {
            apply(renamed, &mirror(user), rename(command.clone()));
        }
        if !self.cluster.power().is_empty() || SiteRules::apply_to(&self.cluster) {
            self.unchecked.push(self.cluster.clone());
        }
        apply(&mut self.cluster, user, command)
    }

    pub(super) fn trade(&mut self, trade: Trade) -> Option<Reply> {
        self.apply(Command::Trade(Box::new(trade)))
    }

    pub(super) fn submit(&mut self, spec: &JobSpec) -> Option<JobId> {
        let command = Command::SubmitJob(JobSpec { user: String::new(), ..spec.clone() });
        let Reply::Job(id) = self.apply_as(&spec.user, command)? else { unreachable!() };
        Some(id)
    }

    pub(super) fn exit(&mut self, one: &Allocation, code: i32) {
        self.apply(Command::Report(reports(one, TaskPhase::Exited { code }).collect()));
    }

    /// Moves the clock. Tasks use their whole grace period, and the operator's hooks succeed.
    pub(super) fn advance(&mut self, ms: u64) {
        self.launch();
        self.now_ms += ms;
        self.apply(Command::Tick);
        let now_ms = self.now_ms;
        self.report(TaskPhase::Exited { code: 143 }, |one| {
            one.stop.is_some_and(|stop| stop.deadline_ms <= now_ms)
        });
        for (lease, step, node) in Commerce::awaited_steps(&self.cluster).collect::<Vec<_>>() {
            self.trade(Trade::Handed { lease, step, done: vec![node], error: None });
        }
    }

    fn launch(&mut self) {
        let is_due = |one: &Allocation| {
            one.stop.is_none()
                && one.tasks[0].phase == TaskPhase::Bound
                && !*one.service.is_deferred
        };
        // A role with `after` stays deferred until the next call.
        self.report(TaskPhase::Running, is_due);
    }

    fn report(&mut self, phase: TaskPhase, wanted: impl Fn(&Allocation) -> bool) {
        let all = self.cluster.allocations().values().filter(|one| wanted(one));
        let all: Vec<_> = all.flat_map(|one| reports(one, phase)).collect();
        if !all.is_empty() {
            self.apply(Command::Report(all));
        }
    }

    /// Plans once, and applies the plan.
    pub(super) fn decide(&mut self, checker: &mut Checker) -> Vec<Decision> {
        self.check_sites(checker);
        let Plan { based_on, decisions } = plan(&self.cluster);
        if decisions.is_empty() {
            return decisions;
        }
        if let Some(renamed) = &self.renamed
            && !decisions.iter().all(is_wait)
        {
            let other = plan(renamed).decisions;
            let pairs = [(&decisions, &other), (&other, &decisions)];
            let mut changed =
                pairs.iter().flat_map(|(a, b)| a.iter().filter(|one| !b.contains(one)));
            let kind = if changed.clone().all(|one| self.fills(one)) { IDLE_NAMES } else { NAMES };
            let is_same = changed.next().is_none();
            for one in [NAMES, IDLE_NAMES] {
                checker.check(one, is_same || one != kind, || {
                    picture::twins("renamed", &self.cluster, renamed)
                });
            }
        }
        let before = self.cluster.clone();
        let reply =
            self.apply(Command::CommitPlan(Plan { based_on, decisions: decisions.clone() }));
        let is_accepted = reply.as_ref().is_some_and(|reply| reply.rejected().is_empty());
        checker.check(ACCEPTED, is_accepted, || picture::one(&format!("{reply:?}"), &before));
        guests::check(&before, &self.cluster, checker);
        limits::check(&before, &self.cluster, &decisions, checker);
        self.check_sites(checker);
        decisions
    }

    fn check_sites(&mut self, checker: &mut Checker) {
        let all = std::mem::take(&mut self.unchecked);
        for (before, after) in all.iter().zip(all.iter().skip(1).chain([&self.cluster])) {
            sites::check(before, after, checker);
        }
    }

    /// Whether a decision concerns only fillers and extra replicas.
    fn fills(&self, decision: &Decision) -> bool {
        match decision {
            Decision::Start { job, .. } | Decision::Wait { job, .. } => {
                self.job(*job).spec.is_extra()
            }
            Decision::Replica(_)
            | Decision::StartInstance { .. }
            | Decision::StartWorkers { .. }
            | Decision::MakeRoom { .. }
            | Decision::Unfilled { .. } => true,
            _ => false,
        }
    }

    /// Plans and launches tasks until nothing is left to do. Returns whether that happened.
    pub(super) fn settle(&mut self, checker: &mut Checker) -> bool {
        let is_settled = (0..24).any(|_| {
            self.launch();
            // A decision to wait changes only a reason, unless it releases a pending placement.
            let may_release = self.cluster.lacking().next().is_some();
            self.decide(checker).iter().all(|one| is_wait(one) && !may_release)
        });
        checker.check(SETTLES, is_settled, || picture::one("still planning", &self.cluster));
        is_settled
    }

    pub(super) fn verify(&self, checker: &mut Checker) {
        let found = self.cluster.verify();
        checker.check(VERIFIED, found.is_empty(), || {
            picture::one(&format!("{found:?}"), &self.cluster)
        });
    }
}

pub(super) fn is_wait(decision: &Decision) -> bool {
    matches!(decision, Decision::Wait { .. } | Decision::Unfilled { .. })
}

/// The row of a job with roles stays queued while its replicas run.
pub(super) fn waits(job: &Job) -> bool {
    job.state.waits() && job.phase() != Some(ReplicasPhase::Active)
}

pub(super) fn is_unplaced(cluster: &Cluster, job: &Job) -> bool {
    waits(job) && cluster.pending_placement(job).is_none()
}

fn rename(mut command: Command) -> Command {
    if let Command::SetQueue(spec) = &mut command {
        let users = &mut std::sync::Arc::make_mut(&mut spec.limits).users;
        let renamed = |(user, own): (String, _)| (user.replace("bob", &mirror("bob")), own);
        *users = std::mem::take(users).into_iter().map(renamed).collect();
    }
    let names = match &mut command {
        Command::SetQueue(spec) => [Some(&mut spec.name), spec.parent.as_mut()],
        Command::SubmitJob(spec) => {
            [(!spec.is_leased()).then_some(&mut spec.queue), Some(&mut spec.name)]
        }
        Command::DeployFiller(spec) => [spec.serving.queue.as_mut(), None],
        Command::Reserve(spec) => [spec.queue.as_mut(), None],
        Command::Trade(trade) => match &mut **trade {
            Trade::SetRules(rules) => [rules.queue.as_mut(), None],
            _ => [None, None],
        },
        _ => [None, None],
    };
    names.into_iter().flatten().for_each(|name| *name = mirror(name));
    command
}

/// Reverses the alphabet and the digits.
fn mirror(name: &str) -> String {
    let mirror = |c: u8| if c.is_ascii_digit() { b'9' - c + b'0' } else { b'z' - c + b'a' };
    name.bytes().map(mirror).map(char::from).collect()
}
