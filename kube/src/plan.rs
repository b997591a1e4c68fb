//! Runs one round: compares Kubernetes with Rowen, and lists the writes that bring them closer.
//!
//! A round remembers only timers, so any write can be lost or repeated. A pod starts in three rounds: its group is submitted,
//! the pod is assigned to a *slot* (a task of that job), and it is bound to the slot's node.

mod budgets;
mod fillers;
mod jobs;
mod nodes;
mod output;
mod owners;
mod quotas;
mod results;
mod running;
mod slots;
mod splits;
mod status;
mod volumes;

use std::{
    cell::OnceCell,
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use rowen_api::v1::{
    self,
    change_pods_request::{Assign, Assignment, Change, Mark, Marks, Submit, submit::Spec},
};

pub(crate) use self::output::{Binding, Eviction, Patch, Request, Write};
use self::owners::Managed;
pub(crate) use self::status::NODE_CONDITION;
use crate::{
    config::Config,
    demand::{Demand, hash},
    groups::{self, Membership, Progress, SINGLE, Set, Source},
    nodes::{Nodes, Occupant},
    objects::Objects,
    pod::{FILLER_ANNOTATION, JOB_ANNOTATION, Pod},
    request::{Builder, WaitingPod},
};

/// The most nodes or assignments in one log entry.
const BATCH: usize = 1_000;

/// A namespace, and the key of a group in it.
pub(crate) type Key = (String, String);

/// Since when each condition has held in every round, by its hash. A restart only makes the waits longer.
pub(crate) type Timers = BTreeMap<u64, u64>;

#[derive(Default)]
pub(crate) struct Plan {
    /// These must be sent in order.
    pub(crate) requests: Vec<Request>,
    pub(crate) writes: Vec<Write>,
    /// The groups whose next attempt must be delayed, with the reason.
    pub(crate) failures: Vec<(Key, String)>,
    pub(crate) timers: Timers,
}

#[derive(Clone, Copy)]
pub(crate) struct Input<'a> {
    pub(crate) config: &'a Config,
    pub(crate) objects: &'a Objects,
    pub(crate) rowen: &'a v1::PodState,
    /// Why Rowen or Kubernetes has recently rejected a group. It is not submitted while it is listed.
    pub(crate) rejections: &'a BTreeMap<Key, String>,
    pub(crate) timers: &'a Timers,
    /// This machine's time, which is compared with the times in Kubernetes.
    pub(crate) now_ms: u64,
}

struct Round<'a> {
    input: Input<'a>,
    /// The pods that name this scheduler, by UID.
    pods: BTreeMap<&'a str, &'a Arc<Pod>>,
    nodes: Nodes<'a>,
    progress: BTreeMap<Key, BTreeMap<&'a str, Progress>>,
    /// The slot of each pod that has one, by UID.
    assigned: BTreeMap<&'a str, slots::Slot<'a>>,
    managed: &'a [Managed<'a>],
    /// The workload of each group that still needs pods.
    owners: BTreeMap<Key, &'a Managed<'a>>,
    /// The Jobs whose pods currently start as they fit, because they are too wide.
    splits: BTreeSet<Key>,
    pods_by_owner: OnceCell<BTreeMap<&'a str, Vec<&'a Pod>>>,
    /// Why deferred workloads are waiting, by UID.
    reasons: BTreeMap<String, String>,
    admission: quotas::Admission,
    assignments: Vec<Assignment>,
    marks: Vec<Mark>,
    plan: Plan,
}

/// The waiting pods and the workload of one key. At least one of them exists.
#[derive(Default)]
struct Group<'a> {
    waiting: Vec<WaitingPod<'a>>,
    workload: Option<&'a v1::PodWorkload>,
}

