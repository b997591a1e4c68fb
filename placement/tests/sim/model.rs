//! Computes the terms defined in docs/concepts/scheduling.md as directly as possible from the state's rows.

use std::{cmp::Reverse, fmt};

use rowen_state::{
    Cluster,
    commerce::market::Lease,
    model::{JobId, LeaseKind, LimitKind, NodeId},
    scheduler::{
        jobs::{Job, JobState},
        nodes::{Allocation, GpuSlot, Node, Owner},
        queues::{JobOrder, QueueSpec},
        teams::Teams,
    },
};

use crate::{
    limits, teams,
    workload::{GRACE_MS, HOURLY_BUYER},
    world::HOOK_MS,
};

pub(crate) const NEVER: u64 = u64::MAX;

/// A job that has GPUs or a pending placement.
pub(crate) struct Run<'a> {
    pub(crate) job: &'a Job,
    /// `None`: the placement is pending.
    pub(crate) allocation: Option<&'a Allocation>,
    pub(crate) on: Vec<(&'a Node, u64)>,
    /// When its time limit and grace period are over.
    pub(crate) until_ms: u64,
}

impl Run<'_> {
    /// Its GPUs of a model, or of all models if the name is empty.
    pub(crate) fn gpus(&self, model: &str) -> u64 {
        self.on
            .iter()
            .filter(|(node, _)| model.is_empty() || node.gpu_model == model)
            .map(|(_, gpus)| gpus)
            .sum()
    }

    pub(crate) fn is_running(&self) -> bool {
        self.allocation.is_some_and(|one| one.stop.is_none())
    }
}

pub(crate) struct Model<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) now_ms: u64,
    pub(crate) runs: Vec<Run<'a>>,
}

/// The GPUs that a job asks for.
pub(crate) fn gpus(job: &Job) -> u64 {
    u64::from(job.spec.workers * job.spec.resources.gpus)
}

/// Whether a job is billed by the GPU-hour.
pub(crate) fn is_buyers(job: &Job) -> bool {
    job.spec.tenant == HOURLY_BUYER && job.spec.queue == "q0"
}

impl<'a> Model<'a> {
    pub(crate) fn of(cluster: &'a Cluster) -> Model<'a> {
        let node = |id: NodeId| cluster.nodes().get(id).unwrap();
        let end = |job: &Job, from_ms: u64| {
            job.spec.time_limit_ms.map_or(NEVER, |ms| from_ms + ms + GRACE_MS)
        };
        let running = cluster.allocations().values().map(|one| {
            let Owner::Gang { job, .. } = one.owner else { unreachable!("no filler is deployed") };
            let job = cluster.jobs().get(job).unwrap();
            let on =
                one.tasks.iter().map(|task| (node(task.node), task.gpus.count().into())).collect();
            let until_ms = one
                .stop
                .map_or(end(job, job.running_ms.unwrap_or(one.bound_ms)), |stop| stop.deadline_ms);
            Run { job, allocation: Some(one), on, until_ms }
        });
        let pending = cluster.jobs().values().filter_map(|job| {
            let hold = job.hold.as_ref()?;
            let on = hold
                .places
                .iter()
                .map(|place| (node(place.node), place.gpus.count().into()))
                .collect();
            Some(Run { job, allocation: None, on, until_ms: end(job, hold.deadline_ms) })
        });
        Model { cluster, now_ms: cluster.now_ms(), runs: running.chain(pending).collect() }
    }

    pub(crate) fn job(&self, id: JobId) -> &'a Job {
        self.cluster.jobs().get(id).unwrap()
    }

    pub(crate) fn queues(&self) -> impl Iterator<Item = &'a QueueSpec> + use<'a> {
        self.cluster.queues().values().map(|queue| &queue.spec)
    }

