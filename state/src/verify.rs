//! Checks every invariant of the state from scratch. Used by tests, the chaos simulation and operators.

pub(crate) mod care;
pub(crate) mod check;
pub(crate) mod control;
pub(crate) mod hosting;
pub(crate) mod market;
pub(crate) mod roles;
pub(crate) mod steps;
#[cfg(test)]
pub(crate) mod tests;

pub use self::check::Check;

use std::collections::{BTreeMap, BTreeSet};

use rowen_topology::DomainId;

use crate::scheduler::accounting::Ledger;
use crate::{
    Cluster,
    commerce::market::LeasePhase,
    model::{AllocationId, Earlier, FillerId, JobId, NodeId, Part, QueueId, READS_VERSION},
    scheduler::{
        accounting::{Class, UsageKey},
        fillers::FillerState,
        jobs::{Job, JobState, Text, TextId},
        limits::holders,
        nodes::{
            Allocation, GpuSlot, Liveness, Node, Owner, StopReason, TaskPhase, WHOLE_MILLI,
            health::Parts,
        },
        queues::{Cell, Queue},
        teams::DEFAULT_TEAM,
    },
};

/// An invariant that does not hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// Which invariant.
    pub check: Check,
    /// Where, and what was found.
    pub detail: String,
}

impl std::fmt::Display for Violation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.check, self.detail)
    }
}

struct Findings(Vec<Violation>);

impl Findings {
    fn check(&mut self, holds: bool, check: Check, detail: impl FnOnce() -> String) {
        if !holds {
            self.0.push(Violation { check, detail: detail() });
        }
    }
}

impl Cluster {
    /// Checks every invariant, and returns those that do not hold. It walks through the whole state.
    pub fn verify(&self) -> Vec<Violation> {
        let mut findings = Findings(Vec::new());
        self.verify_gpus(&mut findings);
        self.verify_allocations(&mut findings);
        self.verify_jobs(&mut findings);
        self.verify_control(&mut findings);
        self.verify_holds(&mut findings);
        self.verify_spares(&mut findings);
        self.verify_fillers(&mut findings);
        self.verify_queues(&mut findings);
        self.verify_calendar(&mut findings);
        self.verify_market(&mut findings);
        self.verify_hosting(&mut findings);
        self.verify_care(&mut findings);
        self.verify_steps(&mut findings);
        self.verify_counters(&mut findings);
        self.verify_texts(&mut findings);
        self.verify_version(&mut findings);
        self.verify_timing(&mut findings);
        self.verify_health(&mut findings);
        self.verify_ledger(&mut findings);
        self.verify_derived(&mut findings);
        findings.0
    }

    /// Faulty parts are in the fabric, and a GPU is out of use exactly if a fault of it counts.
    fn verify_health(&self, findings: &mut Findings) {
        let version = self.meta.version;
        for (part, health) in self.health.rows() {
            let known = Earlier::PartHealth.is_in(version) && self.check_part(part).is_ok();
            findings.check(known, Check::FaultsInFabric, || format!("{part}"));
            let worst = health.left_milli <= health.said_milli
                && health.left_milli < WHOLE_MILLI
                && health.since_ms <= health.said_ms;
            findings.check(worst, Check::WorstCounts, || format!("{part}: {health:?}"));
        }
        for node in self.nodes.values().filter(|_| Earlier::PartHealth.is_in(version)) {
            for (gpu, slot) in (0u16..).zip(&node.gpus) {
                let part = Part::Gpu { node: node.name.clone(), gpu };
                let counts = self.health.counts_milli(&part) >= WHOLE_MILLI;
                findings.check(slot.healthy == counts, Check::UnfitByFault, || {
                    format!("{part}: {}, fault: {:?}", slot.healthy, self.health_of(&part))
                });
            }
        }
    }

    /// GPU slots and allocations agree. So no GPU has two owners, or sharers with more than all of it.
    fn verify_gpus(&self, findings: &mut Findings) {
        let mut by_tasks: BTreeMap<(NodeId, u32), Vec<AllocationId>> = BTreeMap::new();
        for (id, allocation) in self.allocations.iter() {
            for task in allocation.tasks.iter().filter(|task| !task.released) {
                for ordinal in task.gpus.iter() {
                    by_tasks.entry((task.node, ordinal)).or_default().push(id);
                }
            }
        }
        for node in self.nodes.values() {
            for (ordinal, slot) in (0u32..).zip(&node.gpus) {
                let owners = by_tasks.remove(&(node.id, ordinal)).unwrap_or_default();
                let at =
                    || format!("GPU {ordinal} of {}: {slot:?}, tasks of {owners:?}", node.name);
                let mut in_slot: Vec<AllocationId> = slot.owners().collect();
                in_slot.sort_unstable();
                findings.check(in_slot == owners, Check::SlotsAgree, at);
                self.verify_slot(node, slot, &owners, findings, &at);
            }
        }
        findings.check(by_tasks.is_empty(), Check::OnNodes, || format!("{by_tasks:?}"));
    }

