//! What a job asks of the book, and the account to which it is charged.

use std::{cell::RefCell, collections::BTreeMap, rc::Rc, sync::Arc};

use rowen_state::{
    Cluster,
    model::{JobId, QueueId},
    scheduler::{
        jobs::JobSpec,
        limits::{Allowance, holders},
        queues::{ModelGpus, Queue, of_model},
    },
};

/// Everything that has limits for the jobs of one user in one queue and team.
#[derive(Default)]
pub(crate) struct Account<'a> {
    /// The queue and its ancestors, and then the accounts of the team and of its ancestors.
    pub(super) line: Vec<&'a Queue>,
    /// Where the teams begin in `line`.
    teams_from: usize,
    pub(super) user: String,
    pub(super) allowances: Vec<Allowance>,
}

impl<'a> Account<'a> {
    pub(super) fn queues(&self) -> &[&'a Queue] {
        &self.line[..self.teams_from]
    }

    pub(super) fn has_team(&self, id: QueueId) -> bool {
        self.line[self.teams_from..].iter().any(|team| team.id == id)
    }
}

/// The accounts that a cycle has looked up. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Accounts<'a> {
    known: Rc<RefCell<BTreeMap<u128, Rc<Account<'a>>>>>,
    /// The account of all jobs in a cluster without queues.
    unlimited: Rc<Account<'a>>,
}

impl<'a> Accounts<'a> {
    pub(super) fn of(&self, view: &'a Cluster, spec: &JobSpec) -> Rc<Account<'a>> {
        if view.queues().is_empty() {
            return self.unlimited.clone();
        }
        let new = || {
            let line = holders::of_job(view, spec);
            let teams_from = line.partition_point(|one| view.queues().contains(one.id));
            let user = spec.counted_user().into_owned();
            let allowances = Allowance::among(view, &line, &user);
            Rc::new(Account { line, teams_from, user, allowances })
        };
        self.known.borrow_mut().entry(Allowance::key_for(spec)).or_insert_with(new).clone()
    }
}

/// A request for a part of an account's limits.
#[derive(Clone)]
pub(crate) struct Demand<'d> {
    /// The default ID for a job that is not submitted yet.
    pub(crate) id: JobId,
    pub(crate) spec: &'d JobSpec,
    pub(super) account: Rc<Account<'d>>,
    /// The GPUs that it adds to the account's usage.
    pub(crate) gpus: u64,
    /// Their models, if they are known. Otherwise, the GPUs count for each model that the job accepts.
    pub(super) models: Option<&'d ModelGpus>,
    /// The GPUs of the attempt that it begins, for budgets and the limits on jobs. `None` if it begins none.
    pub(super) attempt: Option<u64>,
}

impl<'d> Demand<'d> {
    /// The same attempt for a job that is already charged for all but `gpus` of it.
    pub(crate) fn adding(&self, gpus: u64) -> Demand<'d> {
        Demand { gpus, ..self.clone() }
    }

    /// A demand for `gpus` that begins no attempt.
    pub(crate) fn only(&self, gpus: u64) -> Demand<'d> {
        Demand { gpus, attempt: None, ..self.clone() }
    }

    /// The same demand for exactly these GPUs.
    pub(crate) fn on(&self, models: &'d ModelGpus) -> Demand<'d> {
        Demand { gpus: of_model(models, ""), models: Some(models), ..self.clone() }
    }

    /// The demand of an attempt that keeps exactly these GPUs.
    pub(crate) fn keeping(&self, models: &'d ModelGpus) -> Demand<'d> {
        Demand { attempt: Some(of_model(models, "")), ..self.on(models) }
    }

    /// The GPUs that count for a model. An empty name stands for all models.
    pub(super) fn gpus_of(&self, model: &str) -> u64 {
        match self.models {
            Some(models) => of_model(models, model),
            None if self.spec.accepts_model(model) => self.gpus,
            None => 0,
        }
    }
}

/// The GPUs that a job keeps, beyond those for which the state charges it.
#[derive(Clone)]
pub(crate) struct Keep {
    pub(crate) spec: Arc<JobSpec>,
    pub(crate) gpus: ModelGpus,
    /// How many of them are idle GPUs that are set aside. The others are lost, or are still in use.
    pub(crate) idle: u64,
}

impl Keep {
    pub(super) fn total(&self) -> u64 {
        of_model(&self.gpus, "")
    }
}
