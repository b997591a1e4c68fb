//! Tests autoscaling from the demand that gateways report to the instances that the planner starts and stops.

use rowen_state::{
    command::Command,
    commerce::{
        Commerce,
        hosting::{Autoscaler, Demand, Hosting},
        market::TokenPrice,
    },
    scheduler::{
        accounting::HOUR_MS,
        fillers::{Autoscale, Engine, FillerEdit, Serve},
        jobs::FillerSpec,
        nodes::StopReason,
    },
};

use crate::{
    fillers::up,
    rollouts::{after, web},
    world::{World, gang},
};

const IDLE_S: u64 = 20;

/// A filler whose instances serve four requests at once.
pub(crate) fn served(name: &str, model: &str, min: u32, max: u32) -> FillerSpec {
    let mut spec = FillerSpec { name: name.into(), ..web("a", min, max) };
    let autoscale = Some(Autoscale { idle_ms: IDLE_S * 1_000, keep_warm: None.into() });
    *spec.serving.serve = Some(Serve {
        teams: Default::default(),
        model: model.into(),
        engine: Engine::Vllm,
        autoscale,
        concurrency: 4,
        tenant: None,
    });
    spec
}

fn demand(model: &str, active: u32) -> Demand {
    Demand { model: model.into(), active, ..Demand::default() }
}

struct Leader {
    world: World,
    autoscaler: Autoscaler,
    entries: u32,
}

impl Leader {
    fn new(fabric: &str, fillers: impl IntoIterator<Item = FillerSpec>) -> Self {
        let mut world = World::new(fabric);
        for spec in fillers {
            world.deploy(spec);
        }
        Leader { world, autoscaler: Autoscaler::default(), entries: 0 }
    }

    fn decide(&mut self) {
        let decisions = self.autoscaler.decide(&self.world.cluster, self.world.now_ms);
        if !decisions.is_empty() {
            self.world.apply(Hosting::Scale(decisions).into());
            self.entries += 1;
        }
    }

    /// Lets time pass in which each demand is reported by its own gateway.
    fn run(&mut self, seconds: u64, demand: &[Demand]) {
        for _ in 0..seconds {
            after(&mut self.world, 1_000);
            for (gateway, one) in demand.iter().enumerate() {
                self.autoscaler.report(&gateway.to_string(), vec![one.clone()], self.world.now_ms);
            }
            self.decide();
            self.world.run();
        }
    }

    /// The number of instances of each filler.
    fn counts(&self) -> Vec<u32> {
        let cluster = &self.world.cluster;
        cluster.fillers().values().map(|filler| cluster.headcount(filler).all()).collect()
    }
}

#[test]
fn demand_sets_the_count_within_the_bounds() {
    let rejected = |active, rejected| Demand { rejected, ..demand("m", active) };
    for (demand, expect) in [
        (vec![], 2),
        (vec![demand("m", 12)], 3),
        (vec![demand("m", 7), demand("m", 6)], 4),
        (vec![demand("m", u32::MAX), demand("m", u32::MAX)], 6),
        (vec![rejected(8, 1_000)], 4),
        (vec![demand("other", 100)], 2),
    ] {
        let mut leader = Leader::new("block a: n1 x8\n", [served("chat", "m", 2, 6)]);
        leader.run(2, &demand);
        assert_eq!(leader.counts(), [expect], "{demand:?}");
    }
}

#[test]
fn an_idle_model_drains_to_zero_and_wakes_without_waiting_for_gpus_to_settle() {
    let spec = FillerSpec { settle_ms: 3_600_000, ..served("chat", "m", 0, 4) };
    let mut leader = Leader::new("block a: n1 x4\n", [spec]);
    leader.run(IDLE_S, &[]);
    assert_eq!(leader.counts(), [1]);
    after(&mut leader.world, 1_000);
    leader.decide();
    let stop = leader.world.cluster.stopping().next().unwrap().stop.unwrap();
    assert_eq!((stop.reason, stop.deadline_ms - stop.since_ms), (StopReason::Withdrawn, 5_000));

    let job = leader.world.submit(gang(1, 4, None));
    leader.run(3, &[]);
    leader.world.finish(job, 0);
    leader.run(1, &[]);
    assert_eq!(leader.counts(), [0]);
    leader.run(1, &[Demand { rejected: 50, ..demand("m", 0) }]);
    assert_eq!(leader.counts(), [1]);
}

#[test]
fn fluctuating_demand_writes_one_entry_and_a_new_leader_keeps_the_count() {
    let mut leader = Leader::new("block a: n1 x8\n", [served("chat", "m", 0, 8)]);
    for active in [20, 1, 17, 0, 9, 19, 3] {
        leader.run(4, &[demand("m", active)]);
    }
    assert_eq!((leader.counts(), leader.entries), (vec![5], 1));
    leader.autoscaler = Autoscaler::default();
    leader.run(IDLE_S, &[demand("m", 3)]);
    assert_eq!(leader.counts(), [5]);
    leader.run(1, &[demand("m", 3)]);
    assert_eq!((leader.counts(), leader.entries), (vec![1], 2));
}

