//! Finds the group that a pod belongs to, and the number of pods that must start together.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::{ResourceExt as _, api::DynamicObject};
use serde_json::Value;

use crate::{
    objects::{JOB, JOB_SET, KUBEFLOW_JOBS, LEADER_WORKER_SET, Objects, POD_GROUP},
    pod::{FILLER_ANNOTATION, Pod, setting},
};

/// The prefix of the key of a pod that is scheduled alone.
pub(crate) const SINGLE: &str = "pod.";
/// The labels that number the pods of a role, the most significant first.
const INDEXES: [&str; 5] = [
    "jobset.sigs.k8s.io/job-index",
    "batch.kubernetes.io/job-completion-index",
    "leaderworkerset.sigs.k8s.io/worker-index",
    "training.kubeflow.org/replica-index",
    "apps.kubernetes.io/pod-index",
];
/// The name of the only set of most groups.
pub(crate) const PODS: &str = "pods";
/// Whether all pods of a Job must start together.
const GANG: &str = "rowen.dev/gang";
const MIN_PARALLELISM: &str = "kueue.x-k8s.io/job-min-parallelism";
pub(crate) const REPLICATED_JOB: &str = "jobset.sigs.k8s.io/replicatedjob-name";
pub(crate) const JOB_ROLE: &str = "training.kubeflow.org/job-role";
pub(crate) const REPLICA_TYPE: &str = "training.kubeflow.org/replica-type";

/// A pod's position in its group.
#[derive(Clone)]
pub(crate) struct Membership<'a> {
    /// Identifies the group in its namespace.
    pub(crate) key: String,
    /// The workload's name.
    pub(crate) name: &'a str,
    /// The part of the group, such as a replicated job.
    pub(crate) set: &'a str,
    pub(crate) source: Source<'a>,
    /// The metadata of the pod's owners, the nearest first.
    owners: Vec<&'a ObjectMeta>,
}

/// The object that determines the size of a group.
#[derive(Clone, Copy)]
pub(crate) enum Source<'a> {
    Single,
    Filler,
    Counted(u64),
    /// `minimum` is the number of pods that must start together, if the Job specifies it.
    Job {
        job: &'a Value,
        minimum: Option<u64>,
    },
    JobSet {
        spec: &'a Value,
        stage: usize,
    },
    LeaderWorkerSet {
        templates: &'a Value,
        size: u64,
    },
}

/// A part of a group.
pub(crate) struct Set<'a> {
    pub(crate) name: &'a str,
    /// The number of its pods that must start with the group.
    pub(crate) size: u64,
    /// Set if its pods may be created only after other pods of the group have started.
    pub(crate) template: Option<&'a Value>,
}

/// The pods of one set that need no place in the group's next job.
#[derive(Clone, Copy, Default)]
pub(crate) struct Progress {
    pub(crate) succeeded: u64,
    pub(crate) running: u64,
}

