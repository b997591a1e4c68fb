//! Tests how pods enter and leave the slots of a job.

use expect_test::expect;

use super::*;
use crate::objects::{CLAIM, JOB_SET, MPI_JOB, TRAIN_JOB, summarize_claim};

impl World {
    /// The Job `j` has one slot on each node, with these pods.
    fn placed(pods: [&str; 2]) -> World {
        let mut world = World::with_job();
        let Submit { group, classes, spec: Some(Spec::Job(job)), .. } = world.submission() else {
            panic!("not a job")
        };
        let slot = |(node, pod): (&str, &str)| v1::PodSlot {
            node: node.into(),
            gpus: vec![3],
            is_ready: true,
            pod: pod.into(),
            is_released: false,
        };
        let slots = ["n1", "n2"].into_iter().zip(pods).map(slot).collect();
        world.rowen.workloads.push(v1::PodWorkload {
            owner: Some(v1::Owner {
                kind: v1::OwnerKind::Job.into(),
                id: 1,
                part: 1,
                name: job.name,
            }),
            group,
            allocations: vec![v1::PodAllocation {
                class: classes[0],
                resources: job.resources,
                slots,
                ..Default::default()
            }],
            ..Default::default()
        });
        world
    }

    fn running() -> World {
        let mut world = World::placed(["p0", "p1"]);
        (0..2).for_each(|rank| world.change(rank, json!({})));
        world
    }

    fn change(&mut self, rank: u32, patch: Value) {
        let bound = json!({"metadata": {"annotations": {"rowen.dev/job": "1"}}, "spec": {"nodeName": format!("n{}", rank + 1)}});
        self.pod(&format!("p{rank}"), [owned_by(JOB, "j"), bound, patch]);
    }
}

#[test]
fn pods_are_bound_only_after_the_log_has_their_slots() {
    World::placed(["", ""]).check(expect!["assign 0=p0 1=p1"]);
    World::placed(["p0", "p1"]).check(expect!["bind p0@n1[3] p1@n2[3]"]);
    World::running().check(expect![""]);
}