    /// A GPU has one owner, or sharers with 1000 thousandths at most, and its meter counts just these.
    fn verify_slot(
        &self,
        node: &Node,
        slot: &GpuSlot,
        owners: &[AllocationId],
        findings: &mut Findings,
        at: &dyn Fn() -> String,
    ) {
        let mut split_milli = [0u32; 4];
        for allocation in owners.iter().filter_map(|id| self.allocations.get(*id)) {
            let milli = allocation.resources.taken_milli();
            split_milli[allocation.owner.class() as usize] += milli;
            let share = slot.sharers.iter().find(|share| share.allocation == allocation.id);
            let agrees = share.map(|share| u32::from(share.milli))
                == allocation.resources.is_share().then_some(milli);
            findings.check(agrees, Check::ShareAsAsked, at);
        }
        let taken_milli: u32 = split_milli.iter().sum();
        let one = taken_milli <= WHOLE_MILLI.into();
        findings.check(one, Check::OneOwner, at);
        let metered = slot.meter.split_milli.map(u32::from);
        let unowned = [metered[Class::Idle as usize], metered[Class::Down as usize]];
        let total_milli = if node.is_absent() { 0 } else { WHOLE_MILLI };
        let follows = unowned.contains(&0)
            && unowned.iter().sum::<u32>() + taken_milli == u32::from(total_milli)
            && [Class::Gang, Class::Filler]
                .iter()
                .all(|class| metered[*class as usize] == split_milli[*class as usize]);
        findings.check(follows, Check::MeterFollows, at);
        let versioned = slot.sharers.is_empty() || self.has(Earlier::SharedGpus);
        findings.check(versioned, Check::SharesVersioned, at);
    }

    /// Checks that every allocation has a live task or peer, and that its owner refers to it.
    fn verify_allocations(&self, findings: &mut Findings) {
        let mut ports: BTreeMap<(NodeId, u16), AllocationId> = BTreeMap::new();
        for (id, allocation) in self.allocations.iter() {
            if let (Some(first), Some(port)) = (allocation.tasks.first(), allocation.port)
                && !first.released
            {
                let other = ports.insert((first.node, port), id);
                findings.check(other.is_none(), Check::PortOnce, || {
                    format!("{port} of node {}: {id} and {other:?}", first.node)
                });
            }
            let is_used = allocation.live()
                || self.awaits_peers(allocation)
                || allocation
                    .owner
                    .job()
                    .and_then(|id| self.jobs.get(id))
                    .is_some_and(|job| job.decide_ms().is_some());
            findings.check(is_used, Check::LiveTask, || format!("{id}"));
            findings.check(
                allocation.epoch.index <= self.meta.applied,
                Check::EpochsFromLog,
                || format!("{id} has {:?}", allocation.epoch),
            );
            let known = match allocation.owner {
                Owner::Gang { job, .. } => {
                    self.jobs.get(job).is_some_and(|job| job.allocation == Some(id))
                }
                Owner::Instance { filler, .. } => self.fillers.contains(filler),
            };
            findings.check(known, Check::OwnerKnows, || format!("{id} of {:?}", allocation.owner));
            for task in allocation.tasks.iter().filter(|task| task.phase.live()) {
                let node = self.nodes.get(task.node);
                let may_run = node.is_some_and(|n| {
                    n.is_firm() || matches!(n.liveness, Liveness::Up | Liveness::Silent)
                });
                findings.check(may_run && !task.released, Check::NothingOnLost, || {
                    format!("{id} on node {}, GPUs released: {}", task.node, task.released)
                });
            }
        }
    }

