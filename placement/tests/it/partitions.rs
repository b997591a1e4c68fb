//! Tests the InfiniBand partitions of leases: their order relative to the hooks, the keys, and the agents' reports.

use rowen_state::{
    Cluster,
    command::Command,
    commerce::{
        Commerce,
        market::{LeasePhase, Order, Trade},
        partitions::{OWNER_KEY, PartitionCommand, PortReport},
    },
    model::{GpuMask, LeaseId, LeaseKind, NodeId, Step, TenureStage, reasons::NoSale},
    scheduler::{jobs::JobState, timing::Timing},
};

use crate::{
    leases::{MINUTE_MS, ask},
    world::{World, gang},
};

const OWNER: Option<u16> = Some(OWNER_KEY);

impl World {
    /// Each node has one port, whose GUID is 100 plus the number in the node's name.
    fn partitioned(nodes: u64) -> World {
        let mut world = World::selling(&format!("block a: n[1-{nodes}] x8"));
        world.buyer("zeta", 1_000_000);
        (1..=nodes).for_each(|n| world.report_ports(world.node(&format!("n{n}")), &[100 + n]));
        world.partitions(PartitionCommand::SetEnabled(true));
        world.program();
        world
    }

    fn partitions(&mut self, command: PartitionCommand) {
        self.apply(Command::Partitions(command));
        assert_eq!(self.cluster.verify(), []);
    }

    fn report_ports(&mut self, node: NodeId, guids: &[u64]) {
        let guids = guids.iter().copied().collect();
        self.partitions(PartitionCommand::Ports(PortReport { node, guids, has_other_port: false }));
    }

    /// The result of a hook that starts now and succeeds.
    fn hook_result(&self) -> PartitionCommand {
        let done = self.cluster.commerce().partitions().pending().collect();
        PartitionCommand::Applied { index: self.cluster.applied(), done, error: None }
    }

    fn program(&mut self) {
        self.partitions(self.hook_result());
    }

    /// Buys one node, which then waits for its partition.
    fn buy_node(&mut self, tenant: &str, kind: LeaseKind) -> (LeaseId, NodeId) {
        let id = self.buy_order(self.order(tenant, &ask(kind, 1, 600)).unwrap()).unwrap();
        (id, self.lease(id).nodes[0])
    }

    fn provision(&mut self) {
        self.program();
        self.hand(Step::HandOver);
    }

    fn give_up(&mut self, lease: LeaseId) {
        self.trade(Trade::End { lease, waive: false }).unwrap();
        self.pass(0);
    }

    fn key(&self, node: NodeId) -> Option<u16> {
        self.cluster.commerce().partitions().members().get(node).unwrap().key
    }

    fn guids(&self, node: NodeId) -> Vec<u64> {
        self.cluster
            .commerce()
            .partitions()
            .members()
            .get(node)
            .unwrap()
            .guids
            .iter()
            .copied()
            .collect()
    }

    fn stage(&self, node: NodeId) -> Option<TenureStage> {
        self.cluster.nodes().get(node).unwrap().sold.as_ref().map(|tenure| tenure.stage)
    }

    fn buyers_key(&self, tenant: &str) -> Option<u16> {
        self.cluster
            .commerce()
            .partitions()
            .key_of(self.cluster.commerce().buyer_named(tenant).unwrap().id)
    }
}

#[test]
fn a_node_has_the_buyers_key_from_before_provisioning_until_after_deprovisioning() {
    let mut world = World::partitioned(2);
    world.submit(gang(1, 8, None));
    world.run();
    let (lease, node) = world.buy_node("acme", LeaseKind::Spot);
    assert_eq!(
        (world.key(node), Commerce::awaited_steps(&world.cluster).count()),
        (Some(0x1000), 0)
    );
    world.provision();
    assert_eq!(world.lease(lease).phase, LeasePhase::Open);

    let job = world.submit(gang(1, 8, None));
    world.pass(0);
    world.pass(2 * MINUTE_MS);
    assert_eq!(
        (world.stage(node), world.key(node)),
        (Some(TenureStage::HandingBack), Some(0x1000))
    );
    world.hand(Step::HandBack);
    assert_eq!((world.key(node), world.buyers_key("acme")), (OWNER, Some(0x1000)));
    assert_eq!(world.job(job).state, JobState::Holding);
    world.program();
    assert_eq!((world.job(job).state, world.buyers_key("acme")), (JobState::Starting, None));
    assert!(!world.cluster.commerce().partitions().is_due());
}

