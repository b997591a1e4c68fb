//! Runs one round: compares Kubernetes with Rowen, and lists the writes that bring them closer.
//!
//! A round remembers nothing, so any write can be lost or repeated. A pod starts in three rounds: its group is submitted,
//! the pod is assigned to a *slot* (a task of that job), and it is bound to the slot's node.

mod fillers;
mod jobs;
mod owners;
mod slots;
mod status;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use rowen_api::v1::{
    self,
    change_pods_request::{Assign, Assignment, Change, Submit, submit::Spec},
};

pub(crate) use self::status::NODE_CONDITION;
use crate::{
    config::Config,
    demand::{Claim, Demand},
    groups::{self, Membership, Progress, SINGLE, Source},
    nodes::{Nodes, Occupant},
    objects::{Kind, Objects},
    pod::{FILLER_ANNOTATION, JOB_ANNOTATION, Pod},
    request::{Builder, Member},
};

/// The most nodes or assignments in one log entry.
const BATCH: usize = 1_000;

/// A namespace, and the key of a group in it.
pub(crate) type Key = (String, String);

#[derive(Default)]
pub(crate) struct Plan {
    /// These must be sent in order.
    pub(crate) requests: Vec<Request>,
    pub(crate) writes: Vec<Write>,
}

/// A request to Rowen.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "most requests are changes")]
pub(crate) enum Request {
    Change(Change),
    Cancel(u64),
    Requeue(u64),
    RemoveFiller(String),
}

/// A write to Kubernetes.
pub(crate) enum Write {
    /// Binds none of the pods until all have their claims.
    Bind(Vec<Binding>),
    Evict {
        pod: Arc<Pod>,
        grace_s: u32,
        reason: String,
        is_disruption: bool,
    },
    /// Makes the kubelet try again to start a pod.
    Nudge(Arc<Pod>),
    /// Says why a pod is waiting.
    Report {
        pod: Arc<Pod>,
        message: String,
    },
    NodeCondition {
        node: String,
        status: &'static str,
        reason: String,
        message: String,
    },
    /// Suspends or resumes a Job or a JobSet.
    Suspend {
        kind: Kind,
        object: Box<kube::api::ObjectMeta>,
        is_suspended: bool,
    },
    DeleteClaim {
        pod: Arc<Pod>,
        name: String,
    },
}

pub(crate) struct Binding {
    pub(crate) pod: Arc<Pod>,
    pub(crate) node: String,
    pub(crate) gpus: Vec<u32>,
    pub(crate) claim: Claim,
    /// Whether the claim exists. A quota would reject a second attempt to create it.
    pub(crate) has_claim: bool,
    pub(crate) annotation: (&'static str, String),
    pub(crate) group: Key,
}

#[derive(Clone, Copy)]
pub(crate) struct Input<'a> {
    pub(crate) config: &'a Config,
    pub(crate) objects: &'a Objects,
    pub(crate) rowen: &'a v1::PodState,
    /// Why Rowen or Kubernetes has recently rejected a group. It is not submitted while it is listed.
    pub(crate) rejections: &'a BTreeMap<Key, String>,
    /// This machine's time, which is compared with the times in Kubernetes.
    pub(crate) now_ms: u64,
}

struct Round<'a> {
    input: Input<'a>,
    /// The pods that name this scheduler, by UID.
    pods: BTreeMap<&'a str, &'a Arc<Pod>>,
    nodes: Nodes<'a>,
    progress: BTreeMap<Key, BTreeMap<&'a str, Progress>>,
    assignments: Vec<Assignment>,
    plan: Plan,
}

/// The waiting pods and the workload of one key. At least one of them exists.
#[derive(Default)]
struct Group<'a> {
    waiting: Vec<Member<'a>>,
    workload: Option<&'a v1::PodWorkload>,
}