    /// A queue and its ancestors.
    pub(crate) fn line(&self, name: &str) -> Vec<&'a QueueSpec> {
        let named = |name: &str| self.queues().find(|spec| spec.name == name);
        std::iter::successors(named(name), |spec| named(spec.parent.as_ref()?)).collect()
    }

    /// The queues and teams whose limits apply to a job.
    pub(crate) fn holders(&self, job: &Job) -> Vec<&'a QueueSpec> {
        self.line(&job.spec.queue).into_iter().chain(teams::line(self.cluster, &job.spec)).collect()
    }

    pub(crate) fn is_under(&self, job: &Job, queue: &QueueSpec) -> bool {
        self.holders(job).iter().any(|spec| spec.name == queue.name)
    }

    /// The GPUs of a model that a queue and the queues below it use, counting only the runs that `counts` selects.
    pub(crate) fn used(
        &self,
        queue: &QueueSpec,
        model: &str,
        counts: impl Fn(&Run<'_>) -> bool,
    ) -> u64 {
        self.runs
            .iter()
            .filter(|run| counts(run) && self.is_under(run.job, queue))
            .map(|run| run.gpus(model))
            .sum()
    }

    /// Whether nothing is being stopped or cleared.
    pub(crate) fn is_calm(&self) -> bool {
        let is_moving = |node: &Node| node.sold.as_ref().is_some_and(|tenure| tenure.returns());
        self.runs.iter().all(Run::is_running) && !self.cluster.nodes().values().any(is_moving)
    }

    /// Whether the calendar has a reservation that is not over.
    pub(crate) fn has_reservations(&self) -> bool {
        self.cluster
            .reservations()
            .values()
            .any(|one| one.spec.windows().end_ms() + GRACE_MS >= self.now_ms)
    }

    /// The leases that have their nodes now, or will have them.
    pub(crate) fn leases(&self) -> impl Iterator<Item = &'a Lease> + use<'a> {
        self.cluster.commerce().leases().values().filter(|lease| lease.phase.promises())
    }

    /// When provisioning begins for the next lease of a node.
    pub(crate) fn leased_from_ms(&self, node: &Node) -> u64 {
        let leases = self.leases().filter(|lease| lease.nodes.contains(&node.id));
        leases.map(|lease| lease.start_ms - lease.lead_ms).min().unwrap_or(NEVER)
    }

    /// The lease that has a node now.
    pub(crate) fn lease_on(&self, node: &Node) -> Option<&'a Lease> {
        self.cluster.commerce().leases().get(node.sold.as_ref()?.lease)
    }

    /// The eligible jobs that wait for GPUs.
    pub(crate) fn waiting(&self) -> Vec<&'a Job> {
        self.eligible().filter(|job| gpus(job) > 0 && self.can_ever_start(job)).collect()
    }

    pub(crate) fn eligible(&self) -> impl Iterator<Item = &'a Job> {
        self.cluster.jobs().values().filter(|job| {
            job.state == JobState::Queued
                && job.array.is_none()
                && !job.blocked
                && !self.backs_off(job)
                && limits::is_eligible(self.cluster, job)
        })
    }

    pub(crate) fn backs_off(&self, job: &Job) -> bool {
        job.retry.as_ref().is_some_and(|retry| self.now_ms < retry.from_ms)
    }

    fn can_ever_start(&self, job: &Job) -> bool {
        self.allows(job, |_| false)
            .iter()
            .any(|models| self.fits(job, models, |node| node.gpus.len() as u64))
    }

    /// The first waiting job of a queue. `None` also if that depends on the recent usage of users or on run times.
    pub(crate) fn first_of(&self, queue: &QueueSpec) -> Option<&'a Job> {
        let mut jobs = self.waiting();
        jobs.retain(|job| job.spec.queue == queue.name);
        let first =
            *jobs.iter().min_by_key(|job| (Reverse(job.spec.priority), job.turn(), job.id))?;
        let ties = |job: &&Job| {
            job.id != first.id
                && job.spec.priority == first.spec.priority
                && (job.spec.user != first.spec.user
                    || job.spec.team != first.spec.team
                    || queue.order == JobOrder::Shortest)
        };
        (!jobs.iter().any(ties)).then_some(first)
    }

    /// The first waiting job, if all waiting jobs are in one queue.
    pub(crate) fn only_first(&self) -> Option<&'a Job> {
        let waiting = self.waiting();
        let queue = *self.line(&waiting.first()?.spec.queue).first()?;
        self.first_of(queue).filter(|_| waiting.iter().all(|job| job.spec.queue == queue.name))
    }

    /// The GPU models on which the limits allow a job to run, if only the runs that `counts` selects remain. `None`: a
    /// limit for all models or for its user does not allow it.
    pub(crate) fn allows(
        &self,
        job: &Job,
        counts: impl Fn(&Run<'_>) -> bool + Copy,
    ) -> Option<Vec<&'a str>> {
        let line = self.holders(job);
        let is_within =
            |limit: Option<u64>, used: u64| limit.is_none_or(|limit| used + gpus(job) <= limit);
        let has_room = line.iter().all(|queue| {
            let of_user =
                self.used(queue, "", |run| counts(run) && run.job.spec.user == job.spec.user);
            is_within(queue.quota.limit_gpus, self.used(queue, "", counts))
                && is_within(queue.user_limit_gpus, of_user)
        });
        let mut models: Vec<&str> =
            self.cluster.nodes().values().map(|node| node.gpu_model.as_str()).collect();
        models.dedup();
        models.retain(|model| {
            job.spec.resources.gpu_model.as_ref().is_none_or(|own| own == model)
                && line.iter().all(|queue| {
                    is_within(
                        queue.by_model.get(*model).and_then(|quota| quota.limit_gpus),
                        self.used(queue, model, counts),
                    )
                })
        });
        (has_room && self.has_slot(job, counts)).then_some(models)
    }

    /// Whether the queues' limits on running jobs allow one more, if only the runs that `counts` selects remain.
    pub(crate) fn has_slot(&self, job: &Job, counts: impl Fn(&Run<'_>) -> bool) -> bool {
        limits::scopes(self.cluster, &job.spec).filter(|scope| !scope.is_private).all(|scope| {
            let running = self.runs.iter().filter(|run| counts(run) && scope.has(run.job));
            scope.limit(LimitKind::Running).is_none_or(|most| (running.count() as u64) < most)
        })
    }

    /// How many workers of a job fit on the nodes of `models`, if each node has the GPUs that `room` returns.
    pub(crate) fn workers(&self, job: &Job, models: &[&str], room: impl Fn(&Node) -> u64) -> u64 {
        let nodes =
            self.cluster.nodes().values().filter(|node| models.contains(&node.gpu_model.as_str()));
        nodes.map(|node| room(node) / u64::from(job.spec.resources.gpus)).sum()
    }

    pub(crate) fn fits(&self, job: &Job, models: &[&str], room: impl Fn(&Node) -> u64) -> bool {
        self.workers(job, models, room) >= job.spec.workers.into()
    }

    /// The GPUs of a node that none of the runs that `counts` selects has.
    pub(crate) fn free(&self, node: &Node, counts: impl Fn(&Run<'_>) -> bool) -> u64 {
        let has = |run: &Run<'_>, slot: &GpuSlot| match run.allocation {
            Some(one) => slot.owner == Some(one.id),
            None => slot.held == Some(run.job.id),
        };
        node.gpus
            .iter()
            .filter(|slot| !self.runs.iter().any(|run| has(run, slot) && counts(run)))
            .count() as u64
    }

    /// The idle GPUs that other queues do not lend to a job.
    pub(crate) fn not_lent(&self, job: &Job) -> u64 {
        self.not_lent_below(None, job)
    }

    fn not_lent_below(&self, parent: Option<&String>, job: &Job) -> u64 {
        let kept = |queue: &QueueSpec| {
            let lent = queue.lend_gpus.filter(|_| !self.is_under(job, queue)).unwrap_or(u64::MAX);
            let own = queue.quota.guarantee_gpus.saturating_sub(lent).saturating_sub(self.used(
                queue,
                "",
                |_| true,
            ));
            own.max(self.not_lent_below(Some(&queue.name), job))
        };
        self.queues().filter(|queue| queue.parent.as_ref() == parent).map(kept).sum()
    }

    pub(crate) fn idle(&self) -> u64 {
        self.cluster
            .nodes()
            .values()
            .filter(|node| node.sold.as_ref().is_none_or(|one| !one.is_firm && !one.returns()))
            .map(|node| self.free(node, |run| !run.job.spec.is_leased()))
            .sum()
    }

    /// The guarantees that cover a job: each is a queue, and a GPU model or an empty name.
    pub(crate) fn guarantees(&self, job: &Job) -> Vec<(&'a QueueSpec, &'a str)> {
        let all = self.line(&job.spec.queue).into_iter().flat_map(|queue| {
            let models = queue
                .by_model
                .iter()
                .map(move |(model, quota)| (queue, model.as_str(), quota.guarantee_gpus));
            models.chain([(queue, "", queue.quota.guarantee_gpus)])
        });
        let covers = |(queue, model, guarantee): &(&QueueSpec, &str, u64)| {
            let is_accepted = model.is_empty()
                || job.spec.resources.gpu_model.as_ref().is_none_or(|own| own == model);
            is_accepted && self.used(queue, model, |_| true) + gpus(job) <= *guarantee
        };
        all.filter(covers).map(|(queue, model, _)| (queue, model)).collect()
    }

    /// Whether a guarantee protects a running job from `job`, once the jobs in `gone` have left.
    pub(crate) fn is_protected(&self, victim: &Run<'_>, job: &Job, gone: &[JobId]) -> bool {
        let stays = |run: &Run<'_>| {
            !gone.contains(&run.job.id) && (run.is_running() || run.allocation.is_none())
        };
        self.line(&victim.job.spec.queue).iter().filter(|queue| !self.is_under(job, queue)).any(
            |queue| {
                let is_within = |model: &str| {
                    queue
                        .by_model
                        .get(model)
                        .is_some_and(|quota| self.used(queue, model, stays) <= quota.guarantee_gpus)
                };
                self.used(queue, "", stays) <= queue.quota.guarantee_gpus
                    || victim.on.iter().all(|(node, _)| is_within(&node.gpu_model))
            },
        )
    }

    /// Whether a job is within the limits for which it cannot preempt: those of its user, and on running jobs.
    pub(crate) fn may_preempt_for(&self, job: &Job) -> bool {
        let is_within = |queue: &&QueueSpec| {
            let used = self.used(queue, "", |run| run.job.spec.user == job.spec.user);
            queue.user_limit_gpus.is_none_or(|limit| used + gpus(job) <= limit)
        };
        self.has_slot(job, |_| true) && self.holders(job).iter().all(is_within)
    }

    /// The jobs that borrow the guarantee of `claimant`, for a GPU model or for all.
    pub(crate) fn borrowers(&self, job: &Job, claimant: &QueueSpec, only: &str) -> Vec<JobId> {
        let mut runs: Vec<&Run<'_>> = self.runs.iter().filter(|run| run.is_running()).collect();
        let usable = job.spec.resources.gpu_model.as_deref().unwrap_or(only);
        runs.retain(|run| !self.is_under(run.job, claimant) && run.gpus(usable) > 0);
        runs.sort_by_key(|run| {
            let one = run.allocation.unwrap();
            (run.job.spec.priority, (self.now_ms - one.bound_ms) * run.gpus(""), Reverse(one.id))
        });
        let mut gone = Vec::new();
        for run in runs {
            if !self.is_protected(run, job, &gone) {
                gone.push(run.job.id);
            }
        }
        gone
    }

    /// When a node is back from its current lease at the latest.
    pub(crate) fn back_ms(&self, node: &Node, job: &Job) -> u64 {
        match self.lease_on(node) {
            None => 0,
            Some(lease) if lease.kind == LeaseKind::Spot && !is_buyers(job) => {
                self.now_ms + GRACE_MS + HOOK_MS
            }
            Some(lease) => lease.end_ms().max(self.now_ms) + HOOK_MS,
        }
    }

    /// How many workers of a job could start at a time if nothing else started, up to all of them.
    pub(crate) fn workers_at(&self, job: &Job, at_ms: u64) -> u64 {
        let remains = |run: &Run<'_>| run.until_ms > at_ms;
        let room = |node: &Node| {
            if self.back_ms(node, job) > at_ms { 0 } else { self.free(node, remains) }
        };
        self.allows(job, remains)
            .map_or(0, |models| self.workers(job, &models, room))
            .min(job.spec.workers.into())
    }

    /// When the time limits and leases in a job's way have ended. [`NEVER`]: a job without a time limit is in its way.
    pub(crate) fn earliest_ms(&self, job: &Job) -> u64 {
        let leases = self.cluster.nodes().values().map(|node| self.back_ms(node, job));
        let times = self
            .runs
            .iter()
            .map(|run| run.until_ms)
            .chain(leases)
            .map(|at_ms| at_ms.max(self.now_ms));
        let fits = |at_ms: &u64| {
            *at_ms < NEVER && self.workers_at(job, *at_ms) == u64::from(job.spec.workers)
        };
        times.filter(fits).min().unwrap_or(NEVER)
    }
}