#[test]
fn a_buyer_has_one_key_until_its_last_node_has_returned() {
    let mut world = World::partitioned(3);
    let bought = ["acme", "zeta", "acme"].map(|tenant| world.buy_node(tenant, LeaseKind::OnDemand));
    assert_eq!(bought.map(|(_, node)| world.key(node)), [0x1000, 0x1001, 0x1000].map(Some));
    world.provision();
    world.partitions(PartitionCommand::SetEnabled(false));
    assert!(
        world.cluster.commerce().partitions().is_enabled(),
        "the buyers were promised their partitions"
    );
    for (at, expect) in [(0, Some(0x1000)), (2, None)] {
        world.give_up(bought[at].0);
        world.hand(Step::HandBack);
        world.program();
        assert_eq!(world.buyers_key("acme"), expect);
    }
    world.buy_node("acme", LeaseKind::OnDemand);
    assert_eq!(world.buyers_key("acme"), Some(0x1002));
}

#[test]
fn a_late_result_does_not_confirm_the_return_of_a_lease_that_ended_during_provisioning() {
    let mut world = World::partitioned(2);
    let (lease, node) = world.buy_node("acme", LeaseKind::OnDemand);
    let late = world.hook_result();
    world.give_up(lease);
    world.hand(Step::HandBack);
    world.partitions(late);
    assert_eq!(world.stage(node), Some(TenureStage::Rejoining));
    assert!(world.cluster.commerce().partitions().is_due());
    world.program();
    assert_eq!((world.stage(node), world.key(node)), (None, OWNER));
}

#[test]
fn a_job_takes_another_node_while_the_hook_fails() {
    let mut world = World::partitioned(2);
    let first = world.submit(gang(1, 8, None));
    world.run();
    let (lease, node) = world.buy_node("acme", LeaseKind::Spot);
    world.provision();
    let job = world.submit(gang(1, 8, None));
    world.pass(0);
    world.pass(2 * MINUTE_MS);
    world.hand(Step::HandBack);
    let (index, error) = (world.cluster.applied(), Some("exit status: 1".into()));
    world.partitions(PartitionCommand::Applied { index, done: Vec::new(), error });
    assert_eq!(world.lease(lease).last_failure, "partitions: exit status: 1");
    world.finish(first, 0);
    world.pass(MINUTE_MS);
    assert_eq!(world.job(job).state, JobState::Starting);
    assert_eq!(world.stage(node), Some(TenureStage::Rejoining));
}

#[test]
fn reclaimed_and_replacement_nodes_have_the_buyers_key() {
    let mut world = World::partitioned(3);
    let order = world.order("acme", &ask(LeaseKind::Spot, 2, 600)).unwrap();
    let lease = world.buy_order(Order { shrinks: true.into(), ..order }).unwrap();
    world.provision();
    let failed = world.lease(lease).nodes[0];
    world.node_up(failed, GpuMask::first(7));
    world.pass(15 * MINUTE_MS);
    let [new, kept] = world.lease(lease).nodes[..] else { panic!("the lease has two nodes") };
    assert_eq!(world.stage(new), Some(TenureStage::Isolating));
    assert_eq!([failed, new, kept].map(|node| world.key(node)), [Some(0x1000); 3]);
    world.provision();
    world.hand(Step::HandBack);

    let job = world.submit(gang(1, 8, None));
    world.program();
    world.pass(0);
    assert_eq!(world.lease(lease).nodes.len(), 1);
    assert_eq!(
        [failed, new, kept].map(|node| world.key(node)),
        [OWNER, Some(0x1000), Some(0x1000)]
    );
    world.pass(2 * MINUTE_MS);
    world.hand(Step::HandBack);
    world.program();
    assert_eq!(world.job(job).state, JobState::Starting);
    assert_eq!(world.key(world.lease(lease).nodes[0]), Some(0x1000));
}

