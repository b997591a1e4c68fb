//! Tests the instances that an autoscaled filler keeps warm: when it keeps them, and that all other work can take them.

use proptest::prelude::*;
use rowen_placement::offers;
use rowen_state::{
    Cluster,
    command::Command,
    commerce::hosting::{Autoscaler, Hosting, Scaling},
    model::{FillerId, LeaseKind},
    scheduler::{
        accounting::HOUR_MS,
        defaults::ClusterDefaults,
        fillers::{Autoscale, Filler, FillerEdit, InstanceGang},
        jobs::{FillerSpec, JobState},
        queues::{QueueSpec, Quota},
        sites::SiteRules,
    },
};
use rowen_topology::Level;

use crate::{
    autoscaling::{served, submit_batch},
    leases::ask,
    power::{change, rated},
    roles::{job, replicas},
    rollouts::{edit, programs, web},
    sites::{SITES, serve},
    world::{World, filler, gang},
};

const TWO_NODES: &str = "block a: n[1-2] x4";

fn autoscaled(min: u32, max: u32, idle_ms: u64, keep_warm: Option<bool>) -> FillerSpec {
    let mut spec = served("web", "m", min, max);
    spec.serving.serve.as_mut().unwrap().autoscale =
        Some(Autoscale { idle_ms, keep_warm: keep_warm.into() });
    spec
}

/// A valuable model that needs at least one of eight instances.
fn model() -> FillerSpec {
    FillerSpec { value_micros: 9_000_000, ..autoscaled(1, 8, 20_000, Some(true)) }
}

fn worthless(name: &str, gpus: u32, max: u32) -> FillerSpec {
    FillerSpec { value_micros: 0, ..filler(name, gpus, max) }
}

impl World {
    fn model(&self) -> &Filler {
        self.cluster.filler_named("web").unwrap()
    }

    fn demand(&mut self, wanted: u32) -> String {
        let (filler, (spare, sites)) = (self.model().id, Default::default());
        let scaling = Scaling { filler, wanted, value_micros: None, spare, sites };
        self.apply(Hosting::Scale(vec![scaling]).into());
        self.pass(0);
        self.rest()
    }

    /// Deploys a model whose demand reaches its maximum, and then falls to `wanted`.
    fn after_peak(mut self, spec: FillerSpec, wanted: u32) -> World {
        self.deploy(spec);
        self.demand(u32::MAX);
        self.demand(wanted);
        self
    }

    fn warm(&self) -> usize {
        self.model().warm_instances().len()
    }

    fn keep_warm_by_default(&mut self, keep_warm: Option<bool>) {
        self.apply(Command::SetDefaults(ClusterDefaults { keep_warm, ..Default::default() }));
    }
}

#[test]
fn the_default_yields_to_every_setting_of_the_filler() {
    const USUAL: u64 = Autoscale::USUAL_IDLE_MS;
    for (default, min, idle_ms, own, warm) in [
        (Some(true), 1, USUAL, None, 7),
        (Some(true), 0, USUAL, None, 0),
        (Some(true), 1, 60_000, None, 0),
        (Some(true), 1, USUAL, Some(false), 0),
        (Some(false), 1, USUAL, None, 0),
        (None, 1, USUAL, None, 0),
        (None, 0, 60_000, Some(true), 7),
    ] {
        let mut world = World::new(TWO_NODES);
        world.keep_warm_by_default(default);
        let world = world.after_peak(autoscaled(min, 8, idle_ms, own), 1);
        let counts = (world.warm(), world.model().instances.len());
        assert_eq!(counts, (warm, warm + 1), "{default:?} {min} {idle_ms} {own:?}");
    }
}

#[test]
fn the_default_keeps_nothing_on_guests() {
    for (own, expect) in [(None, 4), (Some(true), 8)] {
        let mut world = World::new("block a: n1 x4");
        world.keep_warm_by_default(Some(true));
        crate::guests::add_guest(&mut world, 4);
        let world = world.after_peak(autoscaled(1, 8, Autoscale::USUAL_IDLE_MS, own), 1);
        assert_eq!(world.model().instances.len(), expect);
    }
}

#[test]
fn version_6_keeps_no_instance_warm() {
    let world = World::of(Cluster::at_version(6), 1, TWO_NODES);
    let world = world.after_peak(autoscaled(1, 8, Autoscale::USUAL_IDLE_MS, None), 1);
    assert_eq!(world.line(), "w... ....");
}