    /// A job's state, its attempt and its times fit together.
    fn verify_jobs(&self, findings: &mut Findings) {
        for (id, job) in self.jobs.iter() {
            let bound = job.state.has_gpus();
            findings.check(job.allocation.is_some() == bound, Check::AttemptAllocated, || {
                format!("job {id} is {:?} with {:?}", job.state, job.allocation)
            });
            findings.check(
                (job.state == JobState::Stopping) == job.stopping.is_some(),
                Check::StoppingReasoned,
                || format!("job {id} is {:?} for {:?}", job.state, job.stopping),
            );
            if let Some(allocation) = job.allocation {
                match self.allocations.get(allocation) {
                    Some(allocation) => {
                        verify_gang(job, allocation, findings);
                        self.verify_alone(job, allocation, findings);
                    }
                    None => findings.check(false, Check::AttemptAllocated, || {
                        format!("job {id}: there is no allocation {allocation}")
                    }),
                }
            }
            findings.check(job.state.ended() == job.ended_ms.is_some(), Check::EndedTimed, || {
                format!("job {id}")
            });
            let most = job.spec.restarts + u32::from(job.state == JobState::Failed);
            findings.check(
                job.failures <= most || job.members.is_some(),
                Check::RestartsAsked,
                || format!("job {id} is {:?} after {} failures", job.state, job.failures),
            );
        }
    }

    /// If a gang wants nodes or NVLink domains for itself, no other allocation is there.
    fn verify_alone(&self, job: &Job, allocation: &Allocation, findings: &mut Findings) {
        let Some(level) = job.spec.shape.nodes.exclusive else { return };
        let kept = allocation.tasks.iter().filter(|task| !task.released);
        let domains: BTreeSet<DomainId> =
            kept.filter_map(|task| self.domain_of(task.node, level)).collect();
        for node in domains.into_iter().flat_map(|domain| self.nodes_in(domain)) {
            // While the gang is evicted, its nodes may be held for the next one.
            let leaves = allocation.stop.is_some();
            let alone = node.owners().into_iter().all(|owner| owner == allocation.id)
                && node.holders().iter().all(|holder| *holder == job.id || leaves);
            findings.check(alone, Check::ExclusiveAlone, || {
                format!("{}: {:?}", node.name, node.owners())
            });
        }
    }

    /// GPU slots and holds agree. A hold is on schedulable nodes, and waits for an allocation to end or for more
    /// places.
    fn verify_holds(&self, findings: &mut Findings) {
        let mut held: BTreeMap<(NodeId, u32), JobId> = BTreeMap::new();
        for (id, job) in self.jobs.iter() {
            let next = job.stopping.is_some_and(StopReason::may_keep_places);
            let holding = job.state == JobState::Holding || (next && job.hold.is_some());
            findings.check(job.hold.is_some() == holding, Check::HoldOfHolding, || {
                format!("job {id} is {:?}", job.state)
            });
            let victims = job.hold.iter().flat_map(|hold| &hold.victims);
            let returns = |node: &Node| {
                self.commerce.lease_on(node).zip(node.sold.as_ref()).is_some_and(
                    |(lease, tenure)| {
                        (tenure.returns() || lease.phase == LeasePhase::Ending)
                            && !tenure.is_late
                            && !job.spec.is_leased()
                    },
                )
            };
            let wanted = job.hold.iter().flat_map(|hold| self.wanted(id, &hold.places));
            let waits = victims.filter(|id| self.allocations.contains(**id)).count() > 0
                || wanted.filter_map(|node| self.nodes.get(node)).any(returns);
            for place in job.hold.iter().flat_map(|hold| &hold.places) {
                let node = self.nodes.get(place.node);
                let is_awaited = node.is_some_and(returns);
                let is_open = node.is_some_and(|node| self.is_usable_by(node, &job.spec));
                findings.check(is_open || is_awaited, Check::HoldSchedulable, || {
                    format!("job {id} on node {}", place.node)
                });
                for ordinal in place.gpus.iter() {
                    let other = held.insert((place.node, ordinal), id);
                    findings.check(other.is_none(), Check::OneHold, || {
                        format!("GPU {ordinal} of node {}: {id} and {other:?}", place.node)
                    });
                }
            }
            // A hold that waits for nothing should have been bound already, and nothing would ever bind it.
            let lacks = job.hold.as_ref().is_some_and(|hold| hold.lacks > 0);
            // The members of a job with roles also wait for each other.
            findings.check(
                waits
                    || lacks
                    || job.hold.is_none()
                    || self.derived.pending_members.contains(&job.turn()),
                Check::HoldWaits,
                || format!("job {id}"),
            );
        }
        for node in self.nodes.values() {
            for id in node.cpu_holds.iter() {
                let agrees = self.jobs.get(*id).is_some_and(|job| {
                    let places = job.hold.iter().flat_map(|hold| &hold.places);
                    places.filter(|place| place.node == node.id).count() as u32
                        == self.next_on(node, job)
                });
                findings
                    .check(agrees, Check::HoldsAgree, || format!("cores of {}: {id}", node.name));
            }
            for (ordinal, slot) in (0u32..).zip(&node.gpus) {
                let holder = held.get(&(node.id, ordinal)).copied();
                findings.check(slot.held == holder, Check::HoldsAgree, || {
                    format!("GPU {ordinal} of {}: {:?}, hold of {holder:?}", node.name, slot.held)
                });
            }
        }
    }

