//! Applies updates as a gateway does, and compares the result with a catalog that is built from the whole state.

use std::collections::BTreeMap;

use rowen_state::{
    command::{Command, Entry},
    commerce::{
        hosting::Hosting,
        market::{TokenPrice, Trade},
    },
    model::{FillerId, NodeId},
    scheduler::{
        fillers::Serve,
        jobs::FillerSpec,
        nodes::{Allocation, Liveness, TaskPhase, Vouching},
    },
};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::*;
use crate::{core::Core, hosting::instances::revision, http::endpoints::Listing};

/// The instances of a catalog by ID, each with its model and tenant.
type Served = BTreeMap<u64, (String, String, v1::CatalogInstance)>;

struct World {
    core: Core,
    now_ms: u64,
    seed: u64,
}

impl World {
    fn new(fabric: &str, seed: u64) -> World {
        let mut world = World { core: Core::newest(), now_ms: 1_000, seed };
        world.apply(Command::SetFabric(rowen_topology::drawing::parse(fabric).unwrap()));
        world.apply(Command::Trade(Box::new(Trade::SetSecret([7; 32]))));
        (1..=world.view().nodes().len() as u64).for_each(|node| world.connect(node, "a"));
        world.price("m0", 0, false);
        world
    }

    fn view(&self) -> Arc<Cluster> {
        Arc::new(self.core.cluster().clone())
    }

    fn below(&mut self, limit: u64) -> u64 {
        self.seed = xxh3_64_with_seed(b"next", self.seed);
        self.seed % limit
    }

    /// Random commands are often rejected, which changes nothing.
    fn apply(&mut self, command: Command) {
        let entry = Entry { at_ms: self.now_ms, principal: "test".into(), request: None, command };
        self.core.apply_entry(self.core.cluster().applied() + 1, &entry);
    }

    fn plan(&mut self) {
        if let Some(plan) = Core::plan(self.core.cluster()) {
            self.apply(plan);
        }
    }

    fn connect(&mut self, node: u64, domain: &str) {
        let (view, id) = (self.view(), NodeId(node as _));
        let gpu = |ordinal| v1::Gpu { ordinal, healthy: true, ..Default::default() };
        let own = view.allocations().values().filter(|one| one.tasks[0].node == id);
        let hello = v1::Hello {
            boot_id: "boot".into(),
            addr: format!("n{node}.{domain}"),
            gpus: (0..view.nodes().get(id).unwrap().gpus.len() as u32).map(gpu).collect(),
            running: own.map(|one| report(one, v1::TaskPhase::Ready)).collect(),
            ..Default::default()
        };
        self.apply(Command::NodeUp(convert::node_report(id, &hello).unwrap()));
    }

    fn price(&mut self, model: &str, in_ms: u64, is_withdrawn: bool) {
        let (model, from_ms) = (model.into(), self.now_ms + in_ms);
        let price = TokenPrice { model, from_ms, is_withdrawn, ..TokenPrice::default() };
        self.apply(Hosting::SetPrice(price).into());
    }

    /// The bits of `variant` select the model, the tenant, the command and the concurrency.
    fn deploy(&mut self, name: &str, max_instances: u32, variant: u64) {
        let serve = v1::Serve {
            teams: Vec::new(),
            model: format!("m{}", variant & 1),
            engine: "vllm".into(),
            tenant: if variant & 2 == 0 { "" } else { "acme" }.into(),
            concurrency: 1 + (variant & 8) as u32,
            autoscale: None,
        };
        let spec = v1::FillerSpec {
            name: name.into(),
            resources: Some(v1::Resources { gpus: 1, ..Default::default() }),
            max_instances,
            value_micros: 1,
            warm_up_ms: 1_000,
            notice_ms: 30_000,
            withdraw_ms: 2_000,
            min_instances: max_instances.min(3),
            command: vec![format!("serve{}", variant & 4)],
            serve: Some(serve).filter(|_| variant < 16),
            ..Default::default()
        };
        self.apply(Command::DeployFiller(convert::filler_spec_from_proto(spec).unwrap()));
    }

    fn report(&mut self, phase: v1::TaskPhase, is_chosen: impl Fn(&Allocation) -> bool) {
        let chosen = self.core.cluster().allocations().values().filter(|one| is_chosen(one));
        let reports =
            chosen.map(|one| convert::task_report(one.tasks[0].node, &report(one, phase)));
        self.apply(Command::Report(reports.collect()));
    }

