//! The workloads whose controllers create pods: which pods each still needs, and how it is suspended.

use std::collections::{BTreeMap, BTreeSet};

use kube::{ResourceExt as _, api::DynamicObject};
use serde_json::{Value, json};

use crate::{
    demand::hash,
    groups::{self, PODS, REPLICA_TYPE, REPLICATED_JOB},
    objects::{JOB, JOB_SET, KUBEFLOW_JOBS, Kind, LIMIT_RANGE, Objects, RAY_JOB, TRAIN_JOB},
    pod::{Pod, controller},
};

/// Marks a workload that Rowen has suspended, and will resume. It contains what admission has made of each template.
const SUSPENDED: &str = "rowen.dev/suspended";
/// Says why such a workload is waiting, because it has no pods that could.
pub(crate) const REASON: &str = "rowen.dev/reason";
/// More pods than any job can have.
const TOO_MANY: u64 = 16_385;

#[derive(Clone, Copy)]
pub(crate) struct Owner<'a> {
    /// The object that is suspended.
    pub(crate) kind: Kind,
    pub(crate) object: &'a DynamicObject,
    /// The object with the pod templates. It differs for a TrainJob, whose controller overwrites its JobSet.
    pub(crate) body: (Kind, &'a DynamicObject),
    /// A hash of the namespace's LimitRanges.
    defaults: u64,
}

/// A pod template of a workload.
pub(crate) struct Template<'a> {
    /// The key of its pods' group.
    pub(crate) key: String,
    pub(crate) set: &'a str,
    /// The number of pods that the controller keeps active, unless the workload is suspended.
    pub(crate) count: u64,
    /// False while it waits for another replicated job to complete.
    pub(crate) is_due: bool,
    pub(crate) value: &'a Value,
    /// The labels and annotations that its pods receive from their controller.
    metadata: Value,
}

impl<'a> Owner<'a> {
    /// The workloads that have not ended.
    pub(crate) fn all(objects: &'a Objects) -> impl Iterator<Item = Owner<'a>> {
        let kinds = [JOB, JOB_SET, RAY_JOB].into_iter().chain(KUBEFLOW_JOBS);
        kinds.flat_map(move |kind| {
            let all = objects.all(kind).into_iter().flat_map(|all| all.values());
            all.filter(|body| !has_ended(body)).filter_map(move |body| {
                let ranges = objects.in_namespace(LIMIT_RANGE, body.metadata.namespace.as_deref()?);
                let defaults = hash(&ranges.map(|one| &one.data["spec"]).collect::<Vec<_>>());
                let own = Owner { kind, object: body, body: (kind, body), defaults };
                match controller(&body.metadata) {
                    Some(parent) if [JOB_SET.1, "MPIJob"].contains(&&*parent.kind) => None,
                    Some(parent) if parent.kind == TRAIN_JOB.1 => {
                        let object = objects.get(TRAIN_JOB, own.namespace(), &parent.name).ok()?;
                        Some(Owner { kind: TRAIN_JOB, object, ..own })
                    }
                    _ => Some(own),
                }
            })
        })
    }

    pub(crate) fn namespace(&self) -> &'a str {
        self.object.metadata.namespace.as_deref().unwrap_or_default()
    }