impl<'a> Membership<'a> {
    pub(crate) fn of(pod: &'a Pod, objects: &'a Objects) -> Result<Self, String> {
        if let Some(field) = pod.native_group {
            return Err(format!(
                "spec.{field} is not supported; remove it, and use a Job, a JobSet or a scheduling.x-k8s.io PodGroup"
            ));
        }
        let chain = objects.owners(pod)?;
        let owner =
            |kind: &str| chain.iter().find(|(own, _)| own.1 == kind).map(|(_, object)| *object);
        let name_of =
            |object: &'a DynamicObject| object.metadata.name.as_deref().unwrap_or_default();
        let uid_of = |object: &DynamicObject| object.uid().unwrap_or_default();
        let owners = chain.iter().map(|(_, object)| &object.metadata).collect();
        let mut own =
            Membership { key: String::new(), name: "", set: PODS, source: Source::Single, owners };
        // A TrainJob has both a JobSet and a PodGroup, and the launcher of an MPIJob both a PodGroup and a Job.
        (own.key, own.name, own.source) = if own.get(pod, &[FILLER_ANNOTATION]) == Some("true") {
            let set = owner("ReplicaSet")
                .ok_or("only a Deployment can be a filler; remove rowen.dev/filler")?;
            (format!("filler.{}", uid_of(set)), name_of(set), Source::Filler)
        } else if let Some(set) = owner(JOB_SET.1) {
            own.set = own.get(pod, &[REPLICATED_JOB]).unwrap_or_default();
            let spec = &set.data["spec"];
            let stage = *stages(spec)
                .get(own.set)
                .ok_or("the pod belongs to no replicated job of its JobSet")?;
            (job_set_key(&uid_of(set), stage), name_of(set), Source::JobSet { spec, stage })
        } else if let Some(group) = pod.get("leaderworkerset.sigs.k8s.io/group-key") {
            let name = pod.get("leaderworkerset.sigs.k8s.io/name").unwrap_or_default();
            let set = objects.get(LEADER_WORKER_SET, &pod.namespace, name)?;
            own.owners.push(&set.metadata);
            own.set = if pod.get(INDEXES[2]) == Some("0") { "leader" } else { "worker" };
            let (templates, size) = (
                &set.data["spec"]["leaderWorkerTemplate"],
                count(pod, "leaderworkerset.sigs.k8s.io/size")?,
            );
            (format!("lws.{group}"), name, Source::LeaderWorkerSet { templates, size })
        } else if is_launcher(pod)
            && owner("MPIJob").is_some_and(|job| has_late_launcher(&job.data["spec"]))
        {
            return Ok(own.alone(pod));
        } else if let Some(name) = pod.get("scheduling.x-k8s.io/pod-group") {
            let group = objects.get(POD_GROUP, &pod.namespace, name)?;
            own.owners.push(&group.metadata);
            (
                pod_group_key(name),
                name,
                Source::Counted(group.data["spec"]["minMember"].as_u64().unwrap_or(1)),
            )
        } else if let Some(name) = pod.get("kueue.x-k8s.io/pod-group-name") {
            (
                format!("kueue.{name}"),
                name,
                Source::Counted(count(pod, "kueue.x-k8s.io/pod-group-total-count")?),
            )
        } else if let Some((_, job)) = chain.iter().find(|(kind, _)| KUBEFLOW_JOBS.contains(kind)) {
            // The key is the same as with the PodGroup, which the operator deletes while the job is suspended.
            (
                pod_group_key(name_of(job)),
                name_of(job),
                Source::Counted(kubeflow_minimum(&job.data["spec"], pod)),
            )
        } else if let Some(job) = owner(JOB.1) {
            let minimum = match (own.get(pod, &[GANG]), own.get(pod, &[MIN_PARALLELISM])) {
                (Some("true"), _) => Some(u64::MAX),
                (Some("false") | None, least @ Some(_)) => Some(positive(MIN_PARALLELISM, least)?),
                (Some("false"), None) => Some(1),
                (None, None) => None,
                (Some(other), _) => {
                    return Err(format!("{GANG} must be \"true\" or \"false\", not {other:?}"));
                }
            };
            (job_key(&uid_of(job)), name_of(job), Source::Job { job: &job.data, minimum })
        } else {
            return Ok(own.alone(pod));
        };
        Ok(own)
    }

    /// The membership of a pod that is scheduled without its group.
    pub(crate) fn alone(self, pod: &'a Pod) -> Self {
        Membership {
            key: format!("{SINGLE}{}", pod.uid),
            name: &pod.name,
            set: PODS,
            source: Source::Single,
            ..self
        }
    }

