//! `rowen sim harvest --story`: simulates several weeks of one fleet with fillers, with spot leases, and with neither.
//!
//! Each week, a large training run uses the whole fleet for three days, in a window reserved for its queue. Between
//! runs, gangs of all sizes use 30% to 50% of the fleet and finish before the next run starts. The remaining GPUs are
//! used by fillers, or by a buyer that leases every whole node on offer. No nodes fail.

pub(super) mod elastic;
mod power;

use rand_xoshiro::{
    SplitMix64,
    rand_core::{RngCore, SeedableRng},
};
use rowen_experiment::{Line, Plot, Report, ReportMaker, percentile, side_by_side};
use rowen_state::{
    command::Command,
    commerce::market::{Fact, MarketRules},
    scheduler::{
        jobs::{FillerSpec, Job, JobSpec, Resources},
        queues::{QueueSpec, ReservationSpec},
    },
};

use super::{
    demand::NODE_GPUS,
    served::{PACE, Served, share},
};
use crate::sim::{
    Progress, World, buyer,
    jobs::{filler, plain, seconds, uniform_fabric, waits_ms},
};

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const DAY_MS: u64 = 24 * HOUR_MS;
/// How many days of a week are between two runs. The run has the others.
const FREE_DAYS: u64 = 4;
const WEEK_DAYS: u64 = 7;
/// The run ends this long before its window does.
const SPARE_MS: u64 = HOUR_MS;
/// How often new gangs come between two runs, and how long before the next run they must have ended.
const LOOK_MS: u64 = 10 * MINUTE_MS;
const MARGIN_MS: u64 = 30 * MINUTE_MS;
/// GPUs and hours of gangs. A value that stands here twice is drawn twice as often.
const SIZES: [u32; 16] = [1, 2, 4, 8, 8, 8, 8, 16, 16, 32, 32, 64, 128, 256, 512, 1024];
const HOURS: [u64; 8] = [1, 2, 2, 4, 8, 8, 12, 24];
/// How many gangs are drawn each time. Those that are too large or too long do not come.
const TRIES: usize = 64;
/// The notice that fillers get before they must be gone, and how long they take until they serve.
const NOTICE_MS: u64 = 2 * MINUTE_MS;
const WARM_UP_MS: u64 = 5 * MINUTE_MS;
/// The lowest and the highest price of an H100 on the market of 2026, in dollars an hour.
const PRICES: [(&str, f64); 2] = [("price=1.39", 1.39), ("price=3.67", 3.67)];
/// How often the buyer looks at the offers.
const BUY_MS: u64 = HOUR_MS;
const IN_USE_BAR: f64 = 97.0;

/// A fleet of nodes with eight GPUs each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Story {
    /// Its nodes.
    pub nodes: u32,
    /// How long it is simulated.
    pub weeks: u64,
}

/// What was used from the beginning to the end of a day.
#[derive(Clone, Copy, Debug, Default)]
struct Evening {
    gang_gpu_ms: u64,
    served: Served,
}

struct Played {
    evenings: Vec<Evening>,
    /// From submission to start, sorted: for the gangs between the runs, and for the runs.
    delays_ms: [Vec<u64>; 2],
    breaches: u64,
    /// How many leases were bought, their GPU time, and what the buyer is billed for it.
    leased: (usize, u64, i128),
    state_hash: u128,
    failures: Vec<String>,
}

/// What has the GPUs that gangs leave.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Rest {
    Idle,
    Fillers,
    Leases,
}

/// Simulates the story in all three ways.
fn compare_uses(story: Story, progress: Progress<'_>) -> ReportMaker {
    let mut played = Vec::new();
    let one =
        |at: u64| story.play([Rest::Leases, Rest::Idle, Rest::Fillers][at as usize], progress);
    side_by_side(0..3, 2, one, |outcome| played.push(outcome));
    let [leased, without, with] = &played[..] else { unreachable!("there are three runs") };
    let report =
        Report::begin("sim harvest --story", "", with.state_hash, without.failures.clone())
            .failures(with.failures.clone())
            .failures(leased.failures.clone())
            .played(3 * story.weeks * WEEK_DAYS * DAY_MS);
    let report = story.in_use(report, without, with);
    let report = story.sold(report, without, with);
    let report = story.leased(report, without, leased);
    report.plots(story.plots(without, with))
}

