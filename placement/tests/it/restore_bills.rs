//! Tests that a restored cluster bills neither the time since the backup, nor capacity that the restore withholds.

use rowen_placement::{Begin, Inquiry};
use rowen_state::{
    access::{Role, Token},
    command::Command,
    commerce::{
        Commerce,
        market::{Billed, LeasePhase, Trade},
    },
    model::{GpuMask, JobId, LeaseKind, Step},
    scheduler::{accounting::HOUR_MS, jobs::JobState, restored::RestoreWait},
};

use crate::{
    leases::{DECEMBER_MS, MINUTE_MS, ask, own_job},
    sales::{KEY, hourly},
    world::World,
};

impl World {
    /// One node that `acme` has leased for an hour, of which one minute has passed.
    fn leased(kind: LeaseKind, has_ssh: bool) -> World {
        let mut world = World::selling("block a: n1 x8");
        let mut inquiry = ask(kind, 1, 60);
        if kind == LeaseKind::Reserved {
            inquiry = Inquiry { begin: Begin::At(world.now_ms + HOUR_MS), ..inquiry };
        }
        let id = world.lease_now(&inquiry, |order| order.keys.extend(has_ssh.then(|| KEY.into())));
        if kind == LeaseKind::Reserved {
            world.pass(HOUR_MS - 1);
            world.hand(Step::HandOver);
            world.pass(1);
        }
        assert_eq!(world.lease(id).phase, LeasePhase::Open);
        world.pass(MINUTE_MS);
        world
    }

    fn start_own_job(&mut self, gpus: u32) -> JobId {
        let job = self.submit(own_job("acme", 1, gpus));
        self.pass(0);
        self.agents();
        job
    }

    fn add_token(&mut self, role: Role) {
        let (tenant, expires_ms) = (Some("acme".into()), self.now_ms + 10 * HOUR_MS);
        let token = Token { tenant, ..Token::new(role.as_str(), role, expires_ms) };
        self.apply(Command::AddToken { secret: [role as u8; 32], token });
    }

    /// Restores a backup that is `minutes` old. The leader's first entry moves the clock to the time of the restore.
    fn restore_and_catch_up(&mut self, minutes: u64) {
        self.restore_after(minutes * 60);
        self.pass(minutes * MINUTE_MS);
    }

    fn reconnect(&mut self) {
        self.node_up(self.node("n1"), GpuMask::first(8));
    }

    fn end_restore_wait(&mut self) {
        self.apply(Command::SettleTiming { since: self.cluster.meta().timing.unwrap().since });
    }

    /// Lets a minute pass in steps that are too short to count as outages.
    fn pass_minute(&mut self) {
        (0..6).for_each(|_| self.pass(10_000));
    }

    /// Ends all leases, and returns the seconds for which the buyer pays for the node.
    fn paid_s(mut self) -> i64 {
        for lease in self.cluster.commerce().leases().iter().map(|(id, _)| id).collect::<Vec<_>>() {
            // The lease may be over already.
            let _ = self.trade(Trade::End { lease, waive: true });
        }
        let buyer = self.cluster.commerce().buyer_named("acme").unwrap().id;
        let rows = Commerce::invoice(&self.cluster, buyer, DECEMBER_MS, &|_, _| None).unwrap().rows;
        let sign = |billed| if billed == Billed::Credit { -1 } else { 1 };
        rows.iter().map(|row| sign(row.of.unwrap().2) * row.gpu_ms as i64).sum::<i64>() / 8_000
    }
}

#[test]
fn a_lease_that_expires_after_the_backup_is_billed_only_until_the_backup() {
    for kind in LeaseKind::ALL {
        let mut world = World::leased(kind, false);
        let hour_micros = world.cluster.commerce().buyer_named("acme").unwrap().owes_micros();
        world.restore_and_catch_up(120);
        assert_eq!(
            world.cluster.commerce().buyer_named("acme").unwrap().owes_micros(),
            hour_micros / 60
        );
        assert_eq!(world.paid_s(), 60, "{kind:?}");
    }
}