#[test]
fn guids_change_only_on_a_cordoned_node_without_a_buyer() {
    let mut world = World::partitioned(2);
    let (lease, node) = world.buy_node("acme", LeaseKind::OnDemand);
    let (own, foreign) = if world.guids(node) == [101] { (101, 102) } else { (102, 101) };
    world.provision();
    world.apply(Command::CordonNode { node, reason: "test".into() });
    world.report_ports(node, &[7]);
    assert_eq!(world.guids(node), [own]);
    world.apply(Command::UndrainNode(node));
    world.give_up(lease);
    world.hand(Step::HandBack);
    world.program();

    let check = |world: &mut World, reported: &[u64], recorded: &[u64], is_for_sale: bool| {
        world.report_ports(node, reported);
        assert_eq!(world.guids(node), recorded);
        assert_eq!(world.cluster.commerce().partitions().cannot_isolate(node), !is_for_sale);
    };
    check(&mut world, &[7], &[own], false);
    check(&mut world, &[own], &[own], true);
    world.apply(Command::CordonNode { node, reason: "new adapter".into() });
    check(&mut world, &[7, foreign], &[7], false);
    check(&mut world, &[7], &[7], true);
    assert_eq!(world.cluster.commerce().partitions().pending().collect::<Vec<_>>(), [node]);
}

#[test]
fn nodes_without_guids_are_sold_only_without_partitions() {
    let mut world = World::selling("block a: n[1-3] x8");
    let [n1, n2] = ["n1", "n2"].map(|name| world.node(name));
    world.report_ports(n1, &[101]);
    let roce = PortReport { node: n2, guids: [102].into(), has_other_port: true };
    world.partitions(PartitionCommand::Ports(roce));
    let all = world.order("acme", &ask(LeaseKind::OnDemand, 3, 60)).unwrap();
    world.partitions(PartitionCommand::SetEnabled(true));
    assert!(world.buy_order(all.clone()).is_err());
    assert_eq!(world.order("acme", &ask(LeaseKind::OnDemand, 2, 60)), Err(NoSale::Taken));
    assert_eq!(world.order("acme", &ask(LeaseKind::OnDemand, 1, 60)).unwrap().nodes, [n1]);

    world.partitions(PartitionCommand::SetEnabled(false));
    world.buy_order(all).unwrap();
    assert_eq!((world.stage(n1), world.key(n1)), (Some(TenureStage::HandingOver), OWNER));
}

#[test]
fn a_restore_reuses_no_key_and_trusts_no_table() {
    let mut world = World::partitioned(3);
    let (_, kept) = world.buy_node("acme", LeaseKind::OnDemand);
    world.provision();
    let backup = world.cluster.to_snapshot().unwrap();
    let (_, lost) = world.buy_node("zeta", LeaseKind::OnDemand);
    let lost_key = world.key(lost);

    let timing =
        Timing { node_lease_ms: 10_000, heartbeat_ms: 1_000, kill_ms: 2_000, drift_ppm: 1_000 };
    let backup = Cluster::from_snapshot(&backup).unwrap();
    world.cluster = backup.reincarnate("r1:7077", world.now_ms / 1_000 + 60, timing, 10_000).0;
    assert_eq!(world.cluster.commerce().partitions().pending().count(), 3);
    assert_eq!([kept, lost].map(|node| world.key(node)), [Some(0x1000), None]);

    world.node_up(lost, GpuMask::first(8));
    world.report_ports(lost, &[7]);
    let mut rules = world.cluster.commerce().market().rules.clone();
    rules.sales.is_closed = false;
    world.trade(Trade::SetRules(rules)).unwrap();
    world.pass(MINUTE_MS);
    world.program();
    assert_eq!(world.key(lost), None, "its buyer may have access until it is wiped");
    world.hand(Step::HandBack);
    world.program();
    assert_eq!((world.key(lost), world.stage(lost)), (OWNER, None));
    world.buy_node("zeta", LeaseKind::OnDemand);
    assert!(world.buyers_key("zeta") > lost_key);
}

#[test]
fn a_table_must_start_with_its_key_and_reach_no_other_tenant() {
    let mut world = World::partitioned(2);
    let (_, node) = world.buy_node("acme", LeaseKind::OnDemand);
    let member = world.cluster.commerce().partitions().members().get(node).unwrap();
    for (table, expect) in [
        (&[0x9000, 0x7fff][..], true),
        (&[0x9000, 0x7fff, 0x0020], true),
        (&[0x7fff, 0x9000], false),
        (&[0x1000, 0x7fff], false),
        (&[0x9000, 0xffff], false),
        (&[0x9000, 0x0001], false),
        (&[0x9000, 0x9001], false),
    ] {
        assert_eq!(member.accepts_table(table), expect, "{table:x?}");
    }
}