impl Story {
    fn gpus(self) -> u32 {
        self.nodes * NODE_GPUS
    }

    /// The fleet with its calendar, and the gangs between the runs.
    fn world(self, rest: Rest) -> World {
        let mut world = World::new(uniform_fabric(self.nodes, NODE_GPUS), PACE);
        for queue in ["main", "pretraining"] {
            world.ask(0, Command::SetQueue(QueueSpec::named(queue)));
        }
        world.ask(0, Command::Reserve(self.window(&world)));
        if rest == Rest::Leases {
            buyer::open_market(&mut world, (PRICES[0].1 * 1e6).round() as u64, NOTICE_MS);
        }
        if rest == Rest::Fillers {
            fillers().into_iter().for_each(|filler| world.deploy(0, filler));
        }
        for Gang { at_ms, gpus, length_ms } in self.gangs() {
            let limit_ms = length_ms + MARGIN_MS / 2;
            world.submit(at_ms, JobSpec { time_limit_ms: Some(limit_ms), ..job(gpus) }, length_ms);
        }
        world
    }

    fn submit_runs(self, world: &mut World) {
        let run = JobSpec { queue: "pretraining".into(), ..job(self.gpus()) };
        let run_ms = (WEEK_DAYS - FREE_DAYS) * DAY_MS - SPARE_MS;
        for week in 0..self.weeks {
            world.submit((week * WEEK_DAYS + FREE_DAYS) * DAY_MS, run.clone(), run_ms);
        }
    }

    fn play(self, rest: Rest, progress: Progress<'_>) -> Played {
        let mut world = self.world(rest);
        self.submit_runs(&mut world);
        let mut evenings = vec![Evening::default()];
        for day in 1..=self.weeks * WEEK_DAYS {
            for at_ms in ((day - 1) * DAY_MS..day * DAY_MS)
                .step_by(BUY_MS as usize)
                .filter(|_| rest == Rest::Leases)
            {
                world.run_for(at_ms + LOOK_MS / 2);
                buyer::buy_all(
                    &mut world,
                    buyer::Terms { longest_ms: buyer::LONGEST_MS, shrinks: false },
                );
            }
            world.run_for(day * DAY_MS);
            evenings.push(Evening::of(&world));
            progress(1);
        }
        let delays_ms = [false, true].map(|is_run| {
            let own = |job: &&Job| (job.spec.queue == "pretraining") == is_run;
            waits_ms(world.ended().iter().filter(own))
        });
        let cluster = world.cluster();
        let facts = || cluster.commerce().billing(None, 0).map(|record| &record.fact);
        let gpu_ms = facts()
            .map(|fact| if let Fact::Time { gpu_ms, .. } = fact { *gpu_ms } else { 0 })
            .sum();
        let leases = facts().filter(|fact| matches!(fact, Fact::Bought { .. })).count();
        Played {
            leased: (
                leases,
                gpu_ms,
                cluster.commerce().buyers().values().map(|buyer| buyer.ledger.micros()).sum(),
            ),
            evenings,
            delays_ms,
            breaches: cluster.reservations().values().map(|one| one.breaches).sum(),
            state_hash: cluster.state_hash(),
            failures: world.failures(),
        }
    }

    /// The reservation of the runs: the whole fleet, every week.
    fn window(self, world: &World) -> ReservationSpec {
        ReservationSpec {
            name: "run".into(),
            queue: Some("pretraining".into()),
            shape: None,
            nodes: world.cluster().nodes().iter().map(|(id, _)| id).collect(),
            start_ms: Some(crate::sim::START_MS + FREE_DAYS * DAY_MS),
            duration_ms: (WEEK_DAYS - FREE_DAYS) * DAY_MS,
            every_ms: Some(WEEK_DAYS * DAY_MS),
            keep_empty_ms: 0,
            evicts: false,
        }
    }

    /// The gangs that come between the runs.
    fn gangs(self) -> Vec<Gang> {
        let mut numbers = SplitMix64::seed_from_u64(1);
        let begins_ms = (0..self.weeks).map(|week| week * WEEK_DAYS * DAY_MS);
        begins_ms.flat_map(|begins_ms| self.gangs_of_a_week(begins_ms, &mut numbers)).collect()
    }

