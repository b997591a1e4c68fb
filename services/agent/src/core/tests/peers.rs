//! Tests that workers of the same attempt share their GPUs on a node, but never with other jobs.

use super::*;

/// Runs a script on a node that holds a lease.
fn after(script: &str) -> Core {
    let mut core = Core::new(Fence::default(), BTreeMap::new(), 0);
    go_on(&mut core, UP);
    go_on(&mut core, script);
    core
}

fn go_on(core: &mut Core, script: &str) {
    for line in script.lines().filter(|line| !line.trim().is_empty()) {
        step(core, line);
    }
}

fn opens(core: &Core, task: &str) -> Vec<u32> {
    core.job_gpus(&key(task)).into_iter().map(|gpu| gpu.0).collect()
}

#[test]
fn a_task_opens_the_gpus_of_its_attempt_only() {
    let core =
        after("want 1 1 a1.0@1[3] a1.1@1[0,1] a2@2[2] a3@3[4=500] a4@4[4=500] a5@5[]\n at 1");
    assert_eq!(opens(&core, "a1.0@1"), [0, 1, 3]);
    assert_eq!(opens(&core, "a1.1@1"), [0, 1, 3]);
    assert_eq!(opens(&core, "a2@2"), [2]);
    assert_eq!(opens(&core, "a3@3"), [4]);
    assert!(opens(&core, "a5@5").is_empty());
}

#[test]
fn a_gpu_with_a_newer_owner_is_closed_to_the_peers_of_its_old_owner() {
    let core = after("want 1 1 a1.0@1[0] a1.1@1[1] a2@2[1]\n at 1");
    assert_eq!(opens(&core, "a1.0@1"), [0]);
}

#[test]
fn workers_wait_until_the_gpus_of_all_are_free_and_clean() {
    let mut core = after("want 1 1 a1@1[1]\n at 1\n want 1 2 a2.0@2[0] a2.1@2[1]\n at 2");
    assert!(core.task(&key("a2.0@2")).is_none(), "the previous job still uses GPU 1");
    go_on(&mut core, "suspect 1\n exited a1@1 0\n at 3");
    assert!(core.task(&key("a2.0@2")).is_none(), "GPU 1 has not been checked");
    go_on(&mut core, "look\n at 4");
    assert_eq!(opens(&core, "a2.0@2"), [0, 1]);
}

#[test]
fn a_gpu_is_checked_after_the_last_worker_that_could_open_it() {
    let mut core = after(
        "want 1 1 a1.0@1[0] a1.1@1[1]
         at 1
         suspect 1
         exited a1.1@1 0
         report 2
         reported 1
         want 1 2 a1.0@1[0]
         at 3",
    );
    assert_eq!(core.suspected(), []);
    go_on(&mut core, "exited a1.0@1 0\n report 4\n reported 2\n want 1 3\n at 5");
    assert_eq!(core.suspected(), [Ordinal(1)]);
    assert!(core.tasks().is_empty());
}

#[test]
fn replicas_of_a_group_start_together_and_keep_other_jobs_from_their_gpus() {
    let mut core = after("suspect 1\n want 1 1 a1@1~1[0] a2@1~1[1] a3@1[2]\n at 1");
    assert!(core.task(&key("a1@1")).is_none(), "GPU 1 has not been checked");
    go_on(&mut core, "look\n at 2");
    assert_eq!((opens(&core, "a2@1"), opens(&core, "a3@1")), (vec![0, 1], vec![2]));
    go_on(&mut core, "suspect 1\n exited a2@1 0\n want 1 2 a1@1~1[0] a4@4[1]\n look\n at 3");
    assert!(core.task(&key("a4@4")).is_none(), "the first replica can still open GPU 1");
    go_on(&mut core, "exited a1@1 0\n look\n at 4");
    assert_eq!(opens(&core, "a4@4"), [1]);
}