    fn change_something(&mut self) {
        let (view, dice) = (self.view(), self.below(1 << 20));
        let number = 1 + self.below(view.nodes().len() as u64);
        let node = NodeId(number as _);
        let came = view.nodes().get(node).unwrap().came;
        match self.below(24) {
            0 | 1 => {
                self.deploy(["a", "b"][dice as usize % 2], 1 + (dice % 5) as u32, dice / 10 % 18)
            }
            2 => self.price(["m0", "m1"][dice as usize % 2], dice % 3 * 5_000, dice % 5 == 0),
            3 => self.apply(Command::NodeSilent { node, came }),
            4 => self.apply(Command::Vouching(Vouching::Unreachable { node, came })),
            5 => self.apply(Command::NodeLost { node, came }),
            6..=8 => self.connect(number, ["a", "b"][dice as usize % 2]),
            9 => self.apply(Command::DrainNode { node, reason: "test".into() }),
            10 | 11 => self.apply(Command::UndrainNode(node)),
            12 => self.report(v1::TaskPhase::Exited, |one| one.id.0 % 7 == dice % 7),
            13 => self.report(v1::TaskPhase::Exited, |one| {
                one.stop.is_some() || one.owner.filler().is_none()
            }),
            14 => self.report(v1::TaskPhase::Running, |one| one.id.0 % 2 == dice % 2),
            15..=17 => self.report(v1::TaskPhase::Ready, |one| one.stop.is_none()),
            18 => {
                let resources = Some(v1::Resources { gpus: 2, ..Default::default() });
                let command = vec!["train".into()];
                let spec = v1::JobSpec {
                    name: "job".into(),
                    workers: 1,
                    resources,
                    command,
                    ..Default::default()
                };
                self.apply(Command::SubmitJob(convert::job_spec_from_proto(spec).unwrap()));
            }
            19 => {
                let mut fabric = (**view.fabric()).clone();
                fabric.nodes.iter_mut().for_each(|node| node.site = format!("site{}", dice % 2));
                self.apply(Command::SetFabric(fabric));
            }
            20 | 21 => self.now_ms += dice % 9_000,
            _ => self.apply(Command::Tick),
        }
        if dice % 3 > 0 {
            self.plan();
        }
    }
}

fn report(one: &Allocation, phase: v1::TaskPhase) -> v1::TaskReport {
    v1::TaskReport {
        allocation: one.id.0,
        epoch: Some(v1::Epoch { incarnation: one.epoch.incarnation, index: one.epoch.index }),
        phase: phase.into(),
        port: 8_000,
        ..Default::default()
    }
}

struct Gateway {
    catalog: Catalog,
    models: BTreeMap<String, v1::CatalogModel>,
    instances: Served,
}

impl Gateway {
    fn new() -> Gateway {
        let catalog = Catalog::new(v1::WatchCatalogRequest {
            gateway: "g".into(),
            separate_instances: true,
            knows_teams: true,
            site: String::new(),
        });
        Gateway { catalog, models: BTreeMap::new(), instances: Served::new() }
    }

    /// Applies the next update, and returns its parts.
    fn follow(&mut self, shared: &Mutex<Models>, world: &World) -> Vec<v1::CatalogUpdate> {
        let (parts, _) = self.catalog.update(shared, world.view(), world.now_ms);
        for part in parts.clone() {
            if part.is_reset {
                (self.models, self.instances) = Default::default();
            }
            for name in &part.removed_models {
                self.models.remove(name);
                self.instances.retain(|_, (model, ..)| model != name);
            }
            self.models.extend(part.models.into_iter().map(|model| (model.name.clone(), model)));
            assert!(part.separate_instances);
            self.instances.retain(|id, _| !part.removed_instances.contains(id));
            for v1::ServedInstance { model, tenant, instance } in part.instances {
                let row = instance.unwrap();
                self.instances.insert(row.id, (model, tenant, row));
            }
        }
        parts
    }

    /// The time at which the next instance is ready, by model, filler and tenant.
    fn next_ready(&self) -> BTreeMap<(String, u64, String), Option<u64>> {
        let rows = self
            .models
            .values()
            .flat_map(|model| model.fillers.iter().map(move |row| (model, row)));
        rows.map(|(model, row)| {
            ((model.name.clone(), row.id, row.tenant.clone()), row.next_ready_unix_ms)
        })
        .collect()
    }
}