    /// A spare node is kept for one gang, and only fillers are on it.
    fn verify_spares(&self, findings: &mut Findings) {
        let mut known: BTreeMap<NodeId, JobId> = BTreeMap::new();
        for (id, job) in self.jobs.iter().filter(|(_, job)| !job.spares.is_empty()) {
            let stands = (job.state != JobState::Queued || job.keeps_gpus()) && !job.state.ended();
            let few = job.spares.len() <= job.spec.shape.spares as usize;
            findings.check(stands && few, Check::SparesAsked, || {
                format!("job {id} is {:?} with {:?}", job.state, job.spares)
            });
            for spare in &job.spares {
                let other = known.insert(*spare, id);
                let node = self.nodes.get(*spare);
                let open = node.is_some_and(|node| {
                    let gangs = node.owners().into_iter().any(|owner| self.is_gang(owner));
                    let foreign = self.is_foreign(&job.spec.queue, node.id);
                    node.schedulable() && node.holders().is_empty() && !gangs && !foreign
                });
                findings.check(open && other.is_none(), Check::SparesFree, || {
                    format!("node {spare} of jobs {id} and {other:?}")
                });
            }
        }
        let derived = known.iter().eq(self.derived.spares.iter());
        findings.check(derived, Check::SparesDerived, || format!("{:?}", self.derived.spares));
    }

    fn verify_fillers(&self, findings: &mut Findings) {
        let mut owned: BTreeMap<FillerId, Vec<AllocationId>> = BTreeMap::new();
        for (id, allocation) in self.allocations.iter() {
            if let Owner::Instance { filler, .. } = allocation.owner {
                owned.entry(filler).or_default().push(id);
            }
        }
        for (id, filler) in self.fillers.iter() {
            let owned = owned.remove(&id).unwrap_or_default();
            findings.check(filler.instances.iter().eq(&owned), Check::InstancesListed, || {
                format!("{}: lists {:?}, owns {owned:?}", filler.spec.name, filler.instances)
            });
            let is_open = |id: &AllocationId| {
                let one = self.allocations.get(*id).filter(|_| filler.instances.contains(id));
                one.is_some_and(|one| one.stays() && one.is_evictable() && !filler.is_former(one))
            };
            let warm = filler.warm_instances();
            let is_surplus = || self.headcount(filler).all() == filler.max_instances();
            let is_valid = warm.is_empty() || warm.iter().all(is_open) && is_surplus();
            findings.check(is_valid, Check::WarmAreSurplus, || {
                format!("{}: keeps {warm:?}", filler.spec.name)
            });
            let over = filler.state == FillerState::Removing && owned.is_empty();
            findings.check(!over, Check::RemovedGoes, || filler.spec.name.clone());
        }
    }