    /// The UID of the object with the templates.
    pub(crate) fn uid(&self) -> &'a str {
        self.body.1.metadata.uid.as_deref().unwrap_or_default()
    }

    /// The part of the spec that has `suspend`.
    fn policy(&self) -> &'a Value {
        let spec = &self.object.data["spec"];
        if KUBEFLOW_JOBS.contains(&self.kind) { &spec["runPolicy"] } else { spec }
    }

    pub(crate) fn is_suspended(&self) -> bool {
        self.policy()["suspend"] == true
    }

    pub(crate) fn is_marked(&self) -> bool {
        self.object.annotations().contains_key(SUSPENDED)
    }

    /// Whether no other controller would undo a suspension.
    pub(crate) fn can_suspend(&self) -> bool {
        (controller(&self.object.metadata).is_none() || self.is_of_cron_job())
            && (self.kind != RAY_JOB || self.policy()["shutdownAfterJobFinishes"] == true)
    }

    pub(crate) fn is_of_cron_job(&self) -> bool {
        controller(&self.object.metadata).is_some_and(|parent| parent.kind == "CronJob")
    }

    pub(crate) fn has_deadline(&self) -> bool {
        let jobs = groups::replicated_jobs(&self.body.1.data["spec"])
            .map(|(_, job)| &job["template"]["spec"]);
        jobs.chain([self.policy()]).any(|spec| !spec["activeDeadlineSeconds"].is_null())
    }

    /// The patch that sets `suspend` and leaves the workload to its user.
    pub(crate) fn set_suspended(&self, is_suspended: bool) -> Value {
        let policy = json!({"suspend": is_suspended});
        json!({
            "metadata": {"annotations": {SUSPENDED: null, REASON: null}},
            "spec": if KUBEFLOW_JOBS.contains(&self.kind) { json!({"runPolicy": policy}) } else { policy },
        })
    }

    /// The patch that suspends the workload until its job is placed. Webhooks and LimitRanges change pods, so it records
    /// the result for each template that has one of `pods`.
    pub(crate) fn suspend_for_now(&self, objects: &Objects, pods: &[&Pod]) -> Value {
        let samples = self.templates(objects).into_iter().filter_map(|template| {
            let labels = || template.metadata["labels"].as_object().into_iter().flatten();
            let is_own = |pod: &&&Pod| labels().all(|(key, value)| pod.get(key) == value.as_str());
            Some((template.digest(self.defaults), admitted(pods.iter().find(is_own)?)))
        });
        let mut patch = self.set_suspended(true);
        patch["metadata"]["annotations"][SUSPENDED] = samples.collect::<Value>().to_string().into();
        patch
    }

    /// What [`Owner::suspend_for_now`] has recorded for a template, unless it or a LimitRange has changed. Users can edit the record,
    /// but the real pods are checked again.
    pub(crate) fn sample(&self, template: &Template<'_>) -> Option<BTreeMap<String, Value>> {
        let mut all: BTreeMap<String, _> =
            serde_json::from_str(self.object.annotations().get(SUSPENDED)?).ok()?;
        all.remove(&template.digest(self.defaults))
    }

    /// The pod that a template will produce. It has no name and no UID.
    pub(crate) fn expected_pod(&self, template: &Template<'_>) -> Option<Pod> {
        let (Kind(version, kind), body) = self.body;
        let mut metadata = json!({
            "creationTimestamp": body.metadata.creation_timestamp,
            "ownerReferences": [{"apiVersion": version, "kind": kind, "name": body.metadata.name, "uid": self.uid(), "controller": true}],
        });
        for field in ["labels", "annotations"] {
            let parts = [&template.metadata[field], &template.value["metadata"][field]];
            metadata[field] =
                parts.into_iter().filter_map(Value::as_object).flat_map(Clone::clone).collect();
        }
        let mut spec = template.value["spec"].as_object()?.clone();
        spec.extend(self.sample(template).unwrap_or_default());
        Pod::from_template(json!({"metadata": metadata, "spec": spec}), self.namespace()).ok()
    }

    /// The templates that still need pods. Those of a RayJob are not read.
    pub(crate) fn templates(&self, objects: &Objects) -> Vec<Template<'a>> {
        let (kind, body) = self.body;
        let spec = &body.data["spec"];
        let mut all = match kind {
            JOB => vec![Template {
                key: groups::job_key(self.uid()),
                set: PODS,
                count: groups::remaining_of_job(&body.data),
                is_due: true,
                value: &spec["template"],
                metadata: Value::Null,
            }],
            JOB_SET => self.templates_of_job_set(objects),
            _ => groups::replica_specs(spec)
                .map(|(name, replicas, value)| {
                    let succeeded =
                        body.data["status"]["replicaStatuses"][name]["succeeded"].as_u64();
                    // A suspension also deletes the pods that have succeeded.
                    let succeeded = succeeded.filter(|_| !self.is_suspended());
                    let label = if kind.1 == "MPIJob" { groups::JOB_ROLE } else { REPLICA_TYPE };
                    Template {
                        key: groups::pod_group_key(&body.name_any()),
                        set: PODS,
                        count: replicas.saturating_sub(succeeded.unwrap_or(0)),
                        is_due: true,
                        value,
                        metadata: json!({"labels": {label: name.to_lowercase()}}),
                    }
                })
                .collect(),
        };
        all.retain(|one| one.count > 0);
        all.iter_mut().for_each(|one| one.count = one.count.min(TOO_MANY));
        all
    }

    fn templates_of_job_set(&self, objects: &Objects) -> Vec<Template<'a>> {
        let (spec, own_name) = (&self.body.1.data["spec"], self.body.1.name_any());
        let (stages, mut complete) = (groups::stages(spec), BTreeSet::new());
        let mut all: Vec<Template<'a>> = Vec::new();
        for (set, job) in groups::replicated_jobs(spec) {
            let is_met = |(other, must_complete)| match must_complete {
                true => complete.contains(other),
                false => all.iter().any(|one| one.set == other && one.is_due),
            };
            let is_due = groups::dependencies(job).all(is_met);
            let of_replica = |replica| match objects.get(
                JOB,
                self.namespace(),
                &format!("{own_name}-{set}-{replica}"),
            ) {
                Ok(child) if has_condition(child, &["Complete"]) => 0,
                Ok(child) if !has_ended(child) => groups::remaining_of_job(&child.data),
                // A Job that has failed or is missing is created again.
                _ => groups::remaining_of_job(&job["template"]),
            };
            let replicas = job["replicas"].as_u64().unwrap_or(1).min(TOO_MANY);
            let count = (0..replicas).map(of_replica).fold(0, u64::saturating_add);
            complete.extend((count == 0).then_some(set));
            all.push(Template { is_due,
                key: groups::job_set_key(self.uid(), stages[set]),
                set,
                count,
                value: &job["template"]["spec"]["template"],
                metadata: json!({"labels": {REPLICATED_JOB: set}, "annotations": groups::settings(&job["template"])}),
            });
        }
        all
    }
}