/// Compares a gateway's catalog with one that is built by reading every instance.
fn check(gateway: &Gateway, view: &Cluster, now_ms: u64) {
    let (mut served, mut next_ready) = (Served::new(), BTreeMap::new());
    for filler in view.fillers().values() {
        let group = |serve: &Serve| {
            view.commerce().market().token_price(&serve.model, now_ms)?;
            Some((serve.model.clone(), filler.id.0, serve.tenant.clone().unwrap_or_default()))
        };
        next_ready.extend(filler.serve().and_then(group).map(|group| (group, None)));
        let is_routable = convert::routable(view, filler);
        for one in view.instances_of(filler) {
            let (spec, task) = (filler.spec_of(one), &one.tasks[0]);
            let Some(serve) = &*spec.serving.serve else { continue };
            let Some(group) = group(serve) else { continue };
            let next: &mut Option<u64> = next_ready.entry(group.clone()).or_default();
            if one.stop.is_none() && matches!(task.phase, TaskPhase::Bound | TaskPhase::Running) {
                *next = next.iter().copied().chain([task.since_ms + filler.warm_up_ms()]).min();
            }
            let endpoint = convert::endpoint(view, filler, one);
            let node = view.index().node_record(view.pos_of(task.node).unwrap());
            let site = &gateway.catalog.request.site;
            let is_local = !site.is_empty() && *site == view.fabric().nodes[node].site;
            if (is_routable(one) || (is_local && filler.is_ready(one))) && endpoint.is_some() {
                let row = v1::CatalogInstance {
                    id: one.id.0,
                    endpoint,
                    is_unreached: !is_routable(one),
                    must_guard: *one.service.must_guard,
                    is_leaving: !filler.lists(one, now_ms) || one.service.retirement.is_some(),
                    is_replaced: one.stop.is_some() && filler.is_former(one),
                    engine: "vllm".into(),
                    engine_key: keys::engine_key(view, one).unwrap(),
                    site: view.fabric().nodes[node].site.clone(),
                    concurrency: serve.concurrency,
                    revision: revision(spec, serve),
                };
                served.insert(row.id, (group.0, group.2, row));
            }
        }
    }
    assert_eq!(gateway.instances, served);
    assert_eq!(gateway.next_ready(), next_ready);
    for (name, model) in &gateway.models {
        let price = view.commerce().market().token_price(name, now_ms).unwrap();
        assert_eq!(model.price, Some(convert::token_price_to_proto(price, "current")));
    }
}

#[test]
fn applying_the_changes_gives_the_whole_catalog() {
    let mut seen = BTreeSet::new();
    for seed in 0..12 {
        let (mut world, shared) = (World::new("block b: n[1-4] x2", seed), Mutex::default());
        world.deploy("a", 5, 0);
        let mut gateways = [(); 4].map(|()| Gateway::new());
        gateways[1].catalog.request.site = "site1".into();
        let mut listings = BTreeMap::new();
        for step in 0..300 {
            world.change_something();
            let view = world.view();
            // The last gateway falls behind the log.
            for (gateway, period) in gateways.iter_mut().zip([1, 1, 3, 299]) {
                if step % period == 0 {
                    let is_reset = gateway.follow(&shared, &world)[0].is_reset;
                    check(gateway, &view, world.now_ms);
                    seen.extend((is_reset && step > 0).then_some("a gateway that was behind"));
                }
            }
            let has_unreached = gateways[1].instances.values().any(|(.., row)| row.is_unreached);
            seen.extend(has_unreached.then_some("an instance that only its own site uses"));
            for (_, tenant, row) in gateways[0].instances.values() {
                let endpoint = row.endpoint.as_ref().unwrap();
                let is_up = view.node_named(&endpoint.node).unwrap().liveness == Liveness::Up;
                let cases = [
                    (row.is_leaving, "a leaving instance"),
                    (
                        !row.is_leaving && endpoint.sigterm_unix_ms.is_some(),
                        "an instance that leaves later",
                    ),
                    (!is_up, "an unreachable instance"),
                    (!tenant.is_empty(), "a tenant's instance"),
                    (row.site == "site1", "a new site"),
                ];
                seen.extend(cases.into_iter().filter_map(|(holds, case)| holds.then_some(case)));
            }
            for model in
                lock(&shared).for_user(view.clone(), None).iter().filter(|it| it.price.is_some())
            {
                let own = gateways[0].instances.values().filter(|(name, ..)| *name == model.name);
                let ready = own.filter(|(.., row)| !row.is_leaving).count();
                assert_eq!(model.ready_instances, Some(ready as u32));
            }
            for filler in view.fillers().values() {
                let listing = Listing::new(&view, filler, listings.remove(&filler.id));
                assert_eq!(listing.endpoints, Listing::new(&view, filler, None).endpoints);
                listings.insert(filler.id, listing);
            }
        }
    }
    assert_eq!(seen.len(), 7, "the runs only had {seen:?}");
}