#[test]
fn a_warm_up_that_outlasts_the_idle_time_is_not_abandoned() {
    let mut leader = Leader::new("block a: n1 x2\n", [served("chat", "m", 0, 2)]);
    leader.world.settle();
    up(&mut leader.world);
    for _ in 0..3 {
        after(&mut leader.world, IDLE_S * 1_000);
        leader.decide();
    }
    assert_eq!(leader.counts(), [1]);
}

#[test]
fn turning_autoscaling_on_stops_nothing_and_a_sleeping_model_tries_a_new_revision() {
    let mut fixed = served("chat", "m", 0, 3);
    fixed.serving.serve.as_mut().unwrap().autoscale = None;
    let mut leader = Leader::new("block a: n1 x4\n", [fixed]);
    leader.run(2 * IDLE_S, &[]);
    leader.world.deploy(served("chat", "m", 0, 3));
    assert_eq!((leader.counts(), leader.entries), (vec![3], 0));
    leader.run(IDLE_S + 2, &[]);
    assert_eq!(leader.counts(), [0]);

    leader.world.deploy(FillerSpec { command: vec!["b".into()], ..served("chat", "m", 0, 3) });
    leader.run(2, &[]);
    assert_eq!(leader.counts(), [1]);
    leader.run(8, &[]);
    assert_eq!(leader.counts(), [0]);
    assert!(leader.world.cluster.filler_named("chat").unwrap().is_steady());
}

#[test]
fn fillers_of_one_model_share_its_demand() {
    let mut impossible = served("first", "m", 0, 8);
    impossible.resources.gpu_model = Some("none".into());
    let mut own = served("first", "m", 0, 2);
    own.serving.serve.as_mut().unwrap().tenant = Some("acme".into());
    let of_acme = |active| Demand { tenant: Some("acme".into()), ..demand("m", active) };
    for (first, demand, expect) in [
        (served("first", "m", 0, 2), demand("m", 9), [2, 1]),
        (served("first", "m", 0, 8), demand("m", 9), [3, 0]),
        (impossible, demand("m", 9), [0, 3]),
        (own.clone(), demand("m", 9), [0, 3]),
        (own.clone(), of_acme(4), [1, 0]),
        (own, of_acme(9), [2, 1]),
    ] {
        let mut leader = Leader::new("block a: n1 x8\n", [first, served("second", "m", 0, 8)]);
        leader.run(IDLE_S + 5, std::slice::from_ref(&demand));
        assert_eq!(leader.counts(), expect, "{demand:?}");
    }
}

#[test]
fn without_free_gpus_the_more_valuable_tokens_win_also_from_zero() {
    // Both specs declare the same value. Each request earns 1 or 100 millionths of a dollar per second.
    let cheap = |active: u32| Demand {
        earned_picos: 1_000_000 * u64::from(active),
        ..demand("cheap", active)
    };
    let dear = Demand { earned_picos: 100_000_000, ..demand("dear", 1) };
    let fillers = [served("a", "cheap", 0, 2), served("b", "dear", 0, 2)];
    let mut leader = Leader::new("block a: n1 x2\n", fillers);
    leader.run(35, &[cheap(4), dear.clone()]);
    let value = |leader: &Leader, name| {
        leader.world.cluster.filler_named(name).unwrap().measured_value_micros()
    };
    for (name, expect) in [("a", 14_400), ("b", 1_440_000)] {
        let measured = value(&leader, name).unwrap();
        assert!(measured.abs_diff(expect) < expect / 20, "{name}: {measured}");
    }
    leader.run(IDLE_S + 5, &[cheap(8)]);
    assert_eq!(leader.counts(), [2, 0]);
    leader.run(3, &[cheap(8), dear]);
    assert_eq!(leader.counts(), [1, 1]);

    let price = TokenPrice { model: "dear".into(), ..TokenPrice::default() };
    leader.world.apply(Command::from(Hosting::SetPrice(price)));
    assert_eq!(value(&leader, "b"), None);
}

pub(crate) fn submit_batch(world: &mut World, model: &str) {
    use rowen_state::{
        commerce::{
            batches::{BatchCommand, BatchFile, BatchInput, NewBatch},
            market::{BuyerSpec, Trade},
        },
        model::KeyId,
    };
    let (tenant, kept_ms) = (|| "acme".to_owned(), HOUR_MS);
    let buyer = BuyerSpec { tenant: tenant(), credit_micros: 9, kinds: Vec::new() };
    world.apply(Command::Trade(Box::new(Trade::SetBuyer(buyer))));
    let id = world.cluster.commerce().keys().len() as u128 + 1;
    let (name, hint, settings) = (model.into(), String::new(), Default::default());
    let input = Some(BatchInput { model: model.into(), lines: 3_000, ..Default::default() });
    let file = BatchFile { id, tenant: tenant(), bytes: 1, input, ..Default::default() };
    let batch =
        NewBatch { id: 100 * id, key: KeyId(1), input_file: id, kept_ms, ..Default::default() };
    for command in [
        Hosting::SetPrice(TokenPrice {
            model: model.into(),
            rates: Default::default(),
            flex_discount_basis_points: 0,
            from_ms: 0,
            is_withdrawn: false,
        }),
        Hosting::CreateKey { tenant: tenant(), name, sha256: [id as u8; 32], hint, settings },
        Hosting::Batch(BatchCommand::AddFile(BatchFile { runs: vec![(0, 1)], kept_ms, ..file })),
        Hosting::Batch(BatchCommand::Create(batch)),
    ] {
        world.apply(command.into());
    }
}