impl Template<'_> {
    fn digest(&self, defaults: u64) -> String {
        format!("{:x}", hash(&(&self.metadata["labels"], &self.value["spec"], defaults)))
    }
}

/// The fields of a pod that admission commonly changes, and that affect its placement.
fn admitted(pod: &Pod) -> Value {
    let spec = &pod.spec;
    let brief = |all: &[k8s_openapi::api::core::v1::Container]| -> Value {
        all.iter()
            .map(|one| json!({"name": one.name, "resources": one.resources, "ports": one.ports, "restartPolicy": one.restart_policy}))
            .collect()
    };
    json!({
        "containers": brief(&spec.containers),
        "initContainers": spec.init_containers.as_deref().map(brief),
        "affinity": spec.affinity,
        "nodeSelector": spec.node_selector,
        "overhead": spec.overhead,
        "priorityClassName": spec.priority_class_name,
        "schedulerName": spec.scheduler_name,
        "tolerations": spec.tolerations,
    })
}

const SUCCESSES: [&str; 4] = ["Complete", "Completed", "Succeeded", "SuccessCriteriaMet"];
const FAILURES: [&str; 2] = ["Failed", "FailureTarget"];

fn has_ended(object: &DynamicObject) -> bool {
    object.metadata.deletion_timestamp.is_some()
        || has_condition(object, &SUCCESSES)
        || has_condition(object, &FAILURES)
}

/// Returns `None` while a workload has no result. A RayJob has no conditions.
pub(crate) fn has_succeeded(object: &DynamicObject) -> Option<bool> {
    let status = &object.data["status"];
    if has_condition(object, &SUCCESSES) {
        return Some(true);
    }
    match status["jobDeploymentStatus"].as_str() {
        Some("Complete") => Some(status["jobStatus"] == "SUCCEEDED"),
        Some("Failed") => Some(false),
        // An MPIJob can still succeed after it has reported an evicted worker.
        _ if object.data["spec"]["mpiReplicaSpecs"].is_object()
            && status["completionTime"].is_null() =>
        {
            None
        }
        _ => has_condition(object, &FAILURES).then_some(false),
    }
}

fn has_condition(object: &DynamicObject, types: &[&str]) -> bool {
    let mut conditions = object.data["status"]["conditions"].as_array().into_iter().flatten();
    conditions.any(|one| one["status"] == "True" && types.iter().any(|name| one["type"] == *name))
}