    /// As many gangs as use 50 % of the fleet by day, and 30 % by night.
    fn gangs_of_a_week(self, begins_ms: u64, numbers: &mut SplitMix64) -> Vec<Gang> {
        let (mut gangs, mut running) = (Vec::new(), Vec::<(u64, u32)>::new());
        let mut draw = |of: usize| (numbers.next_u64() % of as u64) as usize;
        for look_ms in (0..FREE_DAYS * DAY_MS).step_by(LOOK_MS as usize) {
            running.retain(|(end_ms, _)| *end_ms > look_ms);
            let mut busy: u32 = running.iter().map(|(_, gpus)| gpus).sum();
            let is_day = (8 * HOUR_MS..20 * HOUR_MS).contains(&(look_ms % DAY_MS));
            let most = self.gpus() * if is_day { 50 } else { 30 } / 100;
            for _ in 0..TRIES {
                let (gpus, hours) = (SIZES[draw(SIZES.len())], HOURS[draw(HOURS.len())]);
                let (length_ms, end_ms) = (hours * HOUR_MS, look_ms + hours * HOUR_MS);
                if busy + gpus <= most && end_ms + MARGIN_MS <= FREE_DAYS * DAY_MS {
                    busy += gpus;
                    running.push((end_ms, gpus));
                    gangs.push(Gang { at_ms: begins_ms + look_ms, gpus, length_ms });
                }
            }
        }
        gangs
    }

    /// The GPU time of `which` on the days between the runs.
    fn between_runs(self, played: &Played, which: fn(&Evening) -> u64) -> u64 {
        let at = |day: u64| which(&played.evenings[day as usize]);
        (0..self.weeks).map(|week| week * WEEK_DAYS).map(|day| at(day + FREE_DAYS) - at(day)).sum()
    }

    fn in_use(self, report: ReportMaker, without: &Played, with: &Played) -> ReportMaker {
        let all_gpu_ms = self.weeks * FREE_DAYS * DAY_MS * u64::from(self.gpus());
        let alone = share(self.between_runs(without, |at| at.gang_gpu_ms), all_gpu_ms);
        let both = self.between_runs(with, |at| at.gang_gpu_ms + at.served.gpu_ms);
        let both = share(both, all_gpu_ms);
        let [gangs_ms, runs_ms] = &with.delays_ms;
        let [gangs_alone_ms, runs_alone_ms] = &without.delays_ms;
        let last_s = |delays_ms: &[u64]| seconds(percentile(delays_ms, 100));
        let p99_s = |delays_ms: &[u64]| seconds(percentile(delays_ms, 99));
        report
            .case("without")
            .figure("utilisation_between_runs", alone, "%")
            .case("with")
            .figure("utilisation_between_runs", both, "%")
            .within_bar(both >= IN_USE_BAR)
            .figure("reserved_start_delay", last_s(runs_ms), "s")
            .within_bar(runs_ms == runs_alone_ms)
            .beside("no fillers", last_s(runs_alone_ms))
            .figure("breaches", (with.breaches + without.breaches) as f64, "windows")
            .within_bar(with.breaches + without.breaches == 0)
            .figure("start_delay_p99", p99_s(gangs_ms), "s")
            .within_bar(last_s(gangs_ms) <= seconds(NOTICE_MS) + last_s(gangs_alone_ms))
            .beside("no fillers", p99_s(gangs_alone_ms))
            .figure("start_delay_max", last_s(gangs_ms), "s")
            .beside("no fillers", last_s(gangs_alone_ms))
    }

    fn sold(self, report: ReportMaker, without: &Played, with: &Played) -> ReportMaker {
        let served = with.evenings.last().expect("the job has started").served;
        let hours = served.gpu_ms as f64 / HOUR_MS as f64;
        let gangs: usize = without.delays_ms.iter().map(Vec::len).sum();
        let mut report = report
            .figure("jobs", with.delays_ms.iter().map(Vec::len).sum::<usize>() as f64, "jobs")
            .beside("no fillers", gangs as f64)
            .figure("sold", hours, "GPU-h")
            .figure("evictions", served.an_hour(), "/GPU-h");
        for (case, price) in PRICES {
            report = report.case(case).figure("revenue", hours * price, "$");
        }
        report
    }

