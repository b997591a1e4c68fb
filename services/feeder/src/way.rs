//! Finds the jobs of the site that could start if there were no guests, and the guests that are in their way. It
//! performs no I/O.
//!
//! Slurm preempts for one job at a time, and never for a limit, a drain or a reservation. So this module imitates its
//! schedulers without the guests: jobs take nodes in the order of their priority until one does not fit. A later job of
//! that partition takes nodes only if it would end in time, or if Slurm itself expects it to start.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use crate::{
    accounting::Limit,
    partition::Partition,
    snapshot::{Job, Node, Size, Snapshot, Tres},
};

/// A heterogeneous job that has failed to start is eligible again after `cred_expire`, which is 120 s by default.
const REQUEUE_S: u64 = 180;
/// The most ordinary jobs of one partition for which a poll searches nodes in vain, like Slurm's `bf_max_job_part`.
const MAX_MISSES: usize = 100;

/// What guests must leave to the site.
#[derive(Debug, Default)]
pub(crate) struct Way {
    /// The guest jobs to cancel, each with the reason.
    pub(crate) withdraw: BTreeMap<String, String>,
    /// The nodes on which no guest may start.
    pub(crate) closed: BTreeSet<String>,
    /// The jobs that could start, by [`Job::group`], each with whether a guest is in its way.
    pub(crate) claims: BTreeMap<String, bool>,
    /// For each of [`Partition::limits`], the part that is left for guests, and the part that they have.
    limits: Vec<(Tres, Tres)>,
    /// The last limit that has kept a guest from starting.
    pub(crate) reached: Option<String>,
}

/// What earlier polls have shown.
pub(crate) struct Memory<'a> {
    /// The jobs that could start at the last poll.
    pub(crate) claimed: &'a dyn Fn(&str) -> bool,
    /// The jobs that have not started although no guest was in their way.
    pub(crate) doubted: &'a dyn Fn(&str) -> bool,
    /// A guest that is withdrawn at the next poll has left by this time.
    pub(crate) horizon_s: u64,
}

/// A node that a job could use if it had no guests.
struct Room<'a> {
    name: &'a str,
    node: &'a Node,
    free: Size,
    /// The guests that are running or pending there, and that stay.
    guests: Vec<&'a Job>,
    has_leaving_guest: bool,
    /// Whether a waiting job has taken a part of it.
    is_claimed: bool,
}

struct Imitation<'a> {
    site: &'a Snapshot,
    partition: &'a Partition,
    memory: &'a Memory<'a>,
    /// The guests of all feeders that stay. The pending ones come first, and then the youngest.
    guests: Vec<&'a Job>,
    rooms: Vec<Room<'a>>,
    /// The partitions in which a job does not fit, each with that job's expected start.
    blocked: BTreeMap<&'a str, u64>,
    /// The number of jobs that did not fit, by their partitions.
    misses: BTreeMap<&'a [String], usize>,
    /// The room that was taken last.
    last: Option<usize>,
    /// The jobs that have taken nodes. An array appears once for each task.
    planned: Vec<&'a Job>,
    /// The users and accounts whose next job would exceed a limit of their own.
    limited: BTreeSet<(&'a str, &'a str)>,
    way: Way,
}

impl Way {
    pub(crate) fn find(site: &Snapshot, partition: &Partition, memory: &Memory<'_>) -> Way {
        let mut imitation = Imitation::new(site, partition, memory);
        for guest in imitation.guests.clone() {
            let reserved_s = site.reserved_from_s(guest.node(), &guest.reservation);
            if site.nodes.get(guest.node()).is_some_and(Node::is_draining) {
                imitation.withdraw(guest, "its node is draining".into());
            } else if reserved_s
                .is_some_and(|s| s <= memory.horizon_s && s < guest.end_s.unwrap_or(u64::MAX))
            {
                imitation.withdraw(guest, "its node is reserved".into());
            }
        }
        imitation.waiting_jobs().iter().for_each(|components| imitation.schedule(components));
        imitation.way
    }

