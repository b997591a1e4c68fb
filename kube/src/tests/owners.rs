//! Tests how JobSets and Kubeflow's jobs are suspended, queued from their templates, and resumed.

use expect_test::expect;

use super::*;
use crate::objects::{JOB_SET, KUBEFLOW_JOBS, LIMIT_RANGE, MPI_JOB, QUOTA, RAY_JOB, TRAIN_JOB};

const PYTORCH_JOB: Kind = KUBEFLOW_JOBS[2];

fn deferred() -> Value {
    json!({"metadata": {"annotations": {"rowen.dev/suspended": "{}"}}, "spec": {"suspend": true, "runPolicy": {"suspend": true}}})
}

fn pytorch_job() -> Value {
    json!({"spec": {"pytorchReplicaSpecs": {"Master": {"template": gpus(1)}, "Worker": {"replicas": 2, "template": gpus(1)}}}})
}

#[test]
fn a_kubeflow_job_is_a_gang_without_a_pod_group() {
    let mut world = World::new();
    world.object(PYTORCH_JOB, "lab/t", pytorch_job());
    world.pod("p0", [owned_by(PYTORCH_JOB, "t")]);
    world.check(expect!["p0: waiting for the other pods of the group: 1 of 3 can be scheduled"]);
    world.object(PYTORCH_JOB, "lab/t", merged(pytorch_job(), deferred()));
    world.check(expect!["submit lab.t to a: 3x1"]);
}

#[test]
fn a_suspended_train_job_queues_only_the_stage_that_is_due() {
    let mut world = World::new();
    let job = |name, pods, after: Value| json!({"name": name, "dependsOn": after, "template": {"spec": {"parallelism": pods, "template": gpus(pods)}}});
    let jobs = [
        job("data", 1, json!([])),
        job("node", 2, json!([{"name": "data", "status": "Complete"}])),
    ];
    world.object(TRAIN_JOB, "lab/t", deferred());
    world.object(
        JOB_SET,
        "lab/t",
        merged(owned_by(TRAIN_JOB, "t"), json!({"spec": {"replicatedJobs": jobs}})),
    );
    world.check(expect!["submit lab.t to a: 1x1"]);
    world.object(
        JOB,
        "lab/t-data-0",
        json!({"status": {"conditions": [{"type": "Complete", "status": "True"}]}}),
    );
    world.check(expect!["submit lab.t to a: 2x2"]);
    world.object(TRAIN_JOB, "lab/t", json!({"spec": {"suspend": true}}));
    world.check(expect![""]);
}

#[test]
fn a_suspended_job_keeps_what_admission_added_to_its_pods() {
    let mut world = World::new();
    let job = json!({"spec": {"activeDeadlineSeconds": 60, "template": gpus(1)}});
    world.object(JOB, "lab/j", job.clone());
    let tolerations = json!({"spec": {"tolerations": [{"key": "gpu", "operator": "Exists"}]}});
    world.pod(
        "p0",
        [owned_by(JOB, "j"), tolerations, limits(json!({"nvidia.com/gpu": "1", "cpu": "4"}))],
    );
    let with_pods = world.submission();
    world.wait(3);
    let Write::Patch(suspension) = world.plan().writes.remove(0) else { panic!("not suspended") };
    world.object(JOB, "lab/j", merged(job, json!({"spec": suspension.patch["spec"], "metadata": {"annotations": {"rowen.dev/suspended": suspension.patch["metadata"]["annotations"]["rowen.dev/suspended"]}}})));
    world.objects.pods.clear();
    assert_eq!(world.submission(), with_pods);
    world.object(LIMIT_RANGE, "lab/new", json!({"spec": {}}));
    assert_ne!(world.submission(), with_pods);
    world.object(QUOTA, "lab/q", json!({"status": {"hard": {"cpu": "2"}}}));
    world.check(expect!["resume j"]);
}