pub(crate) fn plan(input: Input<'_>) -> Plan {
    let slots =
        input.rowen.workloads.iter().flat_map(slots::all).filter(|slot| !slot.task.pod.is_empty());
    let assigned: BTreeMap<&str, slots::Slot<'_>> =
        slots.map(|slot| (slot.task.pod.as_str(), slot)).collect();
    let managed = Managed::all(input);
    let mut round = Round::new(input, assigned, &managed);
    let mut groups = round.workloads();
    round.review_splits();
    round.sort_pods(&mut groups);
    round.add_deferred(&mut groups);
    round.count_progress(&groups);
    round.defer_waiting(&groups);
    // Pods that their group leaves over are scheduled alone, so they must be known before the quotas are divided.
    let (started, mut groups): (BTreeMap<_, _>, BTreeMap<_, _>) =
        groups.into_iter().partition(|(key, group)| round.can_leave_pods(key, group));
    let mut submissions = Vec::new();
    for (key, group) in started {
        for member in round.advance(&key, group, &mut submissions) {
            let of = member.of.alone(member.pod);
            groups
                .entry((key.0.clone(), of.key.clone()))
                .or_default()
                .waiting
                .push(WaitingPod { of, ..member });
        }
    }
    round.divide_quotas(&groups);
    for (key, group) in groups {
        round.advance(&key, group, &mut submissions);
    }
    round.delete_unused_claims();
    round.evict_claim_sharers();
    round.report_nodes();
    round.mark_nodes();
    round.report_deferred();
    round.protect_budgets();
    round.finish(submissions)
}

/// Whether a pod that names this scheduler was also bound by it.
fn was_bound(pod: &Pod) -> bool {
    let keys = [JOB_ANNOTATION, FILLER_ANNOTATION];
    pod.node().is_some()
        && pod.meta.annotations.iter().any(|all| keys.iter().any(|key| all.contains_key(*key)))
}

/// Orders submissions. Creation times have whole seconds, so the resource version breaks ties.
type Age = (u64, Option<u64>);

fn age(pod: &Pod) -> Age {
    (pod.created_ms(), pod.meta.resource_version.as_ref().and_then(|text| text.parse().ok()))
}

/// Sorts by priority and age, but lets the namespaces take turns in a burst that needs many rounds.
fn order(submissions: &mut [(Age, Submit)]) {
    const TURN: usize = 64;
    let priority =
        |one: &Submit| if let Some(Spec::Job(job)) = &one.spec { job.priority } else { 0 };
    submissions.sort_by_key(|(age, one)| (Reverse(priority(one)), *age));
    let (mut counts, mut turns) = (BTreeMap::new(), BTreeMap::new());
    let key = |one: &Submit| {
        one.group.clone().map(|group| (group.namespace, group.key)).unwrap_or_default()
    };
    for key in submissions.iter().map(|(_, one)| key(one)) {
        let count: &mut usize = counts.entry(key.0.clone()).or_default();
        turns.insert(key, *count / TURN);
        *count += 1;
    }
    submissions.sort_by_cached_key(|(_, one)| turns[&key(one)]);
}