    /// A queue or a team has what its gangs have. That is within its limits, unless it may have more for now ([`Queue::over`]).
    fn verify_queues(&self, findings: &mut Findings) {
        let mut counted = self.counted_uses();
        for queue in holders::all(self) {
            let id = queue.id;
            let found = || format!("{}: {:?} of {:?}", queue.spec.name, queue.used, queue.spec);
            let (used, users) = counted.remove(&id).unwrap_or_default();
            findings.check(queue.used == used, Check::QueueUse, found);
            let has = queue.users().filter(|(_, share)| share.gpus > 0);
            let has: BTreeMap<String, u64> =
                has.map(|(user, share)| (user.to_owned(), share.gpus)).collect();
            findings.check(has == users, Check::UserUse, || {
                format!("{}: {has:?}, not {users:?}", queue.spec.name)
            });
            let most = |user| queue.spec.user_limit(user).unwrap_or(u64::MAX);
            let within = users.iter().all(|(user, gpus)| *gpus <= most(user));
            findings.check(within || queue.over, Check::UserLimit, || {
                format!("{}: {users:?}", queue.spec.name)
            });
            for (model, quota) in queue.spec.quotas() {
                let within = quota.limit_gpus.is_none_or(|limit| queue.used_of(model) <= limit);
                findings.check(within || queue.over, Check::QueueLimit, found);
            }
            if !self.queues.contains(id) {
                continue;
            }
            let named = self.derived.queues_by_name.get(&queue.spec.name) == Some(&id);
            findings.check(named, Check::QueueNames, found);
            self.verify_cells(id, queue, findings);
            let above = self.check_parent(&queue.spec).is_ok();
            findings.check(above, Check::QueueTree, found);
        }
        let is_charged =
            |job: &&Job| job.spec.team.iter().all(|team| self.teams.named(team).is_some());
        let lost = self.jobs.values().find(|job| !job.state.ended() && !is_charged(job));
        let is_complete = self.teams.is_empty()
            || (!self.queues.is_empty() && self.teams.named(DEFAULT_TEAM).is_some());
        findings.check(lost.is_none() && is_complete, Check::QueueNames, || {
            format!("teams, job {:?}", lost.map(|job| job.id))
        });
        let versioned = self.queues.is_empty() || self.has(Earlier::Queues);
        findings.check(versioned, Check::QueuesVersioned, String::new);
    }

    /// The cells of a queue are what it is guaranteed, and no other queue has their nodes.
    fn verify_cells(&self, id: QueueId, queue: &Queue, findings: &mut Findings) {
        let found = |cell: &dyn std::fmt::Debug| format!("{}: {cell:?}", queue.spec.name);
        for shape in &queue.spec.shapes {
            let alike = |cell: &&Cell| (cell.level, cell.size) == (shape.level, shape.nodes);
            let cells = queue.cells.iter().filter(alike).count();
            findings.check(cells <= shape.count as usize, Check::CellEach, || found(shape));
        }
        for cell in &queue.cells {
            let asked = queue
                .spec
                .shapes
                .iter()
                .any(|shape| (cell.level, cell.size) == (shape.level, shape.nodes));
            let good = asked && self.is_cell(cell);
            findings.check(good, Check::CellAsGuaranteed, || found(cell));
            let own = |node| self.derived.cells.get(node) == Some(&id);
            let alone = cell.nodes.iter().all(own);
            findings.check(alone, Check::OneCell, || found(cell));
        }
    }

    /// No node is promised to two reservations at a time, and while a window is open its nodes belong to its queue.
    fn verify_calendar(&self, findings: &mut Findings) {
        for (id, one) in self.reservations.iter().filter(|(_, one)| one.is_on()) {
            let found = || format!("{}: {:?} from {}", one.spec.name, one.phase, one.start_ms);
            let queue = one.spec.queue.as_ref().and_then(|queue| self.queue_named(queue));
            let queue = queue.map(|queue| queue.id);
            let known = one.spec.queue.is_none() || queue.is_some();
            findings.check(known && one.breaches <= one.windows, Check::WindowOfQueue, found);
            for node in one.nodes() {
                let mut others = self.reserved(node).filter(|other| other.id != id);
                let alone = others.all(|other| !other.spec.meets(&one.spec));
                // Older versions open a missed window for one tick, even if the next one opens too.
                let has_missed = !self.has(Earlier::MissedWindows)
                    && self
                        .reserved(node)
                        .any(|any| any.is_open() && any.end_ms() <= self.now_ms());
                let home = queue.is_none()
                    || !one.is_open()
                    || has_missed
                    || self.derived.cells.get(&node) == queue.as_ref();
                findings.check(alone && home, Check::PromisedOnce, || {
                    format!("node {node} of {}", found())
                });
            }
        }
        let versioned = self.reservations.is_empty() || self.has(Earlier::Calendar);
        findings.check(versioned, Check::ReservationsVersioned, String::new);
    }