#[test]
fn a_suspended_workload_cannot_choose_another_queue() {
    let mut world = World::new();
    let job = merged(deferred(), json!({"spec": {"template": gpus(1)}}));
    world.object(JOB, "lab/j", merged(job, labels(json!({"rowen.dev/queue": "c"}))));
    world.check(expect![[r#"j: namespace lab may not use queue "c"; use a or b"#]]);
}

#[test]
fn a_quota_goes_to_as_many_jobs_as_it_holds_by_priority_and_age() {
    let mut world = World::new();
    world.config = Config::parse("namespaces: [{match: lab, priorities: {high: 80}}]").unwrap();
    let amount = |count: &str| json!({"requests.nvidia.com/gpu": count});
    world.object(QUOTA, "lab/q", json!({"status": {"hard": amount("2"), "used": amount("1")}}));
    for (name, second) in [("a", 2), ("b", 1)] {
        let job = json!({"metadata": {"creationTimestamp": format!("1970-01-01T00:00:0{second}Z")}, "spec": {"template": gpus(1)}});
        world.object(JOB, &format!("lab/{name}"), merged(deferred(), job));
    }
    world.wait(1);
    world.check(expect![[r"
        submit lab.b to default: 1x1
        a: the pods need more requests.nvidia.com/gpu than ResourceQuota q has left"]]);
    let high = merged(deferred(), labels(json!({"kueue.x-k8s.io/priority-class": "high"})));
    world.object(JOB, "lab/a", merged(high, json!({"spec": {"template": gpus(2)}})));
    world.check(expect![[r"
        a: the pods need more requests.nvidia.com/gpu than ResourceQuota q has left
        b: a workload with a higher priority is waiting for the namespace's ResourceQuota"]]);
}

#[test]
fn a_partly_finished_workload_is_queued_without_its_completed_pods() {
    let mut world = World::new();
    let status = json!({"status": {"replicaStatuses": {"Worker": {"succeeded": 1}}}});
    world.object(PYTORCH_JOB, "lab/t", merged(merged(pytorch_job(), status), deferred()));
    let job = json!({"spec": {"parallelism": 3, "completions": 3, "template": gpus(1)}});
    world.object(
        JOB_SET,
        "lab/s",
        merged(deferred(), json!({"spec": {"replicatedJobs": [{"name": "w", "template": job}]}})),
    );
    world.object(
        JOB,
        "lab/s-w-0",
        merged(merged(job, owned_by(JOB_SET, "s")), json!({"status": {"succeeded": 1}})),
    );
    world.check(expect!["submit lab.s to a: 2x1\nsubmit lab.t to a: 3x1"]);
}

#[test]
fn a_late_launcher_does_not_count_as_a_worker() {
    let (mut world, kind) = (World::new(), MPI_JOB);
    let specs =
        json!({"Launcher": {"template": gpus(1)}, "Worker": {"replicas": 2, "template": gpus(1)}});
    world.object(kind, "lab/t", json!({"spec": {"launcherCreationPolicy": "WaitForWorkersReady", "mpiReplicaSpecs": specs}}));
    world.pod(
        "launcher",
        [owned_by(kind, "t"), labels(json!({"training.kubeflow.org/job-role": "launcher"}))],
    );
    world.pod("worker", [owned_by(kind, "t")]);
    world.check(expect![[r"
        submit lab.launcher to a: 1x1
        worker: waiting for the other pods of the group: 1 of 2 can be scheduled"]]);
}

#[test]
fn a_workload_for_kueue_is_resumed_unless_its_user_has_taken_it_back() {
    let mut world = World::new();
    let new = json!({"metadata": {"generation": 1, "labels": {"kueue.x-k8s.io/queue-name": "a"}}, "spec": {"suspend": true}});
    let ray = json!({"spec": {"shutdownAfterJobFinishes": true, "rayClusterSpec": {"headGroupSpec": {"template": gpus(1)}}}});
    world.object(RAY_JOB, "lab/r", merged(new.clone(), ray));
    world.object(JOB, "lab/j", merged(new, json!({"metadata": {"annotations": {"rowen.dev/reason": "queued"}}, "spec": {"template": gpus(1)}})));
    world.check(expect!["resume r"]);
}

#[test]
fn a_single_pod_and_a_group_take_turns_for_a_quota_by_priority_and_age() {
    let winner = |pod: Value, job: Value| {
        let mut world = World::new();
        world.config = Config::parse("namespaces: [{match: lab, priorities: {high: 80}}]").unwrap();
        let hard = json!({"gpu.rowen.dev.deviceclass.resource.k8s.io/devices": "2"});
        world.object(QUOTA, "lab/q", json!({"status": {"hard": hard}}));
        world.object(
            JOB,
            "lab/j",
            merged(
                merged(deferred(), job),
                json!({"spec": {"parallelism": 2, "template": gpus(1)}}),
            ),
        );
        world.pod("p", [pod]);
        world.wait(1);
        let Some(Spec::Job(job)) = world.submission().spec else { panic!("not a job") };
        assert_eq!(world.lines().matches("submit").count(), 1);
        job.name
    };
    let young = || json!({"metadata": {"creationTimestamp": "1970-01-01T00:00:05Z"}});
    let high = || merged(young(), labels(json!({"kueue.x-k8s.io/priority-class": "high"})));
    assert_eq!([winner(json!({}), young()), winner(high(), json!({}))], ["lab.p"; 2]);
    assert_eq!([winner(young(), json!({})), winner(json!({}), high())], ["lab.j"; 2]);
}

#[test]
fn the_deadline_of_a_launcher_starts_again() {
    let mut world = World::new();
    world.object(MPI_JOB, "lab/t", deferred());
    let launcher = merged(
        owned_by(MPI_JOB, "t"),
        json!({"spec": {"suspend": true, "activeDeadlineSeconds": 60}}),
    );
    world.object(
        JOB,
        "lab/t-launcher",
        merged(launcher.clone(), json!({"status": {"startTime": "1970-01-01T00:00:00Z"}})),
    );
    world.check(expect![[r#"patch t-launcher {"metadata":{},"status":{"startTime":null}}"#]]);
    world.object(JOB, "lab/t-launcher", launcher);
    world.check(expect!["resume t"]);
}

#[test]
fn a_scheduling_group_of_kubernetes_is_refused_in_pods_and_templates() {
    let mut world = World::new();
    world.pod("a", [json!({"spec": {"workloadRef": {"name": "w", "podGroup": "g"}}})]);
    world.pod("b", [json!({"spec": {"schedulingGroup": {"podGroupName": "g"}}})]);
    world.pod("c", [json!({"spec": {"schedulingGroup": null, "newerField": 1}})]);
    let template = merged(gpus(1), json!({"spec": {"schedulingGroup": {"podGroupName": "g"}}}));
    world.object(JOB, "lab/j", merged(deferred(), json!({"spec": {"template": template}})));
    world.check(expect![[r#"
        submit lab.c to a: 1x1
        a: spec.workloadRef is not supported; remove it, and use a Job, a JobSet or a scheduling.x-k8s.io PodGroup
        b: spec.schedulingGroup is not supported; remove it, and use a Job, a JobSet or a scheduling.x-k8s.io PodGroup
        resume j"#]]);
}