#[test]
fn a_lease_is_free_from_the_backup_until_its_agent_connects() {
    for kind in LeaseKind::ALL {
        for has_job in [false, true] {
            let mut world = World::leased(kind, false);
            if has_job {
                world.start_own_job(8);
            }
            world.restore_and_catch_up(10);
            world.pass_minute();
            world.reconnect();
            world.pass_minute();
            assert_eq!(world.paid_s(), 120, "{kind:?}, {has_job}");
        }
    }
}

#[test]
fn the_time_since_the_backup_is_free_if_the_clock_catches_up_after_the_agent_connects() {
    let mut world = World::leased(LeaseKind::OnDemand, false);
    world.start_own_job(8);
    world.restore_after(600);
    world.pass(3_000);
    world.reconnect();
    world.pass(597_000);
    world.pass_minute();
    assert_eq!(world.paid_s(), 120);
}

#[test]
fn a_node_with_idle_gpus_is_free_while_a_job_of_its_buyer_waits_for_the_restore() {
    let mut world = World::leased(LeaseKind::OnDemand, false);
    let job = world.start_own_job(8);
    world.restore_and_catch_up(10);
    world.node_says(world.node("n1"), GpuMask::first(8), Vec::new());
    world.pass_minute();
    assert_eq!(world.job(job).state, JobState::Queued);

    // A new job can fill the node, which is then billed.
    let new = world.start_own_job(8);
    world.pass_minute();
    world.finish(new, 0);
    world.pass_minute();

    world.end_restore_wait();
    world.pass_minute();
    assert_eq!(world.job(job).state, JobState::Starting);
    assert_eq!(world.paid_s(), 180);
}

#[test]
fn an_idle_node_without_ssh_is_free_until_its_buyer_has_a_new_token() {
    for (has_ssh, paid_s) in [(false, 120), (true, 180)] {
        let mut world = World::leased(LeaseKind::OnDemand, has_ssh);
        world.add_token(Role::Buyer);
        world.restore_and_catch_up(10);
        world.reconnect();
        world.end_restore_wait();
        world.add_token(Role::Viewer);
        world.pass_minute();
        let (name, tenant) = ("invite-acme-0", Some("acme".into()));
        let expires_ms = world.cluster.now_ms() + 86_400_000;
        let token = Token { tenant, ..Token::new(name, Role::Buyer, expires_ms) };
        world.apply(Command::AddToken { secret: [99; 32], token });
        assert!(Commerce::tenants_without_tokens(&world.cluster).eq(["acme"]));
        world.add_token(Role::Buyer);
        world.pass_minute();
        assert_eq!(Commerce::tenants_without_tokens(&world.cluster).count(), 0);
        assert_eq!(world.paid_s(), paid_s, "{has_ssh}");
    }
}

#[test]
fn gpu_hours_are_free_from_the_backup_until_the_agent_confirms_the_job() {
    let (mut world, _) = hourly();
    world.agents();
    world.pass(MINUTE_MS);
    world.restore_after(600);
    (0..10).for_each(|_| world.pass_minute());
    world.pass_minute();
    world.reconnect();
    world.pass_minute();
    let owed_micros = world.cluster.commerce().buyer_named("acme").unwrap().owes_micros();
    // Each of the two minutes is rounded down.
    assert_eq!(owed_micros, 2 * (8 * 3_670_000 / 60));
}

#[test]
fn a_job_that_waits_after_a_restore_keeps_its_nodes_from_sale() {
    let mut world = World::selling("block a: n1 x8");
    let inquiry = ask(LeaseKind::OnDemand, 1, 60);
    let nodes = world.order("acme", &inquiry).unwrap().nodes;
    world.submit(crate::world::gang(1, 8, None));
    world.restore_and_catch_up(1);
    world.reconnect();
    let mut rules = world.cluster.commerce().market().rules.clone();
    rules.sales.is_closed = false;
    world.apply(Command::Trade(Box::new(Trade::SetRules(rules))));
    world.hand(Step::HandBack);
    assert!(RestoreWait::is_pending(&world.cluster));
    assert!(rowen_placement::delays_a_run(
        &world.cluster,
        LeaseKind::OnDemand,
        &nodes,
        world.now_ms + HOUR_MS
    ));
}