    /// The first of these labels or annotations that the pod or one of its owners has.
    pub(crate) fn get<'p>(&self, pod: &'p Pod, keys: &[&str]) -> Option<&'p str>
    where
        'a: 'p,
    {
        let mut all = std::iter::once(&pod.meta).chain(self.owners.iter().copied());
        all.find_map(|meta| keys.iter().find_map(|key| setting(meta, key)))
    }

    /// The number of pods that must start together, for a Job whose other pods start as they fit.
    pub(crate) fn partial_minimum(&self) -> Option<u64> {
        let Source::Job { minimum, .. } = self.source else { return None };
        minimum.filter(|least| *least < u64::MAX)
    }

    /// The parts of the group that have yet to start.
    pub(crate) fn sets(&self, progress: impl Fn(&str) -> Progress) -> Vec<Set<'a>> {
        // `total` is absent if each pod runs only once.
        let set = |name: &'a str, at_once: u64, total: Option<u64>, template: Option<&'a Value>| {
            let Progress { succeeded, running } = progress(name);
            let size = at_once
                .min(total.unwrap_or(at_once).saturating_sub(succeeded))
                .saturating_sub(running);
            Set { name, size, template }
        };
        let at_least_one = |set: Set<'a>| vec![Set { size: set.size.max(1), ..set }];
        match self.source {
            Source::Single | Source::Filler => vec![Set { name: PODS, size: 1, template: None }],
            Source::Counted(size) => {
                // A whole group of successes is from an earlier run.
                let runs = progress(PODS).succeeded / size.max(1) + 1;
                at_least_one(set(PODS, size, Some(runs * size), None))
            }
            Source::Job { job, minimum } => at_least_one(set(
                PODS,
                remaining_of_job(job).min(minimum.unwrap_or(u64::MAX)),
                job["spec"]["completions"].as_u64(),
                None,
            )),
            Source::LeaderWorkerSet { templates, size } => {
                vec![
                    set("leader", 1, None, None),
                    set("worker", size - 1, None, Some(&templates["workerTemplate"])),
                ]
            }
            Source::JobSet { spec, stage } => {
                let stages = stages(spec);
                let jobs =
                    replicated_jobs(spec).filter(|(name, _)| stages[name] == stage).enumerate();
                let of_job = |(at, (name, job)): (usize, (&'a str, &'a Value))| {
                    let (own, replicas) =
                        (&job["template"]["spec"], job["replicas"].as_u64().unwrap_or(1));
                    let is_late = (at > 0
                        && spec["startupPolicy"]["startupPolicyOrder"] == "InOrder")
                        || dependencies(job).any(|(other, _)| stages.get(other) == Some(&stage));
                    let times = |key: &str| Some(own[key].as_u64()?.saturating_mul(replicas));
                    set(
                        name,
                        times("parallelism").unwrap_or(replicas),
                        times("completions"),
                        is_late.then_some(&own["template"]),
                    )
                };
                jobs.map(of_job).collect()
            }
        }
    }
}

/// The key of a Job's group. A template must have the same key as the pods that it produces.
pub(crate) fn job_key(uid: &str) -> String {
    format!("job.{uid}")
}

/// The key of the group of one stage of a JobSet.
pub(crate) fn job_set_key(uid: &str, stage: usize) -> String {
    format!("jobset.{uid}.{stage}")
}

/// The key of the group of a PodGroup or of a Kubeflow job.
pub(crate) fn pod_group_key(name: &str) -> String {
    format!("podgroup.{name}")
}

/// Orders the pods of a group by rank. Pods that coordinate the others come first.
pub(crate) fn rank(pod: &Pod) -> impl Ord + use<> {
    let is_worker = [pod.get("ray.io/node-type"), pod.get(REPLICA_TYPE)].contains(&Some("worker"));
    (
        is_worker,
        INDEXES.map(|key| pod.get(key)?.parse::<u64>().ok()),
        pod.created_ms(),
        pod.name.clone(),
    )
}

fn count(pod: &Pod, key: &str) -> Result<u64, String> {
    positive(key, pod.get(key))
}

fn positive(key: &str, value: Option<&str>) -> Result<u64, String> {
    let count = value.and_then(|text| text.trim().parse().ok()).filter(|count| *count > 0);
    count.ok_or_else(|| format!("the annotation {key} must be a positive number"))
}

/// The number of pods that the Job controller keeps active.
pub(crate) fn remaining_of_job(job: &Value) -> u64 {
    let (spec, status) = (&job["spec"], &job["status"]);
    let (parallelism, succeeded) =
        (spec["parallelism"].as_u64().unwrap_or(1), status["succeeded"].as_u64().unwrap_or(0));
    let length = |range: &str| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        Some(last.parse::<u64>().ok()?.checked_sub(first.parse().ok()?)? + 1)
    };
    let failed: u64 =
        status["failedIndexes"].as_str().unwrap_or_default().split(',').filter_map(length).sum();
    match spec["completions"].as_u64() {
        Some(completions) => parallelism.min(completions.saturating_sub(succeeded + failed)),
        None if succeeded == 0 => parallelism,
        None => 1, // No further pods are created.
    }
}