    /// Checks that no counter is below an issued ID, so that no ID is issued twice.
    fn verify_counters(&self, findings: &mut Findings) {
        let last = [
            ("job", self.meta.last_job, self.jobs.iter().next_back().map(|(id, _)| id.0)),
            ("filler", self.meta.last_filler, self.fillers.iter().next_back().map(|(id, _)| id.0)),
            (
                "allocation",
                self.meta.last_allocation,
                self.allocations.iter().next_back().map(|(id, _)| id.0),
            ),
            (
                "replica",
                self.meta.last_replica,
                self.replicas.iter().next_back().map(|(id, _)| id.0),
            ),
            ("queue", self.meta.last_queue, self.queues.iter().next_back().map(|(id, _)| id.0)),
            (
                "reservation",
                self.meta.last_reservation,
                self.reservations.iter().next_back().map(|(id, _)| id.0),
            ),
            (
                "node",
                self.meta.last_node.into(),
                self.nodes.iter().next_back().map(|(id, _)| id.0.into()),
            ),
        ];
        for (what, counter, newest) in last {
            findings.check(newest <= Some(counter), Check::IdsOnce, || {
                format!("the {what} counter is {counter}, but the newest ID is {newest:?}")
            });
        }
        let counted = self.tenants().filter(|(_, tenant)| tenant.live_jobs > 0);
        let counted: BTreeMap<&str, u64> =
            counted.map(|(name, tenant)| (name, tenant.live_jobs)).collect();
        let live = if !self.has(Earlier::Tenants) { BTreeMap::new() } else { self.live_jobs() };
        findings.check(counted == live, Check::TenantJobs, || {
            format!("counted {counted:?}, found {live:?}")
        });
    }

    /// Checks that each text is kept only for the jobs that need it, and that possible secrets are removed when a job
    /// finishes.
    fn verify_texts(&self, findings: &mut Findings) {
        let mut needed: BTreeMap<TextId, u32> = BTreeMap::new();
        for job in self.jobs.values() {
            for text in job.spec.texts().chain(job.inputs.iter().flat_map(|inputs| inputs.texts()))
            {
                match text {
                    Text::Stored(id) => *needed.entry(*id).or_default() += 1,
                    Text::Whole(_) => {
                        findings.check(false, Check::TextsShared, || format!("{}", job.id))
                    }
                }
            }
        }
        let kept: BTreeMap<TextId, u32> =
            self.texts.iter().map(|(id, text)| (id, text.jobs)).collect();
        findings.check(kept == needed, Check::TextsShared, || {
            format!("stored {kept:?}, needed {needed:?}")
        });
        let mut bytes: BTreeMap<&str, u64> = BTreeMap::new();
        for text in self.texts.values() {
            *bytes.entry(&text.tenant).or_default() += text.text.len() as u64;
        }
        let counted = self.tenants().filter(|(_, tenant)| tenant.text_bytes > 0);
        let counted: BTreeMap<&str, u64> =
            counted.map(|(name, tenant)| (name, tenant.text_bytes)).collect();
        findings.check(counted == bytes, Check::TextsCounted, || {
            format!("counted {counted:?}, found {bytes:?}")
        });
    }

    fn verify_version(&self, findings: &mut Findings) {
        let version = self.meta.version;
        let read = (1..=READS_VERSION).contains(&version);
        findings.check(read, Check::VersionRead, || version.to_string());
    }

    /// Checks that the timing is valid, and that the cluster version supports it.
    fn verify_timing(&self, findings: &mut Findings) {
        let waits = self.meta.timing.is_some_and(|in_force| in_force.earlier.is_some());
        let unsure = self.meta.unsure_jobs;
        findings.check(unsure == 0 || waits, Check::UnsureWait, || {
            format!("jobs up to {unsure}: {:?}", self.meta.timing)
        });
        let Some(in_force) = self.meta.timing else { return };
        let found = || format!("{in_force:?}");
        findings.check(self.has(Earlier::ClusterTiming), Check::TimingVersioned, found);
        findings.check(in_force.timing.validate().is_ok(), Check::TimingKept, found);
        let past = in_force.since <= self.meta.applied;
        findings.check(past, Check::TimingFromLog, found);
    }