impl<'a> Round<'a> {
    fn new(
        input: Input<'a>,
        assigned: BTreeMap<&'a str, slots::Slot<'a>>,
        managed: &'a [Managed<'a>],
    ) -> Self {
        let is_own = |pod: &Pod| {
            input.config.is_scheduler(pod.spec.scheduler_name.as_deref())
                || assigned.contains_key(pod.uid.as_str())
        };
        let occupants =
            input.objects.pods.values().filter(|pod| !pod.has_exited()).filter_map(|pod| {
                let slot = assigned.get(pod.uid.as_str());
                let counted = match slot {
                    Some(slot) => slot.resources(),
                    // The agent has already stopped it.
                    None if is_own(pod) && was_bound(pod) => {
                        v1::Resources { cpus: u32::MAX, memory_mib: u64::MAX, ..Default::default() }
                    }
                    None => v1::Resources::default(),
                };
                Some((
                    pod.node().or(slot.map(|slot| slot.task.node.as_str()))?,
                    Occupant { pod, counted },
                ))
            });
        Round {
            input,
            pods: input
                .objects
                .pods
                .values()
                .filter(|pod| is_own(pod))
                .map(|pod| (pod.uid.as_str(), pod))
                .collect(),
            nodes: Nodes::new(input.objects, input.rowen, occupants),
            progress: BTreeMap::new(),
            assigned,
            managed,
            owners: managed
                .iter()
                .flat_map(|one| one.keys().into_iter().map(move |key| (key, one)))
                .collect(),
            splits: BTreeSet::new(),
            pods_by_owner: OnceCell::new(),
            reasons: BTreeMap::new(),
            admission: Default::default(),
            assignments: Vec::new(),
            marks: Vec::new(),
            plan: Plan::default(),
        }
    }

    /// For how long every round has named this condition.
    fn lasted(&mut self, condition: impl serde::Serialize) -> u64 {
        let (key, now_ms) = (hash(&condition), self.input.now_ms);
        let since_ms = self.input.timers.get(&key).map_or(now_ms, |since_ms| now_ms.min(*since_ms));
        self.plan.timers.insert(key, since_ms);
        now_ms - since_ms
    }

    /// A group can have a second job if two schedulers have overlapped. The older job wins.
    fn workloads(&mut self) -> BTreeMap<Key, Group<'a>> {
        let mut groups: BTreeMap<Key, Group<'a>> = BTreeMap::new();
        for workload in &self.input.rowen.workloads {
            let Some((group, owner)) = workload.group.as_ref().zip(workload.owner.as_ref()) else {
                continue;
            };
            let key = (group.namespace.clone(), group.key.clone());
            self.bind_and_evict(&key, workload, owner);
            match &mut groups.entry(key).or_default().workload {
                first @ None => *first = Some(workload),
                Some(_) if owner.kind() == v1::OwnerKind::Job && !slots::is_stopping(workload) => {
                    self.plan.requests.push(Request::Cancel(owner.id));
                }
                Some(_) => {}
            }
        }
        groups
    }

    /// Adds the waiting pods to their groups.
    fn sort_pods(&mut self, groups: &mut BTreeMap<Key, Group<'a>>) {
        for pod in self.pods.values().copied().collect::<Vec<_>>() {
            if !pod.is_active() || pod.is_gated() || self.assigned.contains_key(pod.uid.as_str()) {
                continue;
            } else if let Some(node) = pod.node() {
                if was_bound(pod) && self.nodes.is_shared(node) {
                    self.evict_stray(pod);
                }
            } else if let Some(member) = self.member(pod) {
                let key = (pod.namespace.clone(), member.of.key.clone());
                groups.entry(key).or_default().waiting.push(member);
            }
        }
    }

    /// Counts the other pods of the groups, in the namespaces that have waiting pods or vacant slots.
    fn count_progress(&mut self, groups: &BTreeMap<Key, Group<'a>>) {
        let is_open = |group: &Group<'_>| {
            !group.waiting.is_empty()
                || group
                    .workload
                    .into_iter()
                    .flat_map(slots::all)
                    .any(|slot| self.occupant(&slot).is_none())
        };
        let namespaces: BTreeSet<_> =
            groups.iter().filter(|(_, group)| is_open(group)).map(|(key, _)| &key.0).collect();
        for pod in self.pods.values().filter(|pod| namespaces.contains(&pod.namespace)) {
            if (pod.has_succeeded()
                || (pod.is_active() && self.assigned.contains_key(pod.uid.as_str())))
                && let Ok(of) = Membership::of(pod, self.input.objects)
            {
                let sets = self.progress.entry((pod.namespace.clone(), of.key)).or_default();
                let progress = sets.entry(of.set).or_default();
                *if pod.has_succeeded() {
                    &mut progress.succeeded
                } else {
                    &mut progress.running
                } += 1;
            }
        }
    }

    /// The parts of a group that have yet to start. Its owner knows of completed pods that have been deleted.
    fn sets(&self, key: &Key, of: &Membership<'a>) -> Vec<Set<'a>> {
        let mut sets = of.sets(|set| self.progress(key, set));
        if matches!(of.source, Source::JobSet { .. })
            && let Some(missing) =
                self.missing(key).filter(|all| all.values().any(|count| *count > 0))
        {
            sets.iter_mut().for_each(|set| {
                set.size = set.size.min(missing.get(set.name).copied().unwrap_or(0))
            });
        }
        sets
    }

    /// Whether the waiting pods of a Job need no gang, because they are independent or enough others are running.
    fn starts_singly(&self, key: &Key, group: &Group<'_>) -> bool {
        let Some(first) = group.waiting.first().filter(|one| !one.pod.uid.is_empty()) else {
            return false;
        };
        let Some(least) = first.of.partial_minimum() else { return false };
        let has_enough = self.progress(key, first.of.set).running >= least;
        match group.workload.filter(|job| !slots::is_stopping(job)) {
            None => least == 1 || has_enough,
            Some(job) => job.allocations.is_empty() && !job.is_held && has_enough,
        }
    }

    /// Whether the group needs no turn for a quota, and may have no slot for some of its waiting pods.
    fn can_leave_pods(&self, key: &Key, group: &Group<'_>) -> bool {
        !key.1.starts_with(SINGLE)
            && (self.starts_singly(key, group)
                || group.workload.is_some_and(|job| !slots::is_unused(job)))
    }

    fn progress(&self, key: &Key, set: &str) -> Progress {
        self.progress.get(key).and_then(|all| all.get(set)).copied().unwrap_or_default()
    }

    /// Returns `None`, and reports why, if the pod cannot be scheduled as it is.
    fn member(&mut self, pod: &'a Arc<Pod>) -> Option<WaitingPod<'a>> {
        let Input { config, objects, .. } = self.input;
        let member = config.rule(&pod.namespace).and_then(|_| {
            let templates = crate::claims::missing_templates(pod, objects);
            self.plan.writes.extend(templates.into_iter().map(Write::CreateTemplate));
            let demand = Demand::of(pod, &self.nodes.neighbors, objects)?.into();
            Ok(WaitingPod { pod, of: self.membership(pod)?, demand })
        });
        let member = member.map_err(|why| self.report(pod, &why)).ok()?;
        self.nodes.fit(&member.demand, 1);
        Some(member)
    }

    /// Returns the pods for which the group's job has no slot.
    fn advance(
        &mut self,
        key: &Key,
        mut group: Group<'a>,
        submissions: &mut Vec<(Age, Submit)>,
    ) -> Vec<WaitingPod<'a>> {
        group.waiting.sort_by_cached_key(|one| groups::rank(one.pod));
        if self.starts_singly(key, &group) {
            let queued = group.workload.filter(|job| job.allocations.is_empty());
            self.plan
                .requests
                .extend(queued.and_then(|job| Some(Request::Cancel(job.owner.as_ref()?.id))));
            return group.waiting;
        }
        let Group { waiting, workload } = group;
        match workload.and_then(|workload| Some((workload, workload.owner.as_ref()?))) {
            Some(job) if job.1.kind() == v1::OwnerKind::Job => {
                return self.advance_job(key, job, waiting);
            }
            Some(filler) => self.advance_filler(key, filler, waiting),
            None if self.lacks_quota(key, &waiting) || self.needs_samples(key, &waiting) => {}
            None => match self.request(key, &waiting, 0) {
                Ok(submit) => submissions
                    .extend(waiting.iter().map(|one| age(one.pod)).min().zip(Some(submit))),
                Err(why) => self.report_all(&waiting, &why),
            },
        }
        Vec::new()
    }

    /// The workload that the waiting pods need. A filler also has `placed` other pods.
    fn request(
        &mut self,
        key: &Key,
        waiting: &[WaitingPod<'a>],
        placed: usize,
    ) -> Result<Submit, String> {
        if let Some(why) = self.input.rejections.get(key) {
            return Err(why.clone());
        }
        let of = &waiting.first().ok_or("the group has no pods")?.of;
        let sets = self.sets(key, of);
        let mut builder = Builder {
            config: self.input.config,
            objects: self.input.objects,
            nodes: &mut self.nodes,
        };
        match of.source {
            Source::Filler => builder.filler(waiting, (waiting.len() + placed) as u32),
            _ => builder.job(waiting, &sets),
        }
    }

    /// The nodes come first, so that the planner never places a new job by outdated classes.
    fn finish(mut self, mut submissions: Vec<(Age, Submit)>) -> Plan {
        let (mut nodes, mut changes) = (self.nodes.changes(self.input.rowen), Vec::new());
        while nodes != Default::default() {
            let set = std::iter::from_fn(|| nodes.set.pop_first()).take(BATCH).collect();
            changes.push(Change::Nodes(v1::change_pods_request::Nodes {
                set,
                remove: std::mem::take(&mut nodes.remove),
            }));
        }
        changes.extend(
            self.assignments
                .chunks(BATCH)
                .map(|some| Change::Assign(Assign { assignments: some.into() })),
        );
        let marks = self.marks.chunks(BATCH);
        changes.extend(marks.map(|some| Change::Marks(Marks { marks: some.into() })));
        order(&mut submissions);
        self.plan.requests.splice(..0, changes.into_iter().map(Request::Change));
        self.plan.requests.extend(
            submissions.into_iter().map(|(_, submit)| Request::Change(Change::Submit(submit))),
        );
        self.plan
    }
}
