//! Suspends and resumes the Jobs and JobSets that own pods.

use kube::{ResourceExt as _, api::DynamicObject};

use super::{Input, Key, Round, Write};
use crate::{
    objects::{JOB, JOB_SET, Kind},
    pod::{Pod, controller},
    request::KUEUE_QUEUE,
};

/// How long a requeued job waits for new pods.
const REPLACEMENT_MS: u64 = 60_000;
/// The same for a Job, whose controller backs off for up to 10 minutes even after a preemption.
const JOB_REPLACEMENT_MS: u64 = 11 * 60_000;

/// The kind and the UID in the key of a Job or a JobSet.
fn owner_in(key: &Key) -> Option<(Kind, &str)> {
    let mut parts = key.1.split('.');
    let prefix = parts.next()?;
    [JOB, JOB_SET].into_iter().find(|kind| kind.1.eq_ignore_ascii_case(prefix)).zip(parts.next())
}

fn creates_pods(owner: &DynamicObject) -> bool {
    let mut conditions = owner.data["status"]["conditions"].as_array().into_iter().flatten();
    let ends = ["Complete", "Completed", "Failed"];
    owner.data["spec"]["suspend"] != true
        && !conditions
            .any(|one| one["status"] == "True" && ends.iter().any(|end| one["type"] == *end))
}

impl Round<'_> {
    /// How long a requeued job keeps its place without pods.
    pub(super) fn replacement_ms(&self, key: &Key) -> u64 {
        let Some((kind, uid)) = owner_in(key) else { return REPLACEMENT_MS };
        let mut all = self.input.objects.all(kind).into_iter().flat_map(|all| all.values());
        let is_active =
            all.any(|one| one.metadata.uid.as_deref() == Some(uid) && creates_pods(one));
        if is_active { JOB_REPLACEMENT_MS } else { 0 }
    }

    /// Keeps a workload from running again after its job was canceled or has reached its time limit.
    pub(super) fn suspend_owner(&mut self, key: &Key, pod: &Pod) {
        let mut owners = self.input.objects.owners(pod).into_iter().flatten();
        let found = owners.find(|(kind, owner)| {
            owner_in(key).is_some_and(|own| own.0 == *kind) && creates_pods(owner)
        });
        if let Some((kind, owner)) = found {
            self.plan.writes.push(Write::Suspend {
                kind,
                object: owner.metadata.clone().into(),
                is_suspended: true,
            });
        }
    }

    /// Manifests for Kueue often set `suspend`, and rely on Kueue to clear it. A later suspension is the user's own.
    pub(super) fn resume_suspended(&mut self) {
        let Input { config, objects, .. } = self.input;
        let pointers = [
            (JOB, "/spec/template/spec/schedulerName"),
            (JOB_SET, "/spec/replicatedJobs/0/template/spec/template/spec/schedulerName"),
        ];
        for (kind, pointer) in pointers.into_iter().filter(|_| config.resume_kueue_jobs) {
            for object in objects.all(kind).into_iter().flat_map(|all| all.values()) {
                let is_own =
                    |name: &String| object.data.pointer(pointer).is_some_and(|own| own == name);
                if object.data["spec"]["suspend"] == true
                    && object.metadata.generation == Some(1)
                    && object.labels().contains_key(KUEUE_QUEUE)
                    && controller(&object.metadata).is_none_or(|owner| owner.kind == "CronJob")
                    && config.scheduler_names.iter().any(is_own)
                    && object.namespace().is_some_and(|namespace| config.rule(&namespace).is_ok())
                {
                    self.plan.writes.push(Write::Suspend {
                        kind,
                        object: object.metadata.clone().into(),
                        is_suspended: false,
                    });
                }
            }
        }
    }
}