    /// For each GPU, allocated + idle + down = elapsed. The ledger and the meters agree.
    fn verify_ledger(&self, findings: &mut Findings) {
        let now_ms = self.meta.now_ms;
        for node in self.nodes.values() {
            for (ordinal, slot) in node.gpus.iter().enumerate() {
                let total_us: u64 = slot.meter.totals_us(now_ms).iter().sum();
                let elapsed_us = slot.meter.elapsed_ms(now_ms) * u64::from(WHOLE_MILLI);
                findings.check(total_us == elapsed_us, Check::TimeAddsUp, || {
                    format!("GPU {ordinal} of {}: {total_us} us of {elapsed_us}", node.name)
                });
            }
        }
        let stale = Ledger::stale_node(self);
        findings.check(stale.is_none(), Check::TimeAddsUp, || {
            format!("the ledger has old classes for {stale:?}")
        });
        let (had, said) = (self.had_milli(self.allocations.values()), self.last_load_milli());
        let recorded = !self.has(Earlier::LoadHistory) || had == said;
        findings
            .check(recorded, Check::LoadRecorded, || format!("in use {had:?}, recorded {said:?}"));
        let metered = self.gpu_time_us();
        let mut billed = [0u128; 4];
        for (UsageKey { class, .. }, gpu_us) in &self.usage {
            billed[*class as usize] += gpu_us;
        }
        for allocation in self.allocations.values() {
            let class = allocation.owner.class() as usize;
            for task in allocation.tasks.iter().filter(|task| !task.released) {
                billed[class] += allocation.task_us(task, now_ms);
            }
        }
        for class in [Class::Gang, Class::Filler] {
            let (metered, billed) = (metered[class as usize], billed[class as usize]);
            findings.check(metered == billed, Check::MetersAgree, || {
                format!("{}: {metered} metered, {billed} billed", class.as_str())
            });
        }
    }