#[test]
fn lower_settings_stop_warm_instances() {
    let usual = |keep_warm| autoscaled(1, 8, Autoscale::USUAL_IDLE_MS, keep_warm);
    let scale = |min, max| Command::ChangeFiller {
        filler: FillerId(1),
        edit: FillerEdit::Scale { max, min: Some(min) },
    };
    let off = ClusterDefaults { keep_warm: Some(false), ..Default::default() };
    for (command, expect) in [
        (scale(1, 3), "www. ...."),
        (scale(0, 8), "ww.. ...."),
        (Command::SetDefaults(off), "ww.. ...."),
        (Command::DeployFiller(usual(Some(false))), "ww.. ...."),
        (Command::DeployFiller(usual(None)), "wwww wwww"),
        (Command::DrainFiller(FillerId(1)), ".... ...."),
    ] {
        let mut world = World::new(TWO_NODES);
        world.keep_warm_by_default(Some(true));
        let mut world = world.after_peak(usual(None), 2);
        world.apply(command);
        assert_eq!(world.rest(), expect);
    }
}

#[test]
fn warm_instances_serve_and_are_needed_again_when_demand_rises() {
    let mut world = World::new(TWO_NODES).after_peak(model(), 2);
    let listed = |one: &&_| world.model().lists(one, world.now_ms);
    assert_eq!(
        (world.cluster.instances_of(world.model()).filter(listed).count(), world.warm()),
        (8, 6)
    );
    world.demand(7);
    world.deploy(filler("other", 1, 8));
    assert_eq!((world.rest().as_str(), world.model().last_number), ("wwww wwwo", 8));
}

#[test]
fn a_warm_instance_replaces_one_that_is_evicted_drained_or_lost() {
    let lose = |world: &mut World| {
        let (node, came) = world.came("n1");
        world.apply(Command::NodeLost { node, came });
    };
    let evict = |world: &mut World| {
        let mut spec = gang(1, 4, None);
        spec.shape.nodes.exclude = ["n2", "n3"].map(String::from).into();
        world.submit(spec);
    };
    let drain = |world: &mut World| {
        world.apply(Command::DrainNode { node: world.node("n1"), reason: "test".into() });
    };
    for happen in [lose, evict, drain] {
        let mut world = World::new("block a: n[1-3] x4").after_peak(model(), 2);
        happen(&mut world);
        world.pass(0);
        assert!(world.rest().ends_with(" wwww ...."), "{}", world.line());
        assert_eq!((world.warm(), world.model().last_number), (2, 8));
    }
}

#[test]
fn a_job_takes_warm_instances_first_and_within_their_grace_period() {
    let spec = FillerSpec { evictions_per_h: Some(1), ..model() };
    let mut world = World::new("block a: n[1-3] x4").after_peak(spec, 4);
    world.deploy(FillerSpec { value_micros: 1_000_000, ..filler("cheap", 4, 1) });
    world.rest();
    let id = world.submit(gang(1, 4, None));
    world.settle();
    assert_eq!(world.line(), "wwww WWWW cccc");
    let due_ms = world.now_ms + world.model().spec.notice_ms;
    assert!(world.cluster.stopping().all(|one| one.stop.unwrap().deadline_ms == due_ms));
    world.rest();
    assert_eq!(world.job(id).state, JobState::Running);
    assert!(!world.model().is_worn(world.now_ms), "they do not count toward the limit");
}

#[test]
fn a_filler_of_any_value_takes_only_the_warm_instances_that_it_needs() {
    let mut wide = worthless("other", 2, 1);
    *wide.serving.gang = Some(InstanceGang { workers: 2, required: Level::Site });
    for (other, expect) in [
        (worthless("other", 1, 8), "wwoo oooo"),
        (worthless("other", 4, 8), "wwww oooo"),
        (worthless("other", 2, 1), "wwoo wwww"),
        (FillerSpec { min_instances: 8, ..worthless("other", 1, 8) }, "wwoo oooo"),
        (wide, "wwoo wwoo"),
    ] {
        let mut world = World::new(TWO_NODES).after_peak(model(), 2);
        world.deploy(other);
        let sorted = |line: &str| {
            let counts =
                line.split(' ').map(|node| [node.matches('w').count(), node.matches('o').count()]);
            counts.collect::<Vec<_>>()
        };
        for _ in 0..4 {
            world.pass(10_000);
            world.rest();
        }
        assert_eq!(sorted(&world.line()), sorted(expect), "{}", world.line());
        assert_eq!(world.model().last_number, 8);
    }
}

