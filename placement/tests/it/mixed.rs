//! Randomized tests that combine arrays, dependencies, job changes and jobs without GPUs with gangs of all shapes.

use proptest::prelude::*;
use rowen_placement::{dry_run, explain, plan};
use rowen_state::{
    Cluster,
    command::Command,
    model::{Condition, Dependency, GuaranteedShape, JobChange, NewLimit, Settings},
    scheduler::{
        jobs::{Job, JobSpec, Resources},
        queues::QueueSpec,
    },
};
use rowen_topology::Level;

use crate::{
    properties::{commit_late, happen, some_gang},
    world::{World, gang},
};

const FABRIC: &str =
    "block a: n[1-3] x4 + c1 x0\nblock b: n[4-5] x2 H200\nnvlink v: n1,n2\nblock c: c2 x0";
const QUEUES: [&str; 2] = ["default", "lab"];

proptest! {
    #![proptest_config(crate::sample::sample(256))]

    #[test]
    fn plans_fit_and_the_state_stays_sound(
        events in prop::collection::vec((30u8..180, any::<u32>(), any::<u32>(), any::<u32>()), 1..60),
    ) {
        let mut world = World::new(FABRIC);
        for event in events {
            let late = (event.3 % 7 == 0).then(|| plan(&world.cluster));
            match steer(&world.cluster, event) {
                Some(command) => drop(world.try_apply(command)),
                None => happen(&mut world, event),
            }
            late.into_iter().for_each(|late| commit_late(&mut world, late));
            world.cycle();
        }
        let restored = Cluster::from_snapshot(&world.cluster.to_snapshot().unwrap()).unwrap();
        assert_eq!(plan(&restored), plan(&world.cluster));
        for job in restored.jobs().values() {
            explain(&restored, job);
            dry_run(&restored, &job.spec);
        }
        assert!((0..100).any(|_| world.cycle().decisions.is_empty()), "{}", world.plan());
    }
}

fn steer(cluster: &Cluster, (what, a, b, c): (u8, u32, u32, u32)) -> Option<Command> {
    let other = cluster.jobs().values().nth(a as usize % cluster.jobs().len().max(1));
    let change = match what {
        100..=159 => return Some(Command::SubmitJob(job(other, a, b, c))),
        160..=161 => {
            let shapes = vec![GuaranteedShape {
                count: 1,
                level: [Level::Node, Level::Block][a as usize % 2],
                nodes: None,
            }];
            return Some(Command::SetQueue(QueueSpec {
                shapes,
                preempts: true,
                ..QueueSpec::named("lab")
            }));
        }
        162..=165 => JobChange::Hold,
        166..=169 => JobChange::Release,
        170..=171 => JobChange::Cancel,
        172.. => JobChange::Set(Settings {
            name: None,
            queue: QUEUES.get(b as usize % 5).map(|name| (*name).to_owned()),
            priority: Some(b % 3),
            time_limit: (b & 8 == 0).then_some(NewLimit::To(Some(u64::from(c % 100_000) + 1))),
            ..Settings::default()
        }),
        _ => return None,
    };
    Some(Command::ChangeJob {
        job: other?.id,
        index: other?.array.as_ref().and((c & 1 == 0).then_some(b % 5)),
        change,
    })
}

fn job(other: Option<&Job>, a: u32, b: u32, c: u32) -> JobSpec {
    let mut spec = some_gang(a, b, c);
    spec.workers = spec.workers.min(1 + c % 3);
    match (a >> 20) % 10 {
        0..=3 => {
            let resources = Resources {
                cpus: spec.resources.cpus,
                preemptible: b & 1 == 0,
                ..Resources::default()
            };
            spec = JobSpec { resources, ..gang(1 + (b & c & 1), 0, None) };
        }
        4 => spec.shape.nodes.exclusive = Some([Level::Node, Level::Nvlink][b as usize % 2]),
        5 => spec.shape.spares = 1,
        6 => spec.shape.move_after_ms = Some(1_000),
        _ => {}
    }
    *spec.control.checkpoint_on_notice = (spec.gpus() > 0 && (c >> 12) & 1 == 0).then_some(true);
    spec.queue = QUEUES[(b >> 20) as usize % 2].to_owned();
    spec.control.array =
        ["1-4", "1-4%2"].get((b >> 22) as usize % 8).map(|text| text.parse().unwrap());
    let condition = Condition::WORDS.get((c >> 22) as usize % 20);
    spec.control
        .after
        .extend(condition.zip(other).map(|(one, parent)| Dependency::on(one.0, parent, "lab")));
    spec
}
