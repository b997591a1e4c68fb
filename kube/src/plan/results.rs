//! Decides whether a job that has no pods left has succeeded, has failed, or was canceled.

use kube::ResourceExt as _;
use rowen_api::v1::{
    PodSlot,
    change_pods_request::{Change, Finish},
};

use super::{Key, Request, Round, jobs::Job, slots};
use crate::{
    demand::hash,
    groups::{self, SINGLE},
    objects::{JOB, JOB_SET, KUBEFLOW_JOBS, OTHER_OWNERS, TRAIN_JOB},
    owners::has_succeeded,
};

impl<'a> Round<'a> {
    /// Keeps the result of a job's workload, because its controller can delete the workload together with its pods.
    pub(super) fn remember_result(&mut self, (job, owner): Job<'a>) {
        let of_pods = || {
            let pod = slots::all(job).find_map(|slot| self.pods.get(slot.task.pod.as_str()))?;
            let mut all = self.input.objects.owners(pod).ok()?.into_iter();
            has_succeeded(all.rfind(|(kind, _)| !OTHER_OWNERS.contains(kind))?.1)
        };
        if let Some(result) = self.remembered((job, owner), self.input.timers).or_else(of_pods) {
            self.lasted(("result", owner.id, owner.part, result));
        }
    }

    fn remembered(&self, (_, owner): Job<'a>, timers: &super::Timers) -> Option<bool> {
        let is_set =
            |result: &bool| timers.contains_key(&hash(&("result", owner.id, owner.part, result)));
        [true, false].into_iter().find(is_set)
    }

    /// The result of a group's workload, which remains when the pods are gone.
    fn result_of_group(&self, (namespace, key): &Key, job_name: &str) -> Option<bool> {
        let objects = self.input.objects;
        let with_uid = |kind, uid: &str| {
            objects.in_namespace(kind, namespace).find(|one| one.uid().as_deref() == Some(uid))
        };
        has_succeeded(match *key.split('.').collect::<Vec<_>>() {
            ["job", uid] => with_uid(JOB, uid)?,
            // At its deadline, a TrainJob deletes its JobSet, which has the same name.
            ["jobset", uid, _] => with_uid(JOB_SET, uid)
                .or_else(|| objects.get(TRAIN_JOB, namespace, job_name.split_once('.')?.1).ok())?,
            _ => {
                let all = KUBEFLOW_JOBS
                    .into_iter()
                    .flat_map(|kind| objects.in_namespace(kind, namespace));
                all.filter(|one| groups::pod_group_key(&one.name_any()) == *key)
                    .max_by_key(|one| one.creation_timestamp())?
            }
        })
    }

    /// Ends a job with the result of its workload, or else of its last pods. It is canceled if neither is known.
    pub(super) fn end(&mut self, key: &Key, (job, owner): Job<'a>) {
        let code = |task: &PodSlot| self.pods.get(task.pod.as_str())?.exit_code();
        // A released slot counts too if its pod has failed.
        let tasks = || job.allocations.iter().flat_map(|own| &own.slots);
        let codes =
            tasks().filter_map(|task| code(task).filter(|code| *code != 0 || !task.is_released));
        let of_pods = codes.min_by_key(|code| *code == 0);
        let result = self.remembered((job, owner), &self.plan.timers);
        let exit_code = match result.or_else(|| self.result_of_group(key, &owner.name)) {
            _ if key.1.starts_with(SINGLE) && of_pods.is_some() => of_pods,
            Some(true) => Some(0),
            Some(false) => of_pods.filter(|code| *code != 0).or(Some(1)),
            _ => of_pods,
        };
        self.plan.requests.push(match exit_code {
            Some(exit_code) => Request::Change(Change::Finish(Finish {
                job: owner.id,
                attempt: owner.part as u32,
                exit_code,
            })),
            None => Request::Cancel(owner.id),
        });
    }
}
