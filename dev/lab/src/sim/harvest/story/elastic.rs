//! Adds one training run to the first days of the story, once with a fixed size and once with extra replicas that are
//! worth more than the fillers. Its speed is proportional to the number of replicas that have joined.

use rowen_experiment::{Report, ReportMaker, percentile, side_by_side};
use rowen_state::{
    command::Command,
    scheduler::{
        jobs::{JobSpec, JobState},
        queues::QueueSpec,
    },
};

use super::{
    DAY_MS, FREE_DAYS, HOUR_MS, MINUTE_MS, NODE_GPUS, NOTICE_MS, PRICES, Rest, Story, compare_uses,
    job,
};
use crate::sim::{
    Progress,
    jobs::{replicated, seconds, waits_ms},
};

/// The run needs 4 replicas, each with this fraction of the fleet, and can use 32.
const REPLICAS: (u32, u32) = (4, 32);
const REPLICAS_PER_FLEET: u32 = 128;
/// The duration of the run with its required replicas.
const WORK_MS: u64 = 84 * HOUR_MS;
/// The time from a replica's start until it contributes.
const JOIN_MS: u64 = 5 * MINUTE_MS;
const VALUE_MICROS: u64 = 4_000_000;

struct Played {
    /// The GPU time that fillers had served at the end of each minute.
    served_gpu_ms: Vec<u64>,
    minutes: usize,
    longest_delay_ms: u64,
    failures: Vec<String>,
}

/// Simulates the story, and then its first days with the additional run and with power cuts.
pub fn run_story(story: Story, progress: Progress<'_>) -> Report {
    super::power::compare(story, compare(story, compare_uses(story, progress))).finish()
}

fn compare(story: Story, report: ReportMaker) -> ReportMaker {
    let mut played = Vec::new();
    side_by_side(
        0..2,
        2,
        |at| play(story, [REPLICAS.0, REPLICAS.1][at as usize]),
        |one| played.push(one),
    );
    let [fixed, elastic] = &played[..] else { unreachable!("there are two runs") };
    let hours = |played: &Played| played.minutes as f64 / 60.0;
    let displaced = |minute: usize| {
        (fixed.served_gpu_ms[minute] as f64 - elastic.served_gpu_ms[minute] as f64) / HOUR_MS as f64
    };
    let mut report = report
        .failures(fixed.failures.iter().chain(&elastic.failures).cloned().collect::<Vec<_>>())
        .case("elastic run")
        .figure("duration", hours(elastic), "h")
        .beside("no extra replicas", hours(fixed))
        .figure("start_delay_max", seconds(elastic.longest_delay_ms), "s")
        .within_bar(elastic.longest_delay_ms <= fixed.longest_delay_ms.max(NOTICE_MS))
        .beside("no extra replicas", seconds(fixed.longest_delay_ms));
    for (price_case, price) in PRICES {
        // The elastic run releases its required GPUs sooner, and fillers then earn most of the difference back.
        report = report
            .case(&format!("elastic run {price_case}"))
            .figure("displaced_until_its_end", displaced(elastic.minutes) * price, "$")
            .figure("displaced_in_total", displaced(fixed.served_gpu_ms.len() - 1) * price, "$");
    }
    report
}

fn play(story: Story, most_replicas: u32) -> Played {
    let mut world = story.world(Rest::Fillers);
    world.ask_now(Command::SetQueue(QueueSpec {
        replica_value_micros: Some(VALUE_MICROS).into(),
        ..QueueSpec::named("elastic")
    }));
    let gpus = (story.nodes / REPLICAS_PER_FLEET).max(1) * NODE_GPUS;
    let replica = JobSpec {
        queue: "elastic".into(),
        time_limit_ms: Some(WORK_MS + HOUR_MS),
        notice_ms: NOTICE_MS,
        ..job(gpus)
    };
    // The loop below decides when the run ends, so the simulator receives more work than all replicas can do.
    let work_ms = 2 * WORK_MS * u64::from(most_replicas);
    let mut run = world.submit_now(replicated(replica, REPLICAS.0..=most_replicas), work_ms);
    let (mut served_gpu_ms, mut minutes, mut done_ms) = (vec![0], 0, 0);
    for end_ms in (MINUTE_MS..FREE_DAYS * DAY_MS).step_by(MINUTE_MS as usize) {
        world.advance_to(end_ms);
        served_gpu_ms.push(world.served_gpu_ms());
        let Some(id) = run else { continue };
        let running =
            world.cluster().tasks_of(id).filter(|replica| replica.state == JobState::Running);
        let joined = running
            .filter_map(|replica| replica.running_ms)
            .filter(|ms| ms + JOIN_MS <= crate::sim::START_MS + end_ms);
        (minutes, done_ms) = (minutes + 1, done_ms + joined.count() as u64 * MINUTE_MS);
        if done_ms >= u64::from(REPLICAS.0) * WORK_MS {
            world.ask_now(Command::CancelJob(id));
            run = None;
        }
    }
    world.run_for(FREE_DAYS * DAY_MS);
    let delays_ms = waits_ms(world.ended().iter().filter(|job| job.members.is_none()));
    let failures = world
        .failures()
        .into_iter()
        .chain(run.map(|_| "the elastic run did not finish".to_owned()))
        .collect();
    Played { served_gpu_ms, minutes, longest_delay_ms: percentile(&delays_ms, 100), failures }
}