    /// All derived parts equal those that are derived anew, and all digests equal fresh sums.
    fn verify_derived(&self, findings: &mut Findings) {
        let version = self.meta.version;
        let mut fresh = self.clone();
        fresh.rebuild_derived();
        let mut health = Parts::new(version);
        self.health.rows().iter().for_each(|(part, one)| health.set(part, one.clone()));
        let digests = health.digest() == self.health.digest()
            && self.nodes.fresh_digest(version) == self.nodes.digest()
            && self.jobs.fresh_digest(version) == self.jobs.digest()
            && self.fillers.fresh_digest(version) == self.fillers.digest()
            && self.allocations.fresh_digest(version) == self.allocations.digest()
            && self.replicas.fresh_digest(version) == self.replicas.digest()
            && self.queues.fresh_digest(version) == self.queues.digest()
            && self.reservations.fresh_digest(version) == self.reservations.digest()
            && self.loads.fresh_digest(version) == self.loads.digest()
            && self.texts.fresh_digest(version) == self.texts.digest()
            && self.commerce.buyers.fresh_digest(version) == self.commerce.buyers.digest()
            && self.commerce.leases.fresh_digest(version) == self.commerce.leases.digest()
            && self.commerce.billing.fresh_digest(version) == self.commerce.billing.digest()
            && self.commerce.stored_months.fresh_digest(version)
                == self.commerce.stored_months.digest()
            && self.goodput.fresh_digest(version) == self.goodput.digest()
            && self.teams.is_consistent(version)
            && self.budgets.fresh_digest(version) == self.budgets.digest()
            && self.commerce.hosted.fresh_digests(version) == self.commerce.hosted.digests()
            && self.care.nodes.fresh_digest(version) == self.care.nodes.digest()
            && self.steps.fresh_digest(version) == self.steps.digest()
            && fresh.commerce.market_hash == self.commerce.market_hash
            && fresh.derived.fabric_hash == self.derived.fabric_hash
            && fresh.derived.access_hash == self.derived.access_hash
            && fresh.derived.secrets_digest == self.derived.secrets_digest
            && fresh.derived.tenants_digest == self.derived.tenants_digest
            && fresh.derived.usage_digest == self.derived.usage_digest;
        findings.check(digests, Check::DigestsFresh, String::new);
        findings.check(fresh.derived.index == self.derived.index, Check::IndexDerived, || {
            "free or reclaimable counts differ from a fresh index".into()
        });
        findings.check(fresh.derived.queue == self.derived.queue, Check::QueueDerived, || {
            format!("{:?} differs from {:?}", self.derived.queue, fresh.derived.queue)
        });
        let timed = fresh.derived.timed == self.derived.timed
            && fresh.derived.deadlines == self.derived.deadlines;
        findings.check(timed, Check::TimedDerived, || {
            format!("{:?} differs from {:?}", self.derived.timed, fresh.derived.timed)
        });
        let ended = fresh.derived.ended == self.derived.ended
            && fresh.derived.ended_weight == self.derived.ended_weight;
        findings.check(ended, Check::EndedDerived, || {
            format!("{:?} differs from {:?}", self.derived.ended, fresh.derived.ended)
        });
        let waiting = fresh.derived.cpu_queue == self.derived.cpu_queue
            && fresh.derived.tasks == self.derived.tasks
            && fresh.derived.children == self.derived.children
            && fresh.derived.begins == self.derived.begins;
        findings.check(waiting, Check::QueueDerived, || "lists of waiting jobs differ".into());
        let (counts, fresh_counts) = (&self.derived.limits.sums, &fresh.derived.limits.sums);
        findings.check(counts == fresh_counts, Check::QueueDerived, || {
            format!("{counts:?} differs from {fresh_counts:?}")
        });
        let growing = fresh.derived.growing == self.derived.growing;
        findings.check(growing, Check::GrowingDerived, String::new);
        let lacking = fresh.derived.lacking == self.derived.lacking
            && fresh.derived.recovering == self.derived.recovering
            && fresh.derived.sparing == self.derived.sparing;
        findings.check(lacking, Check::LackingDerived, String::new);
        let movable = fresh.derived.movable == self.derived.movable
            && fresh.derived.provisional == self.derived.provisional;
        findings.check(movable, Check::MovableDerived, String::new);
        findings.check(fresh.derived.power == self.derived.power, Check::PowerDerived, String::new);
        let exclusive = fresh.derived.exclusive == self.derived.exclusive;
        findings.check(exclusive, Check::ExclusiveDerived, String::new);
        let stopping = fresh.derived.stopping == self.derived.stopping
            && fresh.derived.protected == self.derived.protected
            && fresh.derived.failing == self.derived.failing;
        findings.check(stopping, Check::StoppingDerived, String::new);
        findings.check(fresh.derived.gangs == self.derived.gangs, Check::GangsDerived, String::new);
        let instances = fresh.derived.instances == self.derived.instances;
        findings.check(instances, Check::InstancesDerived, String::new);
        for (id, gone) in &self.derived.gone_victims {
            let victims =
                self.jobs.get(*id).and_then(|job| job.hold.as_ref()?.victims.get(..*gone));
            let are_gone =
                victims.is_some_and(|all| !all.iter().any(|id| self.allocations.contains(*id)));
            findings.check(are_gone, Check::VictimsDerived, || format!("job {id}: {gone}"));
        }
        let mix = fresh.derived.mix == self.derived.mix;
        findings.check(mix, Check::MixDerived, String::new);
        let names = fresh.derived.fillers_by_name == self.derived.fillers_by_name
            && fresh.derived.queues_by_name == self.derived.queues_by_name;
        findings.check(names, Check::NamesDerived, String::new);
        let places = fresh.derived.by_name == self.derived.by_name
            && fresh.derived.pos_of == self.derived.pos_of
            && fresh.derived.rooms == self.derived.rooms;
        findings.check(places, Check::PlacesDerived, String::new);
        let homes = fresh.derived.cells == self.derived.cells
            && fresh.derived.reserved == self.derived.reserved;
        findings.check(homes, Check::HomesDerived, String::new);
        findings.check(
            fresh.commerce.listed == self.commerce.listed,
            Check::MarketDerived,
            String::new,
        );
        let slow = fresh.derived.impaired == self.derived.impaired;
        findings.check(slow, Check::ImpairedDerived, String::new);
    }
}

fn verify_gang(job: &Job, allocation: &Allocation, findings: &mut Findings) {
    let id = job.id;
    let owner = Owner::Gang { job: id, attempt: job.attempt };
    findings.check(allocation.owner == owner, Check::AttemptOwns, || {
        format!("job {id}: {:?}", allocation.owner)
    });
    let tasks = allocation.tasks.len() as u32;
    let whole = job.spec.shape.admits_size(job.spec.workers, tasks);
    findings.check(whole, Check::AllOrNothing, || {
        format!("job {id} has {tasks} of {} tasks", job.spec.workers)
    });
    findings.check(
        allocation.stop.is_some() == (job.state == JobState::Stopping),
        Check::StoppingNoticed,
        || format!("job {id} is {:?} with {:?}", job.state, allocation.stop),
    );
    let came = allocation.tasks.iter().all(|task| task.phase != TaskPhase::Bound);
    let fits = match job.state {
        JobState::Starting => !came,
        JobState::Running => came,
        _ => true,
    };
    findings.check(fits, Check::RunsWhole, || format!("job {id} is {:?}", job.state));
}