#[test]
fn a_batch_that_no_gateway_may_run_starts_no_instance() {
    let mut leader = Leader::new("block a: n1 x2\n", [served("web", "m", 0, 2)]);
    submit_batch(&mut leader.world, "m");
    leader.autoscaler.stranded =
        Commerce::runnable_batches(&leader.world.cluster).map(|it| it.id).collect();
    leader.run(2 * IDLE_S, &[]);
    assert_eq!(leader.world.cluster.allocations().len(), 0);
    leader.autoscaler.stranded.clear();
    leader.run(3, &[]);
    assert_ne!(leader.world.cluster.allocations().len(), 0);
}

#[test]
fn a_waiting_batch_does_not_disturb_a_rolling_update() {
    for gpus in [1, 2] {
        let mut chat = served("web", "m", 1, 2);
        let cheap = FillerSpec { value_micros: 1, ..crate::world::filler("cheap", 1, 4) };
        let mut leader = Leader::new("block a: n[1-2] x2\n", [chat.clone(), cheap]);
        leader.run(3, &[]);
        submit_batch(&mut leader.world, "m");
        leader.run(3, &[]);
        (chat.command, chat.resources.gpus) = (vec!["b".into()], gpus);
        leader.world.deploy(chat);
        for _ in 0..60 {
            leader.run(1, &[]);
            assert_ne!(crate::fillers::listed(&leader.world), "");
        }
        assert_eq!(crate::rollouts::programs(&leader.world), "b");
        assert!(crate::fillers::deployed(&leader.world).last_number <= 3);
    }
}

#[test]
fn batches_share_spare_gpus_by_value_and_then_stay() {
    for (values, gpus, expected) in [
        ([1, 1], 1, [4, 4]),
        ([1, 3], 1, [2, 6]),
        ([1_000, 1], 1, [7, 1]),
        ([1, 1], 4, [4, 1]),
        ([1, 9], 8, [8, 0]),
    ] {
        let [first, mut second] = [("a", values[0]), ("b", values[1])]
            .map(|(name, value_micros)| FillerSpec { value_micros, ..served(name, name, 0, 8) });
        second.resources.gpus = gpus;
        let mut leader = Leader::new("block a: n[1-2] x4\n", [first, second]);
        leader.run(2 * IDLE_S, &[]);
        for model in ["a", "b"] {
            submit_batch(&mut leader.world, model);
            leader.run(30, &[]);
        }
        let started = |leader: &Leader| {
            leader.world.cluster.fillers().values().map(|it| it.last_number).sum::<u64>()
        };
        let before = started(&leader);
        leader.run(30, &[]);
        assert_eq!((leader.counts(), started(&leader)), (expected.into(), before), "{values:?}");
    }
}

#[test]
fn requests_take_spare_gpus_without_a_value_and_beside_a_canary() {
    for (value_micros, has_canary) in [(0, false), (1, true)] {
        let mut batched = FillerSpec { value_micros: 2, ..served("web", "m", 0, 4) };
        let chat = FillerSpec { value_micros, ..served("chat", "chat", 0, 4) };
        let mut leader = Leader::new("block a: n1 x4\n", [batched.clone(), chat]);
        submit_batch(&mut leader.world, "m");
        leader.run(2 * IDLE_S, &[]);
        if has_canary {
            batched.command = vec!["b".into()];
            crate::rollouts::edit(&mut leader.world, FillerEdit::Canary(batched.into())).unwrap();
        }
        leader.run(5, &[]);
        assert_eq!(leader.counts(), [4, 0]);
        leader.run(10, &[demand("chat", 8)]);
        assert_eq!(leader.counts(), [2, 2]);
    }
}

#[test]
fn an_update_keeps_the_measured_value() {
    let mut spec = served("web", "m", 1, 1);
    let mut leader = Leader::new("block a: n1 x2\n", [spec.clone()]);
    leader.run(60, &[Demand { earned_picos: 1 << 40, ..demand("m", 4) }]);
    let measured = crate::fillers::deployed(&leader.world).measured_value_micros().unwrap();
    spec.command = vec!["b".into()];
    leader.world.deploy(spec);
    assert_eq!(crate::fillers::deployed(&leader.world).value_micros(), measured);
}
