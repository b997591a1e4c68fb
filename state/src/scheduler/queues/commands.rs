//! Creates, updates and removes queues, and checks which queues a job may be submitted to.

use crate::{
    Cluster,
    model::{
        Answer, Earlier, FieldError, QueueId, Reply,
        reasons::{Absent, Counted, Problem, Refusal, TeamProblem},
    },
    scheduler::{
        claims::{Claims, LEASED_QUEUE},
        fillers::Filler,
        jobs::Job,
        limits::budgets,
        queues::{Queue, QueueSpec, Reservation, queue::QUEUES},
    },
};

/// The queue of jobs that name none.
pub(crate) const DEFAULT: &str = "default";
/// The most queues that a message lists.
const NAMED: usize = 20;

impl Cluster {
    pub(crate) fn set_queue(&mut self, spec: &QueueSpec) -> Answer {
        spec.validate()?;
        self.check_parent(spec)?;
        self.check_reserved_minimums(spec)?;
        let known = self.derived.queues_by_name.get(&spec.name).copied();
        if known.is_none() && self.queues.len() >= QUEUES {
            return Err(Refusal::too_many(Counted::Queues, QUEUES));
        }
        let id = known.unwrap_or(QueueId(self.meta.last_queue + 1));
        self.check_tenants_with(id, spec)?;
        let cells = self.cells_with(id, spec)?;
        match known {
            Some(id) => {
                let queue = self.queues.get_mut(id).expect("the index of names is derived");
                queue.spec = spec.clone();
            }
            None => {
                self.add_queue(spec.clone());
                // Jobs that name no queue could be submitted so far, and still can.
                if self.queues.len() == 1 && spec.name != DEFAULT && self.has(Earlier::DefaultQueue)
                {
                    self.add_queue(QueueSpec::named(DEFAULT));
                }
            }
        }
        self.recount_queues(); // before `set_cells`, which may take spare nodes from jobs below a new parent
        self.set_cells(cells);
        budgets::follow_queues(self);
        Ok(Reply::Done)
    }

    fn add_queue(&mut self, spec: QueueSpec) {
        self.meta.last_queue += 1;
        let id = QueueId(self.meta.last_queue);
        self.derived.queues_by_name.insert(spec.name.clone(), id);
        self.queues.insert(id, Queue::new(id, spec, self.meta.now_ms));
    }

    /// Refuses to give a queue to another tenant while it has jobs that do not belong to that tenant.
    fn check_tenants_with(&self, id: QueueId, spec: &QueueSpec) -> Result<(), Refusal> {
        let with = self.with_queue(id, spec);
        let is_strange = |job: &&Job| {
            let owner = with.tenant_of_queue(&job.spec.queue);
            !job.state.ended() && owner.is_some_and(|owner| owner != job.spec.tenant)
        };
        // A job that is in a queue of another tenant already was submitted before queues belonged to tenants. It may
        // stay.
        let is_new = |job: &&Job| {
            self.tenant_of_queue(&job.spec.queue).is_none_or(|owner| owner == job.spec.tenant)
        };
        match self.jobs.values().find(|job| is_strange(job) && is_new(job)) {
            Some(job) => Err(Refusal::QueueHasJob {
                queue: job.spec.queue.clone(),
                job: job.id,
                tenant: Some(job.spec.tenant.clone()),
            }),
            None => Ok(()),
        }
    }

    pub(crate) fn remove_queue(&mut self, name: &str) -> Answer {
        let Some(id) = self.derived.queues_by_name.get(name).copied() else {
            return Err(Absent::Queue(name.to_owned()).into());
        };
        if let Some(below) =
            self.queues.values().find(|queue| queue.spec.parent.as_deref() == Some(name))
        {
            let below = below.spec.name.clone();
            return Err(Refusal::QueueHasQueue { queue: name.to_owned(), below });
        }
        let theirs = |one: &&Reservation| one.is_on() && one.spec.queue.as_deref() == Some(name);
        if let Some(one) = self.reservations.values().find(theirs) {
            let reservation = one.spec.name.clone();
            return Err(Refusal::QueueHasReservation { queue: name.to_owned(), reservation });
        }
        let names = |one: &&Filler| {
            [&*one.spec, one.settings()]
                .iter()
                .any(|spec| spec.serving.queue.as_deref() == Some(name))
        };
        if let Some(filler) = self.fillers.values().find(names) {
            let filler = filler.spec.name.clone();
            return Err(Refusal::QueueHasFiller { queue: name.to_owned(), filler });
        }
        if self.queues.len() == 1 && !self.teams.is_empty() {
            return Err(FieldError::invalid("name", Problem::Team(TeamProblem::LastQueue)).into());
        }
        let live = self.jobs.values().filter(|job| !job.state.ended() && job.spec.queue == name);
        if let Some(job) = live.map(|job| job.id).next()
            && self.queues.len() > 1
        {
            return Err(Refusal::QueueHasJob { queue: name.to_owned(), job, tenant: None });
        }
        self.queues.remove(id);
        self.derived.queues_by_name.remove(name);
        self.derive_cells();
        budgets::follow_queues(self);
        Ok(Reply::Done)
    }

    /// Checks the queue of a job. If any queues are defined, the job has to name one of them, and not one of another
    /// tenant.
    pub fn check_queue(&self, name: &str, tenant: &str) -> Result<(), FieldError> {
        if name == LEASED_QUEUE {
            return self.check_leased_queue(tenant);
        }
        let is_open = |name: &str| self.tenant_of_queue(name).is_none_or(|owner| owner == tenant);
        if self.queues.is_empty() || self.derived.queues_by_name.contains_key(name) {
            if is_open(name) {
                return Ok(());
            }
            return Err(FieldError::invalid(
                "queue",
                Problem::QueueOfOtherTenant { queue: name.to_owned(), tenant: tenant.to_owned() },
            ));
        }
        let open = self.derived.queues_by_name.keys().filter(|name| is_open(name));
        let mut names = open.take(NAMED + 1).cloned().collect::<Vec<_>>();
        let has_more = names.len() > NAMED;
        names.truncate(NAMED);
        let problem = Problem::UnknownQueue { queue: name.to_owned(), choices: names, has_more };
        Err(FieldError::invalid("queue", problem))
    }
}