#[test]
fn a_valuable_filler_takes_warm_instances_before_needed_ones() {
    let mut world = World::new("block a: n[1-3] x4").after_peak(model(), 4);
    world.deploy(worthless("cheap", 4, 1));
    world.rest();
    world.deploy(FillerSpec { value_micros: 20_000_000, ..filler("dear", 4, 1) });
    assert_eq!(world.rest(), "wwww dddd cccc");
}

#[test]
fn a_revision_that_has_never_served_takes_one_warm_instance_at_a_time() {
    let mut world = World::new(TWO_NODES).after_peak(model(), 2);
    world.deploy(FillerSpec { name: "other".into(), ..web("a", 0, 8) });
    world.settle();
    assert_eq!(world.warm(), 5);
}

#[test]
fn batches_and_extra_replicas_take_warm_instances() {
    let mut world = World::new(TWO_NODES).after_peak(model(), 1);
    world.deploy(FillerSpec { value_micros: 0, ..served("batch", "b", 0, 8) });
    submit_batch(&mut world, "b");
    serve(&mut world, &mut Autoscaler::default(), &[]);
    assert_eq!(world.rest(), "wbbb bbbb");

    let mut world = World::with_ports("block a: n[1-3] x4");
    let queue = QueueSpec { replica_value_micros: Some(0).into(), ..QueueSpec::named("default") };
    world.apply(Command::SetQueue(queue));
    let mut world = world.after_peak(model(), 1);
    let id = world.submit(job([replicas(1, 3, 4)]));
    world.after(HOUR_MS);
    world.after(HOUR_MS);
    assert_eq!((world.gpus_of(id), world.model().instances.len()), (8, 4));
}

#[test]
fn a_power_limit_and_other_work_take_the_watts_of_warm_instances_first() {
    let mut world = rated("block a: n[1-3] x4").after_peak(model(), 2);
    world.deploy(worthless("other", 1, 2));
    assert_eq!(world.rest(), "wwww wwww oo..");
    world.limit(change("site=lab", Some(600)));
    assert_eq!(world.rest(), "wwww .... oo..");
    world.deploy(worthless("third", 1, 4));
    world.rest();
    world.pass(10_000);
    world.rest();
    let counts = ['w', 'o', 't'].map(|cell| world.line().matches(cell).count());
    assert_eq!(counts, [2, 2, 2], "{}", world.line());
}

#[test]
fn warm_instances_change_no_offer_under_a_power_limit() {
    let offered = |keep_warm| {
        let mut world = rated(TWO_NODES).after_peak(autoscaled(0, 8, 20_000, Some(keep_warm)), 0);
        world.limit(change("site=lab", Some(800)));
        assert!(world.order("acme", &ask(LeaseKind::Spot, 2, 60)).is_ok());
        Vec::from_iter(offers(&world.cluster).0.iter().map(|offer| (offer.kind, offer.gpus)))
    };
    assert_eq!(offered(true), offered(false));
}

#[test]
fn an_update_takes_as_long_as_without_warm_instances() {
    let update = |keep_warm| {
        let spec = autoscaled(1, 8, 20_000, Some(keep_warm));
        let mut world = World::new(TWO_NODES).after_peak(spec.clone(), 2);
        world.deploy(FillerSpec { command: vec!["b".into()], ..spec });
        let steps = (1..100).find(|_| {
            world.agents();
            world.pass(1_000);
            assert_ne!(crate::fillers::listed(&world), "");
            programs(&world) == "bb"
        });
        (steps.unwrap(), world.model().last_number)
    };
    assert_eq!(update(true), update(false));
}

#[test]
fn an_update_of_another_filler_surges_onto_warm_instances() {
    let mut world = World::new(TWO_NODES);
    let other =
        |program| FillerSpec { name: "other".into(), value_micros: 0, ..web(program, 0, 1) };
    world.deploy(other("a"));
    world.rest();
    let mut world = world.after_peak(model(), 1);
    world.deploy(other("b"));
    world.settle();
    assert_eq!((world.line().matches('W').count(), world.line().matches('o').count()), (1, 1));
}