    /// Counts a new guest toward the limits, unless it exceeds one.
    pub(crate) fn admit(&mut self, guest: &Tres, limits: &[Limit]) -> bool {
        let is_full = |((left, held), _): &(&(Tres, Tres), &Limit)| exceeds(left, &[held, guest]);
        if let Some((_, limit)) = self.limits.iter().zip(limits).find(is_full) {
            self.reached = Some(limit.text.clone());
            return false;
        }
        self.limits.iter_mut().for_each(|(_, held)| add(held, guest));
        true
    }
}

impl<'a> Imitation<'a> {
    fn new(site: &'a Snapshot, partition: &'a Partition, memory: &'a Memory<'a>) -> Self {
        let all = || site.own.iter().chain(site.others.iter().filter(|job| job.is_guest));
        let mut guests: Vec<&Job> = all()
            .filter(|job| job.is_pending() || (job.is_running() && job.preempt_s.is_none()))
            .collect();
        guests.sort_by_key(|job| (!job.is_pending(), Reverse((job.id.len(), &job.id))));
        let mut on_node = BTreeMap::<&str, Vec<&Job>>::new();
        all().for_each(|job| on_node.entry(job.node()).or_default().push(job));
        let room = |(name, node): (&'a String, &'a Node)| {
            let own = on_node.get(&**name).map_or(&[][..], |own| own);
            let held = own.iter().filter(|job| job.is_running());
            let free =
                held.fold(node.free, |free, job| free.combine(job.size, u64::saturating_add));
            let is_leaving = |job: &&Job| {
                job.state == "COMPLETING" || (job.is_running() && job.preempt_s.is_some())
            };
            let stays = |job: &&Job| !is_leaving(job) && (job.is_pending() || job.is_running());
            Room {
                name,
                node,
                free: free.combine(node.total, u64::min),
                guests: own.iter().copied().filter(stays).collect(),
                has_leaving_guest: own.iter().any(is_leaving),
                is_claimed: false,
            }
        };
        let rooms = site.nodes.iter().filter(|(_, node)| node.accepts_jobs()).map(room);
        let rooms = rooms.filter(|room| room.free.cpus > 0).collect();
        let usage = |limit: &Limit| {
            let (mut left, mut held) = (limit.most.clone(), Tres::new());
            let real = site
                .others
                .iter()
                .filter(|job| job.is_running() && !job.is_guest && limit.covers(job));
            real.for_each(|job| subtract(&mut left, &job.tres));
            guests.iter().filter(|job| limit.covers(job)).for_each(|job| add(&mut held, &job.tres));
            (left, held)
        };
        let way = Way { limits: partition.limits.iter().map(usage).collect(), ..Way::default() };
        Imitation {
            site,
            partition,
            memory,
            guests,
            rooms,
            blocked: BTreeMap::new(),
            misses: BTreeMap::new(),
            last: None,
            planned: Vec::new(),
            limited: BTreeSet::new(),
            way,
        }
    }