// For 0.6.0.
#[test]
fn a_released_gateway_learns_nothing_that_belongs_to_teams() {
    let (mut world, shared) = (World::new("block b: n[1-2] x2", 0), Mutex::default());
    world.deploy("sold", 1, 0);
    world.deploy("own", 1, 1);
    let mut spec = FillerSpec::clone(&world.view().fillers().values().last().unwrap().spec);
    (*spec.serving.serve).as_mut().unwrap().teams = vec!["*".to_owned()].into();
    world.apply(Command::DeployFiller(spec));
    world.plan();
    world.report(v1::TaskPhase::Ready, |_| true);
    let (name, hint, settings) = ("app".into(), "abcd".into(), Default::default());
    let key = Hosting::CreatePersonalKey { team: None, name, sha256: [1; 32], hint, settings };
    let (at_ms, principal) = (world.now_ms, "user/ann".into());
    let entry = Entry { at_ms, principal, request: None, command: key.into() };
    world.core.apply_entry(world.core.cluster().applied() + 1, &entry);
    let seen = [true, false].map(|knows_teams| {
        let mut gateway = Gateway::new();
        gateway.catalog.request.knows_teams = knows_teams;
        let keys: usize = gateway.follow(&shared, &world).iter().map(|part| part.keys.len()).sum();
        (gateway.models.len(), gateway.instances.len(), keys)
    });
    assert_eq!(seen, [(2, 2, 1), (1, 1, 0)]);
}

#[test]
fn one_replaced_instance_costs_the_same_in_any_model() {
    let (mut world, shared) = (World::new("block b: n[1-16] x8", 0), Mutex::default());
    world.deploy("a", 128, 0);
    world.now_ms += 600_000;
    while world.view().allocations().len() < 128 {
        assert!(world.view().applied() < 200, "the instances do not start");
        world.now_ms += 10_000;
        world.apply(Command::Tick);
        world.plan();
        world.report(v1::TaskPhase::Ready, |_| true);
    }
    let mut gateway = Gateway::new();
    gateway.follow(&shared, &world);
    let full = world.view();
    world.now_ms += 1_000;
    world.apply(Command::Tick);
    assert_eq!(world.view().changed_instances(&full), []);
    assert!(!gateway.catalog.update(&shared, world.view(), world.now_ms).1);

    let first = full.allocations().values().next().unwrap().id;
    world.report(v1::TaskPhase::Exited, |one| one.id == first);
    world.now_ms += 600_000;
    world.apply(Command::Tick);
    world.plan();
    world.report(v1::TaskPhase::Ready, |one| !full.allocations().contains(one.id));
    assert_eq!(world.view().changed_instances(&full).len(), 2);
    let bytes: usize = gateway.follow(&shared, &world).iter().map(Message::encoded_len).sum();
    assert!(bytes < 1_000 && gateway.instances.len() == 128, "{bytes} bytes");
}

#[test]
fn a_large_model_is_split_without_losing_instances() {
    let group = Arc::new(Group { model: "m".into(), filler: FillerId(1), tenant: String::new() });
    let row =
        |id| Arc::new(v1::CatalogInstance { id, engine_key: "k".repeat(64), ..Default::default() });
    let instances = (0..131_072).map(|id| (group.clone(), row(id))).collect();
    let mut parts = Parts::default();
    Gateway::new().catalog.add_models(&mut parts, Changes { instances, ..Changes::default() });
    assert!(parts.all.iter().all(|part| part.encoded_len() < PART_BYTES + PART_BYTES / 10));
    let ids = parts.all.iter().flat_map(|part| &part.instances).flat_map(|it| &it.instance);
    assert!(ids.map(|row| row.id).eq(0..131_072));
}

#[test]
fn a_large_update_is_split_without_losing_rows() {
    let mut parts = Parts::default();
    for id in 0..3_000 {
        let key = v1::CatalogKey { id, tenant: "t".repeat(1_000), ..Default::default() };
        parts.add(key, |part| &mut part.keys);
    }
    assert_eq!(parts.all.len(), 3);
    assert!(parts.all.iter().all(|part| part.encoded_len() < PART_BYTES + PART_BYTES / 100));
    assert!(parts.all.iter().flat_map(|part| &part.keys).map(|key| key.id).eq(0..3_000));
}