pub(crate) fn plan(input: Input<'_>) -> Plan {
    let slots =
        input.rowen.workloads.iter().flat_map(slots::all).filter(|slot| !slot.task.pod.is_empty());
    let assigned: BTreeMap<&str, slots::Slot<'_>> =
        slots.map(|slot| (slot.task.pod.as_str(), slot)).collect();
    let mut round = Round::new(input, &assigned);
    let mut groups = round.workloads();
    round.sort_pods(&assigned, &mut groups);
    // Groups come first, because their surplus pods are scheduled alone.
    let (mut singles, groups): (BTreeMap<_, _>, _) =
        groups.into_iter().partition(|(key, _)| key.1.starts_with(SINGLE));
    let mut submissions = Vec::new();
    for (key, group) in groups {
        for member in round.advance(&key, group, &mut submissions) {
            let of = member.of.alone(member.pod);
            singles
                .entry((key.0.clone(), of.key.clone()))
                .or_default()
                .waiting
                .push(Member { of, ..member });
        }
    }
    for (key, group) in singles {
        round.advance(&key, group, &mut submissions);
    }
    round.delete_unused_claims(&assigned);
    round.evict_claim_sharers();
    round.report_nodes();
    round.resume_suspended();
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
    fn new(input: Input<'a>, assigned: &BTreeMap<&str, slots::Slot<'a>>) -> Self {
        let is_own = |pod: &Pod| {
            pod.spec
                .scheduler_name
                .as_ref()
                .is_some_and(|name| input.config.scheduler_names.contains(name))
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
            assignments: Vec::new(),
            plan: Plan::default(),
        }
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

    /// Adds the waiting pods to their groups, and counts the groups' other pods.
    fn sort_pods(
        &mut self,
        assigned: &BTreeMap<&str, slots::Slot<'a>>,
        groups: &mut BTreeMap<Key, Group<'a>>,
    ) {
        let objects = self.input.objects;
        let (mut namespaces, mut others) = (BTreeSet::new(), Vec::new());
        for pod in self.pods.values().copied().collect::<Vec<_>>() {
            if pod.has_succeeded() || (pod.is_active() && assigned.contains_key(pod.uid.as_str())) {
                others.push(pod);
            } else if !pod.is_active()
                || pod.spec.scheduling_gates.iter().any(|gates| !gates.is_empty())
            {
                continue;
            } else if let Some(node) = pod.node() {
                if was_bound(pod) && self.nodes.is_shared(node) {
                    self.evict_stray(pod);
                }
            } else if let Some(member) = self.member(pod) {
                namespaces.insert(&pod.namespace);
                groups
                    .entry((pod.namespace.clone(), member.of.key.clone()))
                    .or_default()
                    .waiting
                    .push(member);
            }
        }
        for pod in others.into_iter().filter(|pod| namespaces.contains(&pod.namespace)) {
            let Ok(of) = Membership::of(pod, objects) else { continue };
            let progress = self
                .progress
                .entry((pod.namespace.clone(), of.key))
                .or_default()
                .entry(of.set)
                .or_default();
            *if pod.has_succeeded() { &mut progress.succeeded } else { &mut progress.running } += 1;
        }
    }

    /// Returns `None`, and reports why, if the pod cannot be scheduled as it is.
    fn member(&mut self, pod: &'a Arc<Pod>) -> Option<Member<'a>> {
        let Input { config, objects, .. } = self.input;
        let member = config.rule(&pod.namespace).and_then(|_| {
            let demand = Demand::of(pod, &self.nodes.terms, objects)?.into();
            Ok(Member { pod, of: Membership::of(pod, objects)?, demand })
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
    ) -> Vec<Member<'a>> {
        group.waiting.sort_by_cached_key(|one| groups::rank(one.pod));
        let Group { waiting, workload } = group;
        match workload.and_then(|workload| Some((workload, workload.owner.as_ref()?))) {
            Some(job) if job.1.kind() == v1::OwnerKind::Job => {
                return self.advance_job(key, job, waiting);
            }
            Some(filler) => self.advance_filler(key, filler, waiting),
            None => {
                let age = |pod: &Pod| {
                    (
                        pod.created_ms(),
                        pod.meta.resource_version.as_ref().and_then(|text| text.parse().ok()),
                    )
                };
                match self.request(key, &waiting, 0) {
                    Ok(submit) => submissions
                        .extend(waiting.iter().map(|one| age(one.pod)).min().zip(Some(submit))),
                    Err(why) => self.report_all(&waiting, &why),
                }
            }
        }
        Vec::new()
    }

    /// The workload that the waiting pods need. A filler also has `placed` other pods.
    fn request(
        &mut self,
        key: &Key,
        waiting: &[Member<'a>],
        placed: usize,
    ) -> Result<Submit, String> {
        if let Some(why) = self.input.rejections.get(key) {
            return Err(why.clone());
        }
        let of = &waiting.first().ok_or("the group has no pods")?.of;
        let mut builder = Builder {
            config: self.input.config,
            objects: self.input.objects,
            nodes: &mut self.nodes,
        };
        let progress = |set: &str| {
            self.progress.get(key).and_then(|all| all.get(set)).copied().unwrap_or_default()
        };
        match of.source {
            Source::Filler => builder.filler(waiting, (waiting.len() + placed) as u32),
            _ => builder.job(waiting, &of.sets(progress)),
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
        order(&mut submissions);
        self.plan.requests.splice(..0, changes.into_iter().map(Request::Change));
        self.plan.requests.extend(
            submissions.into_iter().map(|(_, submit)| Request::Change(Change::Submit(submit))),
        );
        self.plan
    }
}
