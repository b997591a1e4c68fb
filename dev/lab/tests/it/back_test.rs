//! Tests replaying a log with the original and with changed queue settings.

use rowen_experiment::Report;
use rowen_lab::sim::{Pace, QueueChange, World, run_back_test, uniform_fabric};
use rowen_server::Core;
use rowen_state::{
    command::{Command, Entry, Submission},
    scheduler::{
        jobs::{JobSpec, Resources},
        queues::{JobOrder, QueueSpec},
    },
};

/// It wants the whole node and says how long it needs.
fn job(limit_ms: u64) -> JobSpec {
    JobSpec {
        user: String::new(),
        run: Default::default(),
        name: "job".into(),
        tenant: "lab".into(),
        queue: "main".into(),
        priority: 0,
        workers: 1,
        processes_per_worker: 1,
        resources: Resources { gpus: 8, ..Resources::default() },
        required: None,
        preferred: None,
        command: vec!["train".into()],
        env: Default::default(),
        working_dir: None,
        time_limit_ms: (limit_ms > 0).then_some(limit_ms),
        notice_ms: 0,
        restarts: 0,
        checkpoint_interval_ms: None,
        shape: Default::default(),
        control: Box::default(),
        account: None.into(),
        team: None.into(),
    }
}

/// One node; a long job and five short ones wait for the same GPUs.
fn recorded() -> (Core, World) {
    let mut world = World::new(uniform_fabric(1, 8), Pace::default());
    let begin = world.core().clone();
    world.keep_log();
    world.ask(0, Command::SetQueue(QueueSpec::named("main")));
    world.submit(1_000, job(700_000), 600_000);
    world.submit(2_000, job(4_000_000), 3_600_000);
    (0..5).for_each(|n| world.submit(3_000 + n, job(70_000), 60_000));
    world.run(&|_| {});
    (begin, world)
}

fn value(report: &Report, case: &str, name: &str) -> f64 {
    let figure = report.figures.iter().find(|one| one.name == name && one.case == case);
    figure.expect("all three have their figures").value
}

#[test]
fn nothing_changed_gives_what_happened_and_a_change_shows() {
    let (begin, world) = recorded();
    let shortest = QueueChange {
        queue: "main".into(),
        change: Box::new(|before| QueueSpec {
            order: JobOrder::Shortest,
            ..before.cloned().unwrap_or_else(|| QueueSpec::named("main"))
        }),
    };
    let report = run_back_test(&begin, world.log(), &[shortest]).expect("a queue that can be set");
    assert!(report.ok, "{:?}", report.failures);
    for name in ["completed", "wait_mean", "wait_p99", "restarts", "gang_share"] {
        let [was, again] =
            ["what happened", "queues=unchanged"].map(|case| value(&report, case, name));
        assert_eq!(was, again, "{name}: {}", report.json());
    }
    // Five minutes for five short jobs, not an hour and five minutes.
    let [was, changed] = ["unchanged", "changed"]
        .map(|queues| value(&report, &format!("queues={queues}"), "wait_mean"));
    assert!(changed < was / 3.0, "{}", report.json());
}

#[test]
fn every_new_job_of_a_batch_is_played() {
    let (begin, world) = recorded();
    let (mut log, mut jobs) = (world.log().to_vec(), Vec::new());
    // The last submission takes the place of the five short ones, and of a rejected job.
    let is_short = |entry: &Entry| entry.command == Command::SubmitJob(job(70_000));
    let (last, _) = *log.iter().rfind(|(_, entry)| is_short(entry)).unwrap();
    jobs.push(Submission { request: None, spec: JobSpec { workers: 0, ..job(0) } });
    for (index, entry) in log.iter_mut().filter(|(_, entry)| is_short(entry)) {
        jobs.push(Submission { request: None, spec: job(70_000) });
        entry.command =
            if *index == last { Command::SubmitJobs(jobs.clone()) } else { Command::Tick };
    }
    let report = run_back_test(&begin, &log, &[]).unwrap();
    for case in ["what happened", "queues=unchanged"] {
        assert_eq!(value(&report, case, "completed"), 7.0, "{}", report.json());
    }
}