pub(crate) fn is_launcher(pod: &Pod) -> bool {
    pod.get(JOB_ROLE) == Some("launcher")
}

/// Whether an MPIJob's launcher is created after its workers, and is therefore scheduled alone.
fn has_late_launcher(spec: &Value) -> bool {
    spec["launcherCreationPolicy"] == "WaitForWorkersReady"
}

/// The name, the number of pods and the template of each role in the group of a Kubeflow job.
pub(crate) fn replica_specs(spec: &Value) -> impl Iterator<Item = (&str, u64, &Value)> {
    let fields =
        spec.as_object().into_iter().flatten().filter(|(key, _)| key.ends_with("ReplicaSpecs"));
    let all = fields
        .filter_map(|(_, specs)| specs.as_object())
        .flatten()
        .filter(|(name, _)| *name != "Launcher" || !has_late_launcher(spec));
    all.map(|(name, one)| (name.as_str(), one["replicas"].as_u64().unwrap_or(1), &one["template"]))
}

/// The number of a Kubeflow job's pods that must start together with `pod`.
fn kubeflow_minimum(spec: &Value, pod: &Pod) -> u64 {
    let is_named = |template: &Value| {
        template["spec"]["schedulerName"].as_str() == pod.spec.scheduler_name.as_deref()
    };
    // If no template names the scheduler, the operator or a webhook sets it for all of them.
    let is_implied = !replica_specs(spec).any(|(.., template)| is_named(template));
    let own = replica_specs(spec).filter(|(.., template)| is_implied || is_named(template));
    let counts = own.map(|(name, replicas, _)| match name {
        "Worker" => replicas.min(spec["elasticPolicy"]["minReplicas"].as_u64().unwrap_or(replicas)),
        _ => replicas,
    });
    let chosen = spec["runPolicy"]["schedulingPolicy"]["minAvailable"].as_u64();
    counts.fold(0, u64::saturating_add).min(chosen.unwrap_or(u64::MAX))
}

/// The annotations and labels of an object in one map.
pub(crate) fn settings(object: &Value) -> Value {
    ["annotations", "labels"]
        .iter()
        .filter_map(|field| object["metadata"][field].as_object())
        .flat_map(Clone::clone)
        .collect()
}

pub(crate) fn replicated_jobs(spec: &Value) -> impl Iterator<Item = (&str, &Value)> {
    spec["replicatedJobs"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|job| Some((job["name"].as_str()?, job)))
}

/// The replicated jobs that a job waits for, and whether each must be complete.
pub(crate) fn dependencies(job: &Value) -> impl Iterator<Item = (&str, bool)> {
    let all = job["dependsOn"].as_array().into_iter().flatten();
    all.filter_map(|one| Some((one["name"].as_str()?, one["status"] == "Complete")))
}

/// Numbers the replicated jobs so that those with the same number run together. A job can depend only on earlier ones.
pub(crate) fn stages(spec: &Value) -> BTreeMap<&str, usize> {
    // The jobs of one stage wait for the completion of the same jobs.
    let mut awaited: Vec<(&str, Vec<&str>)> = Vec::new();
    for (name, job) in replicated_jobs(spec) {
        let mut own = Vec::new();
        for (other, must_complete) in dependencies(job) {
            own.extend(
                awaited.iter().filter(|(name, _)| *name == other).flat_map(|(_, theirs)| theirs),
            );
            own.extend(must_complete.then_some(other));
        }
        own.sort_unstable();
        own.dedup();
        awaited.push((name, own));
    }
    awaited
        .iter()
        .filter_map(|(name, own)| {
            Some((*name, awaited.iter().position(|(_, theirs)| theirs == own)?))
        })
        .collect()
}