    /// The components of each job that waits only for nodes or for a limit of the guests, in scheduling order.
    fn waiting_jobs(&self) -> Vec<Vec<&'a Job>> {
        let mut groups = BTreeMap::<&str, Vec<&Job>>::new();
        // A component that Slurm is requeueing is completing.
        let waits =
            |job: &&Job| job.is_pending() || (job.is_heterogeneous && job.state == "COMPLETING");
        for job in self.site.others.iter().filter(|job| !job.is_guest).filter(waits) {
            groups
                .entry(if job.is_heterogeneous { &job.group } else { &job.id })
                .or_default()
                .push(job);
        }
        let is_eligible = |job: &&Job| {
            let reason = &*job.reason;
            ["None", "Resources", "Priority"].contains(&reason)
                && job.eligible_s.is_some_and(|s| s <= self.site.now_s)
                || reason.starts_with("Nodes required")
                || (reason.starts_with("ReqNodeNotAvail") && !reason.contains("maintenance"))
                || self.is_requeued(job)
                || self.partition.limits.iter().any(|limit| limit.explains(job))
        };
        let mut jobs: Vec<Vec<&Job>> = groups.into_values().collect();
        let beside =
            self.site.nodes.values().filter(|node| node.partitions.contains(&self.partition.name));
        let beside: BTreeSet<&String> = beside.flat_map(|node| &node.partitions).collect();
        let meets_guests = |job: &&Job| {
            job.partitions.iter().any(|name| beside.contains(name))
                || self.partition.limits.iter().any(|limit| limit.explains(job))
        };
        jobs.retain(|all| {
            all.iter().any(|job| job.is_pending())
                && all.iter().any(meets_guests)
                && all.iter().all(is_eligible)
        });
        let tier = |job: &Job| {
            job.partitions.iter().filter_map(|name| self.partition.tiers.get(name)).max().copied()
        };
        jobs.sort_by_cached_key(|all| {
            let job = all[0];
            (
                job.reservation.is_empty(),
                Reverse((tier(job), job.priority)),
                job.id.len(),
                job.id.clone(),
            )
        });
        jobs
    }

    fn is_requeued(&self, job: &Job) -> bool {
        let is_soon = job.eligible_s.is_none_or(|s| s <= self.site.now_s + REQUEUE_S);
        let is_delayed = ["BeginTime", "None", "Cleaning"].contains(&&*job.reason) && is_soon;
        job.is_heterogeneous && (is_delayed || !job.is_pending())
    }

    /// Claims nodes and limits for a job, or for as many array tasks as fit.
    fn schedule(&mut self, components: &[&'a Job]) {
        let (first, limits) = (components[0], &self.partition.limits);
        let explaining: Vec<usize> = (0..limits.len())
            .filter(|at| components.iter().any(|job| limits[*at].explains(job)))
            .collect();
        let starts_soon = |job: &&Job| job.start_s.is_some_and(|s| s <= self.memory.horizon_s);
        let is_due = components.iter().any(|job| self.is_requeued(job))
            || components.iter().all(starts_soon);
        // Slurm's estimate for a job that can preempt does not depend on guests.
        let is_later = self.can_preempt(first)
            && components.iter().any(|job| job.start_s.is_some() && !starts_soon(job));
        if !is_due && explaining.is_empty() && (is_later || (self.memory.doubted)(&first.group)) {
            self.block(components);
            return;
        }
        // Slurm updates the reason only after the guests have left.
        let is_ours = |at: &usize| {
            let (left, held) = &self.way.limits[*at];
            limits[*at].most.is_empty() || exceeds(left, &[held, &total(components)])
        };
        let is_ours = explaining.is_empty()
            || explaining.iter().any(is_ours)
            || (self.memory.claimed)(&first.group);
        let has_way = |job: &&Job| job.partitions.iter().any(|name| self.may_pass(job, name));
        let is_ordinary = !first.is_heterogeneous && explaining.is_empty();
        let is_hopeless = (self.memory.doubted)(&first.group)
            || !components.iter().all(has_way)
            || (is_ordinary && self.misses.get(&first.partitions[..]) >= Some(&MAX_MISSES));
        if !is_ours || (is_hopeless && !is_due) {
            return;
        }
        let (tasks, most) = first.copies;
        let running = || {
            self.site
                .others
                .iter()
                .filter(|job| job.group == first.group && job.is_running())
                .count()
        };
        let tasks =
            if most == u64::MAX { tasks } else { tasks.min(most.saturating_sub(running() as u64)) };
        for task in 0..tasks {
            let mut covering =
                limits.iter().zip(&self.way.limits).filter(|(limit, _)| limit.covers(first));
            if covering.any(|(_, (left, _))| exceeds(left, &[&total(components)]))
                && (task > 0 || !explaining.is_empty())
            {
                return;
            }
            let Some(places) = self.choose(components, is_due) else {
                *self.misses.entry(&first.partitions).or_default() += 1;
                return self.block(components);
            };
            let costs_guest =
                places.iter().any(|(at, job)| !self.rooms[*at].fits_beside_guests(job));
            if costs_guest
                && is_ordinary
                && self.can_preempt(first)
                && self.exceeds_own_limit(first)
            {
                return;
            }
            self.planned.extend(components);
            let is_delayed = self.take_nodes(&places) | self.take_limits(components, &explaining);
            *self.way.claims.entry(first.group.clone()).or_default() |= is_delayed;
        }
    }

    /// Slurm shows a limit as the reason only after the earlier jobs have started. If this errs, Slurm still preempts.
    fn exceeds_own_limit(&mut self, job: &'a Job) -> bool {
        let is_exceeded = |limit: &Limit| {
            let running =
                self.site.others.iter().filter(|other| other.is_running() && !other.is_guest);
            let counted =
                running.chain(self.planned.iter().copied()).filter(|other| limit.covers(other));
            exceeds(&limit.most, &[&total(&counted.collect::<Vec<_>>()), &job.tres])
        };
        let owner = (&*job.user, &*job.account);
        if !self.limited.contains(&owner) && self.partition.limits_of(job).iter().any(is_exceeded) {
            self.limited.insert(owner);
        }
        self.limited.contains(&owner)
    }

    fn can_preempt(&self, job: &Job) -> bool {
        let tier = |name: &String| self.partition.tiers.get(name);
        !self.partition.is_protected
            && match &self.partition.preemptible_qos {
                Some(qos) => job.qos != *qos,
                None => job.partitions.iter().any(|name| tier(name) > tier(&self.partition.name)),
            }
    }

    fn block(&mut self, components: &[&'a Job]) {
        for job in components
            .iter()
            .filter(|job| job.reservation.is_empty() && job.required_nodes.is_empty())
        {
            for name in &job.partitions {
                self.blocked.entry(name).or_insert(job.start_s.unwrap_or(0));
            }
        }
    }

    /// Whether a job would end before the expected start of the job that blocks a partition.
    fn may_pass(&self, job: &Job, partition: &str) -> bool {
        !job.reservation.is_empty()
            || self.blocked.get(partition).is_none_or(|start_s| self.end_s(job) <= *start_s)
    }

    fn end_s(&self, job: &Job) -> u64 {
        job.limit_s.map_or(u64::MAX, |limit_s| self.site.now_s + limit_s)
    }

    /// The rooms of all components, each of which needs nodes of its own. It prefers those that cost no guest.
    fn choose(&self, components: &[&'a Job], is_due: bool) -> Option<Vec<(usize, &'a Job)>> {
        let mut places: Vec<(usize, &Job)> = Vec::new();
        for job in components {
            let is_usable = |room: &Room<'_>| {
                let has_type = job.gpu_type.is_empty()
                    || room.node.gpus.iter().any(|(kind, _)| *kind == job.gpu_type);
                let is_open = |name: &String| {
                    room.node.partitions.contains(name) && (is_due || self.may_pass(job, name))
                };
                has_type
                    && room.free.covers(room.needed_by(job))
                    && job.partitions.iter().any(is_open)
                    && room.node.satisfies(&job.last_field)
                    && !self.site.is_outside(room.name, &job.reservation)
                    && self
                        .site
                        .reserved_from_s(room.name, &job.reservation)
                        .is_none_or(|s| self.end_s(job) <= s)
            };
            // Many small jobs fill one node before the next is searched.
            let is_small =
                components.len() == 1 && job.node_count == 1 && job.required_nodes.is_empty();
            let has_space = |at: &usize| {
                is_small && is_usable(&self.rooms[*at]) && self.rooms[*at].fits_beside_guests(job)
            };
            if let Some(at) = self.last.filter(has_space) {
                return Some(vec![(at, *job)]);
            }
            let lists =
                |names: &[String], at: usize| names.iter().any(|name| name == self.rooms[at].name);
            let mut found: Vec<usize> = (0..self.rooms.len())
                .filter(|at| self.rooms[*at].free.covers(job.size) && is_usable(&self.rooms[*at]))
                .collect();
            found.retain(|at| places.iter().all(|(taken, _)| taken != at));
            found.sort_by_cached_key(|at| {
                let (room, is_planned) = (&self.rooms[*at], lists(&job.planned_nodes, *at));
                (
                    !lists(&job.required_nodes, *at),
                    !room.fits_beside_guests(job),
                    !room.is_claimed,
                    !is_planned,
                )
            });
            let count = job.required_nodes.len().max(job.node_count as usize);
            let found = found.get(..count)?;
            if !found[..job.required_nodes.len()].iter().all(|at| lists(&job.required_nodes, *at)) {
                return None;
            }
            places.extend(found.iter().map(|at| (*at, *job)));
        }
        Some(places)
    }

    /// Returns whether a guest was in the way.
    fn take_nodes(&mut self, places: &[(usize, &'a Job)]) -> bool {
        let mut is_delayed = false;
        for &(at, job) in places {
            while !self.rooms[at].fits_beside_guests(job) {
                let guests = &self.rooms[at].guests;
                let guest = guests.iter().find(|guest| guest.is_pending()).unwrap_or(&guests[0]);
                self.withdraw(guest, format!("job {} needs its node", job.group));
            }
            let room = &mut self.rooms[at];
            is_delayed |= room.has_leaving_guest;
            room.free = room.free.minus(room.needed_by(job));
            room.is_claimed = true;
            self.last = Some(at);
            self.way.closed.insert(room.name.to_owned());
        }
        is_delayed
    }

    /// Returns whether a guest was in the way.
    fn take_limits(&mut self, components: &[&Job], explaining: &[usize]) -> bool {
        let mut is_delayed = false;
        for (at, limit) in self
            .partition
            .limits
            .iter()
            .enumerate()
            .filter(|(_, limit)| limit.covers(components[0]))
        {
            let left = &mut self.way.limits[at].0;
            // The job's QOS may exempt it. If not, it waits for other jobs.
            if exceeds(left, &[&total(components)]) {
                continue;
            }
            subtract(left, &total(components));
            // The use of this limit is unknown, so guests leave all of it.
            if limit.most.is_empty() && explaining.contains(&at) {
                left.insert("jobs".into(), 0);
            }
            while exceeds(&self.way.limits[at].0, &[&self.way.limits[at].1])
                && let Some(guest) = self.guests.iter().copied().find(|guest| limit.covers(guest))
            {
                is_delayed |= guest.is_running();
                self.withdraw(
                    guest,
                    format!("job {} needs a limit that it shares", components[0].group),
                );
            }
        }
        is_delayed
    }

    /// Another feeder comes to the same result, and withdraws its own guests.
    fn withdraw(&mut self, guest: &'a Job, why: String) {
        self.guests.retain(|other| other.id != guest.id);
        if let Some(room) = self.rooms.iter_mut().find(|room| room.name == guest.node()) {
            room.guests.retain(|other| other.id != guest.id);
            room.has_leaving_guest |= guest.is_running();
        }
        let covering = self
            .way
            .limits
            .iter_mut()
            .zip(&self.partition.limits)
            .filter(|(_, limit)| limit.covers(guest));
        covering.for_each(|((_, held), _)| subtract(held, &guest.tres));
        if self.site.own.iter().any(|own| own.id == guest.id) {
            self.way.withdraw.insert(guest.id.clone(), why);
        }
    }
}

impl Room<'_> {
    fn needed_by(&self, job: &Job) -> Size {
        let size = Size { cpus: job.size.cpus.max(1), ..job.size };
        if job.is_exclusive {
            size.combine(Size { memory_mib: 0, ..self.node.total }, u64::max)
        } else {
            size
        }
    }

    fn fits_beside_guests(&self, job: &Job) -> bool {
        let left =
            self.guests.iter().fold(self.free, |left, guest| left.minus(self.needed_by(guest)));
        self.guests.is_empty() || left.covers(self.needed_by(job))
    }
}

fn total(components: &[&Job]) -> Tres {
    let mut sum = Tres::new();
    components.iter().for_each(|job| add(&mut sum, &job.tres));
    sum
}

fn exceeds(most: &Tres, parts: &[&Tres]) -> bool {
    most.iter()
        .any(|(name, most)| parts.iter().filter_map(|part| part.get(name)).sum::<u64>() > *most)
}

fn add(sum: &mut Tres, part: &Tres) {
    part.iter().for_each(|(name, amount)| *sum.entry(name.clone()).or_default() += amount);
}

fn subtract(sum: &mut Tres, part: &Tres) {
    for (name, amount) in sum {
        *amount = amount.saturating_sub(part.get(name).copied().unwrap_or(0));
    }
}