/// Describes the state for a failure message, with times in seconds from now.
impl fmt::Display for Model<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let from_now =
            |at_ms: u64| (at_ms < NEVER).then(|| (at_ms as i64 - self.now_ms as i64) / 1_000);
        let job = |job: &Job| {
            let (spec, claim) = (&job.spec, &job.spec.resources);
            let (asks, limit) = (
                (spec.workers, claim.gpus, &claim.gpu_model, claim.cpus),
                spec.time_limit_ms.map(|ms| ms / 1_000),
            );
            format!(
                "job {} in {} of {:?} by {}/{} p{} {asks:?} limit {limit:?}",
                job.id, spec.queue, *spec.team, spec.tenant, spec.user, spec.priority
            )
        };
        let teams = Teams::of(self.cluster).accounts().map(|team| &team.spec);
        for queue in self.queues().chain(teams).filter(|queue| queue.name != "default") {
            let QueueSpec {
                name,
                parent,
                quota,
                by_model,
                lend_gpus,
                user_limit_gpus,
                order,
                preempts,
                min_run_ms,
                limits,
                ..
            } = queue;
            let quotas: Vec<_> = by_model
                .values()
                .chain([quota])
                .map(|one| (one.guarantee_gpus, one.limit_gpus))
                .collect();
            writeln!(
                f,
                "  {name} under {parent:?} {quotas:?} lend {lend_gpus:?} user {user_limit_gpus:?} {order:?} preempts {preempts} min {min_run_ms} {limits:?}"
            )?;
        }
        writeln!(
            f,
            "  nodes {:?}",
            self.cluster.nodes().values().map(|node| (node.id.0, &node.name)).collect::<Vec<_>>()
        )?;
        for run in &self.runs {
            let on: Vec<_> = run.on.iter().map(|(node, _)| &node.name).collect();
            let since = run.allocation.and_then(|one| from_now(one.bound_ms));
            writeln!(
                f,
                "  {} {:?} on {on:?} from {since:?} until {:?}",
                job(run.job),
                run.job.state,
                from_now(run.until_ms)
            )?;
        }
        for lease in self.leases() {
            let (start, end) = (from_now(lease.start_ms), from_now(lease.end_ms()));
            writeln!(
                f,
                "  lease {:?} {:?} on {:?} from {start:?} until {end:?}",
                lease.kind, lease.phase, lease.nodes
            )?;
        }
        self.waiting()
            .into_iter()
            .take(12)
            .try_for_each(|one| writeln!(f, "  {}: {:?}", job(one), one.reason))
    }
}
