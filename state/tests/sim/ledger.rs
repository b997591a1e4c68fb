//! Checks that the ledger's classes add up, and measures a report over 13 months.

use std::time::Instant;

use rowen_state::{
    Cluster,
    command::{Command, Entry},
    model::{GpuMask, JobId, NodeId, Place, Principal, reasons::Why},
    scheduler::{
        accounting::{KEPT_DAYS, Ledger, Line, Measure, Sums},
        jobs::{JobSpec, Resources},
        nodes::{NodeReport, TaskPhase, TaskReport},
        plans::{Decision, Plan},
    },
};
use rowen_topology::drawing;

use crate::{rng::Rng, specs, tasks::live_tasks};

const DAY_MS: u64 = 86_400_000;

/// The GPUs times the elapsed time, counted without the ledger.
#[derive(Default)]
pub(crate) struct Elapsed {
    gpu_ms: u64,
}

impl Elapsed {
    pub(crate) fn add(&mut self, before: &Cluster, after: &Cluster) {
        if Ledger::recorded_since_ms(before).is_some() {
            let gpus = before
                .nodes()
                .values()
                .map(|node| node.mask(|slot| !node.is_absent() || !slot.is_unowned()).count());
            self.gpu_ms += u64::from(gpus.sum::<u32>()) * (after.now_ms() - before.now_ms());
        }
    }

    pub(crate) fn check(&self, cluster: &Cluster) -> Result<(), String> {
        let mut of_rows = Sums::default();
        let rows =
            Ledger::grouped(cluster, 0..=u32::MAX, usize::MAX, |day| day, |line| Some(&line.user));
        rows.expect("the rows have no limit").iter().for_each(|(.., sums)| of_rows.add(sums));
        match Ledger::total(cluster) {
            total if total == of_rows && total.gpu_time() == self.gpu_ms => Ok(()),
            total => Err(format!(
                "{} GPU-ms have elapsed, but the total is {total:?}, and the rows have {of_rows:?}",
                self.gpu_ms
            )),
        }
    }
}

/// Every user has a job on every day, with active, idle and unmeasured time. `ROWEN_LEDGER_USERS=5000` has 16,384 GPUs.
#[test]
fn thirteen_months_of_the_ledger_are_small() {
    let users: u32 = std::env::var("ROWEN_LEDGER_USERS").map_or(50, |text| text.parse().unwrap());
    let (nodes, mut cluster) = ((users * 2_048).div_ceil(5_000), Cluster::newest());
    let run = |cluster: &mut Cluster, after_ms: u64, user: &str, command| {
        let principal = Principal { user: user.into(), ..Principal::from("test") };
        let entry = Entry {
            at_ms: cluster.now_ms().max(DAY_MS) + after_ms,
            principal,
            request: None,
            command,
        };
        cluster.apply(cluster.applied() + 1, &entry).answer.unwrap().unwrap();
    };
    let c = &mut cluster;
    run(
        c,
        0,
        "",
        Command::SetFabric(drawing::parse(&format!("block a: n[1-{nodes}] x8")).unwrap()),
    );
    for node in (1..=nodes).map(NodeId) {
        let report = NodeReport {
            node,
            boot_id: "boot".into(),
            addr: "10.0.0.1".into(),
            ports: Vec::new(),
            healthy: GpuMask::first(8),
            simulated: true,
            version: String::new(),
            folder: None,
            said_ms: None,
            tasks: Vec::new(),
            witness: Default::default(),
        };
        run(c, 0, "", Command::NodeUp(report));
    }
    let example = JobSpec {
        workers: 1,
        required: None,
        time_limit_ms: None,
        ..specs::job(&mut Rng::new(1), false)
    };
    for user in 0..users {
        let resources = Resources { gpus: 2, ..Resources::default() };
        run(
            c,
            0,
            &format!("user{user}"),
            Command::SubmitJob(JobSpec { resources, ..example.clone() }),
        );
        let places =
            vec![Place { node: NodeId(user / 3 + 1), gpus: GpuMask(0b11 << (2 * (user % 3))) }];
        let decisions =
            vec![Decision::Start { job: JobId((user + 1).into()), places, why: Why::NotReplaced }];
        run(c, 0, "", Command::CommitPlan(Plan { based_on: c.applied(), decisions }));
    }
    let mut sizes = Vec::new();
    for day in 0..KEPT_DAYS + 30 {
        let running = |mut report: TaskReport| {
            let usage = &mut report.usage.as_mut().unwrap().gpu_time;
            usage.idle_ms = usage.active_ms / 2;
            TaskReport { phase: TaskPhase::Running, ..report }
        };
        run(c, DAY_MS, "", Command::Report(live_tasks(c).into_iter().map(running).collect()));
        sizes.extend(
            [2, KEPT_DAYS + 1, KEPT_DAYS + 29]
                .contains(&day)
                .then(|| c.to_snapshot().unwrap().len()),
        );
    }
    let row_bytes = (sizes[1] - sizes[0]) / (users * KEPT_DAYS) as usize;
    assert!(sizes[2] <= sizes[1] + sizes[1] / 100 && row_bytes <= 18, "{sizes:?}");

    // A report reads the days three times: for its rows, and for the teams and the users that waste the most.
    #[expect(clippy::disallowed_methods, reason = "the time is only printed")]
    let (start, all) = (Instant::now(), 0..=u32::MAX);
    let names: [fn(&Line) -> &str; 3] = [|line| &line.user, |line| &line.team, |line| &line.user];
    let [by_user, ..] = names.map(|name| {
        Ledger::grouped(c, all.clone(), usize::MAX, |_| (), |line| Some(name(line))).unwrap()
    });
    println!(
        "{users} users, {} GPUs: a report takes {:?}, and the days take {} bytes",
        8 * nodes,
        start.elapsed(),
        sizes[1] - sizes[0]
    );
    let wasteful = by_user.iter().filter(|(.., sums)| {
        sums[Measure::Wasted] > 0 && sums.gpu_time() == 2 * u64::from(KEPT_DAYS) * DAY_MS
    });
    assert_eq!(wasteful.count(), users as usize);
}
