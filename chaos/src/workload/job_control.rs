//! Generates job control options: arrays, dependencies, start times, jobs without GPUs, and later updates. `checks/lifecycle.rs`
//! checks the outcomes.

use rowen_state::{
    Cluster,
    command::Command,
    model::{Condition, Dependency, JobChange, NewLimit, Settings, Signal},
    scheduler::jobs::{Job, JobSpec, JobState, Resources, Shape, Warning},
};

use crate::{workload::queues, world::rng::Rng};

const USR1: Signal = Signal { number: 10, to_children: false };

/// Adds random job control options to `spec`.
pub(crate) fn job(mut spec: JobSpec, cluster: &Cluster, rng: &mut Rng) -> JobSpec {
    if rng.chance(15) {
        let cpus = if rng.chance(30) { 0 } else { rng.between(1, 40) as u32 };
        let preemptible = rng.chance(50);
        spec.workers = if preemptible { 1 } else { spec.workers.min(2) };
        spec.resources = Resources { cpus, preemptible, ..Resources::default() };
        spec.shape = Shape::default();
    }
    if rng.chance(8) {
        let names: Vec<String> = cluster.nodes().values().map(|node| node.name.clone()).collect();
        let nodes = &mut spec.shape.nodes;
        if rng.chance(70) { &mut nodes.exclude } else { &mut nodes.only }.extend(rng.pick(&names));
    }
    let control = &mut spec.control;
    let recent: Vec<&Job> = cluster.jobs().values().rev().take(12).collect();
    if rng.chance(10) {
        control.array = format!("1-3%{}", rng.between(0, 2)).parse().ok();
        let paired = recent.iter().find(|job| job.array.is_some()).filter(|_| rng.chance(60));
        control
            .after
            .extend(paired.map(|parent| Dependency::on(Condition::Same, parent, &spec.tenant)));
    }
    while rng.chance(15)
        && let Some(parent) = rng.pick(&recent)
    {
        let conditions = [Condition::Ok, Condition::Any, Condition::NotOk, Condition::Started];
        control.after.extend(
            rng.pick(&conditions).map(|condition| Dependency::on(condition, parent, &spec.tenant)),
        );
    }
    control.keep_waiting = rng.chance(20);
    control.held = rng.chance(3);
    control.begin_ms = rng.chance(5).then(|| cluster.now_ms() + rng.between(0, 30_000));
    control.requeue_at_limit = rng.chance(40);
    control.warning =
        rng.chance(30).then(|| Warning { signal: USR1, before_ms: rng.between(1_000, 10_000) });
    spec
}

/// Generates a change to a waiting or running job.
pub(crate) fn change(cluster: &Cluster, rng: &mut Rng) -> Option<Command> {
    let set = JobChange::Set;
    let (change, suits): (_, fn(&Job) -> bool) = match rng.between(0, 9) {
        0 => (JobChange::Hold, |job| job.state.waits()),
        1 | 2 => (JobChange::Release, |job| job.on_hold.is_some()),
        3 => (JobChange::Signal(USR1), |_| true),
        4 => (JobChange::Cancel, |job| job.array.is_some()),
        5 => (
            set(Settings { priority: Some(rng.between(0, 3) as u32), ..Settings::default() }),
            |_| true,
        ),
        6 => (
            set(Settings { queue: Some(queues::of_job(cluster, rng)), ..Settings::default() }),
            |job| job.state.waits(),
        ),
        7 => (
            set(Settings {
                time_limit: Some(NewLimit::To(Some(rng.between(20_000, 60_000)))),
                ..Settings::default()
            }),
            |_| true,
        ),
        _ => (
            set(Settings {
                time_limit: Some(NewLimit::More(rng.between(1_000, 900_000))),
                ..Settings::default()
            }),
            |job| job.state == JobState::Running && job.spec.time_limit_ms.is_some(),
        ),
    };
    let jobs: Vec<&Job> =
        cluster.jobs().values().filter(|job| !job.state.ended() && suits(job)).collect();
    let job = rng.pick(&jobs)?;
    let is_one = job.array.is_some() && (change == JobChange::Cancel || rng.chance(30));
    let index = job.task_of.map(|task| task.index).or(is_one.then(|| rng.between(1, 3) as u32));
    Some(Command::ChangeJob { job: job.turn(), index, change })
}