#[test]
fn no_pod_starts_unless_all_can() {
    let mut world = World::placed(["", ""]);
    world.node("n2", json!({"spec": {"unschedulable": true}}));
    world.check(expect![[r"
        Requeue(1)
        p0: node n2 does not accept the pod: cordoned
        p1: node n2 does not accept the pod: cordoned"]]);
    world.objects.pods.remove("lab/p1");
    world.check(expect![""]);
    world.wait(60);
    world.check(expect!["Requeue(1)"]);
}

#[test]
fn a_replacement_receives_the_slot_when_the_grace_period_is_over() {
    let mut world = World::running();
    world.pod("p2", [owned_by(JOB, "j")]);
    world.check(expect!["submit lab.p2 to a: 1x1"]);
    world.change(1, json!({"metadata": {"deletionTimestamp": "1970-01-01T00:02:00Z"}}));
    world.check(expect!["p2: waiting for an earlier pod of job 1 to stop"]);
    world.rowen.now_ms = 125_000;
    world.check(expect!["assign 1=p2"]);
}

#[test]
fn a_job_without_pods_waits_for_replacements_until_its_owner_has_ended() {
    let mut world = World::running();
    world.change(0, json!({"status": {"phase": "Succeeded"}}));
    world.check(expect![""]);
    world.change(1, json!({"status": {"phase": "Failed"}}));
    world.wait(119);
    world.check(expect![""]);
    world.wait(1);
    world.check(expect!["Requeue(1)"]);
    world.object(
        JOB,
        "lab/j",
        json!({"status": {"conditions": [{"type": "Failed", "status": "True"}]}}),
    );
    world.check(expect!["Change(Finish(Finish { job: 1, attempt: 1, exit_code: 1 }))"]);
    world.objects.pods.clear();
    world.check(expect!["Change(Finish(Finish { job: 1, attempt: 1, exit_code: 1 }))"]);
    world.objects.others.insert(JOB, Ok(Default::default()));
    world.check(expect!["Cancel(1)"]);
}

#[test]
fn a_successful_workload_has_succeeded_although_its_pods_and_then_it_are_deleted() {
    let success = || expect!["Change(Finish(Finish { job: 1, attempt: 1, exit_code: 0 }))"];
    let status = |name| json!({"status": {"conditions": [{"type": name, "status": "True"}]}});
    for (kind, key, condition) in [
        (JOB, "job.j", "SuccessCriteriaMet"),
        (JOB_SET, "jobset.j.0", "Completed"),
        (MPI_JOB, "podgroup.j", "Succeeded"),
        (TRAIN_JOB, "jobset.gone.0", "Complete"),
    ] {
        let mut world = World::running();
        world.rowen.workloads[0].group.as_mut().unwrap().key = key.into();
        world.objects.others.insert(JOB, Ok(Default::default()));
        world.object(kind, "lab/j", status(condition));
        (0..2).for_each(|rank| world.change(rank, owned_by(kind, "j")));
        let timers = world.plan().timers;
        world.objects.pods.clear();
        success().assert_eq(&world.lines());
        world.objects.others.insert(kind, Ok(Default::default()));
        world.timers = timers;
        success().assert_eq(&world.lines());
    }
}

#[test]
fn a_job_fails_with_the_code_of_a_pod_whose_slot_was_released() {
    let mut world = World::running();
    let failed = json!([{"state": {"terminated": {"exitCode": 3}}}]);
    world.change(0, json!({"status": {"phase": "Failed", "containerStatuses": failed}}));
    world.rowen.workloads[0].allocations[0].slots[0].is_released = true;
    world.change(1, json!({"status": {"phase": "Succeeded"}}));
    let status = json!({"succeeded": 1, "failedIndexes": "0"});
    world.object(
        JOB,
        "lab/j",
        json!({"spec": {"parallelism": 2, "completions": 2}, "status": status}),
    );
    world.check(expect!["Change(Finish(Finish { job: 1, attempt: 1, exit_code: 3 }))"]);
}

#[test]
fn only_a_wait_for_nodes_is_shown_to_autoscalers() {
    let mut world = World::placed(["", ""]);
    let job = &mut world.rowen.workloads[0];
    (job.allocations, job.reason, job.needs_nodes) = (Vec::new(), "why".into(), Some(false));
    world.check(expect![[r#"
        p0: job 1: why
        p1: job 1: why"#]]);
    world.rowen.workloads[0].needs_nodes = Some(true);
    world.check(expect![[r#"
        p0 needs nodes: job 1: why
        p1 needs nodes: job 1: why"#]]);
}

#[test]
fn the_time_limit_ends_the_job_of_a_cron_job() {
    let mut world = World::running();
    world.object(JOB, "lab/j", owned_by(Kind("batch/v1", "CronJob"), "nightly"));
    world.rowen.workloads[0].allocations[0].stop =
        Some(v1::PodStop { deadline_ms: 120_000, ..Default::default() });
    world.check(expect![[r#"
        patch j {"metadata":{},"spec":{"activeDeadlineSeconds":0}}
        evict p0 in 20 s
        evict p1 in 20 s"#]]);
}

#[test]
fn a_resumed_workload_starts_although_the_api_servers_clock_is_behind() {
    let mut world = World::placed(["", ""]);
    world.rowen.workloads[0].group.as_mut().unwrap().digest += 1;
    world.rowen.workloads[0].allocations[0].bound_ms = 10_000;
    world.check(expect!["assign 0=p0 1=p1"]);
}

#[test]
fn a_preempted_job_loses_its_pods_and_keeps_its_place_for_new_ones() {
    let mut world = World::running();
    world.objects.pods.remove("lab/p1");
    world.rowen.workloads[0].allocations[0].stop =
        Some(v1::PodStop { deadline_ms: 120_000, ..Default::default() });
    world.check(expect!["suspend j\nevict p0 in 20 s"]);
    world.rowen.workloads[0].allocations[0].stop.as_mut().unwrap().is_disruption = true;
    world.check(expect!["defer j\nevict p0 in 20 s"]);
    world.rowen.workloads[0].awaits_pods = true;
    (world.rowen.workloads[0].allocations, world.rowen.workloads[0].queued_ms) =
        (Vec::new(), 100_000);
    world.check(expect!["evict p0 in 1 s"]);
    world.objects.pods.clear();
    world.wait(600);
    world.check(expect![""]);
    world.objects.pods = World::with_job().objects.pods;
    world.check(expect!["Change(Complete(Complete { job: 1, attempt: 1 }))"]);
    world.objects.pods.clear();
    world.object(JOB, "lab/j", json!({"spec": {"suspend": true}}));
    world.check(expect!["Cancel(1)"]);
}

#[test]
fn the_pods_of_another_rowen_cluster_are_not_evicted() {
    let mut world = World::running();
    world.rowen = v1::PodState::default();
    world.check(expect![""]);
}

#[test]
fn a_pod_cannot_outgrow_its_slot() {
    let mut world = World::running();
    world.change(0, limits(json!({"nvidia.com/gpu": "1", "memory": "1Gi"})));
    world.change(1, limits(json!({"nvidia.com/gpu": "1", "memory": "20Gi"})));
    world.check(expect!["evict p1 in 30 s"]);
}

#[test]
fn a_pod_is_evicted_if_it_has_reserved_the_gpus_of_another_pod() {
    let check = |driver: &str, reserved: &[&str], expect| {
        let mut world = World::running();
        let claims = json!([{"name": "gpus", "resourceClaimName": "c"}]);
        world.pod("guest", [json!({"spec": {"schedulerName": "other", "resourceClaims": claims}})]);
        let pods: Value = reserved.iter().map(|uid| json!({"uid": uid})).collect();
        let allocation = json!({"devices": {"results": [{"driver": driver}]}});
        let claim = json!({"status": {"allocation": allocation, "reservedFor": pods}});
        let claim = summarize_claim(serde_json::from_value(claim).unwrap());
        world.objects.others.insert(CLAIM, Ok([("lab/c".into(), claim.into())].into()));
        world.check(expect);
    };
    check("gpu.rowen.dev", &["p0", "guest"], expect!["evict guest in 1 s"]);
    check("gpu.rowen.dev", &["guest"], expect!["evict guest in 1 s"]);
    check("gpu.rowen.dev", &["p0"], expect![""]);
    check("nic.example.com", &["p0", "guest"], expect![""]);
}

#[test]
fn a_restarting_job_set_keeps_its_gpus_while_its_initializer_runs_again() {
    let mut world = World::placed(["p0", "p1"]);
    world.objects.pods.clear();
    world.rowen.workloads[0].group.as_mut().unwrap().key = "jobset.s.1".into();
    let after = json!([{"name": "data", "status": "Complete"}]);
    let jobs = json!([{"name": "data"}, {"name": "node", "replicas": 2, "dependsOn": after}]);
    world.object(JOB_SET, "lab/s", json!({"spec": {"replicatedJobs": jobs}}));
    world.check(expect![""]);
    world.wait(120);
    world.check(expect!["Requeue(1)"]);
}
