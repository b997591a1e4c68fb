//! Cuts the power of the story's fleet by a quarter for three hours, once between runs and once during a run. Each cut is
//! announced an hour ahead. The same days without cuts are the baseline.

use rowen_experiment::{ReportMaker, percentile, side_by_side};
use rowen_state::{
    command::Command,
    model::PowerDomain,
    scheduler::power::{LimitChange, PowerCommand, PowerRating},
};

use super::{DAY_MS, FREE_DAYS, HOUR_MS, NODE_GPUS, PRICES, Rest, Story};
use crate::sim::{
    START_MS,
    jobs::{seconds, waits_ms},
};

/// A node draws 8 kW at full load.
const RATING: PowerRating =
    PowerRating { host_watts: 2_400, idle_gpu_watts: 100, busy_gpu_watts: 700 };
const CUTS: [(&str, u64); 2] = [
    ("power cut between runs", DAY_MS + 16 * HOUR_MS),
    ("power cut during a run", FREE_DAYS * DAY_MS + 16 * HOUR_MS),
];
const CUT_MS: u64 = 3 * HOUR_MS;
const SAMPLE_MS: u64 = 1_000;

/// What happened from an hour before a cut until an hour after it.
struct Window {
    served_gpu_ms: u64,
    /// The watts above the limit in each sample of the cut.
    excess_watts: Vec<u64>,
}

struct Played {
    windows: [Window; 2],
    longest_delay_ms: u64,
    failures: Vec<String>,
}

pub(super) fn compare(story: Story, mut report: ReportMaker) -> ReportMaker {
    let mut played = Vec::new();
    side_by_side(0..2, 2, |at| play(Story { weeks: 1, ..story }, at == 1), |one| played.push(one));
    let [full, cut] = &played[..] else { unreachable!("there are two runs") };
    for ((case, _), (without, with)) in CUTS.into_iter().zip(full.windows.iter().zip(&cut.windows))
    {
        let hours = (without.served_gpu_ms as f64 - with.served_gpu_ms as f64) / HOUR_MS as f64;
        let excess = || with.excess_watts.iter().map(|watts| *watts as f64 / 1e3);
        report = report
            .case(case)
            .figure("limit", limit_watts(story) as f64 / 1e3, "kW")
            .figure("above_limit_mean", excess().sum::<f64>() / excess().len() as f64, "kW")
            .figure("above_limit_max", excess().fold(0.0, f64::max), "kW")
            .figure("lost", hours, "GPU-h")
            .figure("lost_revenue", hours * PRICES[0].1, "$")
            .beside(PRICES[1].0, hours * PRICES[1].1);
    }
    report
        .failures([&full.failures[..], &cut.failures].concat())
        .case("power cuts")
        .figure("start_delay_max", seconds(cut.longest_delay_ms), "s")
        .within_bar(cut.longest_delay_ms <= full.longest_delay_ms)
        .beside("no cuts", seconds(full.longest_delay_ms))
}

fn limit_watts(story: Story) -> u64 {
    u64::from(story.nodes) * (RATING.host_watts + u64::from(NODE_GPUS) * RATING.busy_gpu_watts) * 3
        / 4
}

fn play(story: Story, has_cuts: bool) -> Played {
    let (mut world, watts) = (story.world(Rest::Fillers), limit_watts(story));
    let node = world.cluster().fabric().nodes[0].clone();
    story.submit_runs(&mut world);
    world.ask(0, Command::Power(PowerCommand::Declare(node.gpu_model, RATING)));
    let windows = CUTS.map(|(_, from_ms)| {
        world.advance_to(from_ms - HOUR_MS);
        let (before_gpu_ms, mut excess_watts) = (world.served_gpu_ms(), Vec::new());
        if has_cuts {
            world.ask_now(Command::Power(PowerCommand::Limit(LimitChange {
                replaces: false,
                domain: PowerDomain { kind: "site".into(), name: node.site.clone() },
                name: None,
                watts: Some(watts),
                start_ms: START_MS + from_ms,
                end_ms: Some(START_MS + from_ms + CUT_MS),
                ramp_ms: None,
            })));
            for at_ms in (from_ms..from_ms + CUT_MS).step_by(SAMPLE_MS as usize) {
                world.advance_to(at_ms);
                let draws = world.cluster().power().iter();
                excess_watts.extend(draws.map(|draw| (draw.now_mw / 1_000).saturating_sub(watts)));
            }
        }
        world.run_for(from_ms + CUT_MS + HOUR_MS);
        Window { served_gpu_ms: world.served_gpu_ms() - before_gpu_ms, excess_watts }
    });
    let longest_delay_ms = percentile(&waits_ms(world.ended().iter()), 100);
    Played { windows, longest_delay_ms, failures: world.failures() }
}