#[test]
fn a_guarantee_protects_no_warm_instance() {
    let mut world = World::new(TWO_NODES);
    let quota = Quota { guarantee_gpus: 4, limit_gpus: None };
    world.apply(Command::SetQueue(QueueSpec { quota, ..QueueSpec::named("serving") }));
    let mut spec = FillerSpec { min_instances: 4, ..model() };
    spec.serving.queue = Some("serving".into());
    let mut world = world.after_peak(spec, 0);
    edit(&mut world, FillerEdit::Scale { max: 8, min: Some(1) }).unwrap();
    let protected = world.cluster.instances_of(world.model()).filter(|one| !one.is_evictable());
    assert_eq!((protected.count(), world.warm()), (1, 7));
}

#[test]
fn demand_in_another_site_is_served_there() {
    let mut world = World::selling(SITES);
    world.apply(Command::Sites(SiteRules::LOCAL));
    world.deploy(model());
    let autoscaler = &mut Autoscaler::default();
    serve(&mut world, autoscaler, &[(16, "east", "east")]);
    serve(&mut world, autoscaler, &[(4, "east", "east")]);
    assert_eq!((world.line().as_str(), world.warm()), ("wwww ....", 3));
    serve(&mut world, autoscaler, &[(4, "west", "west")]);
    assert_eq!(world.line().rsplit(' ').next(), Some("w..."));
    let started = world.model().last_number;
    serve(&mut world, autoscaler, &[(8, "east", "east")]);
    assert_eq!((started, world.model().last_number), (5, 5));
}

/// The numbers of running jobs, of the model's needed instances and of two other fillers' instances, after each event.
fn twin(keep_warm: bool, values: [u64; 2], events: &[(u8, u32)]) -> Vec<[u32; 4]> {
    let mut world = World::new("block a: n[1-3] x4");
    world.deploy(autoscaled(1, 12, 20_000, Some(keep_warm)));
    let others = [("other", values[0]), ("third", values[1])].map(|(name, dollars)| {
        let value_micros = dollars * 700_000 + name.as_bytes()[0] as u64;
        world.deploy(FillerSpec { value_micros, ..filler(name, 1, 1) })
    });
    world.rest();
    world.pass(10_000);
    let mut jobs = Vec::new();
    let mut happen = |&(what, size): &(u8, u32)| {
        match what {
            0 | 1 => drop(world.demand(size)),
            2 | 3 => {
                let edit = FillerEdit::Scale { max: 1 + size / 2, min: None };
                world.apply(Command::ChangeFiller { filler: others[usize::from(what - 2)], edit });
            }
            4 if jobs.len() < 8 => jobs.push(world.submit(gang(1, 1, None))),
            _ => jobs.pop().into_iter().for_each(|job| world.finish(job, 0)),
        }
        world.settle();
        world.rest();
        let running = jobs.iter().filter(|job| world.job(**job).state == JobState::Running).count();
        let has = |id| world.cluster.headcount(world.cluster.fillers().get(id).unwrap()).all();
        [running as u32, has(world.model().id), has(others[0]), has(others[1])]
    };
    events.iter().map(&mut happen).collect()
}

proptest! {
    #![proptest_config(crate::sample::sample(256))]

    #[test]
    fn other_work_gets_the_same_gpus_without_warm_instances(
        values in [0..4_u64, 0..4_u64],
        events in prop::collection::vec((0..6_u8, 0..13_u32), 1..20),
    ) {
        prop_assert_eq!(twin(true, values, &events), twin(false, values, &events));
    }
}

/// A world with a buyer, in which instances therefore finish their answers. All eight have requests.
fn selling_model() -> World {
    let mut world = World::new("block a: n[1-3] x4").after_peak(model(), 1);
    submit_batch(&mut world, "m");
    world
}

fn update_while_busy(world: &mut World, program: &str) {
    world.deploy(FillerSpec { command: vec![program.into()], ..model() });
    for _ in 0..30 {
        let busy = world.model().instances.iter().map(|id| (*id, true)).collect();
        world.apply(Hosting::AwaitAnswers(busy).into());
        world.agents();
        world.pass(1_000);
    }
}

#[test]
fn updates_wait_for_the_answers_of_warm_instances_and_of_earlier_updates() {
    let mut world = selling_model();
    let serving = |world: &World| {
        let all = world.cluster.instances_of(world.model());
        assert_eq!(world.cluster.stopping().count(), 0);
        all.filter(|one| one.service.retirement.is_none()).count()
    };
    update_while_busy(&mut world, "b");
    assert_eq!((world.model().instances.len(), serving(&world)), (9, 1));
    update_while_busy(&mut world, "c");
    assert_eq!((world.model().instances.len(), serving(&world)), (10, 1));
    world.pass(600_000);
    world.rest();
    assert_eq!(programs(&world), "c");
}