    fn leased(self, report: ReportMaker, without: &Played, leased: &Played) -> ReportMaker {
        let (leases, gpu_ms, billed_micros) = leased.leased;
        let all_gpu_ms = self.weeks * FREE_DAYS * DAY_MS * u64::from(self.gpus());
        let last_s = |played: &Played, of: usize| seconds(percentile(&played.delays_ms[of], 100));
        let promised_s = seconds(NOTICE_MS + MarketRules::default().hand_back_ms);
        report
            .case("spot leases")
            .figure(
                "utilisation_between_runs",
                share(self.between_runs(leased, |at| at.gang_gpu_ms) + gpu_ms, all_gpu_ms),
                "%",
            )
            .figure("leases", leases as f64, "leases")
            .figure("sold", gpu_ms as f64 / HOUR_MS as f64, "GPU-h")
            .figure("billed", billed_micros as f64 / 1e6, "$")
            .figure("reserved_start_delay", last_s(leased, 1), "s")
            .within_bar(leased.breaches == 0)
            .beside("no leases", last_s(without, 1))
            .figure("start_delay_max", last_s(leased, 0), "s")
            .within_bar(last_s(leased, 0) <= last_s(without, 0) + promised_s)
            .beside("no leases", last_s(without, 0))
    }

    fn plots(self, without: &Played, with: &Played) -> Vec<Plot> {
        let days = || (1..).map(f64::from);
        let line = |name: &str, points: Vec<f64>| Line {
            name: name.to_owned(),
            points: days().zip(points).collect(),
        };
        let a_day = |played: &Played, which: fn(&Evening) -> u64| -> Vec<u64> {
            played.evenings.windows(2).map(|two| which(&two[1]) - which(&two[0])).collect()
        };
        let in_use = |played: &Played| {
            let all_gpu_ms = u64::from(self.gpus()) * DAY_MS;
            let used = a_day(played, |at| at.gang_gpu_ms + at.served.gpu_ms);
            used.into_iter().map(|gpu_ms| share(gpu_ms, all_gpu_ms)).collect()
        };
        let revenue = |price: f64| {
            let hours = |at: &Evening| at.served.gpu_ms as f64 / HOUR_MS as f64;
            with.evenings[1..].iter().map(|at| hours(at) * price / 1e6).collect()
        };
        let evictions = a_day(with, |at| at.served.evictions).into_iter().map(|count| count as f64);
        let delays = |name: &str, played: &Played| Line {
            name: name.to_owned(),
            points: (0..=100)
                .map(|part| (part as f64, seconds(percentile(&played.delays_ms[0], part))))
                .collect(),
        };
        let plot = |title: &str, x, y, lines| Plot { title: title.to_owned(), x, y, lines };
        vec![
            plot(
                "GPUs in use",
                "days",
                "%",
                vec![line("without fillers", in_use(without)), line("with", in_use(with))],
            ),
            plot(
                "Upper bound of revenue",
                "days",
                "million $",
                vec![
                    line("$1.39 per GPU-hour", revenue(PRICES[0].1)),
                    line("$3.67", revenue(PRICES[1].1)),
                ],
            ),
            plot("Filler evictions", "days", "a day", vec![line("", evictions.collect())]),
            plot(
                "Gang delay between runs",
                "% of gangs",
                "s",
                vec![delays("without fillers", without), delays("with", with)],
            ),
        ]
    }
}

/// A gang that comes between two runs.
struct Gang {
    at_ms: u64,
    gpus: u32,
    length_ms: u64,
}

impl Evening {
    fn of(world: &World) -> Evening {
        let [_, gang_gpu_ms, _, _] = world.cluster().gpu_time_ms();
        Evening { gang_gpu_ms, served: Served::until_now(world) }
    }
}

fn job(gpus: u32) -> JobSpec {
    let each = gpus.min(NODE_GPUS);
    plain(gpus / each, Resources { gpus: each, ..Resources::default() })
}

/// Two fillers: one needs whole nodes, the other takes single GPUs.
fn fillers() -> [FillerSpec; 2] {
    [("large", NODE_GPUS, 3_000_000), ("small", 1, 2_000_000)].map(|(name, gpus, value_micros)| {
        FillerSpec {
            name: name.into(),
            resources: Resources { gpus, ..Resources::default() },
            value_micros,
            warm_up_ms: WARM_UP_MS,
            ..filler(NOTICE_MS)
        }
    })
}
